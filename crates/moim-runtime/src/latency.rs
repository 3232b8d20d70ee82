//! Histograms of latency. Reads have two: one for reads served from memory, and one for reads that
//! waited for a disk. A single average would hide both.
//!
//! A read counts as a disk read if a replica in its quorum reported that it had to wait, or if a
//! replica was so late that another one answered instead. The time runs from the submission of the
//! request to its outcome, so it includes queueing.

use std::cell::Cell;
use std::time::Duration;

use crate::metrics::{Metric, MetricKind, Sample};

/// The number of buckets for each doubling. A true quantile is at most a fifth below the reported one.
const PER_DOUBLING: u32 = 4;
const PER_DOUBLING_LOG: u32 = PER_DOUBLING.ilog2();

/// 2^27 µs are two minutes, longer than any request.
const DOUBLINGS: u32 = 27;

const BUCKETS: usize = (PER_DOUBLING * DOUBLINGS) as usize;

/// Every second doubling has a bucket in `/metrics`, from 64 µs on.
const SHOWN: std::ops::RangeInclusive<u32> = 3..=12;

/// Latencies of one kind, on one thread.
#[derive(Debug)]
pub struct Latencies {
    buckets: [Cell<u64>; BUCKETS],
    sum_us: Cell<u64>,
}

impl Default for Latencies {
    fn default() -> Self {
        Self { buckets: [const { Cell::new(0) }; BUCKETS], sum_us: Cell::default() }
    }
}

impl Latencies {
    pub(crate) fn observe(&self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = &self.buckets[bucket_of(us)];
        bucket.set(bucket.get() + 1);
        self.sum_us.set(self.sum_us.get().saturating_add(us));
    }

    /// Returns the number of recorded requests.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(Cell::get).sum()
    }

    /// Copies the current counts.
    pub fn snapshot(&self) -> Snapshot {
        Snapshot(self.buckets.each_ref().map(Cell::get))
    }

    /// Returns the upper bound in microseconds and the count of each non-empty bucket.
    pub fn filled(&self) -> impl Iterator<Item = (u64, u64)> {
        let filled = self.buckets.iter().enumerate().filter(|(_, bucket)| bucket.get() > 0);
        filled.map(|(at, bucket)| (bound_us(at), bucket.get()))
    }

    /// Counts the samples of at most `us` microseconds, which must be the bound of a bucket.
    fn within(&self, us: u64) -> u64 {
        self.filled().take_while(|&(bound, _)| bound <= us).map(|(_, count)| count).sum()
    }

    fn sample(&self, from: &'static str) -> Sample {
        let bounds = SHOWN.map(|half| 1_u64 << (2 * half));
        let buckets = bounds.scan(0, |previous, us| {
            let within = self.within(us);
            Some((us, within - std::mem::replace(previous, within)))
        });
        Sample::buckets(buckets, self.count(), self.sum_us.get()).label("from", from)
    }
}

/// The counts of a histogram at one moment.
#[derive(Debug)]
pub struct Snapshot([u64; BUCKETS]);

impl Snapshot {
    /// Returns the latencies that were observed after an earlier snapshot.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at].saturating_sub(earlier.0[at])))
    }

    /// Returns the upper bound of the bucket that contains a percentile, or `None` if the histogram
    /// is empty.
    pub fn percentile_us(&self, percent: u64) -> Option<u64> {
        let rank = (self.0.iter().sum::<u64>() * percent).div_ceil(100).max(1);
        let mut below = 0;
        let at = self.0.iter().position(|count| {
            below += count;
            below >= rank
        });
        at.map(bound_us)
    }
}

/// Read latencies, by the source of the result.
#[derive(Debug, Default)]
pub struct Reads {
    /// Reads for which no replica waited for its disk.
    pub memory: Latencies,
    /// Reads for which a replica waited for its disk.
    pub disk: Latencies,
}

impl Reads {
    pub(crate) fn observe(&self, from_disk: bool, took: Duration) {
        if from_disk { self.disk.observe(took) } else { self.memory.observe(took) }
    }

    /// Returns the counts of both kinds together.
    pub fn snapshot(&self) -> Snapshot {
        let (memory, disk) = (self.memory.snapshot(), self.disk.snapshot());
        Snapshot(std::array::from_fn(|at| memory.0[at] + disk.0[at]))
    }

    pub(crate) fn metric(&self) -> Metric {
        let samples = vec![self.memory.sample("memory"), self.disk.sample("disk")];
        Metric {
            name: "moim_read_seconds",
            help: "Latency of single-key reads that this node coordinated, by whether a replica had to read its disk.",
            kind: MetricKind::Histogram,
            samples,
        }
    }
}

/// Returns the first bucket whose bound is at least `us`. Bounds are whole microseconds, and double
/// every four buckets.
fn bucket_of(us: u64) -> usize {
    let above = us.max(1) - 1;
    if above < u64::from(PER_DOUBLING) {
        return usize::try_from(above).unwrap_or(0);
    }
    let doubling = above.ilog2();
    let step = above >> (doubling - PER_DOUBLING_LOG) & u64::from(PER_DOUBLING - 1);
    let at = u64::from((doubling - PER_DOUBLING_LOG + 1) * PER_DOUBLING) + step;
    usize::try_from(at).unwrap_or(usize::MAX).min(BUCKETS - 1)
}

/// Returns the upper bound of a bucket.
fn bound_us(at: usize) -> u64 {
    let at = at as u64;
    let per = u64::from(PER_DOUBLING);
    if at < per {
        return at + 1;
    }
    (per + at % per + 1) << (at / per - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_in_the_first_bucket_that_takes_it() {
        for us in (0..5_000).chain([1 << 20, (1 << 20) + 1, 30_000_000]) {
            let at = bucket_of(us);
            assert!(us <= bound_us(at), "{us} in {at}, up to {}", bound_us(at));
            assert!(at == 0 || us > bound_us(at - 1), "{us} in {at}");
            assert!(us < 8 || bound_us(at) <= us + us / 4 + 1, "{us} in {at}");
        }
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
        for half in SHOWN {
            let us = 1 << (2 * half);
            assert_eq!(bound_us(bucket_of(us)), us, "a bucket of the metric ends where one ends");
        }
    }

    #[test]
    fn percentiles_cover_only_the_time_between_two_snapshots() {
        let reads = Reads::default();
        reads.observe(true, Duration::from_secs(9));
        let earlier = reads.snapshot();
        assert_eq!(reads.snapshot().since(&earlier).percentile_us(50), None);
        (0..98).for_each(|_| reads.observe(false, Duration::from_micros(64)));
        (0..2).for_each(|_| reads.observe(true, Duration::from_micros(4_096)));
        let recent = reads.snapshot().since(&earlier);
        let percentiles = [50, 98, 99, 100].map(|percent| recent.percentile_us(percent));
        assert_eq!(percentiles, [64, 64, 4_096, 4_096].map(Some));
    }

    #[test]
    fn kinds_are_counted_apart() {
        let reads = Reads::default();
        reads.observe(false, Duration::from_micros(40));
        reads.observe(true, Duration::from_millis(3));
        reads.observe(true, Duration::from_millis(300));
        assert_eq!((reads.memory.count(), reads.disk.count()), (1, 2));
        assert_eq!(reads.disk.within(4_096), 1);
        assert_eq!(reads.disk.filled().count(), 2);
        let text = crate::metrics::print(vec![reads.metric()]);
        for line in [
            r#"{from="memory",le="0.000064"} 1"#,
            r#"{from="disk",le="0.001024"} 0"#,
            r#"{from="disk",le="0.016384"} 1"#,
            r#"{from="disk",le="16.777216"} 2"#,
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
        assert_eq!(text.lines().count(), 2 + 2 * (SHOWN.count() + 3));
    }
}
