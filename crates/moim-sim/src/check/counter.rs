//! Checks the sums of counters.
//!
//! Whatever fails, a request sees no more than clients have tried to add. It sees at least the
//! increments that were acknowledged before it, if its level meets theirs. After healing, that
//! includes the increments of both sides of a split.
//!
//! If steps are fenced or nothing fails, apart from graceful restarts, no two increments return the same
//! sum.

use super::{Conditions, Findings, Property};
use crate::history::{Answer, Call, Operation};

/// Judges one key.
pub fn check(operations: &[&Operation], conditions: Conditions, findings: &mut Findings) {
    let Conditions { levels, undisturbed, .. } = conditions;
    let mut wrong = |promised: bool, what: String, shown: &[&Operation]| {
        findings.add(promised, Property::SumsAreRight, what, shown);
    };
    let total = |counts: &dyn Fn(&Operation) -> bool| -> i64 {
        operations.iter().filter(|other| counts(other)).map(|other| delta(other)).sum()
    };
    for &later in operations {
        let Some(sum) = sum(later) else { continue };
        let most = total(&|other| !other.is_void() && !later.before(other));
        if sum > most {
            let what = format!("{sum} is more than the {most} that were ever added");
            wrong(true, what, &[later]);
        }
        let is_acknowledged =
            |other: &Operation| other.is_acknowledged_write() && other.before(later);
        let is_promised = |other: &Operation| undisturbed || levels.reads(later, other);
        let (seen, least) = (sum - delta(later), total(&is_acknowledged));
        if seen < least {
            let promised = total(&|other| is_acknowledged(other) && is_promised(other));
            let what = format!("it saw {seen}, although {promised} were acknowledged before");
            wrong(seen < promised, what, &[later]);
        }
        let same = |other: &&&Operation| other.id < later.id && self::sum(other) == Some(sum);
        let twin = operations
            .iter()
            .filter(|_| later.call != Call::Read)
            .filter(|other| other.call != Call::Read);
        if let Some(twin) = { twin }.find(same) {
            wrong(
                undisturbed || conditions.fences(operations),
                format!("two increments returned {sum}"),
                &[twin, later],
            );
        }
    }
}

/// Returns the counter value that a request read or produced.
fn sum(operation: &Operation) -> Option<i64> {
    match &operation.answer {
        Answer::Sum(sum) => Some(*sum),
        Answer::Read { seen, .. } => match seen.first() {
            Some(seen) => std::str::from_utf8(&seen.bytes).ok()?.parse().ok(),
            None => Some(0),
        },
        _ => None,
    }
}

fn delta(operation: &Operation) -> i64 {
    match operation.call {
        Call::Add(delta) => delta,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::tests::{Story, unknown};

    fn judge(undisturbed: bool, tell: impl FnOnce(&mut Story)) -> usize {
        let mut story = Story::default();
        tell(&mut story);
        let (owners_stay, clock_pairs_max) = (false, 0);
        let check = |operations: &[&Operation], levels, findings: &mut Findings| {
            let conditions =
                Conditions { levels, undisturbed, owners_stay, is_fenced: false, clock_pairs_max };
            check(operations, conditions, findings);
        };
        story.judge(check).0.len()
    }

    #[test]
    fn sums_add_up() {
        let second = |sum| {
            move |story: &mut Story| {
                story.tell((0, 1), Call::Add(2), Answer::Sum(2));
                story.tell((2, 3), Call::Add(3), Answer::Sum(sum));
            }
        };
        assert_eq!(judge(true, second(5)), 0);
        assert_eq!(judge(true, second(3)), 1, "the first was lost");
        assert_eq!(judge(false, second(3)), 1, "a failure must not lose it either");
        assert_eq!(judge(true, second(8)), 1, "nobody added that much");
        assert_eq!(judge(true, second(2)), 2, "lost, and two came to the same");
    }

    #[test]
    fn an_addition_without_an_outcome_counts_towards_the_most_only() {
        let then = |sum| {
            move |story: &mut Story| {
                story.tell((0, 1), Call::Add(2), unknown());
                story.tell((2, 3), Call::Add(3), Answer::Sum(sum));
            }
        };
        assert_eq!((judge(true, then(3)), judge(true, then(5)), judge(true, then(6))), (0, 0, 1));
    }
}
