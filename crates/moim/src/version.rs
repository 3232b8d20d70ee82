//! `moim version`: prints the versions of the program, the peer protocol and the disk format.

use moim_tools::Ended;
use moim_tools::ending::Ending;
use moim_tools::options::Output;
use moim_tools::print;

/// The commit that this program was built from, or `unknown`.
pub(crate) const COMMIT: &str = env!("BUILD_COMMIT");

/// The text of `moim --version`.
pub(crate) const BUILD: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");

/// The build profiles that optimise the server fully.
const OPTIMISED: [&str; 3] = ["release", "tune", "dist"];

/// Returns a warning to print with measurements if this build is not fully optimised.
pub(crate) fn caution() -> Option<String> {
    let profile = env!("MOIM_PROFILE");
    (!OPTIMISED.contains(&profile)).then(|| {
        format!(
            "built with the profile {profile}, which compiles quickly but runs slower; for \
             measurements, use `cargo build --profile dist -p moim`"
        )
    })
}

/// `moim version`.
#[derive(Debug, clap::Args)]
pub(crate) struct Version {
    #[command(flatten)]
    output: Output,
}

#[derive(serde::Serialize)]
struct Document {
    version: &'static str,
    commit: &'static str,
    peer_protocol: String,
    disk_format: u32,
}

impl Version {
    pub(crate) fn run(&self) -> Ended {
        let document = Document {
            version: env!("CARGO_PKG_VERSION"),
            commit: COMMIT,
            peer_protocol: format!("{:#06x}", moim_server::PEER_PROTOCOL),
            disk_format: moim_server::DISK_FORMAT,
        };
        if self.output.json {
            print::json(&document)?;
        } else {
            print::line(&format!(
                "moim {}, peer protocol {}, disk format {}, commit {COMMIT}",
                document.version, document.peer_protocol, document.disk_format
            ))?;
        }
        Ok(Ending::Done)
    }
}
