//! The metrics of stale reads, which the node measures by checking a sample of reads again.

use moim_protocol::status::{LAG_BOUNDS_MS, StalenessView};

use super::{Metric, MetricKind, Sample, count};

/// The measured share and age of stale reads.
pub fn of_staleness(staleness: &StalenessView) -> Vec<Metric> {
    let StalenessView { samples, stale, unknown, lag_ms, lags } = *staleness;
    let counter = Metric::counter;
    let buckets = LAG_BOUNDS_MS.iter().map(|ms| ms * 1_000).zip(lags);
    vec![
        counter(
            "moim_read_staleness_samples_total",
            "Sampled reads that were checked against all replicas.",
            samples,
        ),
        counter(
            "moim_read_staleness_stale_total",
            "Sampled reads that missed a version written before they began.",
            stale,
        ),
        counter(
            "moim_read_staleness_unknown_total",
            "Sampled reads whose staleness could not be determined.",
            unknown,
        ),
        Metric::gauge(
            "moim_read_staleness_ratio",
            "Fraction of sampled reads that were stale, since the process started.",
            if samples == 0 { 0.0 } else { count(stale) / count(samples) },
        ),
        Metric {
            name: "moim_read_staleness_seconds",
            help: "How far stale reads lagged behind the latest version.",
            kind: MetricKind::Histogram,
            samples: vec![Sample::buckets(
                buckets,
                lags.iter().sum(),
                lag_ms.saturating_mul(1_000),
            )],
        },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative_and_the_share_counts_only_known_results() {
        let mut staleness = StalenessView { samples: 8, stale: 2, ..StalenessView::default() };
        (staleness.lags[0], staleness.lags[10], staleness.lag_ms) = (1, 1, 400_001);
        let text = crate::metrics::print(of_staleness(&staleness));
        assert!(text.contains("\nmoim_read_staleness_ratio 0.25\n"), "{text}");
        let histogram = text.lines().filter(|line| line.starts_with("moim_read_staleness_seconds"));
        let values: Vec<_> = histogram.map(|line| line.rsplit_once(' ').unwrap().1).collect();
        assert_eq!(values[..2], ["1", "1"]);
        assert_eq!(values[10..], ["2", "400.001", "2"]);
    }
}
