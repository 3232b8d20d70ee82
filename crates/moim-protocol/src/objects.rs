//! The types with which a backup reads a namespace: its queries, their results, and the questions that the coordinator
//! asks other nodes. `quorums/objects` explains the rules.

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::merkle::{Cell, Place};
use moim_core::object::Object;
use moim_core::ring::Partition;
use moim_core::{NamespaceId, NodeId};

use crate::found::Found;
use crate::keyspace;
use crate::stored::without_bytes;

/// What an [`Action::Objects`](crate::request::Action::Objects) reads or does.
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
    /// A part of the request's key, which a chunk of a cut has returned as a stub.
    Elements {
        /// The key's partition.
        partition: Partition,
        /// The node that the stub names.
        holder: NodeId,
        /// The rank of the first element.
        from: u64,
    },
    /// Takes a cut.
    Cut {
        /// Whether it has all namespaces, and not only that of the request.
        is_whole: bool,
    },
    /// Lets the members keep the pins of the request's cut for this many milliseconds.
    Keep(u32),
}

impl Query {
    /// The first and the last partition that the query reads.
    pub fn partitions(self) -> (Partition, Partition) {
        match self {
            Self::Chunk { partition, .. } | Self::Elements { partition, .. } => {
                (partition, partition)
            }
            Self::Cut { .. } | Self::Keep(_) => unreachable!("the node takes and keeps cuts"),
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
    /// The result of a [`Query::Elements`]: the encoded part, and the rank of the next one.
    Elements(Bytes, Option<u64>),
    /// The result of a [`Query::Cut`] or a [`Query::Keep`].
    Cut {
        /// The cut's id.
        id: u64,
        /// Its time, in Unix milliseconds.
        wall_ms: u64,
    },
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
    /// The keys in hash order, with their live values. A collection has all its elements, unless a cut returns its stub.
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
    /// The elements of this key from this rank on. Only a pin answers it, with [`Answer::Elements`].
    Elements(Bytes, u64),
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

impl Span {
    /// The start and the exclusive end of the persisted keys that a listing reads.
    pub fn range(&self, place: Place) -> (Bytes, Bytes) {
        let (from, _) = keyspace::data_range(place.partition, place.namespace, self.from_hash);
        (from, end_of_hash(place, self.only.last().copied().unwrap_or(u32::MAX)))
    }
}

/// The exclusive end of the persisted keys with this hash.
pub fn end_of_hash(place: Place, hash: u32) -> Bytes {
    let range = |hash| keyspace::data_range(place.partition, place.namespace, hash);
    hash.checked_add(1).map_or_else(|| range(0).1, |next| range(next).0)
}

/// A node's answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Keys with their objects or digests.
    Listing(Listing),
    /// Partitions in ascending order, each with the root of its tree.
    Partitions(Vec<(Partition, Cell)>),
    /// An encoded part of a collection, and the rank of the next one.
    Elements(Bytes, Option<u64>),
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
    /// The digest of a large collection in a pin, and the collection with all its elements.
    Whole(u128, Bytes),
}
