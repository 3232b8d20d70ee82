//! A histogram of recent latencies in milliseconds. Its quantiles control hedged reads and the rate of background work.
//!
//! Buckets are exact up to 15 ms, and above that there are four per doubling. A quantile is therefore at most a quarter
//! too high, and memory use is fixed. Whenever the total count reaches [`FADE_AT`], all counts are halved, so the last
//! few hundred observations dominate. There is no resolution below a millisecond, because the node's clock has none.

/// Each latency below this has its own bucket.
const EXACT_MS: u32 = 16;

/// The number of buckets per doubling above the exact range.
const STEPS: u32 = 4;

/// The total number of buckets. The last starts at 57 seconds and has no upper bound.
const BUCKETS: usize = 64;

const _: () =
    assert!(EXACT_MS.is_multiple_of(STEPS), "the first doubling must divide into whole steps");

/// The total count at which all counts are halved.
pub const FADE_AT: u32 = 1_024;

/// A histogram in which old observations decay.
#[derive(Clone, Debug)]
pub struct Latencies {
    buckets: [u32; BUCKETS],
    count: u32,
}

impl Default for Latencies {
    fn default() -> Self {
        Self { buckets: [0; BUCKETS], count: 0 }
    }
}

impl Latencies {
    /// Records one latency.
    pub fn record(&mut self, ms: u64) {
        let at = bucket_of(ms);
        let is_within = at == BUCKETS - 1 || u64::from(upper_ms(at)) >= ms;
        debug_assert!(is_within, "the latency is above the end of its bucket");
        self.buckets[at] += 1;
        self.count += 1;
        if self.count >= FADE_AT {
            self.fade();
        }
        debug_assert!(self.count < FADE_AT, "the counts did not fade");
    }

    /// Halves all counts, so that new observations weigh more.
    pub(crate) fn fade(&mut self) {
        for bucket in &mut self.buckets {
            *bucket /= 2;
        }
        self.count = self.buckets.iter().sum();
    }

    /// Discards all observations.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns the number of observations, after decay.
    #[inline]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Returns the latency that at least `per_mille` thousandths of the observations do not exceed, or `None` if there
    /// are no observations.
    pub fn quantile_ms(&self, per_mille: u32) -> Option<u32> {
        assert!(per_mille <= 1_000, "the quantile is above 100 %");
        if self.count == 0 {
            return None;
        }
        let rank = (u64::from(self.count) * u64::from(per_mille)).div_ceil(1_000).max(1);
        let mut below = 0;
        let at = self.buckets.iter().position(|&bucket| {
            below += u64::from(bucket);
            below >= rank
        });
        debug_assert!(at.is_some(), "the buckets do not add up to the count");
        at.map(upper_ms)
    }
}

fn bucket_of(ms: u64) -> usize {
    let ms = u32::try_from(ms).unwrap_or(u32::MAX);
    if ms < EXACT_MS {
        return ms as usize;
    }
    let octave = ms.ilog2() - EXACT_MS.ilog2();
    let step = (ms >> (ms.ilog2() - STEPS.ilog2())) - STEPS;
    ((EXACT_MS + octave * STEPS + step) as usize).min(BUCKETS - 1)
}

/// Returns the highest latency in a bucket.
fn upper_ms(bucket: usize) -> u32 {
    let bucket = u32::try_from(bucket).expect("there are few buckets");
    if bucket < EXACT_MS {
        return bucket;
    }
    let (octave, step) = ((bucket - EXACT_MS) / STEPS, (bucket - EXACT_MS) % STEPS);
    let width = (EXACT_MS << octave) / STEPS;
    (EXACT_MS << octave) + (step + 1) * width - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_latency_lies_at_or_below_the_end_of_its_bucket_and_near_it() {
        for ms in (0..50_000).step_by(7) {
            let upper = u64::from(upper_ms(bucket_of(ms)));
            assert!(ms <= upper && upper <= ms + ms / 4, "{ms} ms ends up at {upper}");
        }
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn quantiles_follow_recent_latencies() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.quantile_ms(950), None);
        for ms in 1..=10 {
            latencies.record(ms);
        }
        assert_eq!(latencies.quantile_ms(0), Some(1));
        assert_eq!(latencies.quantile_ms(500), Some(5));
        assert_eq!(latencies.quantile_ms(950), Some(10));
        for _ in 0..3_000 {
            latencies.record(2);
        }
        assert!(latencies.count() < FADE_AT);
        assert_eq!(latencies.quantile_ms(999), Some(2), "old latencies have faded");
        latencies.clear();
        assert_eq!(latencies.count(), 0);
    }
}
