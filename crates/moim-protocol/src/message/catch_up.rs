//! The messages that load and transfer the elements of large collections.

use bytes::Bytes;
use moim_core::NamespaceId;

use super::OpId;

/// A message about the elements of a large collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatchUpMessage {
    /// Asks for a chunk of elements.
    Request(OpId, ChunkRequest),
    /// The chunk, or `None` if the sender has no state that includes the wanted one.
    Chunk(OpId, Option<ElementChunk>),
    /// Asks a replica to get a collection into memory, and to hold it there for a step's write. The reply is a
    /// [`Message::WriteReply`](super::Message::WriteReply).
    Load(OpId, LoadRequest),
    /// Says that no write of this key follows the [`Self::Load`] with this id.
    Release(OpId, NamespaceId, Bytes),
}

/// A request to get a large collection into memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadRequest {
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key.
    pub key: Bytes,
    /// The stub of the state that the write will change.
    pub wanted: Bytes,
    /// The time left until the sender's deadline, in milliseconds.
    pub budget_ms: u32,
}

/// A request for one chunk of a large collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkRequest {
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key.
    pub key: Bytes,
    /// The stub of the state to send.
    pub wanted: Bytes,
    /// The stub of a state that the asking node has, so that the chunk need not repeat its elements.
    pub known: Option<Bytes>,
    /// The rank of the chunk's first element.
    pub from: u64,
    /// The parts to compare by their sums. `from` then only tells whether the state must be exact.
    pub spans: Option<Bytes>,
}

/// One chunk of a large collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElementChunk {
    /// The stub of the state that is sent. The first chunk may be of a later state than the wanted one.
    pub stub: Bytes,
    /// The encoded elements ([`moim_core::object::Collection::page`]).
    pub elements: Bytes,
}
