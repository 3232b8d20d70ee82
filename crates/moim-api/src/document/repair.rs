//! Documents about repairs and write retries.

use serde::{Deserialize, Serialize};

/// The anti-entropy exchanges and repairs of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Repairs {
    /// Partitions that this node does not serve until they are refilled after data loss.
    pub unfilled_partitions: u64,
    /// The running exchanges that this node started.
    pub exchanges: Vec<Exchange>,
    /// The most recent repairs that were requested of this node, newest last.
    pub repairs: Vec<Repair>,
}

/// An anti-entropy exchange with one other owner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Exchange {
    /// The other node's id.
    pub peer: String,
    /// `schedule`, `fill`, or `repair` followed by the repair's id.
    pub reason: String,
    /// The time since the exchange started.
    pub running_ms: u64,
    /// The partitions that both nodes own.
    pub partitions: u64,
    /// The partitions that are now equal.
    pub partitions_done: u64,
    /// The keys found to differ so far.
    pub keys: u64,
    /// Approximate bytes sent and received so far.
    pub bytes: u64,
}

/// A requested repair.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Repair {
    /// Identifies the repair on this node.
    pub id: u64,
    /// The namespace to which the repair is limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The partition to which the repair is limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u16>,
    /// Whether this node and all other owners hold the same data.
    pub done: bool,
    /// The duration of the repair so far.
    pub running_ms: u64,
    /// The number of other owners.
    pub peers: u64,
    /// The owners whose exchange is complete.
    pub peers_done: u64,
    /// The partitions to compare, counted once for each other owner.
    pub partitions: u64,
    /// The partitions that are now equal.
    pub partitions_done: u64,
    /// The keys found to differ so far.
    pub keys: u64,
    /// Approximate bytes sent and received so far.
    pub bytes: u64,
    /// Exchanges that failed and were retried.
    pub attempts_failed: u64,
    /// The peer and the cause of the last failed exchange.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<String>,
}

/// The pending write retries of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Tasks {
    /// The number of all pending write retries.
    pub total: u64,
    /// The oldest ones, at most 1,000.
    pub tasks: Vec<Task>,
}

/// A write that an owner missed, and that this node retries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Task {
    /// Identifies the write retry on this node.
    pub id: u64,
    /// The key's namespace.
    pub namespace: String,
    /// The key, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// The owner that missed the write.
    pub target: String,
    /// When the write was missed, in Unix milliseconds.
    pub created_ms: u64,
    /// The number of retries so far.
    pub attempts: u32,
}
