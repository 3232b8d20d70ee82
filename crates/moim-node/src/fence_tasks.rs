//! The work that `fence`, the coordinator and the replica give each other.

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};

use crate::api::{BatchId, Outcome, ReplicaError, Request};
use crate::group::{Ballot, RequestKey};
use crate::message::fence::{Replies, RoundId, StepWrite};
use crate::message::{OpId, ReadPart};
use crate::owners::Owners;
use crate::target::Asker;

/// A task that concerns a fenced step, in the order in which a request meets them.
#[derive(Debug)]
pub(crate) enum FenceTask {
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
pub(crate) struct Ticket {
    pub(crate) place: Place,
    pub(crate) ballot: Ballot,
    pub(crate) id: RequestKey,
    /// Whether an earlier attempt may still be on its way.
    pub(crate) is_retry: bool,
    pub(crate) checks_expiry: bool,
    /// Whether another owner could lead the request without this one.
    pub(crate) may_pass_on: bool,
    /// How long after the request's deadline the owners may still vote for its step, in milliseconds.
    pub(crate) overtime_ms: u32,
    /// Whether the outcome is the request's own result, as opposed to the failure of its step.
    pub(crate) has_run: bool,
    /// Whether the client's node would give the request more time to wait for a lock, and whether it needs that.
    pub(crate) is_patient: bool,
    pub(crate) needs_more_time: bool,
}

/// A request that a leader has admitted.
#[derive(Debug)]
pub(crate) struct Admitted {
    pub(crate) ticket: Ticket,
    pub(crate) request: Request,
    pub(crate) pair_bytes_max: u64,
}

/// A step that has run, and whose effects are not visible yet.
#[derive(Debug)]
pub(crate) struct Proposal {
    pub(crate) op: OpId,
    pub(crate) place: Place,
    /// The ballot under which the step has read its keys.
    pub(crate) ballot: Ballot,
    pub(crate) begun: Hlc,
    pub(crate) deadline_mono_ms: u64,
    pub(crate) keys_read: usize,
    pub(crate) writes: Vec<StepWrite>,
    pub(crate) replies: Replies,
}

/// Identifies a vote of this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VoteRef {
    pub(crate) place: Place,
    pub(crate) round: RoundId,
}

/// The objects of an entry, for the replica.
#[derive(Debug)]
pub(crate) struct ReplicaJob {
    pub(crate) vote: VoteRef,
    pub(crate) writes: Vec<StepWrite>,
    /// The node that supplies the elements of large collections.
    pub(crate) source: NodeId,
    /// The entry's deadline. An entry that may be chosen already has none.
    pub(crate) deadline_mono_ms: Option<u64>,
}
