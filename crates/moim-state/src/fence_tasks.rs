//! The work that `fence`, the coordinator and the replica give each other.

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{BatchId, Outcome, ReplicaError, Request};
use moim_protocol::consensus::{Ballot, RequestKey};
use moim_protocol::message::fence::{Replies, RoundId, StepWrite};
use moim_protocol::message::{OpId, ReadPart};
use moim_protocol::target::Asker;

use crate::owners::Owners;

/// A task that concerns a fenced step, in the order in which a request meets them.
#[derive(Debug)]
pub enum FenceTask {
    /// Asks the coordinator to run a request in a step.
    Run(Admitted),
    /// Asks the leader to have a step decided.
    Propose(Proposal),
    /// Asks the replica whether it could store an entry.
    Check(ReplicaJob),
    /// Answers [`Self::Check`]. The large collections in the result have their elements.
    Checked(VoteRef, Result<Vec<StepWrite>, ReplicaError>),
    /// Asks the replica to store a chosen entry.
    Store(ReplicaJob),
    /// Answers [`Self::Store`] with the batch that has the objects.
    Stored(VoteRef, Result<BatchId, ReplicaError>),
    /// Answers [`Self::Propose`] with the owners that have stored the step, or with its failure.
    Decided(OpId, Result<Owners, Outcome>),
    /// Answers [`Self::Run`].
    Ended(Ticket, Outcome),
    /// Asks the replica to answer a read that has waited for a vote. The flag says whether it is a use of the key.
    Read(Asker, NamespaceId, Bytes, (ReadPart, bool)),
}

/// Identifies a request that a leader has admitted.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub struct Ticket {
    pub place: Place,
    pub ballot: Ballot,
    pub id: RequestKey,
    /// Whether an earlier attempt may still be on its way.
    pub is_retry: bool,
    pub checks_expiry: bool,
    /// Whether another owner could lead the request without this one.
    pub may_pass_on: bool,
    /// How long after the request's deadline the owners may still vote for its step, in milliseconds.
    pub overtime_ms: u32,
    /// Whether the outcome is the request's own result, as opposed to the failure of its step.
    pub has_run: bool,
    /// Whether the client's node would give the request more time to wait for a lock, and whether it needs that.
    pub is_patient: bool,
    pub needs_more_time: bool,
}

/// A request that a leader has admitted.
#[derive(Debug)]
pub struct Admitted {
    pub ticket: Ticket,
    pub request: Request,
    pub pair_bytes_max: u64,
}

/// A step that has run, and whose effects are not visible yet.
#[derive(Debug)]
pub struct Proposal {
    pub op: OpId,
    pub place: Place,
    /// The ballot under which the step has read its keys.
    pub ballot: Ballot,
    pub begun: Hlc,
    pub deadline_mono_ms: u64,
    pub keys_read: usize,
    pub writes: Vec<StepWrite>,
    pub replies: Replies,
}

/// Identifies a vote of this node.
#[derive(Clone, Copy, Debug)]
pub struct VoteRef {
    pub place: Place,
    pub round: RoundId,
}

/// The objects of an entry, for the replica.
#[derive(Debug)]
pub struct ReplicaJob {
    pub vote: VoteRef,
    pub writes: Vec<StepWrite>,
    /// The node that supplies the elements of large collections.
    pub source: NodeId,
    /// The entry's deadline. An entry that may be chosen already has none.
    pub deadline_mono_ms: Option<u64>,
}
