//! The metrics of each namespace.

use moim_protocol::NodeApi;
use moim_protocol::limits::NamespaceUsage;
use moim_protocol::namespace::Namespace;

use super::MetricKind::{Counter, Gauge};
use super::{Metric, MetricKind, Sample, count};

type Figure = fn(&Namespace, &NamespaceUsage) -> f64;

#[rustfmt::skip]
const METRICS: [(&str, MetricKind, &str, Figure); 11] = [
    ("moim_namespace_bytes", Gauge, "Size of one copy of a namespace in the whole cluster, as max_bytes counts it.", |_, it| count(it.bytes)),
    ("moim_namespace_keys", Gauge, "Keys in one copy of a namespace in the whole cluster.", |_, it| count(it.keys)),
    ("moim_namespace_stored_bytes", Gauge, "Size of a namespace on this node, including deleted and expired keys that are not removed yet.", |_, it| count(it.stored_bytes)),
    ("moim_namespace_max_bytes", Gauge, "Size limit of a namespace, or 0 if it has none.", |it, _| count(it.max_bytes.unwrap_or(0))),
    ("moim_namespace_evicts", Gauge, "1 if a namespace evicts keys when it is full, and 0 if it rejects writes.", |it, _| it.is_cache().into()),
    ("moim_namespace_requests_total", Counter, "Requests for keys of a namespace from this node's clients.", |_, it| count(it.own.requests)),
    ("moim_namespace_hits_total", Counter, "Keys of a namespace that this node read for clients and found.", |_, it| count(it.own.hits)),
    ("moim_namespace_misses_total", Counter, "Keys of a namespace that this node read for clients and did not find.", |_, it| count(it.own.misses)),
    ("moim_namespace_evictions_total", Counter, "Live keys of a namespace that this node chose to evict.", |_, it| count(it.own.evictions)),
    ("moim_namespace_rejections_total", Counter, "Writes of this node's clients that were rejected because a namespace was full.", |_, it| count(it.own.rejections)),
    ("moim_namespace_evicted_age_seconds", Gauge, "Mean time from the last write to the eviction, for the latest keys that this node evicted.", |_, it| count(it.evicted_age_ms) / 1_000.0),
];

/// Returns namespace 0, and every namespace that has a limit or is in use, with their figures.
pub fn used_namespaces(node: &dyn NodeApi) -> Vec<(&Namespace, NamespaceUsage)> {
    let all = node.namespaces().all().map(|policy| (policy, node.namespace_usage(policy.id())));
    all.filter(|(policy, usage)| {
        policy.name == "0" || policy.is_bounded() || *usage != NamespaceUsage::default()
    })
    .collect()
}

/// Returns the metrics that have a sample for each namespace in use.
pub fn of_namespaces(node: &dyn NodeApi) -> [Metric; METRICS.len()] {
    let used = used_namespaces(node);
    METRICS.map(|(name, kind, help, figure)| {
        let samples = used.iter().map(|(policy, usage)| {
            Sample::new(figure(policy, usage)).label("namespace", &policy.name)
        });
        Metric { name, help, kind, samples: samples.collect() }
    })
}
