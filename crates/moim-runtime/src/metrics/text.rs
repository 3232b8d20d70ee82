//! Encodes metrics in Prometheus's text format, version 0.0.4, with `prometheus-client`.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeMetric as _, MetricEncoder, NoLabelSet, prometheus_text,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::{Metric, MetricKind, Value};

/// The content type of the text that [`print()`] returns.
pub const CONTENT_TYPE: &str = prometheus_text::CONTENT_TYPE;

/// Bucket labels that the library writes with an exponent, and their released spelling. Prometheus 2
/// compares labels as strings, so another spelling would start a new series.
const RELEASED_LABELS: [(&str, &str); 2] =
    [(r#"le="5e-05""#, r#"le="0.00005""#), (r#"le="6.4e-05""#, r#"le="0.000064""#)];

/// The body of a response to a scrape.
pub fn print(metrics: Vec<Metric>) -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Snapshot(metrics)));
    let mut text = String::new();
    prometheus_text::encode(&mut text, &registry).expect("writing to a string does not fail");
    RELEASED_LABELS.iter().fold(text, |text, (written, released)| text.replace(written, released))
}

#[derive(Debug)]
struct Snapshot(Vec<Metric>);

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for metric in &self.0 {
            let (name, kind) = match metric.kind {
                // The library appends `_total` to a counter's name.
                MetricKind::Counter => {
                    (metric.name.trim_end_matches("_total"), MetricType::Counter)
                }
                MetricKind::Gauge => (metric.name, MetricType::Gauge),
                MetricKind::Histogram => (metric.name, MetricType::Histogram),
            };
            let mut family = encoder.encode_descriptor(name, metric.help, None, kind)?;
            for sample in &metric.samples {
                encode_value(family.encode_family(&sample.labels)?, metric.kind, &sample.value)?;
            }
        }
        Ok(())
    }
}

fn encode_value(mut encoder: MetricEncoder<'_>, kind: MetricKind, value: &Value) -> fmt::Result {
    match value {
        Value::Number(number) => match (kind, whole(*number)) {
            (MetricKind::Counter, Some(whole)) => {
                encoder.encode_counter::<NoLabelSet, _, u64>(&whole, None)
            }
            (MetricKind::Counter, None) => {
                encoder.encode_counter::<NoLabelSet, _, u64>(number, None)
            }
            (_, Some(whole)) => encoder.encode_gauge(&whole),
            (_, None) => encoder.encode_gauge(number),
        },
        Value::Histogram(histogram) => histogram.0.encode(encoder),
        Value::Buckets(buckets) => encoder.encode_histogram::<NoLabelSet>(
            buckets.sum_seconds,
            buckets.total,
            &buckets.counts,
            None,
        ),
    }
}

/// The number as an integer, if it is one. Integers are written without `.0`, so that shell scripts
/// can compute with them.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the range is checked")]
fn whole(number: f64) -> Option<u64> {
    (number.fract() == 0.0 && (0.0..1e19).contains(&number)).then_some(number as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{Sample, merge};

    #[test]
    fn samples_of_several_nodes_share_one_metric() {
        let mut all = vec![Metric::counter("moim_x_total", "X.", 1)];
        merge(&mut all, vec![Metric::counter("moim_reads_total", "Reads.", 3)], &[]);
        for (shard, reads) in [("0", 4), ("1", 5)] {
            let labels = [("shard", shard.to_owned())];
            merge(&mut all, vec![Metric::counter("moim_reads_total", "Reads.", reads)], &labels);
        }
        let text = print(all);
        assert_eq!(text.matches("# TYPE moim_reads_total").count(), 1, "{text}");
        let samples = "moim_reads_total 3\nmoim_reads_total{shard=\"0\"} 4\nmoim_reads_total{shard=\"1\"} 5\n";
        assert!(text.ends_with(samples), "{text}");
    }

    #[test]
    fn the_text_has_prometheus_format_and_escapes_labels() {
        let labelled = Metric {
            samples: vec![Sample::new(1.5).label("node", "a\"b").label("zone", "z")],
            ..Metric::gauge("moim_load", "Load.", 0.0)
        };
        assert_eq!(
            print(vec![Metric::counter("moim_reads_total", "Reads.", 3), labelled]),
            "# HELP moim_reads_total Reads.\n# TYPE moim_reads_total counter\nmoim_reads_total 3\n\
             # HELP moim_load Load.\n# TYPE moim_load gauge\nmoim_load{node=\"a\\\"b\",zone=\"z\"} 1.5\n"
        );
    }
}
