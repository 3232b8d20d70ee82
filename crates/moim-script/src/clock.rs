//! [`ScriptClock`]: gives each script a later `TIME` than the script before it.
//!
//! Rate limiters use that time as a unique member. A step runs many scripts at one millisecond, so its own time is not enough.

use std::collections::HashMap;

use foldhash::fast::FixedState;
use moim_commands::Keys;

/// The number of calls whose times are remembered.
const CALLS_MAX: usize = 3_000;

/// If the wall clock is set back by more than this many microseconds, `TIME` follows it instead of standing still.
const AHEAD_US_MAX: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct ScriptClock {
    last_us: u64,
    /// The times of recent calls, by their seed and the millisecond of their step. A script that runs again must get the same
    /// time, because it may have derived the name of a key from it.
    calls: HashMap<(u64, u64), u64, FixedState>,
}

impl ScriptClock {
    /// Returns the time of a call, in Unix microseconds.
    pub(super) fn time_us(&mut self, keys: &Keys, seed: u64, wall_us: u64) -> u64 {
        let step_us = keys.now_ms().saturating_mul(1_000);
        let wall_us = wall_us.max(step_us);
        if self.last_us.saturating_sub(wall_us) > AHEAD_US_MAX {
            self.last_us = 0;
        }
        if self.calls.len() >= CALLS_MAX {
            self.calls.clear();
        }
        // The time stays near the step's millisecond, from which deadlines count. Wide steps on one key run on several
        // nodes, so only the wall clock orders them.
        let now_us =
            if keys.is_trial() { wall_us } else { wall_us.min(step_us.saturating_add(999)) };
        *self.calls.entry((seed, keys.now_ms())).or_insert_with(|| {
            self.last_us = now_us.max(self.last_us.saturating_add(1));
            self.last_us
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step_at(now_ms: u64) -> Keys {
        let mut keys = Keys::default();
        keys.begin(now_ms);
        keys
    }

    #[test]
    fn times_rise_within_a_slow_step_and_a_repeated_call_keeps_its_time() {
        let mut clock = ScriptClock::default();
        let times = [1, 2, 3, 2].map(|seed| clock.time_us(&step_at(5), seed, 9_000));
        assert_eq!(times, [5_999, 6_000, 6_001, 6_000]);
        assert_eq!(clock.time_us(&step_at(9), 2, 9_100), 9_100);
        assert_eq!(clock.time_us(&step_at(5).for_trial(), 4, 9_500), 9_500);
    }

    #[test]
    fn times_still_rise_after_the_remembered_calls_are_dropped() {
        let mut clock = ScriptClock::default();
        let times = (0..3 * CALLS_MAX as u64).map(|seed| clock.time_us(&step_at(5), seed, 5_000));
        assert!(times.is_sorted_by(|earlier, later| earlier < later));
    }

    #[test]
    fn the_time_follows_only_a_clock_that_is_set_far_back() {
        let mut clock = ScriptClock::default();
        let times = [9_000, 8_900, 2_000].map(|ms| clock.time_us(&step_at(ms), 1, ms * 1_000));
        assert_eq!(times, [9_000_000, 9_000_001, 2_000_000]);
    }
}
