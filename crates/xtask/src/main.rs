//! Development tasks that need more than a shell script. Run them with `cargo xtask <task>`.

#![expect(clippy::print_stderr, reason = "a command line tool")]

mod tidy;

use std::env;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};

const USAGE: &str = "\
usage: cargo xtask <task>

  tidy     check the project's rules that the compiler and clippy do not check";

fn main() -> ExitCode {
    if !env::args().skip(1).eq(["tidy"]) {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    }
    match checkout().and_then(|checkout| tidy::run(&checkout)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The root of the checkout. It is found at run time, because checkouts can share one `xtask` binary.
fn checkout() -> Result<PathBuf> {
    let own = env::var_os("CARGO_MANIFEST_DIR").context("run this as `cargo xtask`")?;
    let root = Path::new(&own).ancestors().nth(2).context("xtask is not in crates/xtask")?;
    Ok(root.to_path_buf())
}
