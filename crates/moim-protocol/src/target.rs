//! Small types that describe a request: the key that it targets, with its namespace and partition, and the node that
//! sent it.

use bytes::{Bytes, BytesMut};
use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_core::{NamespaceId, NodeId};

use crate::ids::OpId;
use crate::keyspace;
use crate::voting::Voting;

/// The size of the buffers that the keys of one turn share. Each holds about a hundred keys.
const KEYS_BYTES: usize = 4 << 10;

/// A key with its namespace and partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key's partition.
    pub partition: Partition,
    /// The persisted key, which ends with the user's key.
    pub data_key: Bytes,
}

impl Target {
    /// Builds the persisted key.
    #[inline]
    pub fn new(namespace: NamespaceId, key: &[u8], partition: Partition) -> Self {
        Self { namespace, partition, data_key: keyspace::data_key(partition, namespace, key) }
    }

    /// Builds a target in the shared buffer `room`; see `keyspace::data_key_in`. Use [`Self::apart`] to keep it
    /// beyond the request.
    pub fn new_in(
        room: &mut BytesMut,
        namespace: NamespaceId,
        key: &[u8],
        partition: Partition,
    ) -> Self {
        let bytes = keyspace::PREFIX_BYTES + key.len();
        if room.capacity() < bytes {
            *room = BytesMut::with_capacity(bytes.max(KEYS_BYTES));
        }
        Self {
            namespace,
            partition,
            data_key: keyspace::data_key_in(room, partition, namespace, key),
        }
    }

    /// Returns a copy with its own allocation, which does not keep the shared buffer alive.
    #[must_use]
    pub fn apart(&self) -> Self {
        Self { data_key: Bytes::copy_from_slice(&self.data_key), ..self.clone() }
    }

    /// Returns the Merkle tree that the key belongs to.
    #[inline]
    pub fn place(&self) -> Place {
        Place { partition: self.partition, namespace: self.namespace }
    }

    /// Returns the user's key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        &self.data_key[keyspace::PREFIX_BYTES..]
    }

    /// Returns the hash of the user's key.
    #[inline]
    pub fn hash(&self) -> u32 {
        keyspace::hash_of(&self.data_key)
    }

    /// Returns the user's key as a slice that shares the persisted key's allocation.
    pub fn shared_key(&self) -> Bytes {
        self.data_key.slice(keyspace::PREFIX_BYTES..)
    }
}

/// A key that one of a turn's inputs will access.
#[derive(Debug)]
pub struct PrefetchedKey {
    /// The key.
    pub target: Target,
    /// Whether the input will write the key.
    pub writes: bool,
}

/// The node that sent a request, its operation id, and the time until which it waits for the reply.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
    /// The sender.
    pub node: NodeId,
    /// The sender's id of the operation.
    pub op: OpId,
    /// The deadline, on this node's monotonic clock.
    pub until_mono_ms: u64,
    /// The holds that the request may pass.
    pub passage: Passage,
}

/// The holds that a read or a write may pass on a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Passage {
    /// None.
    Plain,
    /// Those of dropped votes, which the request repairs.
    Repair,
    /// All, because the request belongs to a step with these voters.
    Step(Voting),
}
