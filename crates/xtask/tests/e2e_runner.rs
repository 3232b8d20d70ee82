//! Runs `scripts/e2e` with stubs for cargo, the server and the test binaries.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail the test")]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Reports the test binary.
const CARGO: &str =
    r#"echo "{\"executable\": \"$STUBS/tests\", \"target\": {\"kind\": [\"test\"]}}""#;

/// A test binary whose scenarios and their reasons are in the file `reasons`. Each scenario logs its start and its end, and runs
/// the file with its name in between.
const TESTS: &str = r#"[ "$1" != --list ] || exec sed -n 's/ .*/: test/p' "$STUBS/reasons"
[ "$2" != --exact ] || exec sed 's/^[^ ]*/test & ... ignored,/' "$STUBS/reasons"
cd "$STUBS"; name=${4%::*}-${4#*::}
echo "+$name" >>events
[ ! -e "$name" ] || . "./$name"
echo "-$name" >>events
echo 'test result: ok. 1 passed'"#;

const REASONS: &str = "guide::a long, alone\nguide::b long, alone\nshared::a long\nshared::b long";

struct Stubs(PathBuf);

impl Stubs {
    fn new(name: &str) -> Self {
        let stubs = Self(Path::new(env!("CARGO_TARGET_TMPDIR")).join("e2e-runner").join(name));
        fs::remove_dir_all(&stubs.0).ok();
        fs::create_dir_all(&stubs.0).unwrap();
        for (name, script) in [("cargo", CARGO), ("tests", TESTS), ("moim", "")] {
            stubs.write(name, script);
        }
        stubs.list(REASONS);
        stubs
    }

    fn list(&self, reasons: &str) {
        fs::write(self.0.join("reasons"), format!("{reasons}\n")).unwrap();
    }

    fn write(&self, name: &str, script: &str) {
        let path = self.0.join(name);
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Runs a line of shell in the checkout, and checks its exit code. Returns the events and the output.
    fn run(&self, line: &str, code: i32) -> (String, String) {
        fs::write(self.0.join("events"), "").unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", line]).current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
        shell.env("STUBS", &self.0).env("CARGO_TARGET_DIR", &self.0);
        shell
            .env("CARGO", format!("'{}/cargo'", self.0.display()))
            .env("MOIM", self.0.join("moim"));
        let output = shell.output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let events = fs::read_to_string(self.0.join("events")).unwrap();
        (events.trim().replace('\n', " "), String::from_utf8(output.stdout).unwrap())
    }
}

#[test]
fn an_interrupted_run_resumes() {
    let stubs = Stubs::new("interrupted");
    stubs.write("shared-b", "kill $PPID; sleep 180");
    assert_eq!(stubs.run("scripts/e2e shared --jobs 1", 130).0, "+shared-a -shared-a +shared-b");
    stubs.write("shared-b", "");
    let (events, output) = stubs.run("scripts/e2e shared", 0);
    assert_eq!(events, "+shared-b -shared-b");
    assert!(output.contains("[2 of 2] shared::b passed"), "{output}");
    let times = fs::read_to_string(stubs.0.join("e2e-logs/times.txt")).unwrap();
    assert!(times.contains(" shared::a\n") && times.contains(" shared::b\n"), "{times}");
}

#[test]
fn a_run_fails_if_the_server_changes_meanwhile() {
    let stubs = Stubs::new("replaced");
    stubs.write("shared-b", "echo >>moim");
    stubs.run("scripts/e2e shared", 1);
}

#[test]
fn each_tier_runs_its_own_scenarios_and_rejects_an_unknown_reason() {
    let stubs = Stubs::new("tiers");
    stubs.list("a::a long\nb::b release\nc::c checkers");
    assert_eq!(stubs.run("scripts/e2e", 0).0, "+a-a -a-a");
    assert_eq!(stubs.run("scripts/e2e b::b", 2).0, "");
    let (events, _) = stubs.run("scripts/e2e --tier release --again --jobs 1", 0);
    assert_eq!(events, "+a-a -a-a +b-b -b-b");
    assert_eq!(stubs.run("scripts/e2e --tier checkers", 0).0, "+c-c -c-c");
    for reason in ["lnog", "long, alnoe"] {
        stubs.list(&format!("a::a long\nb::b {reason}"));
        assert_eq!(stubs.run("scripts/e2e --again", 2).0, "");
    }
}

#[test]
fn timed_scenarios_overlap_only_with_timed_and_idle_ones() {
    let stubs = Stubs::new("timed");
    stubs.list("a::a long, timed\nb::b long, timed\nc::c long\nd::d long, idle");
    let await_end = |name| {
        format!("for _ in $(seq 1800); do grep -qe -{name} events && break; sleep 0.1; done")
    };
    stubs.write("a-a", &await_end("b-b"));
    stubs.write("c-c", "sleep 0.3");
    stubs.write("d-d", &await_end("a-a"));
    let (events, _) = stubs.run("scripts/e2e", 0);
    let before = |one, other| events.find(one).unwrap() < events.find(other).unwrap();
    assert!(before("-c-c", "+a-a") && before("-c-c", "+b-b"), "{events}");
    assert!(events.ends_with("-b-b -a-a -d-d"), "{events}");
}

#[test]
fn a_scenario_runs_again_when_an_input_changes() {
    let stubs = Stubs::new("inputs");
    stubs.write("shared-a", r#"echo "input of the scenario: $STUBS/page""#);
    let runs = |line| !stubs.run(line, 0).0.is_empty();
    assert!(runs("scripts/e2e shared::a"));
    for input in ["moim", "tests", "page"] {
        stubs.write(input, &format!("{TESTS} # changed"));
        assert!(runs("scripts/e2e shared::a"), "{input}");
    }
    assert!(!runs("scripts/e2e shared::a"));
    assert!(runs("scripts/e2e shared::a --again"));
    assert!(runs("MOIM_E2E_KEYS=7 scripts/e2e shared::a"));
}

#[test]
fn an_incomplete_run_does_not_exit_with_zero() {
    let stubs = Stubs::new("incomplete");
    // A test binary exits with 0 if no test has the given name.
    for (script, code) in
        [("exit 101", 1), ("exit 0", 1), ("echo 'Error: SKIPPED: needs root'; exit 101", 3)]
    {
        stubs.write("shared-b", script);
        stubs.run("scripts/e2e shared", code);
    }
    assert_eq!(stubs.run("scripts/e2e shared misspelt", 2).0, "");
}

#[test]
fn jobs_overlap_unless_a_scenario_must_run_alone() {
    let stubs = Stubs::new("jobs");
    stubs.write(
        "shared-a",
        "for _ in $(seq 1800); do grep -qe -shared-b events && break; sleep 0.1; done",
    );
    stubs.write("guide-a", "sleep 0.2");
    let (events, _) = stubs.run("scripts/e2e --jobs 3", 0);
    assert!(events.ends_with("-shared-a +guide-a -guide-a +guide-b -guide-b"), "{events}");
}
