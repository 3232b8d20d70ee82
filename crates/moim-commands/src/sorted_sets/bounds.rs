//! Ranges of a sorted set by rank, score or name, and the ranks that they select.

use std::cmp::Ordering;
use std::ops::Range;

use super::Order;
use crate::{Arguments, Reply, SortedSet, before_nul, double, range};

/// The property of members that a range refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    /// As in Redis, the result is unspecified unless the order of the names agrees with that of the scores.
    Name,
}

/// One end of a range.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bound<T> {
    value: T,
    is_included: bool,
}

/// A name, or `-` or `+`. The variants are in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Name<'a> {
    BeforeAll,
    Given(&'a [u8]),
    AfterAll,
}

/// A parsed range.
#[derive(Clone, Copy, Debug)]
pub(super) enum Bounds<'a> {
    /// The first and last index, counted in this order.
    Ranks(i64, i64, Order),
    /// The minimum and the maximum.
    Scores([Bound<f64>; 2]),
    Names([Bound<Name<'a>>; 2]),
}

impl<'a> Bounds<'a> {
    /// Parses the arguments at `at` and `at + 1`. In descending order, the maximum comes first.
    pub(super) fn parse(
        arguments: Arguments<'a>,
        at: usize,
        by: By,
        order: Order,
    ) -> Result<Self, Reply> {
        let places = if order == Order::Ascending { [at, at + 1] } else { [at + 1, at] };
        let [min, max] = places.map(|place| arguments.get(place));
        match by {
            By::Rank => Ok(Self::Ranks(arguments.integer(at)?, arguments.integer(at + 1)?, order)),
            By::Score => score_bound(min)
                .zip(score_bound(max))
                .map(|bounds| Self::Scores(bounds.into()))
                .ok_or_else(|| Reply::error("ERR min or max is not a float")),
            By::Name => name_bound(min)
                .zip(name_bound(max))
                .map(|bounds| Self::Names(bounds.into()))
                .ok_or_else(|| Reply::error("ERR min or max not valid string range item")),
        }
    }

    /// The ranks of the members within the range.
    pub(super) fn ranks(self, set: &SortedSet) -> Range<usize> {
        match self {
            Self::Ranks(start, stop, order) => {
                let indexes = range::resolve(start, stop, set.len());
                order.window(0..set.len(), indexes.start, indexes.len())
            }
            Self::Scores(bounds) => between(set, bounds, |_, score, bound| {
                score.partial_cmp(&bound).unwrap_or(Ordering::Equal)
            }),
            Self::Names(bounds) => {
                between(set, bounds, |name, _, bound| Name::Given(name).cmp(&bound))
            }
        }
    }
}

/// `compare` compares a member's name or score with a bound.
fn between<T: Copy>(
    set: &SortedSet,
    [min, max]: [Bound<T>; 2],
    compare: impl Fn(&[u8], f64, T) -> Ordering,
) -> Range<usize> {
    let count_below = |bound: T, counts_equal: bool| {
        set.partition_point(|name, score| match compare(name, score, bound) {
            Ordering::Equal => counts_equal,
            other => other.is_lt(),
        })
    };
    let start = count_below(min.value, !min.is_included);
    start..count_below(max.value, max.is_included).max(start)
}

fn score_bound(text: &[u8]) -> Option<Bound<f64>> {
    let number = text.strip_prefix(b"(");
    let value = double::lenient(number.unwrap_or(text))?.value;
    Some(Bound { value, is_included: number.is_none() })
}

fn name_bound(text: &[u8]) -> Option<Bound<Name<'_>>> {
    let value = match before_nul(text) {
        b"-" => Name::BeforeAll,
        b"+" => Name::AfterAll,
        [b'(' | b'[', ..] => Name::Given(&text[1..]),
        _ => return None,
    };
    Some(Bound { value, is_included: text.starts_with(b"[") })
}
