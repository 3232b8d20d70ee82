//! The work that `fence`, the coordinator and the replica give each other.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{BatchId, Outcome, ReplicaError, Request};
use moim_protocol::consensus::{Ballot, RequestKey};
use moim_protocol::message::fence::{Check, Replies, RoundId, StepId, StepWrite};
use moim_protocol::message::{Message, OpId, ReadPart};
use moim_protocol::scope::GroupId;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::{Asker, Target};

use crate::owners::Owners;

/// A task that concerns a fenced step, in the order in which a request meets them.
#[derive(Debug)]
pub enum FenceTask {
    /// Asks the coordinator to run a request in a step.
    Run(Admitted),
    /// Asks the replica to read its copy of a key from disk, for a step.
    Load(OpId, Target),
    /// Answers [`Self::Load`] with the copy, unless the read has failed.
    Loaded(OpId, Option<OwnCopy>),
    /// Asks the leader to have a step decided.
    Propose(Proposal),
    /// Tells the leader that a step has ended without a proposal.
    Abandoned(GroupId, StepId),
    /// Asks the replica whether it could store an entry, and whether it has the copies that the step has read.
    Check(ReplicaJob, Option<Latching>),
    /// Answers [`Self::Check`]. The large collections in the result have their elements.
    Checked(VoteRef, Result<Vec<StepWrite>, ReplicaError>),
    /// Answers [`Self::Check`] for a round without an entry, with the last batch that has written the confirmed copies.
    Confirmed(VoteRef, BatchId),
    /// Answers [`Self::Check`] with the positions of the reads that the replica cannot confirm.
    Differs(VoteRef, Vec<u32>),
    /// Asks the replica to store a chosen entry.
    Store(ReplicaJob, Storing),
    /// Answers [`Self::Store`] with the batch that has the objects.
    Stored(VoteRef, Result<BatchId, ReplicaError>),
    /// Answers [`Self::Propose`].
    Decided(OpId, Decision),
    /// Answers [`Self::Run`].
    Ended(Ticket, Outcome),
    /// Asks the replica to answer a read that has waited for a vote. The flag says whether it is a use of the key.
    Read(Asker, NamespaceId, Bytes, (ReadPart, bool)),
    /// Asks the replica to continue the requests that wait for latches.
    Unlatched,
    /// Asks the fence to repair the keys of the writes that began before this owner had recovered from its restart.
    EarlyWrites,
    /// Asks the coordinator to wake the blocked clients, because the next leader does not know that they wait.
    RenewWakeUps,
    /// Asks the node to handle a peer's question about many keys, which has waited for votes.
    Bulk(NodeId, Message),
    /// Asks the coordinator to read these keys from a majority, so that this owner gets their writes.
    Repair(RecoveryRef, Vec<Target>),
    /// Asks the coordinator to run an empty step in the group of this partition.
    Probe(RecoveryRef, Place),
    /// Answers [`Self::Probe`], or one key of [`Self::Repair`], with whether it has succeeded.
    Recovered(RecoveryRef, bool),
}

/// Identifies a request that a leader has admitted.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub struct Ticket {
    pub group: GroupId,
    pub ballot: Ballot,
    pub id: RequestKey,
    /// Whether an earlier attempt may still be on its way.
    pub is_retry: bool,
    pub checks_expiry: bool,
    /// Whether another owner could lead the request without this one.
    pub may_pass_on: bool,
    /// Whether the request is a script that has asked for copies in other regions. A retry makes those copies only of its named keys.
    pub is_completed_by_name: bool,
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
    pub group: GroupId,
    /// The ballot under which the step has read its keys.
    pub ballot: Ballot,
    pub begun: Hlc,
    pub deadline_mono_ms: u64,
    pub keys_read: usize,
    pub writes: Vec<StepWrite>,
    pub replies: Replies,
    /// The reads that the owners must confirm.
    pub check: Check,
    /// The last batch that has written one of those keys on this node.
    pub reveals: BatchId,
    /// Whether other owners have latched keys for the step already.
    pub has_remote_latches: bool,
}

/// The fate of a proposal.
#[derive(Clone, Debug)]
pub enum Decision {
    /// The step has taken effect. These owners are known to have its writes.
    Done(Owners),
    /// Like [`Self::Done`]. The group's next round cannot leave before this batch is durable.
    Chosen(Owners, BatchId),
    /// The step of a single voter takes effect when this batch is durable.
    Unsynced(BatchId),
    /// The step will never take effect, because the owners have other copies of these keys. It may run again.
    Differs(Vec<Bytes>),
    Failed(Outcome),
}

/// Identifies a vote of this node.
#[derive(Clone, Copy, Debug)]
pub struct VoteRef {
    pub group: GroupId,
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

/// The latches and the comparison that go with the check of an entry.
#[derive(Debug)]
pub struct Latching {
    /// The step for which the replica latches the keys, unless the round has no entry.
    pub step: Option<StepId>,
    pub check: Option<Arc<Check>>,
}

/// How the replica stores a chosen entry.
#[derive(Clone, Copy, Debug)]
pub struct Storing {
    /// Whether the replica has never checked the entry.
    pub is_unchecked: bool,
    /// Whether no client waits for the batch, so that it may wait for other writes.
    pub may_wait: bool,
}

/// Identifies the work that ends an owner's latches after a restart or a dropped vote.
#[derive(Clone, Copy, Debug)]
pub struct RecoveryRef {
    pub group: GroupId,
    pub serial: u64,
}

/// This node's copy of a key, as a step reads it.
#[derive(Debug)]
pub struct OwnCopy {
    pub stored: Option<StoredObject>,
    /// The batch that has written the copy.
    pub batch: BatchId,
}
