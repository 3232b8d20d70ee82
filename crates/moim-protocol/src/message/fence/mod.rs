//! The messages of fenced steps, and the types that the node's parts exchange about them. `fence` has the protocol.

mod check;
mod entry;

use std::sync::Arc;

use bytes::Bytes;
use moim_commands::program::ProgramResult;
use moim_core::NodeId;
use moim_core::merkle::Place;

pub use check::{Check, CheckedRead, Pass, Previous, StepId};
pub use entry::{Entry, EntryWrite, Omissions, ReadRank, Replies, StepWrite};

use crate::consensus::{Ballot, RequestKey};
use crate::failure::{Failure, ReplicaError};
use crate::message::{Message, OpId};
use crate::outcome::Outcome;
use crate::request::{Action, Request};
use crate::scope::{GroupId, Scope};

/// The most calls in one message.
pub const CALLS_MAX: usize = 64;

/// A short call has at most this many bytes of commands and keys, or of replies.
const SHORT_CALL_BYTES: usize = 4 << 10;

/// A message about fenced steps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FenceMessage {
    /// A clock report: the sender's clock, and the members that it cannot reach, in order. From feature level 7, it also
    /// says for how many milliseconds all of those have been silent.
    Pulse(ClockReading, Vec<NodeId>, Option<u32>),
    /// The sender may be silent for this many milliseconds, because it has begun a large step.
    Busy(u32),
    /// A large step is about to begin, which may stall any node for this many milliseconds. It needs feature level 7.
    LongWork(u32),
    /// A message about a node that has stalled.
    Late(LateMessage),
    /// A message between a client's node and a leader. Any other receiver passes it on.
    Call(Call),
    /// Several short calls, in order.
    Calls(Vec<Call>),
    /// A message between the owners of a group, about one round.
    Group(GroupRef, RoundId, GroupMessage),
    /// These rounds are finished, so their entries and all earlier ones can be dropped.
    Finished(Vec<(GroupId, RoundId)>),
    /// A read or a write-back that need not wait for latches.
    Passing(Pass, Box<Message>),
    /// A replica's reply about a key whose step it cannot get settled. It counts only where steps merge.
    Unsettled(Box<Message>),
    /// A message about wide steps.
    Wide(crate::message::wide::WideMessage),
    /// The sender has lost its votes.
    VotesLost(VoteLoss),
    /// Answers [`Self::VotesLost`] if the sender has no vote that is as old as the lost ones.
    NoEarlierVotes(VoteLoss),
    /// The sender's requests wait, because this version of the record has changed their voters.
    Regroups(u64),
    /// Answers [`Self::Regroups`] once the sender has finished its work with the former voters.
    Regrouped(u64),
    /// A message on its way round a failed link. Only from feature level 7.
    Detour(Box<Detour>),
}

/// A plain write or its reply, which a peer passes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detour {
    /// The first sender.
    pub from: NodeId,
    /// The last receiver.
    pub to: NodeId,
    /// The version of the first sender's cluster record.
    pub record: u64,
    /// The write or the reply.
    pub message: Message,
}

/// The votes that a node has lost with its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteLoss {
    /// It gave them under earlier versions of the record than this.
    pub before: u64,
    /// The version of the record that it has now.
    pub record: u64,
}

impl FenceMessage {
    /// Whether the message describes the sender's state or links, and so belongs to no group.
    pub fn is_about_sender(&self) -> bool {
        matches!(self, Self::Pulse(..) | Self::Busy(_) | Self::LongWork(_) | Self::Late(_))
    }
}

/// Names the group of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRef {
    /// The group.
    pub id: GroupId,
    /// Its partitions, if the cluster record no longer has the group. The receiver could not look them up.
    pub scope: Option<Scope>,
}

impl From<GroupId> for GroupRef {
    fn from(id: GroupId) -> Self {
        Self { id, scope: None }
    }
}

/// A message about a node that has stalled. `node_state/late` has the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LateMessage {
    /// Asks the receiver to probe this node.
    Suspect(NodeId),
    /// Answers [`Self::Suspect`] if the sender finds the node late too.
    Confirm(NodeId),
    /// The sender takes its requests to other owners than the receiver.
    Bypassed,
    /// The other owners should lead the sender's groups for this many milliseconds.
    Yields(u32),
    /// This node yields for this many milliseconds. The sender relays the receiver's requests to it.
    OtherYields(NodeId, u32),
    /// The speed of the sender's disk.
    Disk(DiskReport),
}

/// The speed of a node's disk. `node_state/slow_disk` has the protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskReport {
    /// How long its commits take, in milliseconds. Zero if they are fast.
    pub commit_ms: u32,
    /// Whether the other owners should lead the node's groups.
    pub yields: bool,
}

/// A time on the monotonic clock of one run of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockReading {
    /// The run.
    pub run: u64,
    /// The time, in milliseconds.
    pub mono_ms: u64,
}

/// A message between a client's node and a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The first sender.
    pub from: NodeId,
    /// The last receiver.
    pub to: NodeId,
    /// Identifies the attempt on the client's node.
    pub op: OpId,
    /// The content.
    pub body: CallBody,
}

impl Call {
    /// Whether the call is known to be short enough for [`FenceMessage::Calls`].
    pub fn is_short(&self) -> bool {
        match &self.body {
            CallBody::Attempt(attempt) => {
                let Action::Run(program) = &attempt.request.action else { return false };
                let has_no_listings = program.code.listings.as_ref().is_none_or(|it| {
                    it.is_empty() && it.answers.as_ref().is_none_or(|it| it.replies.is_empty())
                });
                let key_bytes: usize = program.keys.iter().map(Bytes::len).sum();
                has_no_listings && program.code.weight() + key_bytes <= SHORT_CALL_BYTES
            }
            CallBody::Answer(_, Answer::Done(outcome)) => {
                matches!(outcome, Outcome::Ran(it @ ProgramResult::Done { .. }) if it.weight() <= SHORT_CALL_BYTES)
            }
            CallBody::Answer(..) | CallBody::Poll(..) | CallBody::Undeliverable => true,
        }
    }
}

/// The content of a [`Call`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallBody {
    /// Asks the receiver to lead the request's group and to run a request.
    Attempt(Box<Attempt>),
    /// Asks for [`Answer::Unknown`] if the receiver is not working on this request.
    Poll(Place, RequestKey),
    /// The result of an attempt, with the leader's clock.
    Answer(ClockReading, Answer),
    /// The sender could not pass the attempt on.
    Undeliverable,
}

/// One attempt to have a request run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// Identifies the request in all its attempts.
    pub id: RequestKey,
    /// The request.
    pub request: Request,
    /// The size limit for key and value on the client's node.
    pub pair_bytes_max: u64,
    /// The version of the sender's cluster record.
    pub record: u64,
    /// The latest time that the leader had told the sender. It proves that the attempt was sent later.
    pub heard: ClockReading,
    /// A lower bound of the time at which the attempt was sent, on the leader's clock.
    pub sent_mono_ms: u64,
    /// The time that was then left until the deadline, in milliseconds.
    pub budget_ms: u32,
    /// Set if an earlier attempt may have run.
    pub doubt: Option<Doubt>,
    /// Whether the request only examines a key whose deadline has passed.
    pub checks_expiry: bool,
    /// Whether all owners have declined the request once.
    pub insists: bool,
    /// Whether the request is for a regional group.
    pub is_regional: bool,
}

/// Describes the first attempt of a request that may have run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Doubt {
    /// How long before the current attempt it was sent, in milliseconds.
    pub age_ms: u32,
    /// The version of the sender's cluster record at that time.
    pub record: u64,
}

/// The result of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The request has run once, with this outcome.
    Done(Outcome),
    /// This attempt has failed, and another would fail too.
    Failed(Failure),
    /// This attempt has done nothing. The same owner may accept the next one.
    Again,
    /// This attempt may have run.
    Unknown,
    /// This attempt has done nothing, and another owner is a better leader.
    Declined(Failure),
    /// This attempt has done nothing, because the owner cannot get the votes of a majority.
    NoMajority(Failure),
    /// Like [`Self::NoMajority`], and the owner has voted for an entry that may be unfinished.
    Unsettled(Failure),
    /// Like [`Self::Again`]. The request needs more time, because a wide step has locked one of its keys.
    Locked,
    /// The request has not run, and its keys are no longer in one group or have only one copy.
    SpansGroups,
}

/// Identifies a round of a leader. Later rounds compare as greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoundId {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The number of the round under that ballot.
    pub number: u64,
}

/// A message between the owners of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupMessage {
    /// Asks for a promise to reject lower ballots.
    Prepare,
    /// Answers [`Self::Prepare`].
    Promise(Promise),
    /// Asks whether the ballot is still the highest.
    Confirm,
    /// Asks for a vote, which replaces the owner's earlier one.
    Accept(Accept),
    /// Answers [`Self::Confirm`] or [`Self::Accept`].
    Accepted,
    /// The round's entry is chosen. Asks the owner to store its objects.
    Commit,
    /// Answers [`Self::Commit`].
    Stored,
    /// The owner cannot take part in the round.
    Refused(ReplicaError),
    /// The owner has promised this ballot, or has a later cluster record.
    Outranked(Ballot),
    /// Asks the receiver to finish the round in which the sender has voted.
    Settle,
    /// Answers [`Self::Settle`] if the sender cannot lead.
    CannotSettle,
    /// Asks whether the owner has stored an entry with this request. It need not search beyond so many milliseconds.
    Recall(RequestKey, Option<u64>),
    /// Answers [`Self::Recall`].
    Recalled(RequestKey, Recollection),
    /// Like [`Self::Confirm`], and also asks whether the owner has the copies that a step has read.
    Compare(Previous, Arc<Check>),
    /// Answers [`Self::Compare`] or [`Self::Accept`] with the positions of the reads that the owner cannot confirm.
    Differs(Vec<u32>),
    /// Answers [`Self::Accept`] if the owner lacks the unfinished entry of an earlier round.
    LacksPrevious,
    /// Answers [`Self::Accept`] if the owner lacks a value that the entry omits.
    LacksValues,
    /// Like [`Self::Commit`], but the leader's copy is durable, so the owner can end its vote. A repeat has the entry.
    Chosen(Option<Arc<Entry>>),
    /// A read waits for the entry of this round. Asks for [`Self::Commit`] as soon as the entry is chosen.
    Awaited,
    /// The latches of the step with this id have ended, and so have all earlier ones.
    Release,
    /// Asks for [`Self::Release`] of the step with this id.
    Unmark,
}

/// The state that an owner reports to a new leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Promise {
    /// The last round in which it has voted.
    pub voted: RoundId,
    /// The entry of that round, unless it was empty or the round is finished.
    pub entry: Option<Arc<Entry>>,
    /// The owner has lost the votes that it gave under earlier versions of the cluster record than this.
    pub lost_before: u64,
}

/// A request for a vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accept {
    /// The entry. An empty one only replaces earlier votes.
    pub entry: Option<Arc<Entry>>,
    /// The node that supplies the elements of large collections, or `None` if each owner must use its own.
    pub source: Option<NodeId>,
    /// The time left until the deadline, in milliseconds. An entry that may be chosen already has none.
    pub budget_ms: Option<u32>,
    /// The news about earlier rounds.
    pub previous: Previous,
    /// The step that has made the entry. It is missing in the rounds of a takeover.
    pub check: Option<Arc<Check>>,
    /// Set if the entry is abridged.
    pub omissions: Option<Arc<Omissions>>,
}

/// An owner's knowledge of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recollection {
    /// The request has run, with this encoded outcome. It is empty if it was too large to be kept.
    Ran(Bytes),
    /// The request is in none of the entries that the owner has stored in so many milliseconds.
    NotWithin(u64),
}
