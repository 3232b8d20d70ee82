//! Documents about the recent past: measurements and events.

use serde::{Deserialize, Serialize};

/// The measurements of the last hour and the latest events. Nodes keep both in memory, so a restart
/// erases a node's part.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct History {
    /// The length of the period that each point covers, in milliseconds.
    pub step_ms: u64,
    /// The measurements, oldest first. A period in which no node measured has no point.
    pub points: Vec<Point>,
    /// The events, oldest first.
    pub events: Vec<Event>,
}

/// The measurements of one period. Rates are per second, and are summed over the nodes. Each
/// percentile is that of the slowest node, and is null if there was no request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Point {
    /// The end of the period, in Unix milliseconds. It is a multiple of `step_ms`.
    pub time_ms: u64,
    /// The number of nodes whose measurements are included.
    pub nodes: u32,
    /// The rate of reads.
    pub reads: f64,
    /// The rate of writes.
    pub writes: f64,
    /// The rate of requests that failed because too few replicas answered.
    pub unavailable: f64,
    /// The rate of requests that timed out.
    pub timeouts: f64,
    /// The rate of requests that were rejected because of overload.
    pub overloaded: f64,
    /// The median latency of successful reads, in microseconds.
    pub read_p50_us: Option<u64>,
    /// The 99th percentile of that latency.
    pub read_p99_us: Option<u64>,
    /// The median latency of successful writes, transactions and scripts, in microseconds.
    pub write_p50_us: Option<u64>,
    /// The 99th percentile of that latency.
    pub write_p99_us: Option<u64>,
    /// The number of hints at the end of the period.
    pub hints: u64,
    /// The number of pending write retries at the end of the period.
    pub write_retries: u64,
    /// The highest lag behind another data centre, in milliseconds. It is null in a cluster with
    /// one data centre, or while the lag is unknown.
    pub replication_lag_ms: Option<u64>,
    /// The rate at which read repair updated replicas.
    pub read_repairs: f64,
    /// The rate at which anti-entropy found keys that differ.
    pub exchanged_keys: f64,
    /// The rate of batches sent to the disk.
    pub commits: f64,
    /// The rate of objects that were found in memory.
    pub cache_hits: f64,
    /// The rate of objects that were looked up on disk.
    pub cache_misses: f64,
    /// The CPU time of the processes per second, in cores.
    pub cpu_cores: Option<f64>,
    /// The resident memory of the processes at the end of the period. Only Linux reports it.
    pub memory_bytes: Option<u64>,
    /// The number of Redis and Memcached connections at the end of the period.
    pub connections: Option<u64>,
}

/// Something that a node has observed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Event {
    /// When the node observed it, in Unix milliseconds.
    pub time_ms: u64,
    /// The type of the event. Later releases may add types.
    #[cfg_attr(test, schemars(extend("examples" = [
        "node-suspect", "node-down", "node-stopping", "node-up", "node-joining", "node-joined",
        "node-leaving", "node-left", "change-started", "change-ended", "namespace-created",
        "namespace-changed", "namespace-deleted", "level-raised", "started", "halted", "disk-full",
        "disk-recovered", "refill-started", "refill-ended", "repair-ended", "hints-kept",
        "hints-delivered", "retries-delivered", "read-repair", "anti-entropy",
    ])))]
    pub kind: String,
    /// Whether only `node` itself observes this kind of event. All members observe the other kinds.
    pub local: bool,
    /// The node that the event is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The namespace that the event is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The number of keys, hints or partitions, or the new feature level.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
}

/// The latest slow commands of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SlowLog {
    /// The number of nodes whose logs are included.
    pub nodes: usize,
    /// The commands, newest first. There are at most 32 of each node, and 1,000 in all.
    pub entries: Vec<SlowCommand>,
}

/// A Redis command that took longer than `slowlog-log-slower-than`. Its values are not kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SlowCommand {
    /// When it ended, in Unix milliseconds.
    pub time_ms: u64,
    /// The node that the client was connected to.
    pub node: String,
    /// The command's name.
    pub command: String,
    /// Its first key as `SLOWLOG GET` shows it, in base64. Only a user who may read all keys gets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// Its duration in microseconds.
    pub duration_us: u64,
    /// The client's address.
    pub client: String,
    /// The name from `CLIENT SETNAME`, or an empty string.
    pub client_name: String,
}
