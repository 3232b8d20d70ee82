//! The interface of reads that a node answers alone, and the messages of read leases.

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::quorum::Level;

use crate::request::{Action, Request};
use crate::time::Now;

/// A holder uses a lease for this many milliseconds after it has asked for it.
pub const LEASE_MS: u64 = 200;

/// A grantor honours a lease for this many milliseconds. That allows each clock to run 10 % fast or slow.
pub const GRANT_MS: u64 = 250;

const _: () = assert!(LEASE_MS * 11 <= GRANT_MS * 9, "a lease ends first on the holder");

/// With leases, a request waits at least this many milliseconds before a fallback replaces a reachable owner. That owner
/// may be waiting for a holder that still returns the old value.
pub const STAND_IN_MS_MIN: u64 = GRANT_MS + 50;

/// The parameters of [`Node::read_locally`](crate::api::NodeApi::read_locally).
#[derive(Clone, Copy, Debug)]
pub struct LocalRead {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The read level, unless it is the namespace's.
    pub r: Option<Level>,
    /// Whether the read counts as a use of the key.
    pub is_use: bool,
}

impl LocalRead {
    /// Returns the parameters of a request that is a plain read.
    #[inline]
    pub fn of(request: &Request) -> Option<Self> {
        let is_use = matches!(request.action, Action::Get);
        let read = Self { namespace: request.namespace, r: request.r, is_use };
        (is_use || matches!(request.action, Action::Peek)).then_some(read)
    }
}

/// A message about one lease. The holder chooses the lease's id, and never uses it again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseMessage {
    /// From the holder.
    Ask(Ask),
    /// From the grantor.
    Grant(Grant),
    /// The grantor asks the holder to release the lease.
    Revoke,
    /// The holder has stopped using the lease.
    Release,
}

/// Requests a lease, its renewal or promises, and acknowledges recalls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ask {
    /// The version of the holder's cluster record.
    pub record: u64,
    /// The number of the last [`Grant`] that the holder has applied.
    pub applied: Option<u64>,
    /// The holder's time, if it asks for a renewal.
    pub renewal: Option<Now>,
    /// The persisted keys for which the holder wants promises.
    pub keys: Vec<Bytes>,
}

/// Recalls promises, gives new ones, and may renew the lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// The number of the lease's previous `Grant`.
    pub previous: Option<u64>,
    /// A number that grows, and that no other run of the grantor uses.
    pub number: u64,
    /// The time in the [`Ask`] that this message answers.
    pub renewal: Option<Now>,
    /// The hashes of the keys whose promises end.
    pub recalled: Vec<u64>,
    /// The hash of each promised key, and the hash of the grantor's copy.
    pub promised: Vec<(u64, u64)>,
}
