//! Histograms of durations.
//!
//! HTTP requests use the histogram of `prometheus-client`. Redis commands and reads keep plain
//! counters and export them as [`Buckets`], because the library's histogram takes a lock for each
//! observation and cannot be read back for `INFO` and `LATENCY HISTOGRAM`.

use std::time::Duration;

use prometheus_client::metrics::histogram::Histogram as LibraryHistogram;

use super::{Metric, MetricKind, Sample, Value, count};

/// The upper bounds of the buckets of a [`Histogram`], in seconds.
const BOUNDS: [f64; 15] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    10.0,
];

/// The durations of one kind of work.
#[derive(Clone, Debug)]
pub struct Histogram(pub(super) LibraryHistogram);

impl Default for Histogram {
    fn default() -> Self {
        Self(LibraryHistogram::new(BOUNDS))
    }
}

impl Histogram {
    /// Records one duration.
    pub fn observe(&self, duration: Duration) {
        self.0.observe(duration.as_secs_f64());
    }

    /// The histogram as a metric without labels.
    pub fn metric(&self, name: &'static str, help: &'static str) -> Metric {
        let sample = Sample { labels: Vec::new(), value: Value::Histogram(self.clone()) };
        Metric { name, help, kind: MetricKind::Histogram, samples: vec![sample] }
    }
}

/// A snapshot of a histogram whose counters are kept elsewhere.
#[derive(Clone, Debug)]
pub struct Buckets {
    /// Upper bounds in seconds, each with the number of durations since the previous bound.
    pub(super) counts: Vec<(f64, u64)>,
    /// The number of all durations, including those above the last bound.
    pub(super) total: u64,
    pub(super) sum_seconds: f64,
}

impl Sample {
    /// A histogram's sample. Each bucket is an upper bound in microseconds and the number of
    /// durations since the previous bound. `total` includes the durations above the last bound.
    pub fn buckets(buckets: impl IntoIterator<Item = (u64, u64)>, total: u64, sum_us: u64) -> Self {
        let seconds = |us| count(us) / 1e6;
        let counts = buckets.into_iter().map(|(us, within)| (seconds(us), within)).collect();
        let buckets = Buckets { counts, total, sum_seconds: seconds(sum_us) };
        Self { labels: Vec::new(), value: Value::Buckets(buckets) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::print;

    #[test]
    fn buckets_are_cumulative_and_include_their_bound() {
        let histogram = Histogram::default();
        for us in [100, 101, 9_999, 60_000_000] {
            histogram.observe(Duration::from_micros(us));
        }
        let text = print(vec![histogram.metric("moim_x_seconds", "X.")]);
        for (bound, below) in [("0.0001", 1), ("0.00025", 2), ("0.01", 3), ("10", 3), ("+Inf", 4)] {
            let line = format!("moim_x_seconds_bucket{{le=\"{bound}\"}} {below}\n");
            assert!(text.contains(&line), "{line} is not in {text}");
        }
    }
}
