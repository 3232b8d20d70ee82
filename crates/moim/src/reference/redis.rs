//! The page of Redis commands, from the server's command table.

use std::collections::BTreeMap;

use moim_resp::CommandReference;

use super::{Page, code_list, sentence};

/// The syntax of Moim's own commands, which Redis's documentation does not cover.
const OWN_SYNTAX: &str = "\
MOIM.AFTER token|OFF
MOIM.DEL key [CONTEXT context] [W level]
MOIM.GET key [R level]
MOIM.INFO
MOIM.LEVEL [READ level|DEFAULT] [WRITE level|DEFAULT]
MOIM.LOCK key holder milliseconds
MOIM.NODES
MOIM.PUT key value [CONTEXT context] [PX milliseconds] [W level]
MOIM.RING [key]
MOIM.TOKEN
MOIM.UNLOCK key holder
MOIM.WATCH key [AFTER stamp] [PREFIX] [BLOCK milliseconds]";

/// The differences from Redis. Each line has the form `COMMAND, COMMAND: Markdown`.
/// The first command's row gets the note, and the other rows refer to it.
const NOTES: &str = include_str!("redis_notes.txt");

pub(super) fn page() -> Page {
    let mut page = Page::new("Redis commands");
    page.add(
        "Moim has the commands below. Some others are [rejected with a reason](#rejected-commands), \
         and the rest get `ERR unknown command`. Except for [Moim's own commands](#moim), Redis's \
         documentation describes the arguments. A command's row has its differences from Redis, and \
         [Redis compatibility](../redis-compatibility.md) has the general ones.\n\n\
         `COMMAND INFO` returns the arity and the flags of a command. Each command with subcommands \
         also has `HELP`.",
    );
    let mut notes = notes_by_command();
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for command in CommandReference::all() {
        if command.name.ends_with("|help") {
            continue;
        }
        groups.entry(command.group).or_default().push(command);
    }
    for (group, mut commands) in groups {
        commands.sort_by_key(|command| display_name(command.name));
        page.add(format!("## {}", title(group)));
        let rows = commands.iter().map(|command| {
            row(command, &notes.remove(display_name(command.name).as_str()).unwrap_or_default())
        });
        page.table(["Command", "Description"], rows);
        if group == "moim" {
            let described = OWN_SYNTAX.lines().map(|line| line.split(' ').next().unwrap());
            let served = commands.iter().map(|command| display_name(command.name));
            assert!(described.eq(served), "OWN_SYNTAX needs one line for each MOIM command");
            page.add(format!("```text\n{OWN_SYNTAX}\n```"));
        }
    }
    assert!(notes.is_empty(), "redis_notes.txt names unknown commands: {:?}", notes.keys());
    page.add("## Rejected commands");
    page.add("The error reply to each of these commands gives the reason.");
    let rejected = CommandReference::rejected().iter().map(|(names, reason)| {
        [code_list(names.iter().copied().map(display_name)), sentence(&capitalized(reason))]
    });
    page.table(["Commands", "Reason"], rejected);
    page
}

/// Returns the Markdown that follows each command's summary.
fn notes_by_command() -> BTreeMap<&'static str, String> {
    let mut notes = BTreeMap::<&str, String>::new();
    for line in NOTES.lines() {
        let (names, note) = line.split_once(": ").expect("each note begins with its commands");
        let mut names = names.split(", ");
        let first = names.next().unwrap();
        notes.entry(first).or_default().extend(["<br>", note]);
        for name in names {
            notes.entry(name).or_default().extend(["<br>See `", first, "`."]);
        }
    }
    notes
}

fn row(command: &CommandReference, notes: &str) -> [String; 2] {
    [format!("`{}`", display_name(command.name)), sentence(command.summary) + notes]
}

fn display_name(name: &str) -> String {
    name.to_ascii_uppercase().replace('|', " ")
}

fn title(group: &str) -> String {
    match group {
        "generic" => "Keys".to_owned(),
        "hyperloglog" => "HyperLogLog".to_owned(),
        "pubsub" => "Pub/sub".to_owned(),
        _ => capitalized(group),
    }
}

fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().map(|letter| letter.to_ascii_uppercase());
    first.into_iter().chain(letters).collect()
}
