//! A stable sort that compiles to little code.
//!
//! The compiler generates the standard sort again for each element type and closure, which is about
//! 8 KB of machine code. The methods of [`CompactSort`] all call one copy through a trait object.
//! Each comparison is then an indirect call, so keep the standard sort for lists that grow with the
//! data, and where a profile shows it.

use std::cmp::Ordering;

/// A shorter slice is sorted by insertion, without an allocation.
const POSITIONS_MIN: usize = 12;

/// Stable sorts for short lists and cold code.
pub trait CompactSort<T> {
    /// Like [`slice::sort_by`].
    fn compact_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like [`slice::sort_by_key`].
    fn compact_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.compact_sort_by(|one, other| key(one).cmp(&key(other)));
    }

    /// Like [`slice::sort`].
    fn compact_sort(&mut self)
    where
        T: Ord,
    {
        self.compact_sort_by(T::cmp);
    }
}

impl<T> CompactSort<T> for [T] {
    fn compact_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering) {
        if self.len() > 1 {
            sort(self.len(), &mut Compared { items: self, compare });
        }
    }
}

/// A list whose element type is hidden.
trait Sortable {
    fn compare(&mut self, one: usize, other: usize) -> Ordering;
    fn swap(&mut self, one: usize, other: usize);
}

struct Compared<'a, T, F> {
    items: &'a mut [T],
    compare: F,
}

impl<T, F: FnMut(&T, &T) -> Ordering> Sortable for Compared<'_, T, F> {
    fn compare(&mut self, one: usize, other: usize) -> Ordering {
        (self.compare)(&self.items[one], &self.items[other])
    }

    fn swap(&mut self, one: usize, other: usize) {
        self.items.swap(one, other);
    }
}

#[inline(never)]
fn sort(length: usize, list: &mut dyn Sortable) {
    if length < POSITIONS_MIN {
        for mut at in 1..length {
            while at > 0 && list.compare(at, at - 1).is_lt() {
                list.swap(at, at - 1);
                at -= 1;
            }
        }
        return;
    }
    // `sources[at]` is the current position of the element that belongs at `at`.
    let mut sources: Vec<usize> = (0..length).collect();
    sources.sort_by(|&one, &other| list.compare(one, other));
    // Each cycle of the permutation is followed once. A finished position is its own source.
    for start in 0..length {
        let mut at = start;
        loop {
            let source = std::mem::replace(&mut sources[at], at);
            if source == start {
                break;
            }
            list.swap(at, source);
            at = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_order_is_that_of_the_standard_stable_sort(keys in vec(0_u8..16, 0..60)) {
            let mut actual: Vec<_> = keys.into_iter().enumerate().collect();
            let mut expected = actual.clone();
            actual.compact_sort_by_key(|(_, key)| *key);
            expected.sort_by_key(|(_, key)| *key);
            prop_assert_eq!(actual, expected);
        }
    }
}
