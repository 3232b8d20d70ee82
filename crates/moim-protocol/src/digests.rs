//! The messages with which one node gets the digests for all quorum reads of a turn from a peer.

use bytes::Bytes;
use moim_core::clock::Hlc;

use crate::ids::OpId;

/// The most reads in one message.
pub const READS_MAX: usize = 256;

/// One read in a [`Message::ReadDigests`](crate::message::Message::ReadDigests).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DigestRequest {
    /// The id of the read.
    pub op: OpId,
    /// The persisted key.
    pub data_key: Bytes,
    /// Whether the read counts as a use of the key.
    pub is_use: bool,
    /// The time left until the read's deadline, in milliseconds.
    pub budget_ms: u32,
}

/// The reply to a [`DigestRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DigestReply {
    /// The id of the read.
    pub op: OpId,
    /// The digest of the replica's copy, if it has one.
    pub digest: Option<u128>,
    /// The time up to which that copy includes every write of the key, or zero.
    pub complete: Hlc,
}
