//! Finds the edits that turn a stored collection into a new value.

use std::ops::Range;

use bytes::Bytes;
use moim_core::object::Size;

use super::elements::stored_elements;
use super::{Edit, Element, Elements, Operation, Step};
use crate::{Contents, Kind, OwnedArguments};

/// The most items that are inserted in the middle of a list. Each insertion can lengthen the place of the next.
const INSERTED_ITEMS_MAX: usize = 128;

/// The most positions in the new list at which the middle of the old list is looked for.
const SHIFTS_MAX: usize = 16;

/// A range of the old list, and the range of the new list that replaces it.
type Splice = (Range<usize>, Range<usize>);

impl Elements {
    /// Returns the operation that turns `old` into this value. Returns `None` if the types differ, or if the edits would
    /// exceed `limit`.
    pub fn changes(
        &self,
        key: &[u8],
        old: &Contents,
        limit: Size,
        expires_ms: u64,
    ) -> Option<OwnedArguments> {
        let kind = Some(self.kind).filter(|kind| *kind == old.kind())?;
        let edits = if kind == Kind::List {
            list_edits(&stored_elements(old), &self.all, limit.elements)?
        } else {
            self.named_edits(old, limit.elements)?
        };
        let bytes = edits.iter().map(|(Edit::Put(it) | Edit::Remove(it))| it.bytes(kind));
        (bytes.sum::<u64>() <= limit.bytes)
            .then(|| Operation { kind, step: Step::Changes, expires_ms, edits }.command(key))
    }

    fn named_edits(&self, old: &Contents, edits_max: u64) -> Option<Vec<Edit>> {
        let (mut edits, mut is_kept) = (Vec::new(), vec![false; old.len()]);
        let mut push = |edit| ((edits.len() as u64) < edits_max).then(|| edits.push(edit));
        for new in &self.all {
            let rank = old.rank_from(&new.name);
            let stored = old.at(rank).filter(|stored| *stored.name() == new.name);
            if stored.is_some() {
                is_kept[rank] = true;
            }
            if stored.is_none_or(|stored| Element::of_stored(stored, self.kind) != *new) {
                push(Edit::Put(new.clone()))?;
            }
        }
        for (stored, _) in old.range(0..old.len()).zip(is_kept).filter(|(_, is_kept)| !is_kept) {
            push(Edit::Remove(Element { name: stored.name().clone(), ..Element::default() }))?;
        }
        Some(edits)
    }
}

/// Handles the usual changes of a list: pushes and pops at both ends, or one change in the middle.
fn list_edits(old: &[Element], new: &[Element], edits_max: u64) -> Option<Vec<Edit>> {
    let cost = |splices: &Vec<Splice>| -> usize {
        splices.iter().map(|(removed, added)| removed.len() + added.len()).sum()
    };
    let middle = old.len() / 2;
    let item = &old.get(middle)?.value;
    let shifts = (0..new.len()).filter(|at| new[*at].value == *item).take(SHIFTS_MAX);
    let at_both_ends = shifts.map(|at| {
        let before = equal_items(old[..middle].iter().rev(), new[..at].iter().rev());
        let after = equal_items(old[middle..].iter(), new[at..].iter());
        vec![
            (middle + after..old.len(), at + after..new.len()),
            (0..middle - before, 0..at - before),
        ]
    });
    let splices = one_splice(old, new).map(|it| vec![it]).into_iter().chain(at_both_ends);
    let splices = splices.min_by_key(cost).filter(|it| cost(it) as u64 <= edits_max)?;
    let at = |rank: usize, value: &Bytes| Element {
        value: value.clone(),
        number: rank as u64,
        ..Element::default()
    };
    let mut edits = Vec::new();
    for (removed, added) in splices {
        let (start, added) = (removed.start, &new[added]);
        edits.extend(removed.map(|_| Edit::Remove(at(start, &Bytes::new()))));
        if start == 0 {
            // Like LPUSH, this keeps the places short.
            edits.extend(added.iter().rev().map(|item| Edit::Put(at(0, &item.value))));
        } else {
            edits
                .extend(added.iter().zip(start..).map(|(it, rank)| Edit::Put(at(rank, &it.value))));
        }
    }
    Some(edits)
}

/// The splice between the items with which both lists begin and those with which both end.
fn one_splice(old: &[Element], new: &[Element]) -> Option<Splice> {
    let first = equal_items(old.iter(), new.iter());
    let last = equal_items(old[first..].iter().rev(), new[first..].iter().rev());
    let added = first..new.len() - last;
    (first == 0 || last == 0 || added.len() <= INSERTED_ITEMS_MAX)
        .then(|| (first..old.len() - last, added))
}

fn equal_items<'a>(
    old: impl Iterator<Item = &'a Element>,
    new: impl Iterator<Item = &'a Element>,
) -> usize {
    old.zip(new).take_while(|(old, new)| old.value == new.value).count()
}
