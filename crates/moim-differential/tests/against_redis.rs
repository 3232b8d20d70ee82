//! Tests the tool itself, with a second Redis in place of Moim.

use std::process::Command;

/// Returns the exit code and everything that the tool printed.
fn run(arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_moim-differential"));
    let output = command.arg("--against-redis").args(arguments).output().expect("the tool starts");
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&text).into_owned())
}

#[test]
fn redis_agrees_with_itself_and_is_linearizable() {
    let (code, text) = run(&["--seeds", "50"]);
    assert_eq!(code, Some(0), "{text}");
    assert!(!text.contains("intended"), "an intended difference matches a reply of Redis: {text}");
    assert!(text.contains("50 seeds") && !text.contains(" 0 replies"), "{text}");
}

#[test]
fn a_missing_command_is_found_and_shrunk() {
    let (code, text) =
        run(&["replies", "--without=scripts,transactions", "--", "--rename-command", "STRLEN", ""]);
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains(" to 1 commands") && text.contains("STRLEN"), "{text}");
}

#[test]
fn a_wrong_reply_to_a_concurrent_client_is_found() {
    let (code, text) = run(&["linearizability", "--", "--rename-command", "GETSET", ""]);
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("VIOLATION"), "{text}");
}
