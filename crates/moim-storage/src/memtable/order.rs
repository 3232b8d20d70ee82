//! Keeps a family's keys in sorted order.
//!
//! A new key is appended to an unsorted list. Once that list is long enough, it is merged into the sorted list in one
//! pass, which moves contiguous memory. Until then, a range read sorts the new keys in place, so that later reads
//! need only a binary search.
//!
//! Invariant: every key appears exactly once, in one of the lists.

use std::cmp::Ordering;
use std::iter::Peekable;
use std::ops::Range;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::entries::{Entries, Entry};
use super::key::Sought;

/// The smallest batch of keys that is merged into the order. It is tiny in tests.
const RECENT_MIN: usize = if cfg!(test) { 4 } else { 4 << 10 };

/// In a large table, a batch is this fraction of all keys, so each key moves a bounded number of times.
const RECENT_SHARE: usize = 16;

/// A key's prefix and the position of its entry. It is packed, because the alignment of `u128` would waste a third of
/// the space.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(4))]
struct OrderEntry {
    prefix: u128,
    position: u32,
}

/// A large order grows by this fraction, which balances copying against unused capacity.
const GROWTH_SHARE: usize = 8;

/// An upper bound on the memory for each key, except in small tables.
pub(super) const PLACE_BYTES: usize =
    size_of::<OrderEntry>() + size_of::<OrderEntry>() / GROWTH_SHARE;

/// The sort order of a family's entries.
#[derive(Debug, Default)]
pub(super) struct Order {
    sorted: Vec<OrderEntry>,
    /// Only readers take the lock. A writer has exclusive access.
    recent: RwLock<Recent>,
}

/// The keys that were added since the last merge.
#[derive(Clone, Debug, Default)]
struct Recent {
    sorted: Vec<OrderEntry>,
    unsorted: Vec<OrderEntry>,
}

/// An order that is ready for range reads.
pub(super) struct OrderView<'a> {
    sorted: &'a [OrderEntry],
    recent: RwLockReadGuard<'a, Recent>,
    entries: &'a Entries,
}

impl Clone for Order {
    fn clone(&self) -> Self {
        Self { sorted: self.sorted.clone(), recent: RwLock::new(self.recent.read().clone()) }
    }
}

impl Order {
    /// Adds a new key.
    pub(super) fn add(&mut self, prefix: u128, position: u32, entries: &Entries) {
        let recent = self.recent.get_mut();
        recent.unsorted.push(OrderEntry { prefix, position });
        if recent.len() >= self.recent_max() {
            self.sort_in(entries);
        }
    }

    /// The number of recent keys that triggers a merge.
    fn recent_max(&self) -> usize {
        RECENT_MIN.max(self.sorted.len() / RECENT_SHARE)
    }

    /// Removes the keys in `from..to`, and returns their positions in any order.
    pub(super) fn remove(
        &mut self,
        (from, to): (&Sought<'_>, &Sought<'_>),
        entries: &Entries,
    ) -> Vec<u32> {
        let recent = self.recent.get_mut();
        recent.sort(entries);
        let mut gone = Vec::new();
        for list in [&mut recent.sorted, &mut self.sorted] {
            let start = start_of(list, from, entries);
            let end = start + start_of(&list[start..], to, entries);
            gone.extend(list.drain(start..end).map(|place| place.position));
        }
        gone
    }

    /// All entries, in order.
    pub(super) fn all<'a>(&'a self, entries: &'a Entries) -> impl Iterator<Item = &'a Entry> {
        // A flush takes long, so it must not hold the lock.
        let recent = self.view(entries).recent.sorted.clone();
        merged(self.sorted.iter().copied(), recent.into_iter(), entries)
    }

    /// Sorts the new keys if there are any. A thread must not hold two views of one order.
    pub(super) fn view<'a>(&'a self, entries: &'a Entries) -> OrderView<'a> {
        let mut recent = self.recent.read();
        if !recent.unsorted.is_empty() {
            drop(recent);
            let mut exclusive = self.recent.write();
            exclusive.sort(entries);
            recent = RwLockWriteGuard::downgrade(exclusive);
        }
        OrderView { sorted: &self.sorted, recent, entries }
    }

    fn sort_in(&mut self, entries: &Entries) {
        let recent = self.recent.get_mut();
        recent.sort(entries);
        merge_into(&mut self.sorted, &mut recent.sorted, entries);
        // Without readers, one buffer serves all batches.
        if recent.unsorted.capacity() == 0 {
            std::mem::swap(&mut recent.sorted, &mut recent.unsorted);
        }
    }
}

impl Recent {
    fn len(&self) -> usize {
        self.sorted.len() + self.unsorted.len()
    }

    fn sort(&mut self, entries: &Entries) {
        self.unsorted.sort_unstable_by(|a, b| a.compare(b, entries));
        if self.sorted.is_empty() {
            std::mem::swap(&mut self.sorted, &mut self.unsorted);
        } else {
            merge_into(&mut self.sorted, &mut self.unsorted, entries);
        }
    }
}

impl OrderView<'_> {
    /// Returns the entries in a range, in order.
    pub(super) fn within<'a>(&'a self, range: Range<&'a [u8]>) -> impl Iterator<Item = &'a Entry> {
        let (from, entries) = (Sought::new(range.start), self.entries);
        let part = |list: &'a [OrderEntry]| {
            let to = Sought::new(range.end);
            let rest = list[start_of(list, &from, entries)..].iter().copied();
            rest.take_while(move |place| place.compare_key(&to, entries).is_lt())
        };
        merged(part(self.sorted), part(&self.recent.sorted), entries)
    }
}

impl OrderEntry {
    fn compare(&self, other: &Self, entries: &Entries) -> Ordering {
        let key = |place: &Self| entries.get(place.position).key.parts();
        { self.prefix }.cmp(&{ other.prefix }).then_with(|| key(self).cmp(&key(other)))
    }

    fn compare_key(&self, key: &Sought<'_>, entries: &Entries) -> Ordering {
        let own = || entries.get(self.position).key.parts();
        { self.prefix }.cmp(&key.prefix()).then_with(|| own().cmp(key))
    }
}

/// The number of keys below `key` in a sorted list.
fn start_of(list: &[OrderEntry], key: &Sought<'_>, entries: &Entries) -> usize {
    list.partition_point(|place| place.compare_key(key, entries).is_lt())
}

/// Moves the keys of one sorted list into another. It merges in place from the end, so that no key is overwritten
/// before it has moved.
fn merge_into(sorted: &mut Vec<OrderEntry>, added: &mut Vec<OrderEntry>, entries: &Entries) {
    let mut left = sorted.len();
    if sorted.capacity() - left < added.len() {
        sorted.reserve_exact(added.len().max(left / GROWTH_SHARE));
    }
    sorted.extend_from_slice(added);
    let mut at = sorted.len();
    for place in added.drain(..).rev() {
        while left > 0 && sorted[left - 1].compare(&place, entries).is_gt() {
            left -= 1;
            at -= 1;
            sorted[at] = sorted[left];
        }
        at -= 1;
        sorted[at] = place;
    }
}

/// Merges two sorted sequences.
fn merged(
    sorted: impl Iterator<Item = OrderEntry>,
    recent: impl Iterator<Item = OrderEntry>,
    entries: &Entries,
) -> impl Iterator<Item = &Entry> {
    let (mut sorted, mut recent) = (sorted.peekable(), recent.peekable());
    std::iter::from_fn(move || {
        let place = next_of(&mut sorted, &mut recent, entries)?;
        Some(entries.get(place.position))
    })
}

fn next_of(
    sorted: &mut Peekable<impl Iterator<Item = OrderEntry>>,
    recent: &mut Peekable<impl Iterator<Item = OrderEntry>>,
    entries: &Entries,
) -> Option<OrderEntry> {
    match (sorted.peek(), recent.peek()) {
        (Some(a), Some(b)) if a.compare(b, entries).is_gt() => recent.next(),
        (Some(_), _) => sorted.next(),
        (None, _) => recent.next(),
    }
}
