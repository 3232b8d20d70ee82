//! The documents of backups and imports.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A summary of the keys in a range of partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Fingerprint {
    /// A hash that changes with every write to the range. It is null if the owners differ, if a node holds a hint for
    /// the range, or if too few nodes answered.
    pub fingerprint: Option<String>,
    /// The approximate number of values in the range.
    pub values: u64,
    /// The number of partitions of the cluster.
    pub partitions: u16,
    /// The summary reflects every write that at least this many nodes acknowledged.
    pub complete_for_w: u8,
}

/// The result of writing a batch of records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RecordsWritten {
    /// The number of records whose values were stored.
    pub written: u64,
    /// How many of those expire earlier than their record says, because of the namespace's `max_ttl_ms`.
    pub shortened: u64,
    /// The number of records that asked for a deletion.
    pub deleted: u64,
    /// The number of records whose values had all expired. Their keys were deleted.
    pub expired: u64,
    /// The records that cannot be stored in this namespace, in the order of the batch. Sending them again does not help.
    pub rejected: Vec<RejectedRecord>,
}

/// The part of a batch that need not be sent again after an error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BatchProgress {
    /// The number of records at the start of the batch that are done.
    pub records: usize,
    /// Their result.
    pub result: RecordsWritten,
}

/// A record that was not stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RejectedRecord {
    /// The record's position in the batch, from 0.
    pub index: usize,
    /// The kind of cause.
    pub reason: RejectionReason,
    /// The cause, and a remedy.
    pub detail: String,
}

/// Why a record was not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum RejectionReason {
    /// The value, or one of its elements, exceeds a size limit.
    TooLarge,
    /// The namespace cannot hold a value of this type.
    Type,
    /// The record has siblings, and the namespace keeps only the last write.
    Siblings,
    /// The value is not a valid payload of its type.
    Malformed,
    /// The user may not write the key.
    Forbidden,
    /// Any other cause.
    #[serde(other)]
    Other,
}

impl fmt::Display for RejectionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TooLarge => "too large",
            Self::Type => "type not supported by the namespace",
            Self::Siblings => "siblings not supported by the namespace",
            Self::Malformed => "malformed value",
            Self::Forbidden => "not allowed for the user",
            Self::Other => "rejected",
        })
    }
}

/// The mark of a namespace that is being restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Restore {
    /// The id of the backup, or null if the namespace is not being restored.
    pub backup: Option<String>,
    /// How far the restore has come, in a unit that its client chooses. It never goes down.
    pub position: u64,
}

/// The last successful backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LastBackup {
    /// When it began, in Unix milliseconds, or null if none was reported.
    pub started_ms: Option<u64>,
}

/// All users with the hashes of their passwords.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SavedUsers {
    /// The users, sorted by name. `default` is included only if it is restricted.
    pub users: Vec<SavedUser>,
}

/// A user as a backup stores it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SavedUser {
    /// Its name.
    pub name: String,
    /// Its ACL rules, including the hashes of its passwords. Each rule is percent-encoded.
    pub rules: Vec<String>,
}

impl fmt::Debug for SavedUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SavedUser").field("name", &self.name).finish_non_exhaustive()
    }
}
