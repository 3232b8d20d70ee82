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
    /// In a consistent namespace, the ranges of partitions that may have keys, in ascending order. Each has its first
    /// partition and the partition after it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub occupied: Option<Vec<[u16; 2]>>,
    /// A token that changes with each `SWAPDB` of the namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_swap: Option<String>,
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
    /// The number of partitions.
    pub partitions: u16,
    /// The policies of all namespaces.
    pub namespaces: Vec<Namespace>,
    /// The marks of the namespaces that are being restored, by name.
    pub restores: BTreeMap<String, Restore>,
    /// The values of `notify-keyspace-events` that are not empty, by namespace.
    pub events: BTreeMap<String, String>,
}

/// The consistent groups whose changes a backup asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DeltaRequest {
    /// The groups. The response may cover only the first of them.
    pub groups: Vec<GroupPosition>,
    /// Whether the client has read all pages. Only then does a delta have the first parts of very large keys.
    #[serde(default)]
    pub is_final: bool,
}

/// A position in the log of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GroupPosition {
    /// The group's partition.
    pub partition: u16,
    /// A position from an earlier response. With null, the response has only the current position.
    pub after: Option<String>,
}

/// The changes of consistent groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Deltas {
    /// The changes of the first groups of the request, in its order.
    pub groups: Vec<Delta>,
}

/// The keys of one group that have changed since a position in its log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Delta {
    /// Whether the records are all changes, at one position.
    pub state: DeltaState,
    /// The position for the next request. It is null if the position is gone, or if the group can have no keys.
    pub position: Option<String>,
    /// The current values of the keys, as records in base64. A record without a value stands for a deleted key.
    pub records: String,
    /// The changed keys that are too large for the records.
    pub skipped: Vec<SkippedKey>,
}

/// A changed key that the client must read from a page before its last delta.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SkippedKey {
    /// The key, in base64.
    pub key: String,
    /// The cursor of a page that starts with the key.
    pub from: String,
}

/// How a delta relates to the log of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum DeltaState {
    /// The records are all changed keys, as they were at the returned position. That was the end of the log.
    Current,
    /// The log has further changes.
    Behind,
    /// The returned position was the end of the log, but some changed keys were skipped.
    TooLarge,
    /// The log no longer reaches back to the requested position.
    Gone,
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
