//! Passes the name of the cargo profile and the commit to the program.
//!
//! Only this crate knows the commit, so a new commit rebuilds no library.

use std::env;
use std::path::Path;
use std::process::Command;

/// The number of digits of the commit that the program shows.
const COMMIT_DIGITS: usize = 8;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // <target>/<profile>/build/…: the variable PROFILE only knows `debug` and `release`.
    let out = env::var_os("OUT_DIR").unwrap_or_default();
    let build = Path::new(&out).ancestors().find(|path| path.ends_with("build"));
    let profile = build.and_then(Path::parent).and_then(Path::file_name);
    let profile = profile.map_or_else(String::new, |name| name.to_string_lossy().into_owned());
    println!("cargo::rustc-env=MOIM_PROFILE={profile}");

    println!("cargo::rerun-if-env-changed=SOURCE_COMMIT");
    let given = env::var("SOURCE_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(checked_out).unwrap_or_else(|| "unknown".to_owned());
    let commit: String =
        commit.chars().filter(char::is_ascii_alphanumeric).take(COMMIT_DIGITS).collect();
    println!("cargo::rustc-env=BUILD_COMMIT={commit}");
}

/// Returns the commit of the checkout, and asks cargo to run this script again when it changes.
fn checked_out() -> Option<String> {
    let branch = git(&["rev-parse", "--symbolic-full-name", "HEAD"])?;
    for name in ["HEAD", "logs/HEAD", &branch] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // A missing file would make cargo run the script at every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    // Without this flag, sources that were unpacked inside another repository would get its commit.
    let output = Command::new("git").arg("--git-dir=../../.git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
