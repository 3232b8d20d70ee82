//! Checks hashes, sets, sorted sets and lists that several clients change ([`crate::collection`]).
//!
//! Whatever fails, a request whose levels meet those of an acknowledged write must see its effect:
//!
//! - An added element is there, unless a request removed it or a deletion of the key outranks it.
//!   Increments are elements too, so this also checks sums.
//! - A removed element stays away, and so does every element that was added before a deletion.
//!
//! At any level, a deletion leaves no fragment: if it removes an element, it also removes those that
//! were added by requests that still saw that element. In a namespace that merges, only a plain
//! deletion does so. While all nodes agree on who serves the key, the replies are linearizable.

use std::collections::{BTreeMap, BTreeSet};

use super::order::{Span, Verdict, explain};
use super::{Findings, Levels, Property};
use crate::collection::{Change, Layout, same_sum};
use crate::history::{Answer, Call, Operation};

/// The most requests that a report about linearizability shows.
const SHOWN_MAX: usize = 16;

/// A broken rule: whether it was promised, what happened, and the requests that show it.
type Finding<'a> = (bool, Property, String, Vec<&'a Operation>);

/// Checks the promises that hold whatever fails.
pub fn check(operations: &[&Operation], layout: Layout, levels: Levels, findings: &mut Findings) {
    let key = Writes::new(operations, levels);
    let mut reported = BTreeSet::new();
    for &read in operations {
        let Some(shown) = read.elements() else { continue };
        let set: BTreeSet<u64> = shown.iter().copied().collect();
        let mut found = key.check_missing(read, &set, layout);
        found.extend(set.iter().filter_map(|&element| key.check_shown(read, &set, element)));
        if set.len() != shown.len() {
            found.push((
                true,
                Property::OnlyWrittenValues,
                "an element is there twice".to_owned(),
                vec![read],
            ));
        }
        if layout == Layout::List {
            found.extend(key.check_order(read, shown));
        }
        // One finding of each kind is enough, because later requests see the same.
        for (is_promised, property, what, shown) in found {
            if reported.insert((property, is_promised)) {
                findings.add(is_promised, property, what, &shown);
            }
        }
    }
}

/// The writes of one key that were not refused.
struct Writes<'a> {
    levels: Levels,
    additions: BTreeMap<u64, &'a Operation>,
    /// For each element, the requests that removed it or may have.
    removals: BTreeMap<u64, Vec<&'a Operation>>,
    /// Each of these may have removed any one item.
    unanswered_pops: Vec<&'a Operation>,
    deletions: Vec<&'a Operation>,
}

impl<'a> Writes<'a> {
    fn new(operations: &[&'a Operation], levels: Levels) -> Self {
        let (additions, removals, unanswered_pops, deletions) = Default::default();
        let mut key = Self { levels, additions, removals, unanswered_pops, deletions };
        for &write in operations.iter().filter(|write| !write.is_void()) {
            if let Call::Delete { .. } | Call::Change(Change::Replace(_)) = write.call {
                key.deletions.push(write);
            }
            let Call::Change(change) = write.call else { continue };
            key.additions.extend(change.added().map(|element| (element, write)));
            match (change, write.elements()) {
                (Change::Remove(element), _) | (Change::Pop, Some(&[element, ..])) => {
                    key.removals.entry(element).or_default().push(write);
                }
                (Change::Take(element), read) => {
                    for taken in
                        same_sum(element).filter(|it| read.is_none_or(|read| read.contains(it)))
                    {
                        key.removals.entry(taken).or_default().push(write);
                    }
                }
                (Change::Pop, None) => key.unanswered_pops.push(write),
                _ => {}
            }
        }
        key
    }

    /// Returns the requests that may have removed an element by the time of `read`.
    fn removals_of(&self, element: u64, read: &Operation) -> impl Iterator<Item = &'a Operation> {
        let removals = self.removals.get(&element).into_iter().flatten().copied();
        removals.filter(|removal| may_precede(removal, read))
    }

    /// Finds acknowledged elements that `read` lacks without a reason.
    fn check_missing(
        &self,
        read: &'a Operation,
        shown: &BTreeSet<u64>,
        layout: Layout,
    ) -> Vec<Finding<'a>> {
        let may_outrank = |deletion: &Operation, addition: &Operation| {
            let was_seen = deletion.before(addition) && self.levels.reads(addition, deletion);
            deletion.id != addition.id && !was_seen && may_precede(deletion, read)
        };
        let is_lost = |&(element, addition): &(&u64, &&Operation)| {
            !shown.contains(element)
                && addition.before(read)
                && self.removals_of(*element, read).next().is_none()
                && !self.deletions.iter().any(|deletion| may_outrank(deletion, addition))
        };
        let lost: Vec<_> =
            self.additions.iter().filter(is_lost).map(|(_, &addition)| addition).collect();
        let pops = self.unanswered_pops.iter().filter(|pop| may_precede(pop, read)).count();
        if lost.len() <= pops {
            return Vec::new();
        }
        let promised: Vec<_> =
            lost.into_iter().filter(|addition| self.levels.reads(read, addition)).collect();
        let property =
            if layout.is_sums() { Property::SumsAreRight } else { Property::ElementsAreKept };
        let what =
            format!("{} additions are missing, and {pops} pops were not answered", promised.len());
        vec![(promised.len() > pops, property, what, [&promised[..], &[read]].concat())]
    }

    /// Checks that `read` may show an element.
    fn check_shown(
        &self,
        read: &'a Operation,
        shown: &BTreeSet<u64>,
        element: u64,
    ) -> Option<Finding<'a>> {
        let Some(&addition) = self.additions.get(&element).filter(|it| may_precede(it, read))
        else {
            return Some((
                true,
                Property::OnlyWrittenValues,
                format!("no request added {element}"),
                vec![read],
            ));
        };
        let removals = self.removals_of(element, read).map(|removal| (removal, true));
        let deletions = self.deletions.iter().filter(|deletion| addition.before(deletion));
        let deletions = deletions.map(|&deletion| {
            (
                deletion,
                self.levels.meets(deletion, addition) && self.levels.reads(deletion, addition),
            )
        });
        let earlier = removals.chain(deletions).filter(|(write, _)| write.before(read));
        let judged =
            earlier.map(|(write, removes)| (write, removes && self.levels.reads(read, write)));
        if let Some((write, is_promised)) = judged.max_by_key(|&(_, is_promised)| is_promised) {
            let what = format!("{element} has come back");
            return Some((
                is_promised,
                Property::RemovedStaysAway,
                what,
                vec![addition, write, read],
            ));
        }
        let may_be_popped = self.unanswered_pops.iter().any(|pop| may_precede(pop, read));
        let is_deleted = |older: &&u64| {
            !shown.contains(older) && self.removals_of(**older, read).next().is_none()
        };
        let deleted = addition.elements().filter(|_| !may_be_popped)?.iter().find(is_deleted)?;
        // An element of a failed write may disappear without a deletion, for example with a disk.
        // `docs/guarantees.md` says: "A failed command can take effect late or in part."
        let older = *self.additions.get(deleted)?;
        let is_durable = !older.has_failed() && older.w.all > self.levels.disks_lost;
        let what = format!("{deleted} is gone, but {element} is there, which was added beside it");
        let is_promised = is_durable && !self.may_outlive_deletion(addition, read);
        Some((is_promised, Property::DeletionsLeaveNoFragment, what, vec![older, addition, read]))
    }

    /// Whether an addition may have missed a deletion, and then stays beside it. A plain deletion
    /// spares it only if the key was created again without having seen that deletion.
    /// `docs/reference/merge-rules.md` says: "They remove only the elements that their side has seen."
    fn may_outlive_deletion(&self, addition: &Operation, read: &Operation) -> bool {
        let may_spare = |deletion: &Operation| {
            let creates_above = |it: &&Operation| {
                it.elements().is_none_or(<[u64]>::is_empty)
                    && may_precede(it, addition)
                    && self.levels.may_create_above(it, deletion)
            };
            let was_seen = deletion.before(addition) && self.levels.reads(addition, deletion);
            let is_plain = matches!(deletion.answer, Answer::Written { .. });
            !was_seen && (!is_plain || self.additions.values().any(creates_above))
        };
        self.levels.merges()
            && self.deletions.iter().any(|it| may_precede(it, read) && may_spare(it))
    }

    /// Checks that each item comes after the items that its push saw.
    fn check_order(&self, read: &'a Operation, shown: &[u64]) -> Option<Finding<'a>> {
        shown.iter().enumerate().find_map(|(at, item)| {
            let push = *self.additions.get(item)?;
            let overtaken = push.elements()?.iter().find(|seen| shown[at + 1..].contains(seen))?;
            let what = format!("{item} was pushed after {overtaken}, but comes before it");
            Some((true, Property::PushesKeepOrder, what, vec![push, read]))
        })
    }
}

/// Whether `write` may have taken effect before `read` read the key.
fn may_precede(write: &Operation, read: &Operation) -> bool {
    write.id != read.id && !read.before(write)
}

/// Checks that one copy of the key could have given all replies, in an order that agrees with real time.
pub fn check_linearizable(operations: &[&Operation], layout: Layout, findings: &mut Findings) {
    let matters = |it: &&&Operation| !it.is_void() || it.elements().is_some();
    let requests: Vec<&Operation> = operations.iter().filter(matters).copied().collect();
    let span = |it: &&Operation| Span { start: it.start, end: it.end, is_read: it.is_void() };
    let spans: Vec<Span> = requests.iter().map(span).collect();
    match explain(&spans, Vec::new(), &|held: &Vec<u64>, at| run_on(held, layout, requests[at])) {
        Verdict::Explained => {}
        Verdict::TooMany => {
            findings.add(
                false,
                Property::AnswersHaveAnOrder,
                "too many orders to search".to_owned(),
                &[],
            );
        }
        Verdict::Unexplained(at) => {
            let last = requests[at];
            let mut shown: Vec<&Operation> =
                requests.iter().filter(|it| !last.before(it)).copied().collect();
            shown.drain(..shown.len().saturating_sub(SHOWN_MAX));
            let what = format!("no order explains the answer to #{}", last.id);
            findings.add(true, Property::AnswersHaveAnOrder, what, &shown);
        }
    }
}

/// Returns the elements after a request, or `None` if the request read other elements.
fn run_on(held: &[u64], layout: Layout, request: &Operation) -> Option<Vec<u64>> {
    if request.elements().is_some_and(|read| read != held) {
        return None;
    }
    let mut after = held.to_vec();
    match request.call {
        Call::Delete { .. } => after.clear(),
        Call::Change(Change::Replace(element)) => after = vec![element],
        Call::Change(Change::Add(element)) => after.push(element),
        Call::Change(Change::Remove(element)) => after.retain(|&other| other != element),
        Call::Change(Change::Take(element)) => after.retain(|it| !same_sum(element).contains(it)),
        Call::Change(Change::Pop) if !after.is_empty() => _ = after.remove(0),
        _ => {}
    }
    if layout != Layout::List {
        after.sort_unstable();
    }
    Some(after)
}

#[cfg(test)]
mod tests {
    use super::Change::{Add, Get, Pop, Remove, Replace};
    use super::*;
    use crate::check::tests::{Story, unknown};

    /// A request: when it starts, what it does, and what it has read. It takes one microsecond. `None` is an unknown outcome.
    type Request = (u64, Change, Option<&'static [u64]>);

    fn story(requests: &[Request]) -> Story {
        let mut story = Story::default();
        for &(start, change, read) in requests {
            let answer = read.map_or_else(unknown, |read| Answer::Elements(read.to_vec()));
            story.tell((start, start + 1), Call::Change(change), answer);
        }
        story
    }

    fn broken(layout: Layout, requests: &[Request]) -> Vec<Property> {
        story(requests)
            .judge(|operations, levels, findings| check(operations, layout, levels, findings))
            .0
    }

    #[test]
    fn an_element_is_missing_only_if_a_request_may_have_removed_it() {
        let (add, read) = ((0, Add(1), Some(&[][..])), (9, Get, Some(&[][..])));
        assert_eq!(broken(Layout::Set, &[add, read]), [Property::ElementsAreKept]);
        assert_eq!(broken(Layout::FieldSums, &[add, read]), [Property::SumsAreRight]);
        assert_eq!(broken(Layout::Set, &[add, (2, Remove(1), None), read]), []);
        assert_eq!(broken(Layout::Set, &[add, (2, Replace(2), None), read]), []);
        assert_eq!(broken(Layout::List, &[add, (2, Pop, None), read]), []);
        let second = (2, Add(2), Some(&[1][..]));
        assert_eq!(
            broken(Layout::List, &[add, second, (4, Pop, None), read]),
            [Property::ElementsAreKept]
        );
    }

    #[test]
    fn a_removed_element_must_not_come_back() {
        let add = (0, Add(1), Some(&[][..]));
        let back = [Property::RemovedStaysAway];
        assert_eq!(
            broken(Layout::Set, &[add, (2, Remove(1), Some(&[1])), (4, Get, Some(&[1]))]),
            back
        );
        assert_eq!(
            broken(Layout::Set, &[add, (2, Replace(2), Some(&[])), (4, Get, Some(&[1, 2]))]),
            back
        );
        assert_eq!(
            broken(Layout::Set, &[add, (2, Get, Some(&[1, 7]))]),
            [Property::OnlyWrittenValues]
        );
    }

    #[test]
    fn a_deletion_must_not_leave_a_fragment() {
        let after = |read| {
            let writes =
                [(0, Add(1), Some(&[][..])), (2, Replace(3), None), (4, Add(2), Some(&[1]))];
            broken(Layout::Hash, &[&writes[..], &[(6, Get, Some(read))]].concat())
        };
        assert_eq!(after(&[3]), []);
        assert_eq!(after(&[2, 3]), [Property::DeletionsLeaveNoFragment]);
    }

    #[test]
    fn in_a_namespace_that_merges_a_replacement_spares_a_concurrent_addition() {
        let broken = |added_us| {
            let (old, read) = ((0, Add(1), Some(&[][..])), (9, Get, Some(&[2, 3][..])));
            let story =
                story(&[old, (2, Replace(3), Some(&[])), (added_us, Add(2), Some(&[1])), read]);
            let judged = story.judge(|operations, levels, findings| {
                check(operations, Layout::Hash, Levels { sloppy: true, ..levels }, findings);
            });
            judged.0.contains(&Property::DeletionsLeaveNoFragment)
        };
        assert_eq!((broken(2), broken(4)), (false, true));
    }

    #[test]
    fn a_push_stays_behind_the_items_that_it_saw() {
        let requests =
            [(0, Add(1), Some(&[][..])), (2, Add(2), Some(&[1])), (4, Get, Some(&[2, 1]))];
        assert_eq!(broken(Layout::List, &requests), [Property::PushesKeepOrder]);
    }

    #[test]
    fn two_pops_of_one_item_are_not_linearizable() {
        let judged = |second| {
            let story =
                story(&[(0, Add(1), Some(&[])), (2, Pop, Some(&[1])), (2, Pop, Some(second))]);
            story
                .judge(|operations, _, findings| {
                    check_linearizable(operations, Layout::List, findings);
                })
                .0
        };
        assert_eq!(judged(&[]), []);
        assert_eq!(judged(&[1]), [Property::AnswersHaveAnOrder]);
    }
}
