//! The requests about many keys or about a node's load, and their replies.

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::merkle::{Cell, Slice};
use moim_core::ring::Partition;

use super::OpId;
use crate::failure::ReplicaError;
use crate::listing::{KeyRange, PAGE_KEYS_MIN};
use crate::objects;
use crate::status::heat::HeatReport;

/// A page of one replica's keys, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyEntries {
    /// Each key with the timestamp of its newest write, and whether it has a live value.
    pub keys: Vec<(Bytes, Hlc, bool)>,
    /// The hash at which the next page starts. `None` means that no keys remain.
    pub complete_below: Option<u32>,
    /// The partition of that hash, unless it is the first of the range.
    pub end_partition: Option<Partition>,
    /// The partitions for which the replica does not answer, in ascending order.
    pub unfilled: Vec<Partition>,
    /// The number of live keys that lack the prefix.
    pub omitted: u16,
}

/// The most objects in a page of a backup, whatever the request says. It bounds the length of a
/// turn and the size of a frame.
const PAGE_OBJECTS_MAX: u16 = 4_096;

/// Clamps a requested number of objects to the allowed page sizes.
pub fn clamp_limit(limit: u16) -> u16 {
    limit.clamp(PAGE_KEYS_MIN, PAGE_OBJECTS_MAX)
}

/// A page of a replica's Merkle tree sums, in partition order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ValueSums {
    /// The sums of all slices that are not empty.
    pub sums: Vec<(Partition, Slice, Cell)>,
    /// The first partition of the next page, or `None` after the last page.
    pub next: Option<Partition>,
}

/// A request about many keys or about a node's load, or the reply to one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OverviewMessage {
    /// Asks a replica for a page of keys.
    Keys {
        /// The id to reply with.
        op: OpId,
        /// The namespace to list.
        namespace: NamespaceId,
        /// The keys to list.
        range: Box<KeyRange>,
        /// The time left until the sender's deadline, in milliseconds.
        budget_ms: u32,
    },
    /// The reply to a [`Self::Keys`].
    KeysReply {
        /// The request's id.
        op: OpId,
        /// The page.
        result: Box<Result<KeyEntries, ReplicaError>>,
    },
    /// Asks a replica how many values it holds.
    Count {
        /// The id to reply with.
        op: OpId,
        /// The namespace to count.
        namespace: NamespaceId,
        /// The first partition to count.
        from: Partition,
        /// The time left until the sender's deadline, in milliseconds.
        budget_ms: u32,
    },
    /// The reply to a [`Self::Count`].
    CountReply {
        /// The request's id.
        op: OpId,
        /// The page.
        result: Result<ValueSums, ReplicaError>,
    },
    /// Asks a node for objects, hints or the roots of its trees, for a backup.
    Objects {
        /// The id to reply with.
        op: OpId,
        /// The question.
        question: Box<objects::Question>,
    },
    /// The reply to a [`Self::Objects`].
    ObjectsReply {
        /// The question's id.
        op: OpId,
        /// The answer.
        result: Box<Result<objects::Answer, ReplicaError>>,
    },
    /// Asks a node for its load and its hottest keys.
    Heat {
        /// The id to reply with.
        op: OpId,
    },
    /// The reply to a [`Self::Heat`].
    HeatReply {
        /// The request's id.
        op: OpId,
        /// The node's load report.
        report: Box<HeatReport>,
    },
}

impl OverviewMessage {
    /// The reply that rejects this message, if it is a question about keys.
    pub fn refusal(&self, why: ReplicaError) -> Option<Self> {
        match *self {
            Self::Keys { op, .. } => Some(Self::KeysReply { op, result: Box::new(Err(why)) }),
            Self::Count { op, .. } => Some(Self::CountReply { op, result: Err(why) }),
            Self::Objects { op, .. } => Some(Self::ObjectsReply { op, result: Box::new(Err(why)) }),
            _ => None,
        }
    }
}
