//! The phi accrual failure detector (Hayashibara et al., 2004). It compares a member's silence with the intervals
//! between its earlier heartbeats, instead of with a fixed timeout.
//!
//! Phi is -log10 of the probability that a heartbeat arrives even later than now. When a heartbeat arrives, the
//! detector uses integer arithmetic to compute when phi will reach its threshold. Watching a thousand members then
//! costs one comparison each. Phi itself is computed only for display.
//!
//! A minimum deviation keeps a very regular network from making the detector oversensitive, and a larger minimum
//! applies while few intervals are known. Each recorded interval is capped at the suspicion timeout, so that an outage
//! does not make the detector slow to react afterwards.

use std::collections::VecDeque;

/// The number of intervals that are remembered.
const WINDOW: usize = 64;

/// With fewer intervals than this, the minimum deviation is the gossip period.
const TRUSTED: usize = 16;

/// The cap on one interval (about four hours), which keeps the sum of squares from overflowing.
const INTERVAL_MS_MAX: u64 = 1 << 24;

const _: () = {
    let squares = (WINDOW as u64).pow(2).checked_mul(INTERVAL_MS_MAX.pow(2));
    assert!(squares.is_some(), "the deviation is computed in 64 bits");
};

/// The largest phi that is shown. The logistic approximation is meaningless beyond it.
const PHI_MAX: f64 = 99.0;

/// The parameters that determine when silence raises suspicion. The two thresholds are in thousandths of a standard
/// deviation above the mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// The expected interval. It is also the minimum deviation until enough intervals are known.
    pub period_ms: u32,
    /// The minimum deviation.
    pub deviation_min_ms: u32,
    /// An addition to the minimum deviation, for the jitter that relaying heartbeats causes.
    pub spread_ms: u32,
    suspect_milli: u64,
    lost_milli: u64,
}

impl Thresholds {
    /// Creates thresholds. A connected member is suspected at a phi of `suspect`, and a disconnected one at `lost`.
    pub fn new(period_ms: u32, deviation_min_ms: u32, suspect: u32, lost: u32) -> Self {
        Self {
            period_ms,
            deviation_min_ms,
            spread_ms: 0,
            suspect_milli: deviations_milli(suspect),
            lost_milli: deviations_milli(lost.min(suspect)),
        }
    }
}

/// The intervals between the arrivals of one member's heartbeats.
#[derive(Clone, Debug, Default)]
pub struct Intervals {
    ms: VecDeque<u32>,
    /// The sum of the intervals.
    sum: u64,
    /// The sum of their squares.
    squares: u64,
}

impl Intervals {
    /// Records the interval since the previous heartbeat.
    pub fn add(&mut self, interval_ms: u64, thresholds: &Thresholds) {
        // Two heartbeats in quick succession (a report is sent at once) say nothing about the usual interval.
        if interval_ms < u64::from(thresholds.period_ms / 4) {
            return;
        }
        let interval_ms = interval_ms.min(self.suspect_after_ms(thresholds)).min(INTERVAL_MS_MAX);
        if self.ms.len() == WINDOW
            && let Some(oldest_ms) = self.ms.pop_front().map(u64::from)
        {
            self.sum -= oldest_ms;
            self.squares -= oldest_ms * oldest_ms;
        }
        self.ms.push_back(u32::try_from(interval_ms).expect("INTERVAL_MS_MAX fits into 32 bits"));
        self.sum += interval_ms;
        self.squares += interval_ms * interval_ms;
        let sum = || self.ms.iter().copied().map(u64::from).sum::<u64>();
        debug_assert_eq!(self.sum, sum(), "the running sum does not match the intervals");
    }

    /// Returns the length of silence after which a connected member is suspected.
    pub fn suspect_after_ms(&self, thresholds: &Thresholds) -> u64 {
        let late_milli = self.deviation_ms(thresholds) * thresholds.suspect_milli;
        self.mean_ms(thresholds) + late_milli.div_ceil(1_000)
    }

    /// Returns the shorter silence after which a disconnected member is suspected. The lost connection is evidence
    /// itself.
    pub fn lost_after_ms(&self, thresholds: &Thresholds) -> u64 {
        let late_milli = self.deviation_ms(thresholds) * thresholds.lost_milli;
        self.mean_ms(thresholds) + late_milli.div_ceil(1_000)
    }

    /// Returns phi for a silence of this length, from 0 to 99.
    pub fn phi(&self, silence_ms: u64, thresholds: &Thresholds) -> f64 {
        let mean_ms = self.mean_ms(thresholds);
        let late_ms = float(silence_ms.saturating_sub(mean_ms));
        let early_ms = float(mean_ms.saturating_sub(silence_ms));
        phi((late_ms - early_ms) / float(self.deviation_ms(thresholds)))
    }

    fn mean_ms(&self, thresholds: &Thresholds) -> u64 {
        let count = self.ms.len() as u64;
        self.sum.checked_div(count).unwrap_or_else(|| u64::from(thresholds.period_ms))
    }

    fn deviation_ms(&self, thresholds: &Thresholds) -> u64 {
        let count = self.ms.len() as u64;
        // This is exact in integers, and the mean of the squares is never below the square of the
        // mean.
        let spread = count * self.squares - self.sum * self.sum;
        let variance = spread.checked_div(count * count).unwrap_or(0);
        let few = self.ms.len() < TRUSTED;
        let floor_ms = if few { thresholds.period_ms } else { thresholds.deviation_min_ms };
        variance.isqrt().max(u64::from(floor_ms + thresholds.spread_ms)).max(1)
    }
}

/// Returns phi at this many deviations above the mean, using the logistic approximation of the normal distribution.
fn phi(deviations: f64) -> f64 {
    let tail = (-deviations * (1.5976 + 0.070_566 * deviations * deviations)).exp();
    // For large silences 1 + tail is 1; for small ones tail / (1 + tail) tends to 1 and phi to 0.
    let chance = if tail.is_infinite() { 1.0 } else { tail / (1.0 + tail) };
    // Adding zero turns a negative zero into a positive one.
    (-chance.log10()).clamp(0.0, PHI_MAX) + 0.0
}

/// Returns the number of deviations, in thousandths, at which phi reaches a threshold.
fn deviations_milli(threshold: u32) -> u64 {
    let (mut below, mut above) = (0, 30_000);
    while below < above {
        let middle = u64::midpoint(below, above);
        if phi(float(middle) / 1_000.0) < f64::from(threshold) {
            below = middle + 1;
        } else {
            above = middle;
        }
    }
    above
}

fn float(number: u64) -> f64 {
    f64::from(u32::try_from(number).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn thresholds() -> Thresholds {
        Thresholds::new(1_000, 300, 8, 1)
    }

    fn intervals(ms: &[u64]) -> Intervals {
        let mut intervals = Intervals::default();
        for &interval_ms in ms {
            intervals.add(interval_ms, &thresholds());
        }
        intervals
    }

    #[test]
    fn steady_heartbeats_are_suspected_after_a_few_deviations_and_not_before() {
        let steady = intervals(&[1_000; 20]);
        let after_ms = steady.suspect_after_ms(&thresholds());
        assert!((2_400..2_800).contains(&after_ms), "{after_ms}");
        let lost_ms = steady.lost_after_ms(&thresholds());
        assert!((1_200..1_500).contains(&lost_ms), "{lost_ms}");
        assert!(steady.phi(after_ms - 50, &thresholds()) < 8.0);
        assert!(steady.phi(after_ms, &thresholds()) >= 8.0);
    }

    #[test]
    fn members_with_few_heartbeats_are_given_more_time() {
        let unknown = Intervals::default();
        assert!(unknown.suspect_after_ms(&thresholds()) > 5_000);
        let known = intervals(&[1_000; 16]);
        assert!(known.suspect_after_ms(&thresholds()) < 3_000);
    }

    #[test]
    fn unsteady_heartbeats_are_given_more_time() {
        let unsteady: Vec<u64> = (0..40).map(|at| if at % 2 == 0 { 400 } else { 2_000 }).collect();
        let steady = intervals(&[1_000; 40]).suspect_after_ms(&thresholds());
        assert!(intervals(&unsteady).suspect_after_ms(&thresholds()) > steady + 1_000);
    }

    #[test]
    fn an_outage_does_not_slow_later_detection() {
        let mut steady = intervals(&[1_000; 63]);
        let before_ms = steady.suspect_after_ms(&thresholds());
        steady.add(3_600_000, &thresholds());
        let after_ms = steady.suspect_after_ms(&thresholds());
        assert!(after_ms < before_ms + 200, "{before_ms} then {after_ms}");
    }

    proptest! {
        #[test]
        fn phi_never_falls_in_silence(ms in prop::collection::vec(0_u64..10_000, 0..80),
                                      silence_ms in 0_u64..100_000, more_ms in 0_u64..100_000) {
            let intervals = intervals(&ms);
            let phi = |silence_ms| intervals.phi(silence_ms, &thresholds());
            prop_assert!((0.0..=PHI_MAX).contains(&phi(silence_ms)));
            prop_assert!(phi(silence_ms + more_ms) >= phi(silence_ms));
        }

        #[test]
        fn suspicion_starts_at_the_threshold_and_has_a_minimum_delay(
            ms in prop::collection::vec(0_u64..10_000, 0..80),
        ) {
            let (intervals, thresholds) = (intervals(&ms), thresholds());
            let after_ms = intervals.suspect_after_ms(&thresholds);
            prop_assert!(intervals.phi(after_ms + 2, &thresholds) >= 7.99);
            prop_assert!(intervals.phi(after_ms.saturating_sub(5), &thresholds) <= 8.01);
            prop_assert!(after_ms >= intervals.mean_ms(&thresholds) + 5 * 300);
            prop_assert!(intervals.lost_after_ms(&thresholds) < after_ms);
        }
    }
}
