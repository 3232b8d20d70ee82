//! Index ranges and counts, as the commands on collections take them.

use std::ops::Range;

use crate::{Arguments, Reply, number};

/// The error of a count that must be zero or more, unless the command has a text of its own.
pub(crate) const NOT_POSITIVE: &str = "ERR value is out of range, must be positive";

/// The positions from `start` to `stop`, both included, in a collection of `length` elements. Negative indexes count
/// from the end. The result lies within the collection, and is `0..0` if it is empty.
pub(crate) fn resolve(start: i64, stop: i64, length: usize) -> Range<usize> {
    let distance = |index: i64| usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    let start = if start < 0 { length.saturating_sub(distance(start)) } else { distance(start) };
    let end = if stop < 0 {
        (length + 1).saturating_sub(distance(stop))
    } else {
        distance(stop).saturating_add(1).min(length)
    };
    if start < end { start..end } else { 0..0 }
}

/// The position of one index, if a collection of `length` elements has it. A negative index counts from the end.
pub(crate) fn position(index: i64, length: usize) -> Option<usize> {
    let distance = usize::try_from(index.unsigned_abs()).ok()?;
    if index < 0 { length.checked_sub(distance) } else { Some(distance).filter(|at| *at < length) }
}

/// An argument as a count of at least `least`. Any other argument gets `error`, even if it is not a number.
pub(crate) fn count(
    arguments: Arguments<'_>,
    at: usize,
    least: usize,
    error: &'static str,
) -> Result<usize, Reply> {
    let count = number::integer(arguments.get(at)).and_then(|count| usize::try_from(count).ok());
    count.filter(|count| *count >= least).ok_or_else(|| Reply::error(error))
}

/// An argument as an integer whose sign chooses a direction or a mode. Redis rejects the one integer that has no negation.
pub(crate) fn signed_count(arguments: Arguments<'_>, at: usize) -> Result<i64, Reply> {
    match arguments.integer(at)? {
        i64::MIN => Err(Reply::error(format!(
            "ERR value is out of range, value must between {} and {}",
            -i64::MAX,
            i64::MAX
        ))),
        count => Ok(count),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn index() -> impl Strategy<Value = i64> {
        prop_oneof![8 => -12_i64..12, 1 => Just(i64::MIN), 1 => Just(i64::MAX)]
    }

    proptest! {
        #[test]
        fn a_range_has_the_positions_between_its_indexes(start in index(), stop in index(), length in 0_usize..10) {
            let absolute = |index: i64| i128::from(index) + if index < 0 { length as i128 } else { 0 };
            let expected: Vec<_> =
                (0..length).filter(|at| (absolute(start)..=absolute(stop)).contains(&(*at as i128))).collect();
            prop_assert_eq!(resolve(start, stop, length).collect::<Vec<_>>(), expected);
            prop_assert_eq!(position(start, length), (0..length).find(|at| *at as i128 == absolute(start)));
        }
    }
}
