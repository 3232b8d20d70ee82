//! The documents of backups and imports.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Namespace;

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

impl Fingerprint {
    /// Whether all owners agree that the range is empty, and no node has a hint for it.
    pub fn is_empty(&self) -> bool {
        self.values == 0 && self.fingerprint.is_some()
    }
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
    /// With `missing=true`, the number of records whose keys already had a value.
    pub kept: u64,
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

impl Restore {
    /// The end of a mark whose position also numbers the run that owns it. Release 3 would misread that position, and
    /// does not continue such a restore.
    pub const OWNED: &str = "@2";

    /// The flags with which `moim backup restore` continues this restore into a namespace.
    pub fn flags(&self, namespace: &str) -> String {
        let mark = self.backup.as_deref().unwrap_or_default();
        let mark = mark.strip_suffix(Self::OWNED).unwrap_or(mark);
        match mark.split_once('/') {
            None => format!("--id {mark}"),
            Some((id, source)) if source == namespace => format!("--id {id} -n {source}"),
            Some((id, source)) => format!("--into {namespace} --id {id} -n {source}"),
        }
    }
}

/// The facts about a cluster that a backup or an export needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Source {
    /// The cluster's id.
    pub cluster: String,
    /// The cluster's time, in Unix milliseconds.
    pub time_ms: Option<u64>,
    /// The number of partitions.
    pub partitions: u16,
    /// The policies of all namespaces.
    pub namespaces: Vec<Namespace>,
    /// The marks of the namespaces that are being restored, by name.
    pub restores: BTreeMap<String, Restore>,
    /// The values of `notify-keyspace-events` that are not empty, by namespace.
    pub events: BTreeMap<String, String>,
}

/// A view of the cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Cut {
    /// The value for the parameter `cut` of pages and fingerprints.
    pub id: String,
    /// The moment, in Unix milliseconds.
    pub time_ms: u64,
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
