//! The parts of a key range that a read skips.

use std::ops::Range;

use bytes::Bytes;

/// Key ranges that a read skips. One read with gaps costs much less than a read for each part between them.
#[derive(Clone, Debug, Default)]
pub struct Gaps(Vec<Range<Bytes>>);

impl Gaps {
    /// The gaps of a read that skips nothing.
    pub const NONE: Self = Self(Vec::new());

    /// The ranges must be in ascending order, and must not overlap.
    pub fn new(gaps: Vec<Range<Bytes>>) -> Self {
        debug_assert!(gaps.is_sorted_by(|a, b| a.end <= b.start), "the gaps are not in order");
        Self(gaps)
    }

    /// Returns the parts of a range that lie outside the gaps, in order.
    pub fn parts<'a>(&'a self, range: Range<&'a [u8]>) -> impl Iterator<Item = Range<&'a [u8]>> {
        let gaps = self.after(range.start);
        let starts = std::iter::once(range.start).chain(gaps.iter().map(|gap| &gap.end[..]));
        let ends = gaps.iter().map(|gap| &gap.start[..]).chain([range.end]);
        let parts = starts.zip(ends).map(move |(start, end)| start..end.min(range.end));
        parts.filter(|part| part.start < part.end)
    }

    /// Returns the end of the gap that contains a key.
    pub(crate) fn end_of(&self, key: &[u8]) -> Option<&Bytes> {
        self.after(key).first().filter(|gap| &gap.start[..] <= key).map(|gap| &gap.end)
    }

    /// The gaps that end after a key.
    fn after(&self, key: &[u8]) -> &[Range<Bytes>] {
        &self.0[self.0.partition_point(|gap| &gap.end[..] <= key)..]
    }
}
