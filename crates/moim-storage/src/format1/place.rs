//! The sort order of RocksDB's key versions, and which versions a range deletion covers.

use bytes::Bytes;
use std::cmp::Ordering;

use super::parse::Parser;

/// The sequence number that marks a table bound that a range deletion has extended.
const MOVED: u64 = (1 << 56) - 1;

/// The sort position of a version: by ascending key, then newest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) key: Bytes,
    /// Sequence number and, in the lowest byte, kind.
    pub(super) trailer: u64,
}

impl Place {
    /// The position before all versions of a key.
    pub(super) fn before(key: Bytes) -> Self {
        Self { key, trailer: u64::MAX }
    }

    /// Parses the stored form: the key followed by the trailer.
    pub(super) fn parse(key: &[u8]) -> Option<Self> {
        let (key, trailer) = key.split_at_checked(key.len().checked_sub(8)?)?;
        let trailer = Parser(trailer).u64()?;
        Some(Self { key: Bytes::copy_from_slice(key), trailer })
    }

    pub(super) const fn sequence(&self) -> u64 {
        self.trailer >> 8
    }

    pub(super) const fn kind(&self) -> u8 {
        self.trailer.to_le_bytes()[0]
    }

    /// The position before every version with this key and sequence number.
    fn before_sequence(self, sequence: u64) -> Self {
        Self { trailer: sequence << 8 | 0xff, ..self }
    }
}

impl Ord for Place {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key.cmp(&other.key).then(other.trailer.cmp(&self.trailer))
    }
}

impl PartialOrd for Place {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A range tombstone. It deletes the older versions between two positions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DeletedRange {
    pub(super) from: Place,
    pub(super) to: Place,
    pub(super) sequence: u64,
}

impl DeletedRange {
    pub(super) fn new(from: Bytes, to: Bytes, sequence: u64) -> Self {
        Self { from: Place::before(from), to: Place::before(to), sequence }
    }

    /// Clips the range to a table's bounds. A range that spans several tables is stored whole in each. RocksDB may have
    /// dropped it from one of them and reset the sequence numbers there, so the unclipped range would delete newer
    /// versions.
    pub(super) fn within(mut self, smallest: &Place, largest: &Place) -> Self {
        let smallest = smallest.clone().before_sequence(smallest.sequence());
        let largest = match largest.sequence() {
            0 | MOVED => largest.clone(),
            // The largest version itself is covered.
            sequence => largest.clone().before_sequence(sequence - 1),
        };
        self.from = self.from.max(smallest);
        self.to = self.to.min(largest);
        self
    }
}

/// The deleted ranges of a family. Positions must be queried in ascending order.
#[derive(Debug, Default)]
pub(super) struct DeletedRanges {
    /// The ranges that have not begun yet, in reverse order.
    waiting: Vec<DeletedRange>,
    open: Vec<DeletedRange>,
}

impl DeletedRanges {
    pub(super) fn add(&mut self, ranges: Vec<DeletedRange>) {
        if ranges.is_empty() {
            return;
        }
        self.waiting.extend(ranges);
        self.waiting.sort_unstable_by(|a, b| b.from.cmp(&a.from));
    }

    /// Whether a version is deleted.
    pub(super) fn cover(&mut self, place: &Place) -> bool {
        while let Some(range) = self.waiting.pop_if(|range| range.from <= *place) {
            self.open.push(range);
        }
        self.open.retain(|range| *place < range.to);
        self.open.iter().any(|range| range.sequence > place.sequence())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(key: &'static str, sequence: u64) -> Place {
        Place { key: key.into(), trailer: sequence << 8 | 1 }
    }

    fn range(from: &'static str, to: &'static str, sequence: u64) -> DeletedRange {
        DeletedRange::new(from.into(), to.into(), sequence)
    }

    fn covered(range: &DeletedRange, place: &Place) -> bool {
        let mut ranges = DeletedRanges::default();
        ranges.add(vec![range.clone()]);
        ranges.cover(place)
    }

    #[test]
    fn a_range_deletes_the_older_records_within_it() {
        let mut ranges = DeletedRanges::default();
        ranges.add(vec![range("b", "d", 5), range("c", "f", 9)]);
        let places = [("a", 1), ("b", 6), ("b", 4), ("c", 8), ("d", 8), ("e", 9), ("f", 1)];
        let covered = places.map(|(key, sequence)| ranges.cover(&place(key, sequence)));
        assert_eq!(covered, [false, false, true, true, true, false, false]);
    }

    #[test]
    fn a_range_deletes_nothing_beyond_its_table() {
        let whole = range("a", "z", 20);
        let part = whole.within(&place("c", 7), &place("m", 12));
        for (key, sequence, is_covered) in [
            ("b", 1, false),
            ("c", 8, false),
            ("c", 7, true),
            ("l", 0, true),
            ("m", 12, true),
            ("m", 11, false),
            ("n", 0, false),
        ] {
            assert_eq!(covered(&part, &place(key, sequence)), is_covered, "{key} {sequence}");
        }
        // A table that ends where a deleted range does.
        let end = Place { key: "m".into(), trailer: MOVED << 8 | 15 };
        let part = range("a", "z", 20).within(&place("a", 1), &end);
        assert!(covered(&part, &place("l", 0)));
        assert!(!covered(&part, &place("m", 3)));
    }
}
