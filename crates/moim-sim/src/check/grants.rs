//! Checks writes that apply only if the key is missing, which clients use as locks.
//!
//! Two such writes may both succeed only if something between them may have removed the value: a
//! delete, or a write that expires. Where steps can merge, that holds only while nothing fails.

use super::{Findings, Levels, Property};
use crate::history::{Answer, Call, Operation};

/// Judges one key.
/// `docs/guarantees.md` says: "A lock can be granted twice, a job can be popped twice, and `INCR` can
/// repeat a number."
pub fn check(
    operations: &[&Operation],
    levels: Levels,
    undisturbed: bool,
    findings: &mut Findings,
) {
    // Without faults, no fallback replaces an owner.
    let levels = Levels { sloppy: false, ..levels };
    let is_granted = |of: &&&Operation| {
        matches!(of.call, Call::PutIfMissing { .. })
            && matches!(of.answer, Answer::Set { applied: true, .. })
    };
    let granted: Vec<&Operation> = operations.iter().filter(is_granted).copied().collect();
    for (at, &second) in granted.iter().enumerate() {
        let frees = |first: &Operation| {
            operations.iter().any(|other| may_free(other, first, second, levels))
        };
        if let Some(&first) = granted[..at].iter().find(|first| !frees(first)) {
            let meet = levels.reads(first, second) && levels.reads(second, first);
            let what =
                "both conditional writes succeeded, and nothing removed either value".to_owned();
            findings.add(undisturbed && meet, Property::GrantsExclude, what, &[first, second]);
        }
    }
}

/// Whether `other` may have removed the value of one write before the other write found the key
/// missing.
fn may_free(other: &Operation, a: &Operation, b: &Operation, levels: Levels) -> bool {
    let removes = matches!(other.call, Call::Delete { .. }) || other.expires_ms() != 0;
    let is_older = |write: &Operation| {
        other.before(write) && other.is_acknowledged_write() && levels.meets(write, other)
    };
    let is_later = a.before(other) && b.before(other);
    let is_earlier = is_older(a) && is_older(b);
    removes && !other.is_void() && !is_later && !is_earlier
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::tests::{Story, put_until, written};
    use crate::history::Value;

    /// Counts the violations in a history with two grants and an optional third request.
    fn judge(undisturbed: bool, other: Option<((u64, u64), Call)>) -> usize {
        let mut story = Story::default();
        let granted = || Answer::Set { applied: true, previous: None };
        story.tell((10, 20), Call::PutIfMissing { value: Value(1) }, granted());
        if let Some((times, call)) = other {
            story.tell(times, call, written(5));
        }
        story.tell((30, 40), Call::PutIfMissing { value: Value(2) }, granted());
        story
            .judge(|operations, levels, findings| {
                check(operations, levels, undisturbed, findings);
            })
            .0
            .len()
    }

    #[test]
    fn a_key_is_granted_once_until_it_is_free() {
        assert_eq!((judge(true, None), judge(false, None)), (1, 0));
        let delete = |times| judge(true, Some((times, Call::Delete { covers: None })));
        assert_eq!((delete((22, 24)), delete((5, 12)), delete((38, 45))), (0, 0, 0));
        assert_eq!((delete((1, 5)), delete((50, 55))), (1, 1));
        assert_eq!(judge(true, Some(((22, 24), put_until(3, 5_000)))), 0);
        assert_eq!(judge(true, Some(((22, 24), put_until(3, 0)))), 1);
    }
}
