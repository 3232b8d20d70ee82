//! The cluster's feature level.

use serde::{Deserialize, Serialize};

/// The feature level, and whether it can be raised.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Upgrade {
    /// The level in force.
    pub level: u8,
    /// The highest level that the answering node supports.
    pub latest_level: u8,
    /// Whether there is a higher level and every node supports it.
    pub can_finish: bool,
    /// The nodes that keep the cluster from the latest level.
    pub blockers: Vec<Blocker>,
}

/// A node that keeps the level from being raised.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Blocker {
    /// Its id.
    pub node: String,
    /// Its peer address.
    pub peer: String,
    /// The older peer protocol that it speaks; none if it is not connected.
    pub protocol: Option<String>,
    /// What is wrong, and what to do.
    pub reason: String,
}
