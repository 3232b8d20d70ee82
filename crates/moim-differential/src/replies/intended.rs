//! The differences from Redis that Moim intends, each with the manual section that explains it.
//!
//! An entry must match the documented case and nothing more. A bug never belongs here.

use super::Command;
use crate::resp::Reply;

struct Intended {
    name: &'static str,
    /// A page under `docs/` and a heading on it.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test checks that the section exists"))]
    section: (&'static str, &'static str),
    rule: Rule,
}

enum Rule {
    /// Moim rejects the command with this error. Redis then does not get the command, so the rest
    /// of the case checks that the rejected command changed nothing.
    Rejection(fn(&Command, error: &str) -> bool),
    /// Both servers do the same, but their replies differ.
    OtherReply(fn(&Command, reference: &Reply, subject: &Reply) -> bool),
}

const INTENDED: &[Intended] = &[
    Intended {
        name: "a script cannot use keys of several slots",
        section: ("scripts.md", "Differences from Redis 7"),
        rule: Rule::Rejection(|command, error| {
            command.spans_slots
                && (error.starts_with("CROSSSLOT") || error.contains("hash to the same slot"))
        }),
    },
    Intended {
        name: "a script cannot reach another database",
        section: ("scripts.md", "Differences from Redis 7"),
        rule: Rule::Rejection(|command, error| {
            matches!(&command.calls[..], [call] if reaches_another_database(call))
                && error.contains("not allowed from script")
        }),
    },
    Intended {
        name: "SWAPDB is rejected",
        section: ("redis-compatibility.md", "Redis's own tests"),
        rule: Rule::Rejection(|command, error| command.is("SWAPDB") && error.starts_with("ERR")),
    },
    Intended {
        name: "SORT is missing, as are the types that it sorts",
        section: ("redis-compatibility.md", "Redis compatibility"),
        rule: Rule::Rejection(|command, error| {
            (command.is("SORT") || command.is("SORT_RO"))
                && error.starts_with("ERR unknown command")
        }),
    },
    Intended {
        name: "a database may have a name, so one that is not a number gets another error",
        section: ("redis-compatibility.md", "Redis's own tests"),
        rule: Rule::OtherReply(|command, reference, subject| {
            reaches_another_database(command)
                && reference.as_error().is_some_and(|error| error.contains("not an integer"))
                && subject.as_error().is_some_and(|error| error.starts_with("ERR"))
        }),
    },
    Intended {
        name: "the error for an oversized value names max_pair_bytes",
        section: ("redis-compatibility.md", "Redis's own tests"),
        rule: Rule::OtherReply(|_, reference, subject| {
            reference.as_error().is_some_and(|error| error.contains("exceeds maximum allowed size"))
                && subject.as_error().is_some_and(|error| error.contains("max_pair_bytes"))
        }),
    },
];

fn reaches_another_database(command: &Command) -> bool {
    let has_option =
        || command.arguments.iter().skip(3).any(|word| word.eq_ignore_ascii_case(b"DB"));
    ["SELECT", "MOVE", "FLUSHALL"].iter().any(|name| command.is(name))
        || (command.is("COPY") && has_option())
}

/// Returns the name of the entry that allows Moim to reject this command.
pub(super) fn rejection(command: &Command, subject: &Reply) -> Option<&'static str> {
    let error = subject.as_error()?;
    let applies =
        |entry: &&Intended| matches!(entry.rule, Rule::Rejection(rule) if rule(command, &error));
    INTENDED.iter().find(applies).map(|entry| entry.name)
}

/// Returns the name of the entry that allows these two replies to differ.
pub(super) fn other_reply(
    command: &Command,
    reference: &Reply,
    subject: &Reply,
) -> Option<&'static str> {
    let applies = |entry: &&Intended| matches!(entry.rule, Rule::OtherReply(rule) if rule(command, reference, subject));
    INTENDED.iter().find(applies).map(|entry| entry.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_entry_names_a_section_of_the_manual() {
        for Intended { name, section: (page, heading), .. } in INTENDED {
            let path = format!("{}/../../docs/{page}", env!("CARGO_MANIFEST_DIR"));
            let text = std::fs::read_to_string(path).unwrap();
            let mut headings = text.lines().filter(|line| line.starts_with('#'));
            let exists = headings.any(|line| line.trim_start_matches('#').trim() == *heading);
            assert!(exists, "docs/{page} has no section \"{heading}\" to explain why {name}");
        }
    }

    #[test]
    fn crossslot_is_accepted_only_for_a_script_that_spans_slots() {
        let error = Reply::Line(b'-', "CROSSSLOT Keys don't hash to the same slot".into());
        let mut script = Command::parse("EVAL return 2 {a}1 {a}2");
        assert_eq!(rejection(&script, &error), None);
        script.spans_slots = true;
        assert!(rejection(&script, &error).is_some());
        assert_eq!(rejection(&script, &Reply::Line(b'-', "UNAVAILABLE".into())), None);
    }
}
