//! Keeps a family's keys in sorted order.
//!
//! A new key is appended to an unsorted list. Once that list is long enough, it is merged into the sorted list in one
//! pass, which moves contiguous memory. Until then, a range read sorts the few new keys that fall in its range.
//!
//! Invariant: every key appears exactly once, in one of the two lists.

use std::cmp::Ordering;
use std::iter::Peekable;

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
#[derive(Clone, Debug, Default)]
pub(super) struct Order {
    sorted: Vec<OrderEntry>,
    recent: Vec<OrderEntry>,
}

impl Order {
    /// Adds a new key.
    pub(super) fn add(&mut self, prefix: u128, position: u32, entries: &Entries) {
        self.recent.push(OrderEntry { prefix, position });
        if self.recent.len() >= self.recent_max() {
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
        // A dropped namespace has thousands of ranges, which must not each search many recent keys.
        if self.recent.len() > self.recent_max() / RECENT_SHARE {
            self.sort_in(entries);
        }
        let is_within = |place: &mut OrderEntry| place.is_within(from, to, entries);
        let recent = self.recent.extract_if(.., is_within).map(|place| place.position);
        let mut gone: Vec<u32> = recent.collect();
        let range = self.sorted_range(from, to, entries);
        gone.extend(self.sorted.drain(range).map(|place| place.position));
        gone
    }

    /// All entries, in order.
    pub(super) fn all<'a>(&'a self, entries: &'a Entries) -> impl Iterator<Item = &'a Entry> {
        let mut recent = self.recent.clone();
        sort(&mut recent, entries);
        merged(&self.sorted, recent, entries)
    }

    /// Returns the entries in `from..to` in order. Entries after the first `at_most` may be missing.
    pub(super) fn within<'a>(
        &'a self,
        (from, to): (&Sought<'_>, &Sought<'_>),
        at_most: usize,
        entries: &'a Entries,
    ) -> impl Iterator<Item = &'a Entry> {
        // Allocate once, for the reason given at `PageLimit::room`.
        let mut recent = Vec::<OrderEntry>::with_capacity(self.recent.capacity());
        recent.extend(self.recent.iter().filter(|place| place.is_within(from, to, entries)));
        if recent.len() > at_most {
            recent.select_nth_unstable_by(at_most, |a, b| a.compare(b, entries));
            recent.truncate(at_most);
        }
        sort(&mut recent, entries);
        merged(&self.sorted[self.sorted_range(from, to, entries)], recent, entries)
    }

    fn sorted_range(
        &self,
        from: &Sought<'_>,
        to: &Sought<'_>,
        entries: &Entries,
    ) -> std::ops::Range<usize> {
        let below = |key| move |place: &OrderEntry| place.compare_key(key, entries).is_lt();
        let start = self.sorted.partition_point(below(from));
        start..start + self.sorted[start..].partition_point(below(to))
    }

    /// Merges in place from the end, so that no key is overwritten before it has moved.
    fn sort_in(&mut self, entries: &Entries) {
        sort(&mut self.recent, entries);
        let mut left = self.sorted.len();
        if self.sorted.capacity() - left < self.recent.len() {
            self.sorted.reserve_exact(self.recent.len().max(left / GROWTH_SHARE));
        }
        self.sorted.extend_from_slice(&self.recent);
        let mut at = self.sorted.len();
        for place in self.recent.drain(..).rev() {
            while left > 0 && self.sorted[left - 1].compare(&place, entries).is_gt() {
                left -= 1;
                at -= 1;
                self.sorted[at] = self.sorted[left];
            }
            at -= 1;
            self.sorted[at] = place;
        }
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

    fn is_within(&self, from: &Sought<'_>, to: &Sought<'_>, entries: &Entries) -> bool {
        self.compare_key(from, entries).is_ge() && self.compare_key(to, entries).is_lt()
    }
}

fn sort(places: &mut [OrderEntry], entries: &Entries) {
    places.sort_unstable_by(|a, b| a.compare(b, entries));
}

/// Merges two sorted sequences.
fn merged<'a>(
    sorted: &'a [OrderEntry],
    recent: Vec<OrderEntry>,
    entries: &'a Entries,
) -> impl Iterator<Item = &'a Entry> {
    let (mut sorted, mut recent) =
        (sorted.iter().copied().peekable(), recent.into_iter().peekable());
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
