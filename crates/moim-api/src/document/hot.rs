//! What the cluster is busy with, and how evenly.

use serde::{Deserialize, Serialize};

/// The keys, partitions and nodes that have most to do, by the last ten seconds or so.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hot {
    /// Requests of clients a second, at all nodes together.
    pub operations_per_second: f64,
    /// Copies of a key in namespace `0`.
    pub copies: u8,
    /// Machines of the ring.
    pub machines: usize,
    /// Hottest first.
    pub keys: Vec<HotKey>,
    /// Hottest first.
    pub partitions: Vec<HotPartition>,
    /// All members.
    pub nodes: Vec<HotNode>,
}

/// A key that clients ask for much.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HotKey {
    /// Where it lives.
    pub namespace: String,
    /// The key, or its first bytes, if they are text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The same in base64 if they are not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// How long the whole key is, in bytes.
    pub key_bytes: u64,
    /// Whether only its first bytes are shown.
    pub cut: bool,
    /// Requests for it a second.
    pub operations_per_second: f64,
    /// Its part of all requests, from 0 to 1.
    pub share: f64,
    /// Its partition.
    pub partition: u16,
    /// Who holds it, in the order of preference.
    pub owners: Vec<String>,
}

/// A partition that clients ask for much.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HotPartition {
    /// Its number.
    pub partition: u16,
    /// Requests for its keys a second.
    pub operations_per_second: f64,
    /// Its part of all requests, from 0 to 1.
    pub share: f64,
    /// Who holds it, in the order of preference.
    pub owners: Vec<String>,
}

/// What a member has to do. Shares are parts of all members' together, from 0 to 1.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HotNode {
    /// Its id.
    pub node: String,
    /// Its failure domain.
    pub machine: String,
    /// Why it did not say; its figures are 0 then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silent: Option<String>,
    /// Its capacity relative to the others.
    pub weight: u32,
    /// What its weight would give it of everything.
    pub fair_share: f64,
    /// Bytes of its tables on disk.
    pub data_bytes: u64,
    /// Its part of those of all.
    pub data_share: f64,
    /// Keys on its disk, roughly.
    pub keys: u64,
    /// Its part of those of all.
    pub keys_share: f64,
    /// Requests of its own clients a second.
    pub operations_per_second: f64,
    /// Its part of those of all.
    pub operations_share: f64,
    /// Reads and writes of its copies a second, for its own clients and others'.
    pub replica_requests_per_second: f64,
    /// Its part of those of all.
    pub replica_requests_share: f64,
    /// The 99th percentile of how long requests of its clients took lately, in milliseconds.
    pub p99_ms: Option<u32>,
    /// The share of time that it works or waits for a processor, from 0 to 1.
    pub busy: f64,
    /// The share of requests that it refuses because it is too busy, from 0 to 1.
    pub refused: f64,
    /// Room that is left on its disk.
    pub disk_available_bytes: u64,
    /// The size of its disk; 0 if it keeps nothing there.
    pub disk_size_bytes: u64,
}
