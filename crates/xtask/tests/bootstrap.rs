//! Runs `scripts/bootstrap` with stub programs that stand for an incomplete machine.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail the test")]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A minimal cargo. `fmt` and `clippy` work once the file `cargo-added` exists.
const CARGO: &str =
    "case $1 in --version) echo 'cargo 99.0.0' ;; fmt | clippy) [ -e \"$0-added\" ] ;; esac";

/// Other programs that the script looks for. Without these stubs it would install packages.
const PRESENT: [&str; 4] = ["cc", "ip", "python3", "redis-cli"];

/// Runs the script with stubs first in `PATH`. Returns their directory, its errors and its success.
fn run_with_stubs(name: &str, programs: &[(&str, &str)]) -> (PathBuf, String, bool) {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    fs::remove_dir_all(&directory).ok();
    fs::create_dir_all(&directory).unwrap();
    let present = PRESENT.map(|program| (program, "exit 0"));
    for (program, text) in [&present, programs].concat() {
        let path = directory.join(program);
        fs::write(&path, format!("#!/bin/sh\n{text}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/bootstrap");
    let output = Command::new(script)
        .arg("--checks")
        .env("PATH", format!("{}:/usr/bin:/bin", directory.display()))
        .output()
        .unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    (directory, said, output.status.success())
}

#[test]
fn rustfmt_and_clippy_are_added_to_a_minimal_rust() {
    let rustup = "echo \"$*\" >\"$(dirname \"$0\")/cargo-added\"";
    let (directory, said, succeeded) =
        run_with_stubs("minimal", &[("cargo", CARGO), ("rustup", rustup)]);
    assert!(succeeded && said.contains("Adding them"), "{said}");
    let added = fs::read_to_string(directory.join("cargo-added")).unwrap();
    assert_eq!(added, "component add rustfmt clippy\n");
}

#[test]
fn the_command_is_printed_if_rustup_fails() {
    let (_, said, succeeded) = run_with_stubs("stuck", &[("cargo", CARGO), ("rustup", "exit 1")]);
    assert!(!succeeded && said.contains("    rustup component add rustfmt clippy\n"), "{said}");
}
