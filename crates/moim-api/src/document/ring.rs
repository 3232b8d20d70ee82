//! Documents about the ring and the owners of a key.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Collection;

/// The ring.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Ring {
    /// Increases with each change of the ring.
    pub version: u64,
    /// The number of partitions.
    pub partitions: u16,
    /// The number of hash slots.
    pub slots: u16,
    /// The members. `owner_runs` refers to them by index.
    pub members: Vec<RingMember>,
    /// First owners: `[first partition, last partition, index of the member]`.
    pub owner_runs: Vec<(u16, u16, u16)>,
    /// The ring that takes over when the running change ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<NextRing>,
}

/// The ring to which data is moving.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NextRing {
    /// Its members. `owner_runs` refers to them by index.
    pub members: Vec<RingMember>,
    /// Its first owners: `[first partition, last partition, index of the member]`.
    pub owner_runs: Vec<(u16, u16, u16)>,
}

/// A member of the ring.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RingMember {
    /// Its id.
    pub node: String,
    /// Its failure domain.
    pub machine: String,
    /// Its data centre.
    pub dc: String,
    /// Its zone.
    pub zone: String,
    /// Its capacity relative to the others.
    pub weight: u32,
    /// The partitions whose first owner it is.
    pub partitions: u32,
    /// Its fraction of all replicas, from 0 to 1.
    pub share: f64,
}

/// The owners of a key, and the versions that they hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct KeyOwners {
    /// The key's hash slot.
    pub slot: u16,
    /// Its partition.
    pub partition: u16,
    /// The owners' replicas, in the order of preference.
    pub replicas: Vec<Replica>,
    /// With `preview=true`, the beginning of a collection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<Preview>,
}

/// The length and the first elements of a collection, as a read returns them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Preview {
    /// The number of elements.
    pub length: u64,
    /// Up to 20 elements. Each is a list of parts, such as a field and its value. A part is cut after 512 bytes, and is
    /// in base64.
    pub elements: Vec<Vec<String>>,
    /// The whole size of each of those parts.
    #[serde(default)]
    pub parts_bytes: Vec<Vec<u64>>,
    /// When each of those fields of a hash expires, in Unix milliseconds. It is empty for other types.
    #[serde(default)]
    pub fields_expire_ms: Vec<Option<u64>>,
}

/// One owner's copy of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Replica {
    /// The owner.
    pub node: String,
    /// The owner's peer address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Whether the owner holds the key.
    #[cfg_attr(test, schemars(extend("enum" = ["missing", "held", "unknown"])))]
    pub state: String,
    /// Why the state is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The causal context of this replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    /// The context in readable form: the newest counter of each `node-epoch`, or the time.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub clock: BTreeMap<String, String>,
    /// Its versions, deleted and expired ones included.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<ReplicaVersion>,
    /// The type, as `TYPE` names it, if the replica holds a hash, list, set, sorted set or stream.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// With `values=true`, the elements of such a collection, unless it is a large one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collection: Option<Collection>,
}

/// A version as one owner holds it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReplicaVersion {
    /// Identifies the write.
    pub dot: String,
    /// A 64-bit hybrid timestamp, in decimal.
    pub version: String,
    /// Whether the version is a value, a deletion or an expired value.
    #[cfg_attr(test, schemars(extend("enum" = ["value", "deleted", "expired"])))]
    pub state: String,
    /// When the key was created, in Unix milliseconds.
    pub created_ms: u64,
    /// When it was written, in Unix milliseconds.
    pub written_ms: u64,
    /// When it expires, in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// With `values=true`, the first 4,096 bytes of a string, in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// With `values=true`, the length of the whole string.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_bytes: Option<u64>,
}
