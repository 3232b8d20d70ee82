//! The messages with which one node gets the digests for all quorum reads of a turn from a peer, or one digest for all
//! keys of a snapshot read.

use bytes::{Buf as _, BufMut as _, Bytes};
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::object::Header;
use moim_core::ring::Partition;

use crate::ids::OpId;
use crate::keyspace::{self, PREFIX_BYTES};
use crate::target::Target;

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

/// The persisted keys of a snapshot read, each after its length as a u16.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotKeys(pub(crate) Bytes);

impl SnapshotKeys {
    /// The most bytes of the list.
    pub const BYTES_MAX: usize = 64 << 10;

    /// Returns `None` if the list would be too long, or if `locate` rejects a key.
    pub fn new<'key>(
        namespace: NamespaceId,
        keys: impl Iterator<Item = &'key [u8]> + Clone,
        locate: impl Fn(&[u8]) -> Option<Partition>,
    ) -> Option<Self> {
        let bytes = keys.clone().map(|key| size_of::<u16>() + PREFIX_BYTES + key.len()).sum();
        if bytes > Self::BYTES_MAX {
            return None;
        }
        let mut list = Vec::with_capacity(bytes);
        for key in keys {
            list.put_u16(u16::try_from(PREFIX_BYTES + key.len()).ok()?);
            list.extend_from_slice(&keyspace::prefix(
                locate(key)?,
                namespace,
                keyspace::key_hash(key),
            ));
            list.extend_from_slice(key);
        }
        Some(Self(list.into()))
    }

    /// The size of the list.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Returns the keys, or `None` if the list is malformed. Their partitions and hashes are not checked.
    pub fn targets(&self) -> Option<Vec<Target>> {
        let mut rest = self.0.clone();
        let mut targets = Vec::with_capacity(rest.len() / (2 * PREFIX_BYTES));
        while !rest.is_empty() {
            let length = usize::from(rest.try_get_u16().ok()?);
            let (place, ..) = keyspace::place_of(rest.get(..length)?)?;
            let data_key = rest.split_to(length);
            targets.push(Target {
                namespace: place.namespace,
                partition: place.partition,
                data_key,
            });
        }
        Some(targets)
    }
}

/// The digest of a list of copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotDigest(pub(crate) u128);

impl SnapshotDigest {
    /// The factor makes the position of a copy matter. It is odd, so no bit of a digest is lost.
    const FACTOR: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;

    /// Appends the copy of the next key.
    #[inline]
    pub fn push(&mut self, copy: Option<&Header>) {
        self.0 = self.0.wrapping_mul(Self::FACTOR).wrapping_add(copy.map_or(0, Header::digest));
    }
}
