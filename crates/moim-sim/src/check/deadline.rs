//! Checks that values expire at their deadline, and that no value disappears without a reason.
//!
//! The checker requires:
//!
//! - A value is never served after its deadline has passed on the clock of the node that serves the
//!   read, and it never comes back (INV-7).
//! - An acknowledged value stays until something may have removed it. That is its own deadline, or
//!   a delete or expiring write that did not certainly end before the value was written.
//! - A read that reports the exact version of an acknowledged value also returns the value, unless
//!   it has expired.
//!
//! Deadlines are in Unix time, and clocks differ. A read is therefore judged by the range of times
//! that its coordinator's clock showed. An update may be served by another node, so it is judged by
//! the range of all clocks.
//!
//! A value may be missing early in two cases. Its deadline may have passed on some clock when it
//! was written, which turns the write into a deletion. Or compaction may have reclaimed it, after
//! the grace period, on a node whose clock is ahead. A write with an unknown outcome may take
//! effect at any time after it began, because a hanging node handles it when it resumes.

use super::register::{Observed, writer};
use super::{Findings, Levels, Property};
use crate::history::{Answer, Call, Clocks, Operation, Use};

const HOUR_MS: u64 = 3_600_000;

/// Judges one key.
pub fn check(operations: &[&Operation], levels: Levels, findings: &mut Findings) {
    for &read in operations {
        match Observed::by(read) {
            Observed::Value(value) => {
                if let Some(write) = writer(operations, value).filter(|write| is_past(write, read))
                {
                    let what = format!("{value} was served after its deadline");
                    findings.add(true, Property::ExpiredIsGone, what, &[write, read]);
                }
            }
            Observed::Nothing => check_missing(operations, read, levels, findings),
            Observed::Unsaid => {}
        }
    }
}

/// Whether the deadline of `write` had certainly passed during the whole of `read`.
pub(super) fn is_past(write: &Operation, read: &Operation) -> bool {
    write.expires_ms() != 0 && write.expires_ms() <= judged_by(read).0
}

/// Whether the deadline of `write` may have passed before `read` ended.
/// `docs/reference/known-limitations.md` says: "A server cannot correct its time, for example because
/// most clocks are wrong." "Keys can expire at the wrong time."
pub(super) fn may_be_past(write: &Operation, read: &Operation) -> bool {
    let Clocks { own, any, usual, .. } = write.clocks;
    let taken_by = if write.key.usage == Use::Cart { any } else { usual };
    let taken_ms = taken_by.1.max(own.1);
    let latest_ms = judged_by(read).1.max(read.clocks.reclaimed_ms).max(taken_ms);
    write.expires_ms() != 0 && (write.expires_ms() <= latest_ms || may_be_taken_late(write, read))
}

/// Whether an unfinished `write` may have reached a node whose clock was past its deadline, before
/// `read` ended.
fn may_be_taken_late(write: &Operation, read: &Operation) -> bool {
    let until_us = read.end.map_or(u64::MAX, |end| end.at_us);
    write.end.is_none() && write.due_us.is_some_and(|due_us| due_us <= until_us)
}

/// Returns the lowest and highest clock readings by which a read may have judged deadlines. A node
/// that is an hour behind does not find values that others have reclaimed.
fn judged_by(read: &Operation) -> (u64, u64) {
    let Clocks { own, any, usual, .. } = read.clocks;
    let is_far_behind = own.1 + HOUR_MS / 2 < usual.0;
    match read.call {
        Call::Read if is_far_behind => (own.0, usual.1),
        Call::Read => own,
        _ => any,
    }
}

/// Checks a read that found no value. Every earlier acknowledged value must have expired or been removed.
fn check_missing(
    operations: &[&Operation],
    read: &Operation,
    levels: Levels,
    findings: &mut Findings,
) {
    let kept = operations.iter().copied().filter(|write| {
        write.written().is_some()
            && write.is_acknowledged_write()
            && write.before(read)
            && !may_be_past(write, read)
    });
    let others = || operations.iter().filter(|other| other.id != read.id);
    let lost = kept.filter(|write| !others().any(|other| may_remove(other, write, read, levels)));
    let promised = |write: &&Operation| levels.reads(read, write);
    if let Some(write) = lost.max_by_key(|write| (promised(write), write.start)) {
        let what = "the read found nothing, but nothing can have removed this value".to_owned();
        findings.add(promised(&write), Property::NothingVanishes, what, &[write, read]);
    }
    check_same_version(operations, read, levels, findings);
}

/// Whether `other` may be why `read` does not see `write`.
fn may_remove(other: &Operation, write: &Operation, read: &Operation, levels: Levels) -> bool {
    let removes = matches!(other.call, Call::Delete { .. }) || may_be_past(other, read);
    let certainly_older =
        other.before(write) && other.is_acknowledged_write() && levels.meets(write, other);
    other.id != write.id && removes && !other.is_void() && !read.before(other) && !certainly_older
}

/// A read that reports a value's version without the value has expired it too early.
fn check_same_version(
    operations: &[&Operation],
    read: &Operation,
    levels: Levels,
    findings: &mut Findings,
) {
    let Answer::Read { version: seen, .. } = read.answer else { return };
    let stamped = |operation: &&&Operation| match operation.answer {
        Answer::Written { version, .. } => version == seen && !read.before(operation),
        // Writes through two nodes can have the same timestamp. A write with an unknown timestamp
        // may be the second one.
        Answer::Unknown(_) | Answer::None => {
            operation.call != Call::Read && !read.before(operation)
        }
        _ => false,
    };
    let mut same = operations.iter().filter(stamped);
    // The same holds for a deletion with an unknown timestamp, unless one of the two had to outrank
    // the other.
    let may_be_deletion = |write: &Operation| {
        let deleted = |of: &&&Operation| matches!(of.answer, Answer::Deleted { .. });
        let mut deletions = operations.iter().filter(deleted);
        let is_above =
            |of: &Operation, other: &Operation| other.before(of) && levels.meets(of, other);
        deletions.any(|deletion| !is_above(write, deletion) && !is_above(deletion, write))
    };
    if let (Some(&write), None) = (same.next(), same.next())
        && !may_be_deletion(write)
        && write.written().is_some()
        && write.is_acknowledged_write()
        && !may_be_past(write, read)
    {
        let what = "the read reported this version without its value".to_owned();
        findings.add(true, Property::NothingVanishes, what, &[write, read]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::tests::{Story, put_until, read, read_until, unknown, written};

    fn judge(tell: impl FnOnce(&mut Story)) -> Vec<Property> {
        let mut story = Story::default();
        tell(&mut story);
        story.judge(check).0
    }

    #[test]
    fn a_value_goes_at_its_deadline_and_not_before() {
        let seen_at = |wall_ms: u64, value: u64| {
            judge(|story| {
                story.tell((0, 1), put_until(1, 1_500), written(10));
                let seen: &[u64] = if value == 0 { &[] } else { &[value] };
                let answer = read_until(seen, 10, 1_500);
                story.tell((2, 3), Call::Read, answer).clocks.own = (wall_ms, wall_ms + 1);
            })
        };
        assert_eq!(seen_at(1_000, 1), []);
        assert_eq!(seen_at(1_499, 1), []);
        assert_eq!(seen_at(1_499, 0), [], "due at some moment of the read");
        assert_eq!(seen_at(1_500, 0), []);
        assert_eq!(seen_at(1_500, 1), [Property::ExpiredIsGone]);
        assert_eq!(seen_at(1_498, 0), [Property::NothingVanishes, Property::NothingVanishes]);
    }

    #[test]
    fn a_deadline_that_had_passed_somewhere_when_it_was_set_excuses() {
        let missing = |any_ms: u64, reclaimed_ms: u64| {
            judge(|story| {
                story.tell((0, 1), put_until(1, 1_500), written(10)).clocks.usual.1 = any_ms;
                story.read((2, 3), 0, 10).clocks.reclaimed_ms = reclaimed_ms;
            })
        };
        assert_eq!(missing(1_000, 0).len(), 2);
        assert_eq!(missing(1_500, 0), []);
        assert_eq!(missing(1_000, 1_500), []);
    }

    #[test]
    fn a_write_without_an_outcome_may_be_taken_when_it_is_due_and_delete() {
        let missing = |due_us: Option<u64>, answer: Answer| {
            judge(|story| {
                story.put((0, 1), 1, 10);
                story.tell((2, 3), put_until(2, 1_500), answer).due_us = due_us;
                story.read((20, 21), 0, 20);
            })
        };
        assert_eq!(missing(Some(21), unknown()), []);
        assert_eq!(missing(Some(22), unknown()), [Property::NothingVanishes], "due after the read");
        assert_eq!(missing(None, unknown()), [Property::NothingVanishes], "never due");
        let acknowledged = missing(Some(21), written(20));
        assert!(!acknowledged.is_empty(), "it was taken before it was due");
    }

    #[test]
    fn an_acknowledged_value_does_not_vanish_by_itself() {
        let broken = judge(|story| {
            story.put((0, 1), 1, 10);
            story.read((2, 3), 0, 0);
        });
        assert_eq!(broken, [Property::NothingVanishes]);
    }

    #[test]
    fn a_delete_explains_a_missing_value_unless_it_came_before() {
        let delete = |times, answer| {
            judge(|story| {
                story.put((10, 11), 1, 10);
                story.tell(times, Call::Delete { covers: None }, answer);
                story.read((20, 21), 0, 5);
            })
        };
        assert_eq!(delete((12, 13), written(20)), []);
        assert_eq!(delete((12, 13), unknown()), []);
        assert_eq!(delete((2, 3), unknown()), [], "it may have taken effect later");
        assert_eq!(delete((2, 3), written(5)), [Property::NothingVanishes]);
        assert_eq!(delete((22, 23), written(30)), [Property::NothingVanishes]);
        let refused = Answer::Refused("overloaded".to_owned());
        assert_eq!(delete((12, 13), refused), [Property::NothingVanishes]);
    }

    #[test]
    fn a_conditional_write_that_was_applied_saw_nothing() {
        let broken = judge(|story| {
            story.put((0, 1), 1, 10);
            let applied = Answer::Set { applied: true, previous: None };
            story.tell((2, 3), Call::PutIfMissing { value: crate::history::Value(2) }, applied);
        });
        assert_eq!(broken, [Property::NothingVanishes]);
    }

    #[test]
    fn an_expired_value_does_not_come_back_at_another_node() {
        let broken = judge(|story| {
            story.tell((0, 1), put_until(1, 1_500), written(10));
            story.tell((2, 3), Call::Read, read(&[], 10)).clocks.own = (1_600, 1_601);
            story.tell((4, 5), Call::Read, read_until(&[1], 10, 1_500)).clocks.own = (1_700, 1_701);
        });
        assert_eq!(broken, [Property::ExpiredIsGone]);
    }
}
