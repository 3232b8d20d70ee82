//! The replies in which one version of the reference differs from Moim.
//!
//! Each entry applies to one reference, so a run against another one still checks the reply. The section "Versions" of
//! `docs/redis-compatibility.md` lists the cases in which Moim does not follow the current Redis.

use super::{Command, streams};
use crate::reference::Reference::{self, Redis7, Redis8, Valkey};
use crate::resp::Reply;

pub(super) struct Change {
    pub(super) name: &'static str,
    reference: Reference,
    /// Whether the two servers may have different data afterwards.
    pub(super) changes_data: bool,
    applies: fn(&Command, reference: &Reply, subject: &Reply) -> bool,
}

const CHANGES: &[Change] = &[
    Change {
        name: "Redis 7.0 checks the range of BITCOUNT and BITPOS only if it needs it",
        reference: Redis7,
        changes_data: false,
        applies: |command, reference, subject| {
            (command.is("BITCOUNT") || command.is("BITPOS"))
                && (matches!(reference.as_integer(), Some(0 | -1)) || says(reference, "WRONGTYPE")
                    // The script went on in Redis, and a later call failed.
                    || says(reference, " script: "))
                && (says(subject, "ERR syntax error") || says(subject, "not an integer"))
        },
    },
    Change {
        name: "Redis 7.0 calls an infinite timeout negative",
        reference: Redis7,
        changes_data: false,
        applies: |_, reference, subject| {
            says(reference, "timeout is negative") && says(subject, "timeout is out of range")
        },
    },
    Change {
        name: "Redis 7.0 does not allow BLPOP in scripts",
        reference: Redis7,
        changes_data: true,
        applies: |command, reference, _| {
            is_script_with(command, "'blpop'")
                && matches!(reference.as_items(), Some([_, last]) if says(last, "not allowed from script"))
        },
    },
    Change {
        name: "Redis 7.0 lacks the id + of XREAD",
        reference: Redis7,
        changes_data: false,
        applies: |command, reference, _| {
            command.name().starts_with("XREAD")
                && command.has_word("+")
                && says(reference, "Invalid stream ID")
        },
    },
    Change {
        name: "Redis 7.0 reads a cursor only up to a NUL",
        reference: Redis7,
        changes_data: false,
        applies: |command, _, subject| {
            command.cursor().is_some_and(|it| it.contains(&0)) && says(subject, "invalid cursor")
        },
    },
    Change {
        name: "Redis 8.8 shortens the error for an unknown command without arguments",
        reference: Redis8,
        changes_data: false,
        applies: |_, reference, subject| {
            reference
                .as_error()
                .is_some_and(|error| says(subject, &format!("{error}, with args beginning with: ")))
        },
    },
    Change {
        name: "Redis 8.8 leaves a carriage return in the error of a script",
        reference: Redis8,
        changes_data: false,
        applies: |_, reference, subject| {
            reference.as_error().is_some_and(|error| {
                error.contains('\r') && says(subject, &error.replace('\r', " "))
            })
        },
    },
    Change {
        name: "Redis 8.8 cuts the index of LSET to 32 bits",
        reference: Redis8,
        changes_data: true,
        applies: |command, _, subject| {
            command.is("LSET")
                && command.arguments.get(2).is_some_and(|index| index.len() > 9)
                && says(subject, "index out of range")
        },
    },
    Change {
        name: "SORT rejects numbers that are too close to zero, as in Redis 7.0",
        reference: Redis8,
        changes_data: true,
        applies: |command, reference, subject| {
            command.name().starts_with("SORT")
                && says(subject, "can't be converted into double")
                && reference.to_string().contains("5e-324")
        },
    },
    Change {
        name: "SORT treats an empty string as 0, as in Redis 7.0",
        reference: Redis8,
        changes_data: true,
        // The empty string can be a weight or stay outside the limit, so the reply need not show it.
        applies: |command, reference, subject| {
            let fails = |reply| says(reply, "can't be converted into double");
            command.name().starts_with("SORT") && fails(reference) && !fails(subject)
        },
    },
    Change {
        name: "the additional fields of Redis 8.8 change the order in which Lua returns XINFO STREAM",
        reference: Redis8,
        changes_data: false,
        applies: |command, reference, subject| {
            command.is("XINFO STREAM") && streams::differ_only_in_order(command, reference, subject)
        },
    },
    Change {
        name: "LREM accepts the count -2^63, as in Redis 7.0",
        reference: Redis8,
        changes_data: true,
        applies: |command, reference, _| {
            command.is("LREM") && says(reference, "value is out of range")
        },
    },
    Change {
        name: "cursors are parsed as in Redis 7.0",
        reference: Redis8,
        changes_data: false,
        applies: has_odd_cursor,
    },
    Change {
        name: "cursors are parsed as in Redis 7.0",
        reference: Valkey,
        changes_data: false,
        applies: has_odd_cursor,
    },
    Change {
        name: "Redis 7.0 passes the numbers of a script to commands with 17 digits",
        reference: Redis7,
        changes_data: true,
        applies: |command, reference, subject| {
            (is_script_with(command, "'set', KEYS[1], tonumber(")
                || is_script_with(command, "'echo', 0.1"))
                && reference.kind() == subject.kind()
        },
    },
    Change {
        name: "Valkey words the error for a search without an area differently",
        reference: Valkey,
        changes_data: false,
        applies: |_, reference, subject| {
            says(reference, "one of BYRADIUS") && says(subject, "one of BYRADIUS")
        },
    },
];

/// Returns the entry that allows these two replies to differ.
pub(super) fn find(
    version: Reference,
    command: &Command,
    reference: &Reply,
    subject: &Reply,
) -> Option<&'static Change> {
    let mut changes = CHANGES.iter().filter(|change| change.reference == version);
    // A failed script returns only the error of one call. The reply of that call on the other server may be unknown.
    let reply_of_call = |reply: &Reply, index: usize| {
        reply.as_items().and_then(|items| items.get(index)).unwrap_or(reply).clone()
    };
    changes.find(|change| {
        let applies_to_call = |(index, call)| {
            (change.applies)(call, &reply_of_call(reference, index), &reply_of_call(subject, index))
        };
        (change.applies)(command, reference, subject)
            || command.calls.iter().enumerate().any(applies_to_call)
    })
}

fn says(reply: &Reply, text: &str) -> bool {
    reply.as_error().is_some_and(|error| error.contains(text))
}

fn is_script_with(command: &Command, text: &str) -> bool {
    command.name().starts_with("EVAL")
        && command
            .arguments
            .get(1)
            .is_some_and(|script| String::from_utf8_lossy(script).contains(text))
}

fn has_odd_cursor(command: &Command, reference: &Reply, subject: &Reply) -> bool {
    command.cursor().is_some_and(|cursor| !cursor.first().is_some_and(u8::is_ascii_digit))
        && says(reference, "invalid cursor") != says(subject, "invalid cursor")
}
