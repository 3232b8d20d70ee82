//! The position of an item in a list.
//!
//! A place is a path of levels, compared from the first level on, as in Logoot (Weiss et al. 2009). A push takes the
//! next number at the first level, so its place never grows. An insertion between two adjacent numbers adds a level.
//! Each level also identifies the write that created it, so concurrent pushes get different places.

use std::cmp::Ordering;

/// The distance between new numbers below the first level. It leaves room for 16 insertions in the middle.
const STEP: i64 = 1 << 16;

/// One level of a place. A missing level counts as the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Level {
    pub(super) number: i64,
    /// A hash of the write that created the level, and never 0.
    pub(super) tiebreak: u64,
}

impl Level {
    /// The tiebreak of a level whose write has no stamp yet. A new level always differs from its neighbours in its
    /// number, so the final tiebreak does not change the order.
    pub(super) const PENDING: u64 = u64::MAX;

    fn new(number: i64) -> Self {
        Self { number, tiebreak: Self::PENDING }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) first: Level,
    pub(super) rest: Box<[Level]>,
}

impl Place {
    /// Returns a place after `before` and before `after`. `None` stands for an end of the list.
    pub(super) fn between(before: Option<&Self>, after: Option<&Self>) -> Self {
        let at_top = |number| Self { first: Level::new(number), rest: Box::default() };
        let (low, high) = match (before, after) {
            (None, None) => return at_top(0),
            (Some(last), None) => return at_top(last.first.number.saturating_add(1)),
            (None, Some(first)) => return at_top(first.first.number.saturating_sub(1)),
            (Some(low), Some(high)) => (low, high),
        };
        let depth = low.first_difference(high);
        let (from, to) = (low.level(depth).number, high.level(depth).number);
        if from.abs_diff(to) >= 2 {
            low.branch(depth, from.midpoint(to))
        } else if high.depth() > low.depth() {
            // The deeper neighbour is usually the previous insertion. Counting on from it keeps a series of insertions
            // at one depth.
            high.branch(depth + 1, high.level(depth + 1).number.saturating_sub(STEP))
        } else {
            low.branch(depth + 1, low.level(depth + 1).number.saturating_add(STEP))
        }
    }

    /// Returns a place that is the same for every write.
    pub(super) fn numbered(number: u32) -> Self {
        Self { first: Level { number: number.into(), tiebreak: 1 }, rest: Box::default() }
    }

    /// Gives the new levels the tiebreak of their write.
    pub(super) fn assign(&mut self, tiebreak: u64) {
        for level in std::iter::once(&mut self.first).chain(&mut self.rest) {
            if level.tiebreak == Level::PENDING {
                level.tiebreak = tiebreak;
            }
        }
    }

    pub(super) fn depth(&self) -> usize {
        1 + self.rest.len()
    }

    pub(super) fn level(&self, depth: usize) -> Level {
        depth.checked_sub(1).map_or(self.first, |at| self.rest.get(at).copied().unwrap_or_default())
    }

    /// Returns the first depth at which the places differ, or the depth after their end.
    fn first_difference(&self, other: &Self) -> usize {
        let end = self.depth().max(other.depth());
        (0..end).find(|&depth| self.level(depth) != other.level(depth)).unwrap_or(end)
    }

    /// Returns the first `depth` levels, followed by a new level.
    fn branch(&self, depth: usize, number: i64) -> Self {
        let level = |at| if at < depth { self.level(at) } else { Level::new(number) };
        Self { first: level(0), rest: (1..=depth).map(level).collect() }
    }
}

impl Ord for Place {
    fn cmp(&self, other: &Self) -> Ordering {
        let depth = self.first_difference(other);
        self.level(depth).cmp(&other.level(depth)).then(self.depth().cmp(&other.depth()))
    }
}

impl PartialOrd for Place {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn insert(places: &mut Vec<Place>, at: usize) {
        let before = at.checked_sub(1).map(|before| &places[before]);
        places.insert(at, Place::between(before, places.get(at)));
    }

    /// Returns the greatest depth after 2,000 insertions into a list of two items.
    fn depth_after(position: impl Fn(usize) -> usize) -> usize {
        let mut places = Vec::new();
        insert(&mut places, 0);
        insert(&mut places, 1);
        for write in 1..=2_000 {
            let at = position(places.len());
            insert(&mut places, at);
            for place in &mut places {
                place.assign(write);
            }
        }
        assert!(places.is_sorted_by(|a, b| a < b));
        places.iter().map(Place::depth).max().unwrap()
    }

    #[test]
    fn places_stay_short() {
        assert_eq!(depth_after(|_| 0), 1);
        assert_eq!(depth_after(|len| len), 1);
        assert!(depth_after(|_| 1) <= 3, "always after the same item");
        assert!(depth_after(|len| len - 1) <= 3, "always before the same item");
        assert!(depth_after(|len| len / 2) <= 2_000 / 15, "always in the middle");
    }

    proptest! {
        #[test]
        fn insertions_keep_their_order_when_they_get_their_tiebreaks(
            writes in prop::collection::vec((1..u64::MAX, prop::collection::vec(any::<(bool, usize)>(), 1..20)), 1..12),
        ) {
            // The first items have equal numbers, as after concurrent pushes.
            let pushed = |tiebreak| Place { first: Level { number: 0, tiebreak }, rest: Box::default() };
            let mut places = vec![pushed(1), pushed(2), pushed(u64::MAX - 1)];
            for (tiebreak, changes) in writes {
                for (removes, at) in changes {
                    let at = at % (places.len() + 1);
                    if removes && at % 2 == 0 && at < places.len() {
                        places.remove(at);
                    } else {
                        insert(&mut places, at);
                    }
                    prop_assert!(places.is_sorted_by(|a, b| a < b));
                }
                for place in &mut places {
                    place.assign(tiebreak);
                }
                prop_assert!(places.is_sorted_by(|a, b| a < b));
            }
        }
    }
}
