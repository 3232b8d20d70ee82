//! A simulated machine's wall clock. It has an offset from true time, drifts, and can be set.

/// Unix milliseconds at which every simulation begins.
const BEGIN_MS: i64 = 1_750_000_000_000;

/// A machine's clock.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    /// The periods of constant drift, in time order. The first applies from the start.
    stretches: Vec<Stretch>,
    /// The time that all clocks have skipped together, in milliseconds. It does not count as skew.
    passed_ms: i64,
    /// An error that the node must correct, in milliseconds. Only the node sees it, so the checkers
    /// judge the run as if the clock were right.
    pub(crate) error_ms: i64,
}

/// The times that a node has used instead of its machine's clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Corrected {
    /// The least and the most that they were ahead of true time, in milliseconds.
    pub(crate) offsets_ms: (i64, i64),
    /// When the node last used such a time.
    pub(crate) until_us: u64,
}

/// A period in which a clock runs at a constant speed.
#[derive(Clone, Copy, Debug)]
struct Stretch {
    from_us: u64,
    /// The clock's reading at that time, in Unix microseconds.
    shows_us: i64,
    /// Microseconds that it gains in a second.
    drift_ppm: i64,
}

impl Stretch {
    fn wall_ms(self, at_us: u64) -> u64 {
        let went_us = i64::try_from(at_us.saturating_sub(self.from_us)).unwrap_or(i64::MAX / 2);
        let gained_us = went_us / 1_000 * self.drift_ppm / 1_000;
        u64::try_from((self.shows_us + went_us + gained_us) / 1_000).unwrap_or(0)
    }
}

impl Clock {
    /// A clock that is `offset_ms` ahead.
    pub(crate) fn new(offset_ms: i64, drift_ppm: i64) -> Self {
        let shows_us = (BEGIN_MS + offset_ms) * 1_000;
        Self {
            stretches: vec![Stretch { from_us: 0, shows_us, drift_ppm }],
            passed_ms: 0,
            error_ms: 0,
        }
    }

    /// Sets the clock: at `at_us` it is `offset_ms` ahead, and drifts from there as before.
    pub(crate) fn set(&mut self, at_us: u64, offset_ms: i64) {
        let shows_us = true_us(at_us) + (self.passed_ms + offset_ms) * 1_000;
        self.begin(Stretch { from_us: at_us, shows_us, drift_ppm: self.last().drift_ppm });
    }

    /// Skips `ms` milliseconds at `at_us`.
    pub(crate) fn pass(&mut self, at_us: u64, ms: i64) {
        let offset_ms = self.offset_ms(at_us);
        self.passed_ms += ms;
        self.set(at_us, offset_ms);
    }

    /// Makes the clock gain `drift_ppm` microseconds per second from `at_us` on.
    pub(crate) fn drift(&mut self, at_us: u64, drift_ppm: i64) {
        let shown_ms = i64::try_from(self.wall_ms(at_us)).unwrap_or(BEGIN_MS);
        self.begin(Stretch { from_us: at_us, shows_us: shown_ms * 1_000, drift_ppm });
    }

    fn begin(&mut self, stretch: Stretch) {
        assert!(self.last().from_us <= stretch.from_us, "set in the past");
        self.stretches.push(stretch);
    }

    fn last(&self) -> Stretch {
        *self.stretches.last().expect("there is a stretch from the beginning")
    }

    /// How far ahead the clock is at `at_us`, in milliseconds.
    pub(crate) fn offset_ms(&self, at_us: u64) -> i64 {
        let shown_ms = i64::try_from(self.wall_ms(at_us)).unwrap_or(i64::MAX);
        shown_ms - self.true_ms(at_us)
    }

    /// True time at `at_us`, in Unix milliseconds.
    pub(crate) fn true_ms(&self, at_us: u64) -> i64 {
        true_us(at_us) / 1_000 + self.passed_ms
    }

    /// Unix milliseconds that the node reads at `at_us`.
    pub(crate) fn read_ms(&self, at_us: u64) -> u64 {
        self.wall_ms(at_us).saturating_add_signed(self.error_ms)
    }

    /// Unix milliseconds that this clock shows at `at_us`, without `error_ms`.
    pub(crate) fn wall_ms(&self, at_us: u64) -> u64 {
        let begun = self.stretches.partition_point(|stretch| stretch.from_us <= at_us).max(1);
        self.stretches[begun - 1].wall_ms(at_us)
    }

    /// The least and the most that this clock showed from `from_us` to `to_us`.
    pub(crate) fn wall_range_ms(&self, from_us: u64, to_us: u64) -> (u64, u64) {
        let (from_ms, to_ms) = (self.wall_ms(from_us), self.wall_ms(to_us));
        let mut range = (from_ms.min(to_ms), from_ms.max(to_ms));
        for pair in self.stretches.windows(2).rev() {
            let at_us = pair[1].from_us;
            if at_us < from_us {
                break;
            }
            if at_us <= to_us {
                for shown_ms in [pair[0].wall_ms(at_us), pair[1].wall_ms(at_us)] {
                    range = (range.0.min(shown_ms), range.1.max(shown_ms));
                }
            }
        }
        range
    }
}

/// Unix microseconds of true time.
fn true_us(at_us: u64) -> i64 {
    BEGIN_MS * 1_000 + i64::try_from(at_us).unwrap_or(i64::MAX / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_off_drifts_and_jumps() {
        let mut clock = Clock::new(500, 1_000);
        let begin_ms = u64::try_from(BEGIN_MS).unwrap();
        assert_eq!(clock.wall_ms(0), begin_ms + 500);
        assert_eq!(clock.wall_ms(10_000_000), begin_ms + 10_000 + 10 + 500, "gains 1 ms a second");
        clock.set(20_000_000, -200);
        assert_eq!(clock.wall_ms(19_999_999), begin_ms + 20_019 + 500);
        assert_eq!(clock.wall_ms(20_000_000), begin_ms + 20_000 - 200);
        let (least, most) = clock.wall_range_ms(19_000_000, 20_100_000);
        assert_eq!((least, most), (begin_ms + 19_519, begin_ms + 20_520), "jumps widen the range");
        clock.drift(30_000_000, -20_000);
        assert_eq!(clock.offset_ms(30_000_000), -190, "a new speed is no jump");
        assert_eq!(clock.offset_ms(40_000_000), -390, "loses 20 ms a second");
        assert_eq!(clock.wall_range_ms(30_000_000, 40_000_000).1, begin_ms + 40_000 - 390);
    }
}
