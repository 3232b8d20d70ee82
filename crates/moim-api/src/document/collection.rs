//! The document for a hash, list, set, sorted set or stream.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A hash, list, set, sorted set or stream with all its elements. Its type says which one of
/// `fields`, `items`, `members`, `scored_members` and `entries` is present.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Collection {
    /// The type, as `TYPE` names it: `hash`, `list`, `set`, `zset` or `stream`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether all names, values, items and members are in base64. They are if any of them is not
    /// UTF-8.
    pub base64: bool,
    /// When the key expires, in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// The fields of a hash, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fields: BTreeMap<String, String>,
    /// When each expiring field expires, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fields_expire_ms: BTreeMap<String, u64>,
    /// The items of a list, from left to right.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub items: Vec<String>,
    /// The members of a set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<String>,
    /// The members of a sorted set, from the lowest score to the highest.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scored_members: Vec<ScoredMember>,
    /// The entries of a stream, from the oldest to the newest. A stream may have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entries: Option<Vec<StreamEntry>>,
}

/// One entry of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StreamEntry {
    /// Its id, such as `1700000000000-0`.
    pub id: String,
    /// Its fields in their order, each as a name and a value. A name may occur twice.
    pub fields: Vec<[String; 2]>,
}

/// One member of a sorted set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ScoredMember {
    /// The member.
    pub member: String,
    /// Its score as `ZSCORE` returns it. It is a string because JSON has no numbers for `inf` and
    /// `-inf`.
    pub score: String,
}
