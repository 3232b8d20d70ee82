//! The cluster's feature level.

use serde::{Deserialize, Serialize};

/// The feature level, and whether it can be raised.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Upgrade {
    /// The current feature level.
    pub level: u8,
    /// The highest level that the answering node supports.
    pub latest_level: u8,
    /// Whether there is a higher level and every node supports it.
    pub can_finish: bool,
    /// The nodes that block raising the level.
    pub blockers: Vec<Blocker>,
    /// The sloppy databases that raising the level makes strict, or that this request has made strict.
    pub strict_databases: Vec<String>,
}

/// A node that blocks raising the feature level.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Blocker {
    /// Its id.
    pub node: String,
    /// Its peer address.
    pub peer: String,
    /// The node's older peer protocol; null if it is not connected.
    pub protocol: Option<String>,
    /// The cause, and a remedy.
    pub reason: String,
}
