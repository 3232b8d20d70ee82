//! Checks keys with siblings, called *carts*: no sibling is lost, and no false sibling appears.
//!
//! The checker derives causality from what clients did, not from what nodes report. A write or
//! delete *knows* exactly the values that its client had seen when it got its context. For requests
//! whose levels overlap ([`Levels`](super::Levels)), the checker requires:
//!
//! - An acknowledged value is returned until a write or delete that knew it may have taken effect
//!   (INV-4). This also checks INV-3, because a dot that is issued twice makes `join` drop a value.
//! - A value that an acknowledged write or delete knew is never returned again, and no value is
//!   returned twice. Either would be a false sibling.
//! - The context of a later read covers the context of every earlier read and acknowledged write,
//!   except for pairs that may have been pruned by then (`are_old`).
//!
//! A node whose clock is ahead hides a value with a deadline, so any context may cover such a value
//! although its client never saw it. A delete without a context knows the values that a read would
//! see. Those certainly include the values acknowledged before it began, and may include any write
//! that began before it ended.

use super::deadline::{is_past, may_be_past};
use super::register::writer;
use super::{Conditions, FORGOTTEN_AFTER_US, Findings, Property};
use crate::history::{Answer, Call, Moment, Operation, Seen, Value};
use moim_core::clock::{Actor, VersionVector};
use std::iter::Peekable;
use std::vec::IntoIter;

/// Judges one key.
pub fn check(operations: &[&Operation], conditions: Conditions, findings: &mut Findings) {
    let removable = removable_from(operations);
    let mut told = Told::by(operations);
    for &read in operations {
        if let Answer::Read { seen, context, .. } = &read.answer {
            check_values(operations, read, seen, findings);
            check_kept(&removable, read, seen, conditions, findings);
            check_false(operations, read, seen, conditions, findings);
            if !context.descends(told.before(read)) {
                check_context(operations, read, conditions, findings);
            }
        }
    }
}

/// Returns the acknowledged writes of values, each with the start of the first request that may
/// have removed its value.
fn removable_from<'a>(operations: &[&'a Operation]) -> Vec<(&'a Operation, Option<Moment>)> {
    let writes = operations.iter().copied();
    let writes = writes.filter(|of| of.written().is_some() && of.is_acknowledged_write());
    let first = |write: &Operation| {
        let removers = operations.iter().filter(|other| !other.is_void() && may_know(other, write));
        removers.map(|other| other.start).min()
    };
    writes.map(|write| (write, first(write))).collect()
}

/// The join of all clocks that requests received for a key. A read that covers it covers each of
/// them.
struct Told<'a> {
    /// The requests that are not merged into the context yet, ordered by their end time.
    left: Peekable<IntoIter<&'a Operation>>,
    context: VersionVector,
}

impl<'a> Told<'a> {
    fn by(operations: &[&'a Operation]) -> Self {
        let mut ended: Vec<&Operation> =
            operations.iter().copied().filter(|of| of.end.is_some()).collect();
        ended.sort_by_key(|of| of.end);
        Self { left: ended.into_iter().peekable(), context: VersionVector::new() }
    }

    /// Returns the merged contexts of the requests that ended before `read` began. It may include later requests too.
    fn before(&mut self, read: &Operation) -> &VersionVector {
        while let Some(earlier) = self.left.next_if(|of| of.before(read)) {
            if let Answer::Written { context, .. } | Answer::Read { context, .. } = &earlier.answer
            {
                self.context.merge(context);
            }
        }
        &self.context
    }
}

fn check_values(
    operations: &[&Operation],
    read: &Operation,
    seen: &[Seen],
    findings: &mut Findings,
) {
    for (at, one) in seen.iter().enumerate() {
        let write = one.value.and_then(|value| writer(operations, value));
        let (property, what) = match write {
            None => (Property::OnlyWrittenValues, format!("no client wrote {:?}", one.bytes)),
            Some(write) if write.is_void() => {
                (Property::OnlyWrittenValues, format!("the write of {:?} was refused", one.bytes))
            }
            Some(write) if is_past(write, read) => {
                (Property::ExpiredIsGone, format!("{:?} was served after its deadline", one.bytes))
            }
            Some(write) if one.expires_ms != write.expires_ms() => {
                (Property::OnlyWrittenValues, format!("{:?} has the wrong deadline", one.bytes))
            }
            Some(_) if seen[..at].iter().any(|other| other.value == one.value) => {
                (Property::NoFalseSiblings, format!("{:?} was read twice", one.bytes))
            }
            Some(_) => continue,
        };
        let shown: Vec<_> = write.into_iter().chain([read]).collect();
        findings.add(true, property, what, &shown);
    }
}

/// Checks that a read returns every acknowledged value, unless a write or delete may have known of that value.
fn check_kept(
    removable: &[(&Operation, Option<Moment>)],
    read: &Operation,
    seen: &[Seen],
    conditions: Conditions,
    findings: &mut Findings,
) {
    let lost = removable.iter().filter(|(write, from)| {
        let unseen = seen.iter().all(|seen| seen.value != write.written());
        let is_there = |from: &Moment| read.end.is_some_and(|end| end < *from);
        unseen
            && write.before(read)
            && from.as_ref().is_none_or(is_there)
            && !may_be_past(write, read)
    });
    let lost = lost.map(|&(write, _)| write);
    let promised = |write: &&Operation| conditions.levels.reads(read, write);
    if let Some(write) = lost.max_by_key(|write| (promised(write), write.start)) {
        let what =
            "an acknowledged sibling is missing, although no later write had seen it".to_owned();
        findings.add(promised(&write), Property::SiblingsAreKept, what, &[write, read]);
    }
}

/// Checks that a read returns no value that an earlier acknowledged write or delete knew of.
fn check_false(
    operations: &[&Operation],
    read: &Operation,
    seen: &[Seen],
    conditions: Conditions,
    findings: &mut Findings,
) {
    for value in seen.iter().filter_map(|seen| seen.value) {
        let Some(write) = writer(operations, value) else { continue };
        let replaced = operations.iter().copied().filter(|other| {
            other.is_acknowledged_write() && other.before(read) && knows(other, write, conditions)
        });
        let promised = |other: &&Operation| conditions.levels.reads(read, other);
        if let Some(other) = replaced.max_by_key(|other| (promised(other), other.start)) {
            let what = format!(
                "{value} was read although a write or delete that knew of it was acknowledged"
            );
            findings.add(promised(&other), Property::NoFalseSiblings, what, &[write, other, read]);
        }
    }
}

/// Whether `other` may have removed the value of `write`.
fn may_know(other: &Operation, write: &Operation) -> bool {
    match (&other.call, write.written()) {
        (Call::Delete { covers: None }, _) => !other.before(write),
        (Call::Put { covers: Some(_), .. } | Call::Delete { .. }, _) if write.expires_ms() != 0 => {
            !other.before(write)
        }
        (_, Some(value)) => covers(other, value),
        (_, None) => false,
    }
}

/// Whether `other` has certainly removed the value of `write`.
fn knows(other: &Operation, write: &Operation, conditions: Conditions) -> bool {
    match (&other.call, write.written()) {
        (Call::Delete { covers: None }, _) => {
            let saw = write.is_acknowledged_write() && write.before(other);
            // The delete's own read may have seen a value as expired, while a node with a slower clock still serves it.
            saw && conditions.levels.reads(other, write) && write.expires_ms() == 0
        }
        (_, Some(value)) => covers(other, value),
        (_, None) => false,
    }
}

fn covers(other: &Operation, value: Value) -> bool {
    match &other.call {
        Call::Put { covers: Some(covers), .. } | Call::Delete { covers: Some(covers) } => {
            covers.contains(&value)
        }
        _ => false,
    }
}

/// Checks that a read's context covers those of earlier reads and acknowledged writes.
fn check_context(
    operations: &[&Operation],
    read: &Operation,
    conditions: Conditions,
    findings: &mut Findings,
) {
    let Answer::Read { context: later, .. } = &read.answer else { return };
    let levels = conditions.levels;
    for &earlier in operations.iter().filter(|earlier| earlier.before(read)) {
        let (property, promised, context) = match &earlier.answer {
            Answer::Written { context, .. } => {
                (Property::ReadsSeeWrites, levels.reads(read, earlier), context)
            }
            Answer::Read { context, .. } => {
                (Property::ReadsNeverGoBack, levels.rereads(read, earlier), context)
            }
            _ => continue,
        };
        if later.descends(context) {
            continue;
        }
        let is_old = are_old(operations.iter().copied(), read.start.at_us);
        let mut known = without_pruned(context, later, conditions.clock_pairs_max, &is_old);
        let showed_nothing =
            matches!(&earlier.answer, Answer::Read { seen, .. } if seen.is_empty());
        let all_old = || context.entries().iter().all(|&(actor, counter)| is_old(actor, counter));
        // A namespace switches to one slot only while it has no values, and then drops its deletions.
        let has_switched = read.has_one_slot && !earlier.has_one_slot;
        if has_switched
            || levels.may_forget(read, earlier)
            || (levels.forgets && showed_nothing && all_old())
        {
            // A deleted key is forgotten together with its clock.
            known.retain(|actor| {
                let pair = (actor, later.get(actor));
                pair.1 > 0
                    && (pair.1 >= context.get(actor)
                        || !is_brought_back(operations, pair, earlier, read))
            });
        }
        if !later.descends(&known) {
            let what = "a read's context does not cover an earlier request".to_owned();
            return findings.add(promised, property, what, &[earlier, read]);
        }
    }
}

/// Whether a client that had received exactly this pair has sent a context between `earlier` and `read`. If the key's clock
/// was forgotten meanwhile, that context is the start of its new clock.
fn is_brought_back(
    operations: &[&Operation],
    (actor, counter): (Actor, u64),
    earlier: &Operation,
    read: &Operation,
) -> bool {
    let has_pair = |it: &Operation| match &it.answer {
        Answer::Read { context, .. } | Answer::Written { context, .. } => {
            context.get(actor) == counter
        }
        _ => false,
    };
    operations.iter().any(|write| {
        matches!(write.call, Call::Put { covers: Some(_), .. } | Call::Delete { covers: Some(_) })
            && earlier.before(write)
            && !read.before(write)
            && operations
                .iter()
                .any(|it| it.client == write.client && it.before(write) && has_pair(it))
    })
}

/// Returns the pairs of `known` that `held` must contain, which excludes those that may have been
/// pruned.
pub(crate) fn without_pruned(
    known: &VersionVector,
    held: &VersionVector,
    clock_pairs_max: usize,
    is_old: &impl Fn(Actor, u64) -> bool,
) -> VersionVector {
    let mut needed = known.clone();
    if held.len() >= clock_pairs_max {
        needed.retain(|actor| held.get(actor) > 0 || !is_old(actor, known.get(actor)));
    }
    needed
}

/// Whether all nodes may have passed a pair, so that a clock above its bound may drop it. The
/// pair's own age counts, not that of the last request that named it, because a read returns the
/// whole clock until it is pruned. A pair is at least as old as the first request that returned it.
/// A pair whose version was overwritten later must stay longer. The checks of values cover that
/// case, because pruning too early brings a value back.
/// `docs/reference/metrics.md` says: "Pairs pruned from vector clocks that exceeded their size limit."
pub(crate) fn are_old<'a>(
    operations: impl Iterator<Item = &'a Operation> + Clone,
    now_us: u64,
) -> impl Fn(Actor, u64) -> bool {
    move |actor, counter| {
        operations.clone().any(|operation| {
            let (Answer::Read { context, .. } | Answer::Written { context, .. }) =
                &operation.answer
            else {
                return false;
            };
            let told_us = operation.end.map(|end| end.at_us);
            told_us.is_some_and(|at_us| at_us + FORGOTTEN_AFTER_US <= now_us)
                && context.get(actor) >= counter
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Levels;
    use crate::check::tests::{Story, put, read, unknown, values, written};
    use moim_core::NodeId;
    use moim_core::clock::{Actor, Dot, Epoch, Hlc, VersionVector};

    const STRICT: Conditions = Conditions {
        is_fenced: false,
        levels: Levels::strict(3, 2, 2),
        undisturbed: false,
        owners_stay: false,
        clock_pairs_max: 2,
    };

    fn judge(tell: impl FnOnce(&mut Story)) -> Vec<Property> {
        let mut story = Story::default();
        tell(&mut story);
        story.judge(|operations, _, findings| check(operations, STRICT, findings)).0
    }

    fn sees(story: &mut Story, times: (u64, u64), seen: &[u64]) {
        story.tell(times, Call::Read, read(seen, 0));
    }

    #[test]
    fn concurrent_values_are_siblings_until_a_write_covers_them() {
        let broken = judge(|story| {
            story.tell((0, 1), put(1, &[]), written(0));
            story.tell((2, 3), put(2, &[]), written(0));
            sees(story, (4, 5), &[1, 2]);
            story.tell((6, 7), put(3, &[1, 2]), written(0));
            sees(story, (8, 9), &[3]);
        });
        assert_eq!(broken, []);
    }

    #[test]
    fn a_lost_sibling_is_seen() {
        let broken = judge(|story| {
            story.tell((0, 1), put(1, &[]), written(0));
            story.tell((2, 3), put(2, &[]), written(0));
            sees(story, (4, 5), &[2]);
        });
        assert_eq!(broken, [Property::SiblingsAreKept]);
    }

    #[test]
    fn a_write_without_an_outcome_may_have_replaced_the_values_it_covers() {
        let seen = |seen: &'static [u64]| {
            judge(|story| {
                story.tell((0, 1), put(1, &[]), written(0));
                story.tell((2, 3), put(2, &[1]), unknown());
                sees(story, (4, 5), seen);
            })
        };
        assert_eq!(seen(&[2]), []);
        assert_eq!(seen(&[1]), []);
        assert_eq!(seen(&[]), []);
        let refused = judge(|story| {
            story.tell((0, 1), put(1, &[]), written(0));
            story.tell((2, 3), put(2, &[1]), Answer::Refused("overloaded".to_owned()));
            sees(story, (4, 5), &[]);
        });
        assert_eq!(refused, [Property::SiblingsAreKept]);
    }

    #[test]
    fn a_replaced_value_that_comes_back_is_a_false_sibling() {
        let broken = judge(|story| {
            story.tell((0, 1), put(1, &[]), written(0));
            story.tell((2, 3), put(2, &[1]), written(0));
            sees(story, (4, 5), &[1, 2]);
        });
        assert_eq!(broken, [Property::NoFalseSiblings]);
        let twice = judge(|story| {
            story.tell((0, 1), put(1, &[]), written(0));
            sees(story, (4, 5), &[1, 1]);
        });
        assert_eq!(twice, [Property::NoFalseSiblings]);
    }

    #[test]
    fn a_delete_removes_only_the_values_it_covers() {
        let seen = |covers: Option<&[u64]>, seen: &'static [u64]| {
            judge(|story| {
                story.tell((0, 1), put(1, &[]), written(0));
                story.tell((0, 1), put(2, &[]), written(0));
                story.tell((2, 3), Call::Delete { covers: covers.map(values) }, written(0));
                sees(story, (4, 5), seen);
            })
        };
        assert_eq!(seen(Some(&[1]), &[2]), []);
        assert_eq!(seen(Some(&[1]), &[]), [Property::SiblingsAreKept]);
        assert_eq!(seen(Some(&[1]), &[1, 2]), [Property::NoFalseSiblings]);
        assert_eq!(seen(None, &[]), []);
        assert_eq!(seen(None, &[2]), [Property::NoFalseSiblings]);
    }

    #[test]
    fn a_context_never_shrinks() {
        let dot = |counter| {
            let actor = Actor { node: NodeId(1), epoch: Epoch { run: 1, serial: 0 } };
            [Dot { actor, counter }].into_iter().collect::<VersionVector>()
        };
        let broken = judge(|story| {
            let newer = Answer::Written { version: Hlc::ZERO, context: dot(2) };
            story.tell((0, 1), Call::Delete { covers: Some(values(&[])) }, newer);
            let older = Answer::Read { seen: vec![], version: Hlc::ZERO, context: dot(1) };
            story.tell((2, 3), Call::Read, older);
        });
        assert_eq!(broken, [Property::ReadsSeeWrites]);
    }

    #[test]
    fn a_clock_loses_old_pairs_above_its_bound_and_no_others() {
        let vector = |actors: &[u64]| {
            let dot = |&node: &u64| {
                let actor = Actor { node: NodeId(node), epoch: Epoch { run: 1, serial: 0 } };
                Dot { actor, counter: 1 }
            };
            actors.iter().map(dot).collect::<VersionVector>()
        };
        let reads = |at_us: u64, then: &[u64]| {
            judge(|story| {
                for (start, known) in [(0, &[1, 2][..]), (at_us - 10, &[1, 2, 3])] {
                    let context = vector(known);
                    let answer = Answer::Read { seen: vec![], version: Hlc::ZERO, context };
                    story.tell((start, start + 1), Call::Read, answer);
                }
                let context = vector(then);
                let answer = Answer::Read { seen: vec![], version: Hlc::ZERO, context };
                story.tell((at_us, at_us + 1), Call::Read, answer);
            })
        };
        let later_us = 2 * FORGOTTEN_AFTER_US;
        assert_eq!(reads(later_us, &[2, 3]), [], "named a moment ago, but old");
        assert_eq!(reads(later_us, &[1, 2]), [Property::ReadsNeverGoBack], "young");
        assert_eq!(reads(later_us, &[3]), [Property::ReadsNeverGoBack], "not above the bound");
        assert_eq!(reads(100, &[2, 3]), [Property::ReadsNeverGoBack]);
    }
}
