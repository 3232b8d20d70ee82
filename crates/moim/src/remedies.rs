//! Tests that the command line accepts every command that a remedy or another text of the code names.

use std::fs;
use std::path::Path;

use clap::error::ErrorKind;
use moim_api::document::Restore;

/// Whether all subcommands and flags of a line exist. A text may omit arguments, or use placeholders.
fn exists(line: &str) -> bool {
    let words = line.split_whitespace().filter_map(|word| word.split(['{', '…']).next());
    let words = words.filter(|word| !word.is_empty());
    let error = crate::help::command().try_get_matches_from(words).err().map(|it| it.kind());
    !matches!(error, Some(ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument))
}

/// Collects the commands in backquotes from the sources in a directory, except for comments and tests.
fn collect(directory: &Path, commands: &mut Vec<String>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.file_stem().is_some_and(|name| name == "tests" || name == "remedies") {
            continue;
        }
        if path.is_dir() {
            collect(&path, commands);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path).unwrap();
            let shipped = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
            let lines = shipped.lines().map(str::trim).filter(|line| !line.starts_with("//"));
            let text = lines.map(|line| line.trim_end_matches('\\')).collect::<Vec<_>>().join(" ");
            let quoted = text.split("`moim ").skip(1).filter_map(|rest| rest.split_once('`'));
            commands.extend(quoted.map(|(words, _)| format!("moim {words}")));
        }
    }
}

#[test]
fn every_command_that_a_remedy_names_exists() {
    assert!(!exists("moim hot") && !exists("moim status --warm"));
    let mut commands = Vec::new();
    // Tests run in their crate's directory.
    for entry in fs::read_dir("..").unwrap() {
        collect(&entry.unwrap().path().join("src"), &mut commands);
    }
    assert!(commands.iter().any(|it| it == "moim node remove {id} --dry-run"));
    let restore = Restore { backup: Some("id/source".to_owned()), ..Restore::default() };
    commands.push(format!("moim backup restore --from PLACE {}", restore.flags("target")));
    commands.retain(|line| !exists(line));
    assert_eq!(commands, [""; 0]);
}
