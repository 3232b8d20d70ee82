//! The types with which a backup reads a namespace: its queries, their results, and the questions that the coordinator
//! asks other nodes. `quorums/objects` explains the rules.

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::merkle::Cell;
use moim_core::object::Object;
use moim_core::ring::Partition;

use crate::found::Found;
use crate::stored::without_bytes;

/// The chunk or survey that an [`Action::Objects`](crate::request::Action::Objects) reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Query {
    /// A chunk of one partition. It contains only keys that start with the request's key.
    Chunk {
        /// The partition.
        partition: Partition,
        /// The first hash to read (see [`crate::keyspace::key_hash`]), or 0 for the first chunk.
        from_hash: u32,
        /// The approximate number of keys to read.
        limit: u16,
    },
    /// A summary of each partition in a range. No key is read.
    Survey {
        /// The first partition.
        first: Partition,
        /// The last partition.
        last: Partition,
    },
}

impl Query {
    /// The first and the last partition that the query reads.
    pub fn partitions(self) -> (Partition, Partition) {
        match self {
            Self::Chunk { partition, .. } => (partition, partition),
            Self::Survey { first, last } => (first, last),
        }
    }
}

/// The result of a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Objects {
    /// The result of a [`Query::Chunk`].
    Chunk(Chunk),
    /// The result of a [`Query::Survey`], in the order of the partitions.
    Survey(Vec<Summary>),
    /// The result of an [`Operation::Delta`](crate::consistent::Operation).
    Delta(Delta),
}

/// The keys of a consistent group that have changed since a position in its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delta {
    /// The keys, with their states at the end of the log.
    pub keys: Vec<(Bytes, KeyState)>,
    /// The keys are those that have changed up to this position.
    pub position: Hlc,
    /// Whether the log has entries after that position.
    pub has_more: bool,
}

/// The state of a key in a [`Delta`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// The key does not exist.
    Deleted,
    /// The encoded object. A collection has all its elements.
    Object(Bytes),
    /// The value did not fit into the answer.
    Omitted,
    /// A paged collection with this digest. The node that has asked [keeps](crate::api::NodeApi::kept_state) it from its own copy.
    Paged(u128),
}

/// A node's version of a [`KeyState::Paged`].
#[derive(Debug)]
pub enum KeptState {
    /// Its pages stay on disk while this value exists.
    Kept(Found),
    /// The node has not applied it so far.
    Awaited,
    /// The node does not have it.
    Missing,
}

/// Returns the live values of a [`KeyState::Object`], or `None` if it cannot be decoded.
pub fn decode_found(encoded: Bytes, wall_ms: u64) -> Option<Found> {
    Object::decode(encoded).ok().map(|object| found(&object, wall_ms))
}

/// Returns the result of reading an object.
pub fn found(object: &Object, wall_ms: u64) -> Found {
    let (versions, collection) = match object.collection(wall_ms) {
        None => (object.live(wall_ms).cloned().collect(), None),
        Some(collection) => match collection.as_string() {
            Some(counter) => (vec![counter], None),
            None => (vec![without_bytes(collection.summary())], Some(collection.clone())),
        },
    };
    Found { context: None, versions, collection, ..Found::default() }
}

/// The live keys in a range of hashes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The keys in hash order, with their live values. A collection has all its elements.
    pub entries: Vec<(Bytes, Found)>,
    /// The first hash of the next chunk, or `None` after the partition's last chunk.
    pub next_hash: Option<u32>,
    /// The most keys that one node has listed, including deleted ones and those without the prefix.
    pub listed_keys: u64,
    /// The bytes of all objects and elements that the coordinator has received for the chunk.
    pub listed_bytes: u64,
    /// Which writes the chunk is certain to contain.
    pub coverage: Coverage,
}

/// The state of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The partition.
    pub partition: Partition,
    /// The highest number of values that an owner has.
    pub values: u64,
    /// A hash of the values' versions, if all owners that answered agree and no node has a hint.
    pub fingerprint: Option<u64>,
    /// Which writes the summary is certain to reflect.
    pub coverage: Coverage,
}

impl Summary {
    /// Whether a chunk of the partition would have no key.
    pub fn is_empty(&self) -> bool {
        self.values == 0 && self.fingerprint.is_some()
    }
}

/// Which writes a result is certain to contain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// The number of machines that may hold a write and did not answer. The result contains every write that more
    /// nodes than this have acknowledged.
    pub silent: u8,
    /// Whether those are too many for the request's write level.
    pub is_incomplete: bool,
}

impl Coverage {
    /// The coverage of two results together.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            silent: self.silent.max(other.silent),
            is_incomplete: self.is_incomplete || other.is_incomplete,
        }
    }
}

/// A coordinator's question to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The first partition.
    pub first: Partition,
    /// The last partition. A listing reads only the first.
    pub last: Partition,
    /// The data that the node must return.
    pub part: Part,
    /// The time left until the sender's deadline, in milliseconds.
    pub budget_ms: u32,
}

/// The data that a [`Question`] asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// The objects for which the node has hints. The answer is [`Answer::Listing`].
    Hints(Span),
    /// An owner's objects. The answer is [`Answer::Listing`].
    Objects(Span),
    /// The digests of an owner's objects. The answer is [`Answer::Listing`].
    Digests(Span),
    /// The partitions in which the node has hints. The answer is [`Answer::Partitions`] with empty cells.
    HintedPartitions,
    /// The roots of the Merkle trees of the partitions that the node serves. The answer is [`Answer::Partitions`].
    Roots,
}

/// The keys that a listing reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The first hash.
    pub from_hash: u32,
    /// The approximate number of keys.
    pub limit: u16,
    /// If this list is not empty, only keys with these hashes are returned. It is sorted.
    pub only: Vec<u32>,
}

/// A node's answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Keys with their objects or digests.
    Listing(Listing),
    /// Partitions in ascending order, each with the root of its tree.
    Partitions(Vec<(Partition, Cell)>),
}

/// A chunk of one node's keys, including the deleted ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The keys, in hash order.
    pub entries: Vec<(Bytes, Listed)>,
    /// All requested keys with a hash below this are listed. `None` means that no key remains.
    pub complete_below: Option<u32>,
    /// An owner has received every version that was stamped up to this time (see `stability`).
    pub complete_until: Hlc,
}

/// A node's copy of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listed {
    /// The encoded object. For a large collection this is its stub.
    Object(Bytes),
    /// The object's digest.
    Digest(u128),
}
