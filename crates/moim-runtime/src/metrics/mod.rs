//! Metrics for Prometheus.
//!
//! Each part of the server keeps its own counters, and returns a snapshot of them as [`Metric`]s when
//! `/metrics` is scraped. A name starts with `moim_` and ends in its base unit, followed by `_total`
//! for a counter.
//!
//! | module | contents |
//! |---|---|
//! | `node`, `routes`, `groups`, `namespaces`, `staleness`, `background`, `storage`, `process` | names and descriptions, by source |
//! | `histogram` | histograms of durations |
//! | `rates` | requests per second, for `/v1/status` |
//! | `text` | the text format |

mod background;
mod groups;
mod histogram;
mod namespaces;
mod node;
mod process;
mod rates;
mod routes;
mod staleness;
mod storage;
mod text;

pub use crate::allowance::cpu_limit_cores;
pub use background::{of_comparisons, of_rate_limiter, of_transfers};
pub use groups::of_groups;
pub use histogram::{Buckets, Histogram};
pub use namespaces::{of_namespaces, used_namespaces};
pub use node::of_node;
pub use process::{cpu_time, memory_bytes, of_process, open_files, program_bytes};
pub use rates::{RecentTotals, Totals};
pub use routes::of_routes;
pub use staleness::of_staleness;
pub use storage::of_engine;
pub use text::{CONTENT_TYPE, print};

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// Starts at 0 with the process and only increases.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Counts observations by size.
    Histogram,
}

/// A snapshot of one metric.
#[derive(Clone, Debug)]
pub struct Metric {
    /// `moim_…`, with the base unit.
    pub name: &'static str,
    /// A one-line description.
    pub help: &'static str,
    /// Its type.
    pub kind: MetricKind,
    /// Its values, one for each set of labels.
    pub samples: Vec<Sample>,
}

/// One value of a metric.
#[derive(Clone, Debug)]
pub struct Sample {
    /// Names and values of its labels.
    pub labels: Vec<(&'static str, String)>,
    /// The value.
    pub value: Value,
}

/// The value of a sample.
#[derive(Clone, Debug)]
pub enum Value {
    /// The value of a counter or gauge.
    Number(f64),
    /// A histogram that records durations itself.
    Histogram(Histogram),
    /// A histogram whose counters are kept elsewhere.
    Buckets(Buckets),
}

impl Metric {
    /// A counter with one value.
    pub fn counter(name: &'static str, help: &'static str, value: u64) -> Self {
        Self { name, help, kind: MetricKind::Counter, samples: vec![Sample::new(count(value))] }
    }

    /// A gauge with one value.
    pub fn gauge(name: &'static str, help: &'static str, value: f64) -> Self {
        Self { name, help, kind: MetricKind::Gauge, samples: vec![Sample::new(value)] }
    }
}

impl Sample {
    /// A value without labels.
    pub fn new(value: f64) -> Self {
        Self { labels: Vec::new(), value: Value::Number(value) }
    }

    /// The same value with one more label.
    #[must_use]
    pub fn label(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.labels.push((name, value.into()));
        self
    }
}

/// A count as a metric's value.
#[expect(clippy::cast_precision_loss, reason = "Prometheus' values are floats, exact up to 2^53")]
pub fn count(value: u64) -> f64 {
    value as f64
}

/// Adds `labels` to each sample of `metrics`, and merges the metrics into `all` by name.
pub fn merge(all: &mut Vec<Metric>, metrics: Vec<Metric>, labels: &[(&'static str, String)]) {
    for mut metric in metrics {
        metric.samples.iter_mut().for_each(|sample| sample.labels.extend_from_slice(labels));
        match all.iter_mut().find(|known| known.name == metric.name) {
            Some(known) => known.samples.append(&mut metric.samples),
            None => all.push(metric),
        }
    }
}
