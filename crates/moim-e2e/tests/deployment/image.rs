//! Makes the image of a compiled program, with the script that `make dist` uses.

use std::path::Path;

use anyhow::Result;
use moim_e2e::{checkout, needs};

use crate::deployment::host::Host;

/// The tag that the chart, the Compose file and the manual use.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Writes the image `moim:TAG` to `images/moim-TAG.tar`.
pub(crate) fn build(host: &Host, program: &Path, tag: &str) -> Result<()> {
    ["jq", "readelf", "umoci"].into_iter().try_for_each(needs::program)?;
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let script = format!(
        r"mkdir -p images; install -D '{}' root/usr/local/bin/moim
           '{}' root {tag} unknown {architecture} images/moim-{tag}.tar; rm -r root",
        program.display(),
        checkout().join("scripts/image").display()
    );
    host.shell(&script).map(drop)
}
