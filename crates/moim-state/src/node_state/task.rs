//! Requests from one part of a node to another, since parts may not call each other. A task runs as
//! soon as the part that queued it returns, before the turn's next input.

use moim_core::NodeId;
use moim_core::clock::{Hlc, VersionVector};
use moim_core::object::{Collection, Context};
use moim_protocol::api::{BatchId, Outcome, ReplicaError};
use moim_protocol::membership::ClusterRecord;
use moim_protocol::message::OpId;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;

use crate::admitted::{AdmittedRequest, AtomicWriteId, NewVersion};

/// A request from one part of the node to another.
#[derive(Debug)]
pub enum Task {
    /// Asks the replica to create a sibling version.
    MakeSibling(Box<NewSibling>),
    /// Asks the replica to create all sibling versions of one step, or none of them.
    MakeSiblings(Vec<NewSibling>),
    /// Tells the coordinator that the sibling with this number was created and stored, or why it
    /// was not.
    SiblingMade(u64, Result<Box<CreatedSibling>, Outcome>),
    /// Asks the replica to retry a write that an owner missed. The time is the start of the
    /// request.
    RetryWrite(NodeId, Box<(Target, StoredObject, Hlc)>),
    /// Asks the replica to queue a write for the data centre of this owner.
    SendToRegion(NodeId, Box<RemoteWrite>),
    /// Asks the replica for the elements of a stub that a read has got from this holder. The time is the read's deadline.
    Fetch(OpId, NodeId, Box<(Target, Collection, u64)>),
    /// Gives the coordinator those elements.
    Fetched(OpId, NodeId, Result<Collection, ReplicaError>),
    /// Lets the coordinator continue a request that one of its parts has referred to a higher one.
    Referral,
    /// Asks the replica to evict keys.
    Evict(Vec<super::Victim>),
    /// Continues a fenced step.
    Fence(crate::fence_tasks::FenceTask),
    /// Asks `leases` to send a reply when no recall stands in its way.
    QuorumReply(Box<super::QuorumReply>),
    /// Asks the node to take its own copies for a snapshot read, and to send the request.
    ReadSnapshot(OpId),
    /// Tells all parts to adopt a newer cluster record, which is now durable.
    Adopt(Box<ClusterRecord>),
    /// The first record is durable, so handle the requests from peers that had it earlier.
    TakeEarly,
}

/// A request to add a version to the stored object, replacing the versions that its writer has
/// seen.
#[derive(Debug)]
pub struct NewSibling {
    /// The coordinator's number for the request.
    pub number: u64,
    pub admitted: AdmittedRequest,
    pub new: NewVersion,
    pub seen: VersionVector,
}

/// The stored object after a new version was added.
#[derive(Debug)]
pub struct CreatedSibling {
    pub admitted: AdmittedRequest,
    pub stored: StoredObject,
    /// The context that the client gets back, with which it can replace exactly this version.
    pub context: Context,
    pub batch: BatchId,
}

/// A write for the owners in another data centre.
#[derive(Clone, Debug)]
pub struct RemoteWrite {
    pub target: Target,
    pub stored: StoredObject,
    /// The start of the request.
    pub begun: Hlc,
    /// The step whose writes the owners store together.
    pub atomic: Option<AtomicWriteId>,
    /// Whether the owners may store the write in the margin of a full disk.
    pub uses_margin: bool,
}
