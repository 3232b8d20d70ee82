//! Documents about the busiest keys, partitions and nodes.

use serde::{Deserialize, Serialize};

/// The busiest keys, partitions and nodes of about the last ten seconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Hot {
    /// Client requests per second on all nodes together.
    pub operations_per_second: f64,
    /// The number of replicas in namespace `0`.
    pub copies: u8,
    /// The number of machines in the ring.
    pub machines: usize,
    /// The most requested keys of each namespace, busiest first.
    pub keys: Vec<HotKey>,
    /// The most requested partitions, busiest first.
    pub partitions: Vec<HotPartition>,
    /// All members.
    pub nodes: Vec<HotNode>,
}

/// A frequently requested key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct HotKey {
    /// The key's namespace.
    pub namespace: String,
    /// The first 128 bytes of the key, if they are UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The same bytes in base64, if they are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// The length of the whole key.
    pub key_bytes: u64,
    /// Whether the key is truncated.
    pub cut: bool,
    /// Requests per second for this key.
    pub operations_per_second: f64,
    /// Its fraction of all requests, from 0 to 1.
    pub share: f64,
    /// Its partition.
    pub partition: u16,
    /// Its owners, in the order of preference.
    pub owners: Vec<String>,
}

/// A frequently requested partition.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct HotPartition {
    /// Its number.
    pub partition: u16,
    /// Requests per second for its keys.
    pub operations_per_second: f64,
    /// Its fraction of all requests, from 0 to 1.
    pub share: f64,
    /// Its owners, in the order of preference.
    pub owners: Vec<String>,
}

/// The load of one member. Each share is a fraction of the cluster's total, from 0 to 1.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct HotNode {
    /// Its id.
    pub node: String,
    /// Its failure domain.
    pub machine: String,
    /// Why the member did not answer. Its measurements are then 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silent: Option<String>,
    /// Its capacity relative to the others.
    pub weight: u32,
    /// The share that its weight entitles it to.
    pub fair_share: f64,
    /// Bytes of its tables on disk.
    pub data_bytes: u64,
    /// Its share of the bytes on disk.
    pub data_share: f64,
    /// Estimated keys on its disk.
    pub keys: u64,
    /// Its share of the keys.
    pub keys_share: f64,
    /// Requests per second from its own clients.
    pub operations_per_second: f64,
    /// Its share of client requests.
    pub operations_share: f64,
    /// Reads and writes per second that it serves as a replica.
    pub replica_requests_per_second: f64,
    /// Its share of replica requests.
    pub replica_requests_share: f64,
    /// The recent p99 latency of its clients' requests.
    pub p99_ms: Option<u32>,
    /// The fraction of time in which it runs or waits for a CPU.
    pub busy: f64,
    /// The fraction of requests that it rejects because of overload.
    pub refused: f64,
    /// Free bytes on its disk.
    pub disk_available_bytes: u64,
    /// The size of its disk; 0 with the memory engine.
    pub disk_size_bytes: u64,
}
