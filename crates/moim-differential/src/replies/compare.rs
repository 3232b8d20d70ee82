//! Decides whether two replies to one command agree.
//!
//! Replies must be equal byte for byte, unless the command's family declares another [`Check`].
//! Those checks cover replies in which two runs of Redis would also differ.

use std::fmt;
use std::time::Duration;

use super::elements::{self, scan_entries, scan_page, sorted};
use super::{Command, intended, streams, versions};
use crate::generate;
use crate::reference::Reference;
use crate::resp::{self, Reply};

/// Covers rounding to seconds, and the precision of Lua's numbers for very late deadlines.
const CLOCK_SLACK: Duration = Duration::from_secs(2);
const SIGNATURE_CHARS_MAX: usize = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    Exact,
    /// A duration in units of this many milliseconds. It may differ by the case's running time.
    Duration(u32),
    /// A Unix time in such units. It must be exact if the client gave it as an absolute time.
    Deadline(u32),
    /// An aggregate whose items come in any order.
    Unordered,
    /// A map, or an array of names and values, whose pairs come in any order.
    UnorderedPairs,
    /// Random elements of a collection. The structure must be equal, and `execute` checks the choice where it can.
    Random,
    /// A cursor with a page. The client follows the cursor and compares the sets of all items.
    Scan,
    /// A description of a stream or of pending entries. Times and the sizes of Redis's radix tree are left out.
    Stream,
    /// The value is random or describes the server. The type must be equal, and errors exact.
    Type,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Comparison {
    /// The time since the case began, which bounds the difference between the servers' deadlines.
    pub(super) elapsed: Duration,
    /// The names of the intended differences that occurred.
    pub(super) intended: Vec<&'static str>,
    /// Whether an intended difference may have left different data. Later replies are then not compared.
    pub(super) has_diverged: bool,
    /// Whether Redis has run no command since its `errno` was cleared.
    pub(super) is_errno_clear: bool,
    /// Whether Redis may still store a key that has expired.
    has_expired_keys: bool,
    watches: intended::Watches,
    reference: Reference,
}

#[derive(Clone, Debug)]
pub(crate) struct Difference {
    /// The innermost command whose replies differ. It may be part of a transaction or script.
    pub(super) command: Command,
    pub(super) reference: Reply,
    pub(super) subject: Reply,
    /// Whether the command read the final contents, after the steps of the case.
    pub(super) in_contents: bool,
}

impl Comparison {
    pub(super) fn with(reference: Reference) -> Self {
        Self { reference, ..Self::default() }
    }

    /// Compares two replies. `parts` are the commands whose replies an array reply consists of.
    pub(super) fn compare(
        &mut self,
        command: &Command,
        parts: &[Command],
        reference: &Reply,
        subject: &Reply,
    ) -> Option<Difference> {
        if self.has_diverged {
            return None;
        }
        self.has_expired_keys |= command.sets_past_deadline();
        self.watches.observe(command, reference);
        if command.is("EXEC")
            && let Some(name) = self.watches.end(reference, subject)
        {
            self.intended.push(name);
            self.has_diverged = true;
            return None;
        }
        if let (Reply::Aggregate(b'*', expected), Reply::Aggregate(b'*', found)) =
            (reference, subject)
            && !parts.is_empty()
            && expected.len() == parts.len()
            && found.len() == parts.len()
        {
            return parts.iter().enumerate().find_map(|(index, part)| {
                let difference =
                    self.compare(part, &part.calls, &expected[index], &found[index])?;
                let may_run_later = command.is("EXEC") && index + 1 < parts.len();
                let name = intended::runs_later(&difference).filter(|_| may_run_later);
                self.intended.extend(name);
                name.is_none().then_some(difference)
            });
        }
        let is_errno_clear = std::mem::take(&mut self.is_errno_clear) && command.calls.len() < 2;
        if !is_errno_clear && let Some(name) = intended::after_range_error(reference, subject) {
            self.intended.push(name);
            self.has_diverged = true;
            return None;
        }
        self.has_diverged = intended::may_change_value(command, reference, subject);
        if self.agree(command, reference, subject) {
            return None;
        }
        if let Some(name) = intended::other_reply(command, reference, subject) {
            self.intended.push(name);
            return None;
        }
        if let Some(name) = intended::other_data(command, reference, subject) {
            self.intended.push(name);
            self.has_diverged = true;
            return None;
        }
        if let Some(change) = versions::find(self.reference, command, reference, subject) {
            self.intended.push(change.name);
            self.has_diverged |= change.changes_data || !command.calls.is_empty();
            return None;
        }
        let (command, reference, subject) = (command.clone(), reference.clone(), subject.clone());
        Some(Difference { command, reference, subject, in_contents: false })
    }

    fn agree(&self, command: &Command, reference: &Reply, subject: &Reply) -> bool {
        if reference == subject {
            return true;
        }
        if reference.kind() != subject.kind() || reference.as_error().is_some() {
            return false;
        }
        let is_permutation = |width| {
            sorted(reference, width).is_some_and(|items| Some(items) == sorted(subject, width))
        };
        match generate::check_for(command) {
            // A script's `DBSIZE` counts expired keys until Redis happens to reclaim them.
            Check::Exact if command.is("DBSIZE") => {
                self.has_expired_keys && reference.as_integer() > subject.as_integer()
            }
            Check::Exact => false,
            // The commands for fields return one time for each field.
            Check::Duration(_) | Check::Deadline(_)
                if let (Some(expected), Some(found)) =
                    (reference.as_items(), subject.as_items()) =>
            {
                expected.len() == found.len()
                    && expected
                        .iter()
                        .zip(found)
                        .all(|(one, other)| self.agree(command, one, other))
            }
            Check::Duration(unit_ms) => self.are_close(unit_ms, reference, subject),
            Check::Deadline(unit_ms) => {
                let seconds = reference.as_integer().map(|time| time / i64::from(1000 / unit_ms));
                !seconds.is_some_and(|seconds| generate::ABSOLUTE_SECONDS.contains(&seconds))
                    && self.are_close(unit_ms, reference, subject)
            }
            Check::Unordered => is_permutation(1),
            Check::UnorderedPairs => is_permutation(2),
            Check::Random => elements::correspond(reference, subject, &|_, _| true),
            // Redis's result for a cursor that it never returned depends on the random seed of its hash tables.
            Check::Scan if has_invented_cursor(command) => true,
            // A cursor is left only where the client could not follow it, as in a transaction.
            Check::Scan => match (scan_page(reference), scan_page(subject)) {
                (Some((b"0", expected)), Some((b"0", found))) if !command.is("SCAN") => {
                    scan_entries(command, expected) == scan_entries(command, found)
                }
                (expected, found) => expected.is_some() && found.is_some(),
            },
            Check::Stream => {
                streams::comparable(command, reference) == streams::comparable(command, subject)
            }
            Check::Type => true,
        }
    }

    fn are_close(&self, unit_ms: u32, reference: &Reply, subject: &Reply) -> bool {
        let (Some(expected), Some(found)) = (reference.as_integer(), subject.as_integer()) else {
            return false;
        };
        let distance_ms = u128::from(expected.abs_diff(found)) * u128::from(unit_ms);
        // The negative values mean "no key" and "no expiry".
        expected >= 0 && found >= 0 && distance_ms <= (self.elapsed + CLOCK_SLACK).as_millis()
    }
}

fn has_invented_cursor(command: &Command) -> bool {
    command.cursor().is_some_and(|cursor| cursor.iter().any(|byte| matches!(byte, b'1'..=b'9')))
}

impl Difference {
    /// One line that is the same for differences with the same probable cause.
    pub(crate) fn signature(&self) -> String {
        let command = &self.command;
        let place = if self.in_contents { "final contents, " } else { "" };
        let is_fixed_script =
            (command.is("EVAL") || command.is("EVAL_RO")) && command.calls.is_empty();
        let name = match command.arguments.get(1..2) {
            Some(script) if is_fixed_script => format!("EVAL {}", resp::show(script)),
            Some(word) if command.is("OBJECT") || command.is("SCRIPT") => {
                format!("{} {}", command.name(), resp::show(word).to_uppercase())
            }
            _ if !command.calls.is_empty() => "a generated script".to_owned(),
            _ => command.name(),
        };
        let subject = outline(&self.subject);
        if subject.starts_with("-ERR unknown command") || subject.contains("not allowed") {
            return format!("{name}: Moim {subject}");
        }
        format!("{place}{name}: Redis {}, Moim {subject}", outline(&self.reference))
    }
}

/// Describes a reply without the parts that depend on the arguments.
fn outline(reply: &Reply) -> String {
    let Some(error) = reply.as_error() else { return reply.kind().to_owned() };
    let fixed = error.split(['\'', '`', '"']).next().unwrap_or_default();
    let fixed = fixed.split(" script: ").next().unwrap_or_default().chars();
    let is_kept = |char: &char| *char == ' ' || (char.is_ascii_graphic() && !char.is_ascii_digit());
    let text: String = fixed.filter(is_kept).take(SIGNATURE_CHARS_MAX).collect();
    format!("-{}", text.trim_end())
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = if self.in_contents { "In the final contents, the" } else { "The" };
        writeln!(out, "{place} replies differ for: {}", self.command)?;
        write!(out, "  Redis: {}\n  Moim:  {}", self.reference, self.subject)?;
        if let (Some(expected), Some(found)) = (self.reference.as_items(), self.subject.as_items())
            && let Some(index) = expected.iter().zip(found).position(|(a, b)| a != b)
        {
            write!(
                out,
                "\n  Item {index} is {} in Redis and {} in Moim.",
                expected[index], found[index]
            )?;
        }
        if let (Some(expected), Some(found)) = (self.reference.as_blob(), self.subject.as_blob())
            && let Some(index) = expected.iter().zip(found).position(|(a, b)| a != b)
        {
            write!(out, "\n  The first different byte is at offset {index}.")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(
        command: &str,
        parts: &[&str],
        reference: &Reply,
        subject: &Reply,
    ) -> Option<String> {
        let mut comparison =
            Comparison { elapsed: Duration::from_secs(1), ..Comparison::default() };
        let parts: Vec<_> = parts.iter().copied().map(Command::parse).collect();
        let difference = comparison.compare(&Command::parse(command), &parts, reference, subject);
        difference.map(|difference| difference.command.to_string())
    }

    fn integers(numbers: &[i64]) -> Reply {
        Reply::Aggregate(b'*', numbers.iter().map(Reply::integer).collect())
    }

    #[test]
    fn only_clock_readings_may_differ_and_only_by_the_running_time() {
        let absolute = generate::ABSOLUTE_SECONDS.start * 1000;
        for (command, expected, found, agrees) in [
            ("ttl k", 10_000, 9_998, true),
            ("TTL k", 10_000, 9_990, false),
            ("PTTL k", 10_000, 8_000, true),
            ("TTL k", -1, -2, false),
            ("TTL k", 0, -1, false),
            ("INCR k", 10_000, 9_999, false),
            ("PEXPIRETIME k", 1_800_000_000_000, 1_800_000_000_001, true),
            ("PEXPIRETIME k", absolute, absolute + 1, false),
        ] {
            let difference =
                compare(command, &[], &Reply::integer(expected), &Reply::integer(found));
            assert_eq!(difference.is_none(), agrees, "{command}: {expected} and {found}");
        }
    }

    #[test]
    fn a_generated_id_may_differ_only_by_the_range_of_a_substitute() {
        let id = |text: &str| Reply::bulk(Some(text.into()));
        for (command, found, agrees) in [
            ("XADD k * f v", "9-1926665632481280", true),
            ("XADD k * f v", "8-1926665632481280", false),
            ("XADD k * f v", "9-2", false),
            ("XADD k 9-* f v", "9-1926665632481280", false),
        ] {
            let difference = compare(command, &[], &id("9-1"), &id(found));
            assert_eq!(difference.is_none(), agrees, "{command}: {found}");
        }
    }

    #[test]
    fn order_is_ignored_only_where_redis_promises_none() {
        assert!(compare("KEYS *", &[], &integers(&[1, 2]), &integers(&[2, 1])).is_none());
        assert!(compare("KEYS *", &[], &integers(&[1, 2]), &integers(&[2, 1, 1])).is_some());
        assert!(compare("MGET a b", &[], &integers(&[1, 2]), &integers(&[2, 1])).is_some());
    }

    #[test]
    fn a_field_must_stay_with_its_value() {
        let (pairs, reordered, mixed) = ([1, 2, 3, 4], [3, 4, 1, 2], [1, 4, 3, 2]);
        assert!(compare("HGETALL k", &[], &integers(&pairs), &integers(&reordered)).is_none());
        assert!(compare("HGETALL k", &[], &integers(&pairs), &integers(&mixed)).is_some());
        let page =
            |items| Reply::Aggregate(b'*', vec![Reply::bulk(Some("0".into())), integers(items)]);
        assert!(compare("HSCAN k 0", &[], &page(&pairs), &page(&reordered)).is_none());
        assert!(compare("HSCAN k 0", &[], &page(&pairs), &page(&mixed)).is_some());
    }

    #[test]
    fn each_part_of_a_transaction_uses_its_own_check() {
        let found = compare("EXEC", &["TTL k", "INCR k"], &integers(&[9, 9]), &integers(&[8, 8]));
        assert_eq!(found.as_deref(), Some("INCR k"));
    }

    #[test]
    fn errors_are_exact_even_where_values_are_not() {
        let error = |text: &str| Reply::Line(b'-', text.into());
        assert!(compare("RANDOMKEY x", &[], &error("ERR a"), &error("ERR b")).is_some());
    }
}
