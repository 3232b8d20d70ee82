//! The positions of a command's keys among its arguments.
//!
//! Most commands have their keys at fixed positions. [`MoreKeys`] describes the keys whose positions depend on other
//! arguments.

use std::iter::StepBy;
use std::ops::Range;

use crate::{Arguments, number};

/// The keys that a command has in addition to those at fixed positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoreKeys {
    /// There are none.
    None,
    /// The argument at this position is a number of keys, and the keys follow it.
    Counted(u8),
    /// The argument at this position is a number of keys, and each key is followed by its value.
    CountedPairs(u8),
    /// A destination may follow `STORE` or `STOREDIST`. The options begin at this position.
    GeoStore(u8),
    /// The patterns of `SORT_RO` name keys that are known only when the command runs.
    Patterns,
    /// `SORT` has such patterns too, and a destination may follow `STORE`.
    SortStore,
    /// The keys are the first half of the arguments after `STREAMS`, which is at this position or later.
    Streams(u8),
}

impl MoreKeys {
    /// The positions of these keys. The range is empty if the arguments are invalid.
    fn places(self, arguments: Arguments<'_>) -> Range<usize> {
        match self {
            Self::None | Self::Patterns => 0..0,
            Self::Counted(at) | Self::CountedPairs(at) => {
                let first = usize::from(at) + 1;
                let count = number::integer(arguments.get(at.into()))
                    .and_then(|count| usize::try_from(count).ok()?.checked_mul(self.step().into()))
                    .filter(|count| *count <= arguments.len().saturating_sub(first));
                first..first + count.unwrap_or(0)
            }
            Self::GeoStore(from) => destination(arguments, from.into(), &["STORE", "STOREDIST"]),
            Self::SortStore => destination(arguments, 2, &["STORE"]),
            Self::Streams(_) => crate::streams::key_places(arguments),
        }
    }

    /// The distance between the positions of two of these keys.
    pub fn step(self) -> u8 {
        if matches!(self, Self::CountedPairs(_)) { 2 } else { 1 }
    }

    /// Whether the additional key is the only one that the command writes.
    pub fn is_destination(self) -> bool {
        matches!(self, Self::GeoStore(_) | Self::SortStore)
    }
}

/// The position after the last of these keywords. The value of another option is never taken for a keyword.
fn destination(arguments: Arguments<'_>, mut at: usize, keywords: &[&str]) -> Range<usize> {
    let mut found = 0..0;
    while at + 1 < arguments.len() {
        let is_one_of = |words: &[&str]| words.iter().any(|word| arguments.is(at, word));
        let is_keyword = is_one_of(keywords);
        if is_keyword {
            found = at + 1..at + 2;
        }
        at += if is_keyword || is_one_of(&["BY", "GET"]) { 2 } else { 1 };
    }
    found
}

/// An iterator over the positions of a command's keys, in ascending order.
#[derive(Clone, Debug)]
pub struct KeyPlaces {
    fixed: StepBy<Range<usize>>,
    more: StepBy<Range<usize>>,
}

impl KeyPlaces {
    /// `fixed` is the first position, the last one (negative counts from the end) and the step.
    pub(crate) fn new(fixed: (i8, i8, i8), more: MoreKeys, arguments: Arguments<'_>) -> Self {
        let ((first, last, step), count) = (fixed, arguments.len());
        let at = |place: i8| match usize::try_from(place) {
            Ok(place) => place,
            Err(_) => count.saturating_sub(usize::from(place.unsigned_abs())),
        };
        let end = if first == 0 { 0 } else { (at(last) + 1).min(count) };
        let fixed = (at(first)..end).step_by(usize::from(step.unsigned_abs()).max(1));
        Self { fixed, more: more.places(arguments).step_by(more.step().into()) }
    }
}

impl From<Range<usize>> for KeyPlaces {
    fn from(places: Range<usize>) -> Self {
        Self { fixed: places.step_by(1), more: (0..0).step_by(1) }
    }
}

impl Iterator for KeyPlaces {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        self.fixed.next().or_else(|| self.more.next())
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let count = self.fixed.len() + self.more.len();
        (count, Some(count))
    }
}

impl ExactSizeIterator for KeyPlaces {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::command;

    #[test]
    fn keys_follow_their_count_or_keyword() {
        let (none, one) = ((0, 0, 0), (1, 1, 1));
        for (fixed, more, line, expected) in [
            ((1, -1, 2), MoreKeys::None, "MSET a 1 b 2", &[1, 3][..]),
            ((1, -2, 1), MoreKeys::None, "BZPOPMIN a b 0", &[1, 2]),
            (none, MoreKeys::Counted(1), "ZUNION 2 a b WITHSCORES", &[2, 3]),
            (none, MoreKeys::Counted(1), "ZUNION 3 a b", &[]),
            (none, MoreKeys::Counted(1), "ZUNION -1 a", &[]),
            (none, MoreKeys::Counted(1), "ZUNION 9223372036854775807 a", &[]),
            (one, MoreKeys::Counted(2), "ZUNIONSTORE d 1 a WEIGHTS 1", &[1, 3]),
            (one, MoreKeys::Counted(2), "ZUNIONSTORE d x a", &[1]),
            (none, MoreKeys::CountedPairs(1), "MSETEX 2 a 1 b 2 EX 1", &[2, 4]),
            (none, MoreKeys::CountedPairs(1), "MSETEX 2 a 1 b", &[]),
            (one, MoreKeys::SortStore, "SORT a STORE b STORE c", &[1, 5]),
            (one, MoreKeys::SortStore, "SORT a STORE store ALPHA", &[1, 3]),
            (one, MoreKeys::SortStore, "SORT a BY store GET store ALPHA STORE", &[1]),
            (none, MoreKeys::Streams(1), "XREAD COUNT 1 STREAMS a b 0 0", &[4, 5]),
            (none, MoreKeys::Streams(1), "XREAD STREAMS a b 0", &[]),
            (none, MoreKeys::Streams(4), "XREADGROUP GROUP streams c STREAMS a >", &[5]),
            (one, MoreKeys::GeoStore(5), "GEORADIUSBYMEMBER a store 1 m STOREDIST b", &[1, 6]),
        ] {
            let places = KeyPlaces::new(fixed, more, command(line).borrow());
            assert_eq!(places.len(), expected.len(), "{line}");
            assert_eq!(places.collect::<Vec<_>>(), expected, "{line}");
        }
    }
}
