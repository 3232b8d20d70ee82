//! The differences from Redis that Moim intends, each with the manual section that explains it.
//!
//! An entry must match the documented case and nothing more. A bug never belongs here.

use super::compare::Difference;
use super::{Command, elements, streams};
use crate::resp::{Bytes, Reply};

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
    /// A command of a transaction runs after the commands that were queued behind it, so its reply may differ.
    RunsLater(fn(&Command) -> bool),
    /// The replies show that the servers have stored different data, so the case ends.
    OtherData(fn(&Command, reference: &Reply, subject: &Reply) -> bool),
    /// An earlier command may have caused Redis's error, so the case ends.
    AfterRangeError(fn(error: &str) -> bool),
    /// The command may leave different values in its key. Redis then gets Moim's value.
    OtherValue {
        /// Whether that may have happened, judging by the replies.
        occurs: fn(&Command, reference: &Reply, subject: &Reply) -> bool,
        /// Whether the two values differ only as intended.
        allows: fn(&Command, reference: &[u8], subject: &[u8]) -> bool,
    },
}

/// Follows the watched keys, for the one intended difference that depends on earlier commands.
/// The command's row in `reference/redis-commands.md` explains it.
#[derive(Clone, Debug, Default)]
pub(super) struct Watches {
    keys: Vec<Bytes>,
    /// Whether a write of `BITFIELD` to one of them may have failed.
    may_be_padded: bool,
}

impl Watches {
    /// Takes note of a command and of Redis's reply to it.
    pub(super) fn observe(&mut self, command: &Command, reply: &Reply) {
        let succeeded = *reply == Reply::status("OK");
        if command.is("WATCH") && succeeded {
            self.keys.extend_from_slice(&command.arguments[1..]);
        } else if (command.is("UNWATCH") || command.is("DISCARD")) && succeeded {
            *self = Self::default();
        }
        let may_pad = |command: &Command| {
            command.is("BITFIELD")
                && command.arguments.get(1).is_some_and(|key| self.keys.contains(key))
                && command.arguments.iter().any(|word| word.eq_ignore_ascii_case(b"FAIL"))
        };
        let has_failed = reply.as_items().is_some_and(|items| items.iter().any(is_null));
        self.may_be_padded |= (has_failed && may_pad(command))
            || (reply.as_error().is_some() && command.calls.iter().any(may_pad));
    }

    /// Forgets the keys at an `EXEC`. Returns the name of the difference if Moim alone aborted for that reason.
    pub(super) fn end(&mut self, reference: &Reply, subject: &Reply) -> Option<&'static str> {
        if reference.as_error().is_some_and(|error| !error.starts_with("EXECABORT")) {
            return None;
        }
        (std::mem::take(self).may_be_padded && reference.as_items().is_some() && is_null(subject))
            .then_some("a BITFIELD that only pads a string fires WATCH")
    }
}

fn is_null(reply: &Reply) -> bool {
    matches!(reply, Reply::Line(b'$' | b'*' | b'_', _))
}

const EXACT_SUMS: &str = "INCRBYFLOAT adds decimal digits exactly";

const INTENDED: &[Intended] = &[
    Intended {
        name: "a script cannot reach another database",
        section: ("reference/redis-commands.md", "Scripting"),
        rule: Rule::Rejection(|command, error| {
            matches!(&command.calls[..], [call] if call.reaches_another_database())
                && error.contains("not allowed from script")
        }),
    },
    Intended {
        name: EXACT_SUMS,
        section: ("reference/redis-commands.md", "String"),
        rule: Rule::OtherReply(|command, reference, subject| {
            let sums = reference.as_blob().zip(subject.as_blob());
            adds_floats(command) && sums.is_some_and(|(a, b)| sums_agree(command, a, b))
        }),
    },
    Intended {
        name: EXACT_SUMS,
        section: ("reference/redis-commands.md", "String"),
        rule: Rule::OtherValue {
            occurs: |command, reference, subject| adds_floats(command) && reference != subject,
            allows: sums_agree,
        },
    },
    Intended {
        name: "PFCOUNT does not store its result",
        section: ("reference/redis-commands.md", "HyperLogLog"),
        rule: Rule::OtherValue {
            occurs: |command, reference, _| {
                command.is("PFCOUNT")
                    && command.arguments.len() == 2
                    && reference.as_integer().is_some()
            },
            allows: |_, reference, subject| {
                reference.get(..8) == subject.get(..8) && reference.get(16..) == subject.get(16..)
            },
        },
    },
    Intended {
        name: "a PFADD that finds its sketch corrupt changes nothing",
        section: ("reference/redis-commands.md", "HyperLogLog"),
        rule: Rule::OtherValue {
            occurs: |command, reference, _| command.is("PFADD") && reports_corruption(reference),
            allows: |_, reference, subject| reference.get(..16) == subject.get(..16),
        },
    },
    Intended {
        name: "RANDOMKEY and OBJECT IDLETIME run after the step of a transaction",
        section: ("reference/redis-commands.md", "Transactions"),
        rule: Rule::RunsLater(|command| command.is("RANDOMKEY") || command.is("OBJECT IDLETIME")),
    },
    Intended {
        name: "SWAPDB needs equal settings",
        section: ("reference/redis-commands.md", "Server"),
        rule: Rule::Rejection(|command, error| {
            command.is("SWAPDB") && error.ends_with("give both the same settings")
        }),
    },
    Intended {
        name: "a score or coordinate always has its shortest text",
        section: ("redis-compatibility.md", "Differences in results"),
        rule: Rule::OtherReply(|command, reference, subject| {
            (["Z", "BZ", "GEO"].iter().any(|prefix| command.name().starts_with(prefix))
                || command
                    .arguments
                    .get(1)
                    .is_some_and(|script| script.starts_with(b"return {double=")))
                && elements::correspond(
                    &elements::with_sorted_page(command, reference),
                    &elements::with_sorted_page(command, subject),
                    &|a, b| scores_agree(command, a, b),
                )
        }),
    },
    Intended {
        name: "SORT ALPHA also compares the bytes after a NUL",
        section: ("reference/redis-commands.md", "Keys"),
        rule: Rule::OtherReply(|command, reference, subject| {
            command.name().starts_with("SORT")
                && elements::correspond(reference, subject, &|a, b| before_nul(a) == before_nul(b))
        }),
    },
    Intended {
        name: "SORT does not fail because an earlier command had a number out of range",
        section: ("reference/redis-commands.md", "Keys"),
        rule: Rule::AfterRangeError(|error| error.contains("can't be converted into double")),
    },
    Intended {
        name: "a database may have a name, so one that is not a number gets another error",
        section: ("redis-compatibility.md", "Differences in results"),
        rule: Rule::OtherReply(|command, reference, subject| {
            command.reaches_another_database()
                && reference.as_error().is_some_and(|error| error.contains("not an integer"))
                && subject.as_error().is_some_and(|error| error.starts_with("ERR"))
        }),
    },
    Intended {
        name: "XREAD words its error for a missing id as Redis 7.2 does",
        section: ("reference/redis-commands.md", "Stream"),
        rule: Rule::OtherReply(|_, reference, subject| {
            let has = |reply: &Reply, text| reply.as_error().is_some_and(|it| it.contains(text));
            has(reference, "ERR Unbalanced XREAD list") && has(subject, "ERR Unbalanced 'xread")
        }),
    },
    Intended {
        name: "removed entries do not count as the lag of a group, as in Redis 7.2",
        section: ("reference/redis-commands.md", "Stream"),
        rule: Rule::OtherReply(|command, reference, subject| {
            command.is("XINFO") && streams::differ_only_in_progress(command, reference, subject)
        }),
    },
    // On a busy machine, the first owner of a key can stall for long enough to be bypassed.
    Intended {
        name: "a node that stands in for the first owner generates stream ids in its own range",
        section: ("collections.md", "Streams"),
        rule: Rule::OtherData(streams::has_id_of_substitute),
    },
    Intended {
        name: "XSETID rejects an id below a deleted one, as Redis 7.2 does",
        section: ("reference/redis-commands.md", "Stream"),
        rule: Rule::Rejection(|command, error| {
            command.is("XSETID") && error.ends_with("smaller than current max_deleted_entry_id")
        }),
    },
    Intended {
        name: "LPOS rejects the rank -2^63, as Redis 7.2 does",
        section: ("reference/redis-commands.md", "List"),
        rule: Rule::OtherReply(|command, _, subject| {
            let is_lowest_rank = |pair: &[Bytes]| {
                pair[0].eq_ignore_ascii_case(b"RANK") && pair[1][..] == *b"-9223372036854775808"
            };
            command.is("LPOS")
                && command.arguments.windows(2).any(is_lowest_rank)
                && subject.as_error().is_some_and(|error| error.contains("value is out of range"))
        }),
    },
    Intended {
        name: "the error for an oversized value names max_pair_bytes",
        section: ("redis-compatibility.md", "Differences in results"),
        rule: Rule::OtherReply(|_, reference, subject| {
            reference.as_error().is_some_and(|error| error.contains("exceeds maximum allowed size"))
                && subject.as_error().is_some_and(|error| error.contains("max_pair_bytes"))
        }),
    },
];

fn adds_floats(command: &Command) -> bool {
    command.is("INCRBYFLOAT") || command.is("HINCRBYFLOAT")
}

fn before_nul(text: &[u8]) -> Option<&[u8]> {
    text.split(|byte| *byte == 0).next()
}

/// Whether Moim's text is the shortest form of the number that Redis has printed in a longer form.
fn scores_agree(command: &Command, reference: &[u8], subject: &[u8]) -> bool {
    let digits = |text: &[u8]| {
        let mantissa =
            text.iter().take_while(|byte| **byte != b'e').filter(|it| it.is_ascii_digit());
        mantissa.map(|byte| char::from(*byte)).collect::<String>().trim_matches('0').len()
    };
    let (Some(expected), Some(found)) = (elements::float(reference), elements::float(subject))
    else {
        return false;
    };
    // Redis 7.0 rounds coordinates to 17 digits after the point.
    let tolerance = if command.name().starts_with("GEO") { 2e-17 } else { 0.0 };
    // Members such as `1` and `01` must not count as equal.
    let is_long = digits(reference) > 15
        || tolerance > 0.0
        || reference.contains(&b'e')
        || subject.contains(&b'e');
    let is_shortest = digits(subject) == digits(format!("{found:e}").as_bytes())
        || subject == format!("{found:.0}").as_bytes();
    matches!((reference, subject), (b"-0", b"0") | (b"0", b"-0"))
        || ((expected - found).abs() <= tolerance && is_long && is_shortest)
}

fn reports_corruption(reply: &Reply) -> bool {
    reply.as_error().is_some_and(|error| error.starts_with("INVALIDOBJ"))
}

/// Whether two results of `INCRBYFLOAT` have the same format and agree in 15 digits of the larger operand.
fn sums_agree(command: &Command, reference: &[u8], subject: &[u8]) -> bool {
    // Sums can exceed the range of `f64`, so long ones are scaled down.
    let shift = reference.len().saturating_sub(300);
    let parse = |text: &[u8]| {
        let text = str::from_utf8(text).ok()?;
        let (whole, fraction) = text.split_once('.').unwrap_or((text, "1"));
        let is_shortest =
            whole.strip_prefix('-').unwrap_or(whole).strip_prefix('0').is_none_or(str::is_empty)
                && (1..=17).contains(&fraction.len())
                && !fraction.ends_with('0')
                && text != "-0";
        format!("{text}e-{shift}").parse::<f64>().ok().filter(|_| is_shortest)
    };
    let (Some(expected), Some(found)) = (parse(reference), parse(subject)) else { return false };
    let increment =
        command.arguments.last().and_then(|text| str::from_utf8(text).ok()?.parse().ok());
    let increment = increment.filter(|_| shift == 0).map_or(0.0, f64::abs);
    // The second term is one unit of the last place that is printed.
    (expected - found).abs() <= expected.abs().max(increment) * 1e-15 + 1.1e-17
}

impl Command {
    /// Whether it selects or uses another database than the connection's.
    pub(crate) fn reaches_another_database(&self) -> bool {
        let has_option =
            || self.arguments.iter().skip(3).any(|word| word.eq_ignore_ascii_case(b"DB"));
        ["SELECT", "FLUSHALL", "SWAPDB"].iter().any(|name| self.is(name))
            || (self.is("COPY") && has_option())
    }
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

/// Returns the name of the entry that allows these two replies, and the data that they describe, to differ.
pub(super) fn other_data(
    command: &Command,
    reference: &Reply,
    subject: &Reply,
) -> Option<&'static str> {
    let applies = |entry: &&Intended| matches!(entry.rule, Rule::OtherData(rule) if rule(command, reference, subject));
    INTENDED.iter().find(applies).map(|entry| entry.name)
}

/// Returns the name of the entry that allows this command to see the effects of later ones in its transaction.
pub(super) fn runs_later(difference: &Difference) -> Option<&'static str> {
    let Difference { command, reference, subject, .. } = difference;
    let applies = |entry: &&Intended| matches!(entry.rule, Rule::RunsLater(rule) if rule(command));
    let has_error = reference.as_error().is_some() || subject.as_error().is_some();
    INTENDED.iter().find(applies).filter(|_| !has_error).map(|entry| entry.name)
}

/// Returns the name of the entry that allows Redis alone to fail, if it may have read a number out of range before.
pub(super) fn after_range_error(reference: &Reply, subject: &Reply) -> Option<&'static str> {
    let applies = |entry: &&Intended| match entry.rule {
        Rule::AfterRangeError(rule) => {
            let fails = |reply: &Reply| reply.as_error().is_some_and(|error| rule(&error));
            fails(reference) && !fails(subject)
        }
        _ => false,
    };
    INTENDED.iter().find(applies).map(|entry| entry.name)
}

/// Whether an entry allows this command to leave different values in its key or field.
pub(super) fn may_leave_other_value(command: &Command, reference: &Reply, subject: &Reply) -> bool {
    let applies = |entry: &Intended| matches!(entry.rule, Rule::OtherValue { occurs, .. } if occurs(command, reference, subject));
    INTENDED.iter().any(applies)
}

/// Whether the command or script may have left different data.
pub(super) fn may_change_value(command: &Command, reference: &Reply, subject: &Reply) -> bool {
    // The error of a script hides the replies of the calls before the one that failed.
    let hides = |(index, call): (usize, &Command)| {
        let stores_sorted = call.is("SORT") && call.has_word("STORE");
        ((adds_floats(call) || call.is("SPOP") || stores_sorted) && index + 1 < command.calls.len())
            || (call.is("PFADD") && reports_corruption(reference))
    };
    may_leave_other_value(command, reference, subject)
        || elements::pops_differ(command, reference, subject)
        || (reference.as_error().is_some() && command.calls.iter().enumerate().any(hides))
}

/// Returns the name of the entry that allows a command with these replies to leave these values.
pub(super) fn other_value(
    command: &Command,
    replies: [&Reply; 2],
    values: [&[u8]; 2],
) -> Option<&'static str> {
    let applies = |entry: &&Intended| match entry.rule {
        Rule::OtherValue { occurs, allows } => {
            occurs(command, replies[0], replies[1]) && allows(command, values[0], values[1])
        }
        _ => false,
    };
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
    fn sums_may_differ_only_in_their_last_digits() {
        let (huge, below) = (format!("1{}", "0".repeat(400)), "9".repeat(400));
        for (increment, reference, subject, agrees) in [
            ("0.1", "123.45600000000000002", "123.456", true),
            ("0.1", "123.45600000001", "123.456", false),
            ("-1e17", "0.1015625", "0.1", true),
            ("1", "0.1015625", "0.1", false),
            ("1e400", &below, &huge, true),
            ("1e400", &below[1..], &huge, false),
            ("1", "1.5", "1.50", false),
            ("1", "100", "1e2", false),
            ("0", "0", "-0", false),
        ] {
            let command = Command::parse(&format!("INCRBYFLOAT k {increment}"));
            let found = sums_agree(&command, reference.as_bytes(), subject.as_bytes());
            assert_eq!(found, agrees, "{reference} and {subject}");
        }
    }
}
