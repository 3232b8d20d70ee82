//! A hybrid logical clock (Kulkarni, Demirbas et al., 2014).
//!
//! Its timestamps follow the wall clock in milliseconds, but never go backwards and never repeat. After the node sees a
//! timestamp from the future, the clock runs ahead of the wall clock until that catches up.

use std::fmt;

/// A hybrid timestamp: Unix milliseconds in the upper 48 bits, and a counter in the lower 16.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hlc(u64);

impl Hlc {
    const COUNTER_BITS: u32 = 16;
    /// The latest wall time that fits, which is in the year 10889.
    pub const MILLIS_MAX: u64 = (1 << 48) - 1;
    /// A time earlier than every write.
    pub const ZERO: Self = Self(0);

    /// Returns the first timestamp of a millisecond. Times after [`Self::MILLIS_MAX`] are clamped.
    pub fn from_millis(millis: u64) -> Self {
        Self(millis.min(Self::MILLIS_MAX) << Self::COUNTER_BITS)
    }

    /// Converts from the 64-bit form, which users see as a version number.
    pub const fn from_u64(bits: u64) -> Self {
        Self(bits)
    }

    /// Returns the 64-bit form, which sorts in time order.
    pub fn as_u64(self) -> u64 {
        self.0
    }

    /// Returns the time in Unix milliseconds.
    pub fn millis(self) -> u64 {
        self.0 >> Self::COUNTER_BITS
    }

    /// Returns the next timestamp. A counter overflow carries into the milliseconds.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Debug for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.millis(), self.0 & 0xffff)
    }
}

/// Issues [`Hlc`] timestamps. Each is later than every timestamp that the clock has issued or observed.
#[derive(Clone, Copy, Debug)]
pub struct HlcClock {
    last: Hlc,
}

impl HlcClock {
    /// Creates a clock that starts after `bound`, which must be a time that no earlier run of this node reached.
    pub fn starting_above(bound: Hlc) -> Self {
        Self { last: bound }
    }

    /// Returns a new timestamp that is at least `wall_ms` and later than every previous one.
    pub fn tick(&mut self, wall_ms: u64) -> Hlc {
        let issued = Hlc::from_millis(wall_ms).max(self.last.next());
        assert!(issued > self.last, "the hybrid clock repeated a time");
        self.last = issued;
        issued
    }

    /// Ensures that future timestamps are later than `seen`. The caller must first reject times that are too far ahead
    /// of its wall clock.
    pub fn observe(&mut self, seen: Hlc) {
        self.last = self.last.max(seen);
    }

    /// Returns the latest timestamp that the clock has issued or observed.
    pub fn last(&self) -> Hlc {
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn ticks_only_grow(start: u32, walls in prop::collection::vec(0_u64..5_000, 1..200)) {
            let mut clock = HlcClock::starting_above(Hlc::from_millis(u64::from(start)));
            let mut last = clock.last();
            for wall in walls {
                let tick = clock.tick(wall);
                prop_assert!(tick > last);
                prop_assert!(tick.millis() >= wall);
                last = tick;
            }
        }
    }

    #[test]
    fn counter_overflow_carries_into_milliseconds() {
        let mut clock = HlcClock::starting_above(Hlc::from_u64((7 << 16) | 0xffff));
        assert_eq!(clock.tick(3), Hlc::from_millis(8));
    }

    #[test]
    fn observing_the_future_moves_later_ticks() {
        let mut clock = HlcClock::starting_above(Hlc::ZERO);
        clock.observe(Hlc::from_millis(100));
        assert!(clock.tick(50) > Hlc::from_millis(100));
    }
}
