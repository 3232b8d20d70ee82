//! Documents about consistent namespaces.

use serde::{Deserialize, Serialize};

/// A lock that was taken or extended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Lock {
    /// The fencing number. It is higher than all earlier ones of this lock, and fits into 53 bits.
    pub fence: u64,
}

/// The data of the events `change` and `position` of a watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct WatchEvent {
    /// The position in the log, in decimal. It is also the event's id.
    pub stamp: String,
    /// The keys that one command has changed. The event `position` has none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<KeyChange>,
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct KeyChange {
    /// The key, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// The effect on the key. `set` stores a string, and `change` changes a collection.
    #[cfg_attr(test, schemars(extend("enum" = ["set", "change", "del", "expired"])))]
    pub kind: String,
    /// The new string, if it is UTF-8. It is null otherwise, and for the other kinds.
    pub value: Option<String>,
    /// The new string in base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
}

/// The consistent groups that one node owns. A group is one partition of a consistent namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Groups {
    /// The groups that the node owns.
    pub owned: u64,
    /// The groups that it leads.
    pub led: u64,
    /// The groups in which another owner is known to have later log entries.
    pub behind: u64,
    /// The entries that it lacks in those groups.
    pub lag_entries: u64,
    /// The groups whose keys are being copied to it.
    pub copying: u64,
    /// The groups in which it cannot vote yet, because it has lost its disk.
    pub without_vote: u64,
    /// The groups in which it reaches no majority of the owners.
    pub without_majority: u64,
    /// How often it has found since its start that another owner has a different history.
    #[serde(default)]
    pub diverged: u64,
    /// Whether it has just started, and is not ready only because it cannot vote in all its groups yet.
    pub catching_up: bool,
}
