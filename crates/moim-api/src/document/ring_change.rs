//! Documents about ring changes: their plans, progress and cancellation.

use serde::{Deserialize, Serialize};

/// The change of the ring that is running or queued, if any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RingChange {
    /// The version of the cluster record, which counts changes.
    pub version: u64,
    /// `moving` while copies move to other owners, otherwise `rests`.
    #[cfg_attr(test, schemars(extend("enum" = ["moving", "rests"])))]
    pub stage: String,
    /// The number of members in the current ring.
    pub members_before: u64,
    /// The number of members after the change.
    pub members_after: u64,
    /// The number of partitions with at least one new owner.
    pub partitions: u64,
    /// The partition copies that have yet to arrive, as reported by the members.
    pub copies_left: u64,
    /// All partition replicas that move, as reported by the members.
    pub copies: u64,
    /// The progress of each member that takes part.
    pub nodes: Vec<MovingNode>,
    /// The changes that are queued on the answering node, such as `leave 00000000000000a1`.
    pub asked: Vec<String>,
    /// What the change waits for, and what to do about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// The alarm: the change has been blocked for a while, and needs an operator.
    pub stalled: bool,
    /// In the response to a request for a change: the ways in which it lowers safety or falls short
    /// of the request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The result of `POST /v1/ring/change/cancel`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Cancellation {
    /// The changes that were cancelled, such as `leave 00000000000000a1`.
    pub cancelled: Vec<String>,
    /// Risks of the resulting state, and members that could not be reached.
    pub warnings: Vec<String>,
    /// The state afterwards. A removal keeps running.
    pub change: RingChange,
}

/// The result of `PUT /v1/namespaces/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ChangedNamespace {
    /// The namespace as it is now.
    #[serde(flatten)]
    pub namespace: super::Namespace,
    /// The ways in which the change lowers safety.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The credentials that a joining server needs. Each is the path of the file from which the
/// answering node read it, an empty string if it did not come from a file, or absent if the cluster
/// does not use it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Credentials {
    /// The password for clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_file: Option<String>,
    /// The secret that peers prove to each other.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_secret_file: Option<String>,
}

/// The progress of one member in a ring change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MovingNode {
    /// The member's id.
    pub node: String,
    /// What the change does with the member.
    #[cfg_attr(test, schemars(extend("enum" = ["joins", "leaves", "stays"])))]
    pub role: String,
    /// Whether it has reported its progress.
    pub heard: bool,
    /// Partition replicas that have not arrived yet. For a leaving node, the objects that it has
    /// yet to hand over.
    pub left: u64,
    /// The value of `left` when the change started.
    pub total: u64,
}

/// What a change would move, and its risks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RingPlan {
    /// All nodes of the affected server. Empty for a join or a namespace.
    pub nodes: Vec<String>,
    /// Partition replicas that would move.
    pub copies_moved: u64,
    /// All replicas of all partitions.
    pub copies: u64,
    /// The estimated size of the copies that move.
    pub bytes: u64,
    /// The number of members now.
    pub members_before: u64,
    /// The number of members after the change.
    pub members_after: u64,
    /// The ways in which the change lowers safety or falls short of the request. With `force`, also
    /// the reasons for which it would have been refused.
    pub warnings: Vec<String>,
    /// For a removal, the number of partitions that have no other live copy in at least one
    /// namespace.
    pub partitions_without_copy: u64,
    /// For a removal, whether every write that the server acknowledged was verified to have a live
    /// copy elsewhere.
    pub data_is_elsewhere: bool,
    /// For a new weight, the server's current fraction of all copies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share_before: Option<f64>,
    /// For a new weight, the fraction that the server would have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share_after: Option<f64>,
    /// For a join, the credentials that the new server needs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<Credentials>,
}

/// The body of `POST /v1/nodes/{id}/weight`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Weight {
    /// The capacity of the node's server relative to the others.
    #[cfg_attr(test, schemars(range(min = 1)))]
    pub weight: u32,
}
