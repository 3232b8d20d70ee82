//! Members that come and go, and how far that is.

use serde::{Deserialize, Serialize};

/// The change of the ring that is under way, or that none is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RingChange {
    /// The version of the cluster record, which counts changes.
    pub version: u64,
    /// `moving` while copies move to other owners, otherwise `rests`.
    pub stage: String,
    /// Members by the ring in force.
    pub members_before: u64,
    /// Members by the ring that the change leads to; the same if none is under way.
    pub members_after: u64,
    /// Partitions of which at least one owner is another.
    pub partitions: u64,
    /// Copies of partitions that are still to arrive, as far as members have said.
    pub copies_left: u64,
    /// All copies of partitions that move, as far as members have said.
    pub copies: u64,
    /// How far each member is that has a part in it.
    pub nodes: Vec<MovingNode>,
    /// What was asked of the node that answers and has not begun, as `leave 00000000000000a1`.
    pub asked: Vec<String>,
    /// What the change waits for, and what to do about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
}

/// A member's part in a change of the ring.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MovingNode {
    /// Which node.
    pub node: String,
    /// What becomes of it: `joins`, `leaves` or `stays`.
    pub role: String,
    /// Whether it has said how far it is.
    pub heard: bool,
    /// Copies of partitions that have not arrived; of a node that leaves, objects that others lack.
    pub left: u64,
    /// The same when the change began.
    pub total: u64,
}

/// What a change of the ring would move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RingPlan {
    /// The nodes that it is about: all of a server. None for one that is to come.
    pub nodes: Vec<String>,
    /// Copies of partitions that come to nodes which do not have them.
    pub copies_moved: u64,
    /// All copies of all partitions.
    pub copies: u64,
    /// Bytes that they take, about: as much for each as at the node that answers.
    pub bytes: u64,
    /// Members now.
    pub members_before: u64,
    /// Members afterwards.
    pub members_after: u64,
}

/// What `POST /v1/nodes/{id}/weight` takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Weight {
    /// The capacity of the node's server relative to the others.
    pub weight: u32,
}
