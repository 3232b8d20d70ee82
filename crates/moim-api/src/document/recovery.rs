//! A forced recovery after a majority of the members is lost.

use serde::{Deserialize, Serialize};

/// What a recovery does or would do, and what it may lose.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Recovery {
    /// Whether the survivors have adopted the new cluster record. False after a dry run.
    pub recovered: bool,
    /// The members that form the cluster afterwards.
    pub survivors: Vec<RecoveryMember>,
    /// The members that are fenced.
    pub lost: Vec<RecoveryMember>,
    /// The risk in each namespace.
    pub namespaces: Vec<NamespaceRisk>,
}

/// A member in a recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RecoveryMember {
    /// Its id.
    pub node: String,
    /// Its peer address.
    pub peer: String,
    /// Whether it is a survivor that has lost its disk. Its copies are counted as lost.
    pub lost_disk: bool,
}

/// What a namespace may lose in a recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NamespaceRisk {
    /// The name of the namespace.
    pub name: String,
    /// Whether the namespace is consistent. Missing writes then break its guarantees.
    pub consistent: bool,
    /// The partitions in which it can have keys.
    pub partitions: u64,
    /// The partitions of which no survivor has a copy.
    pub without_copy: u64,
    /// The other partitions in which lost members could acknowledge a write without a survivor.
    pub may_lack_writes: u64,
}
