//! Runs `moim bench` and reads its report.

use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result};
use moim_e2e::Cluster;
use serde_json::Value;

/// The report of one run of `moim bench`.
pub(crate) struct Report(Value);

impl Report {
    /// Runs `moim bench` with space-separated arguments. Failed requests are reported, not fatal.
    pub(crate) fn of(cluster: &Cluster, keys: u64, arguments: &str) -> Result<Self> {
        let bench = cluster.spawn_bench(keys, &arguments.split(' ').collect::<Vec<_>>())?;
        Ok(Self(bench.wait(Duration::from_hours(1))?.json()?))
    }

    /// A number at a JSON pointer, such as `/reads/p99_ms`.
    pub(crate) fn figure(&self, pointer: &str) -> Result<f64> {
        let figure = self.0.pointer(pointer).and_then(Value::as_f64);
        figure.with_context(|| format!("the report has no {pointer}: {}", self.0))
    }

    /// A percentile such as `p99`, of reads or of writes, whichever is slower.
    pub(crate) fn latency_ms(&self, percentile: &str) -> f64 {
        let of = |kind: &str| self.0[kind][format!("{percentile}_ms")].as_f64();
        of("reads").into_iter().chain(of("writes")).fold(f64::NAN, f64::max)
    }

    /// The number of failed requests.
    pub(crate) fn failed(&self) -> u64 {
        let errors = self.0["errors"].as_object().into_iter().flatten();
        errors.filter_map(|(_, count)| count.as_u64()).sum()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [p50, p99, p999] = ["p50", "p99", "p999"].map(|name| self.latency_ms(name));
        write!(f, "p50 {p50:.2} ms, p99 {p99:.2} ms, p99.9 {p999:.2} ms, {} failed", self.failed())
    }
}

/// The first quartile, the median and the third quartile.
pub(crate) fn quartiles(figures: impl IntoIterator<Item = f64>) -> [f64; 3] {
    let mut sorted: Vec<f64> = figures.into_iter().collect();
    sorted.sort_by(f64::total_cmp);
    let (last, quarter) = (sorted.len() - 1, sorted.len() / 4);
    [sorted[quarter], sorted[last / 2], sorted[last - quarter]]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_requests_are_counted_and_the_slower_kind_is_shown() {
        let report = Report(serde_json::json!({
            "reads": {"p50_ms": 1.0, "p99_ms": 5.0, "p999_ms": 6.0},
            "writes": {"p50_ms": 2.0, "p99_ms": 3.0, "p999_ms": 7.0},
            "errors": {"OVERLOADED": 2, "TIMEOUT": 1},
        }));
        assert_eq!(report.to_string(), "p50 2.00 ms, p99 5.00 ms, p99.9 7.00 ms, 3 failed");
    }
}
