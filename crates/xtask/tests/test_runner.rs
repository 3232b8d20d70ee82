//! Runs `scripts/test` and `scripts/stages` with stubs for cargo, make and a test program.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail the test")]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Reports the test program, and another program that the tests may start.
const CARGO: &str = r#"echo "{\"executable\": \"$STUBS/tests\", \"profile\": {\"test\": true}, \
\"manifest_path\": \"$STUBS/Cargo.toml\", \"target\": {\"name\": \"stub\"}}"
echo "{\"executable\": \"$STUBS/tool\", \"profile\": {\"test\": false}}""#;

/// A test program. Each test logs its name, and then runs the file with that name if there is one.
const TESTS: &str = r#"[ "$*" != --list ] || exec printf '%s: test\n' a b slow long
[ "$1" != --list ] || exec printf '%s: test\n' slow long
[ "$2" != --exact ] || exec printf 'test %s ... ignored, %s\n' slow slow long long
echo "$4" >>events
[ ! -e "$4" ] || . "./$4"
echo 'test result: ok. 1 passed'"#;

const TEST: &str = "scripts/test --jobs 1";

struct Stubs(PathBuf);

impl Stubs {
    fn new(name: &str) -> Self {
        let stubs = Self(Path::new(env!("CARGO_TARGET_TMPDIR")).join("test-runner").join(name));
        fs::remove_dir_all(&stubs.0).ok();
        fs::create_dir_all(&stubs.0).unwrap();
        stubs.write("cargo", CARGO);
        stubs.write("tests", TESTS);
        // The script finds no changed file in the checkout, even if a developer edits one meanwhile.
        stubs.write("git", "");
        stubs
    }

    fn write(&self, name: &str, script: &str) {
        let path = self.0.join(name);
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Runs a line of shell in the checkout, and checks its exit code. Returns the tests that ran, sorted.
    fn run(&self, line: &str, code: i32) -> String {
        fs::write(self.0.join("events"), "").unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("PATH=$STUBS:$PATH; {line}")]);
        shell.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
        shell.env("STUBS", &self.0).env("CARGO_TARGET_DIR", &self.0);
        shell.env_remove("CARGO").env_remove("MAKE").env_remove("PROPTEST_RNG_SEED");
        let output = shell.output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let events = fs::read_to_string(self.0.join("events")).unwrap();
        let mut names: Vec<_> = events.lines().collect();
        names.sort_unstable();
        names.join(" ")
    }
}

#[test]
fn the_fast_and_the_slow_tests_run_separately_and_every_time() {
    let stubs = Stubs::new("tiers");
    stubs.write("a", r#"[ -n "$PROPTEST_RNG_SEED" ] || exit 1"#);
    for _ in 0..2 {
        assert_eq!(stubs.run(TEST, 0), "a b");
        assert_eq!(stubs.run("scripts/test --ignored slow", 0), "slow");
    }
}

#[test]
fn only_a_failed_test_runs_again_until_a_program_changes() {
    let stubs = Stubs::new("failed");
    // A test program exits with 0 if no test has the given name.
    for (failure, tests) in [("exit 101", "a b"), ("exit 0", "a")] {
        stubs.write("a", failure);
        assert_eq!(stubs.run(TEST, 1), tests);
    }
    assert_eq!(stubs.run("scripts/test --again", 1), "a b");
    stubs.write("tests", &format!("{TESTS} # changed"));
    assert_eq!(stubs.run(TEST, 1), "a b");
    stubs.write("tool", "changed");
    assert_eq!(stubs.run(TEST, 1), "a b");
    stubs.write("a", "");
    assert_eq!(stubs.run(TEST, 0), "a");
}

#[test]
fn an_interrupted_run_resumes() {
    let stubs = Stubs::new("interrupted");
    stubs.write("b", "kill $PPID; sleep 180");
    assert_eq!(stubs.run(TEST, 130), "a b");
    stubs.write("b", "");
    assert_eq!(stubs.run(TEST, 0), "b");
}

#[test]
fn a_reason_that_no_test_has_is_an_error() {
    assert_eq!(Stubs::new("reason").run("scripts/test --ignored slwo", 2), "");
}

/// Make runs a shared prerequisite only once, even if two targets pass it different variables.
#[test]
fn each_target_of_ci_installs_its_own_tools() {
    let line =
        "MAKEFLAGS= make -n test test-all MAKE=true | grep -o 'bootstrap --.*' >$STUBS/events";
    assert_eq!(Stubs::new("tools").run(line, 0), "bootstrap --checks bootstrap --test");
}

#[test]
fn a_failed_build_runs_no_test() {
    let stubs = Stubs::new("build");
    stubs.write("cargo", &format!("{CARGO}; exit 101"));
    assert_eq!(stubs.run(TEST, 2), "");
}

#[test]
fn the_stages_continue_after_a_failure() {
    let stubs = Stubs::new("stages");
    stubs.write("make", r#"echo "$2" >>"$STUBS/events"; [ "$2" != failing ]"#);
    assert_eq!(stubs.run("scripts/stages failing next", 1), "failing next");
    assert_eq!(stubs.run("scripts/stages next", 0), "next");
}
