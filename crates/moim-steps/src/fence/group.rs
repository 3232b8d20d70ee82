//! An owner's state for one group.

use std::collections::BTreeSet;

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_protocol::api::{BatchId, ReplicaError};
use moim_protocol::consensus::Ballot;
use moim_protocol::message::Message;
use moim_protocol::message::fence::{
    Entry, FenceMessage, GroupMessage, GroupRef, RoundId, StepId, StepWrite,
};
use moim_protocol::scope::{GroupId, Scope};
use moim_protocol::target::Target;
use moim_state::node_state::{NOTHING, NodeState};

use super::Shared;
use super::acceptor::Vote;
use super::candidate::Candidate;
use super::held_reads::HeldRead;
use super::latching_reads::LatchingReads;
use super::leader::Lead;
use super::publications::LastEntries;
use super::recovery::Recovery;
use super::settling::Settling;
use super::stragglers::Stragglers;
use super::voters::Voters;

/// An owner's state for one group.
#[derive(Debug)]
pub(super) struct FencedGroup {
    pub(super) id: GroupId,
    pub(super) scope: Scope,
    /// Whether the adopted record has this group. A *former* group runs no steps, and only has its last vote settled.
    pub(super) is_current: bool,
    /// The other groups on this node that have one of its partitions.
    pub(super) overlaps: BTreeSet<GroupId>,
    pub(super) voters: Voters,
    pub(super) promised: Ballot,
    /// The last ballot under which this owner has voted for an entry, or for anything while the group was current.
    pub(super) served: Ballot,
    /// The last round in which this owner has voted, or which it knows to be finished.
    pub(super) voted: RoundId,
    /// The vote in that round, unless its entry was empty or is finished.
    pub(super) vote: Option<Box<Vote>>,
    /// The ballot of the empty vote that a single voter has logged in place of its real ones.
    pub(super) blank_vote: Option<Ballot>,
    /// The batch with the latest promise or vote.
    pub(super) batch: BatchId,
    /// The batch with the latest promise, if that was stored with the group's scope.
    pub(super) scope_batch: Option<BatchId>,
    /// A request for a promise that waits for the votes of former groups.
    pub(super) waiting_prepare: Option<RoundId>,
    /// Until when this owner expects the leader that it has promised to settle this former group.
    pub(super) settled_by_mono_ms: Option<u64>,
    /// The round that this owner has been asked about last, until it agrees.
    pub(super) candidate: Option<Box<Candidate>>,
    pub(super) held_reads: Vec<HeldRead>,
    /// The latest step whose latches are known to have ended.
    pub(super) released: StepId,
    /// The questions that this owner has asked about its latches.
    pub(super) unlatching: Settling,
    pub(super) recoveries: Vec<Recovery>,
    pub(super) latching_reads: LatchingReads,
    pub(super) last_entries: LastEntries,
    pub(super) lead: Option<Box<Lead>>,
    /// The last round that this node has finished as the leader.
    pub(super) finished: RoundId,
    /// When the other owners must be told of that round.
    pub(super) notice_mono_ms: Option<u64>,
    pub(super) stragglers: Vec<Stragglers>,
    pub(super) is_watched: bool,
}

impl FencedGroup {
    pub(super) fn new(id: GroupId, scope: Scope, state: &NodeState) -> Self {
        Self {
            id,
            is_current: state.placement.is_current(id),
            overlaps: BTreeSet::new(),
            voters: Voters::of(id, &scope, state),
            scope,
            promised: Ballot::default(),
            served: Ballot::default(),
            voted: RoundId::default(),
            vote: None,
            blank_vote: None,
            batch: NOTHING,
            scope_batch: None,
            waiting_prepare: None,
            settled_by_mono_ms: None,
            candidate: None,
            held_reads: Vec::new(),
            released: StepId::default(),
            unlatching: Settling::default(),
            recoveries: Vec::new(),
            latching_reads: LatchingReads::default(),
            last_entries: LastEntries::default(),
            lead: None,
            finished: RoundId::default(),
            notice_mono_ms: None,
            stragglers: Vec::new(),
            is_watched: false,
        }
    }

    /// Checks the state between two events. Only debug builds do so, because a step has about twenty events.
    pub(super) fn check_invariants(&self, shared: &Shared) {
        let is_open = || shared.open.contains(&self.id);
        debug_assert!(
            self.voted.ballot.max(self.served) <= self.promised,
            "a vote is also a promise for its ballot"
        );
        debug_assert_eq!(
            is_open(),
            self.open_vote().is_some(),
            "a vote is open until its entry is stored or replaced"
        );
        debug_assert!(self.held_reads.is_empty() || is_open(), "reads wait only for an open vote");
    }

    /// Whether the group is current, and no former group overlaps it.
    #[inline]
    pub(super) fn is_alone(&self) -> bool {
        self.is_current && self.overlaps.is_empty()
    }

    pub(super) fn is_idle(&self, state: &NodeState) -> bool {
        !self.is_unsettled()
            && self.notice_mono_ms.is_none()
            && self.stragglers.is_empty()
            && self.lead.as_ref().is_none_or(|lead| lead.is_idle())
            && !state.read_latches.has(self.id)
    }

    /// Whether this owner has a vote, or takes part in settling the votes of others.
    #[inline]
    pub(super) fn is_unsettled(&self) -> bool {
        self.vote.is_some() || self.settled_by_mono_ms.is_some()
    }

    /// The vote whose entry this owner has not stored.
    #[inline]
    pub(super) fn open_vote(&self) -> Option<&Vote> {
        self.vote.as_deref().filter(|vote| !vote.is_stored())
    }

    /// When the oldest step began whose objects this owner may still send or store.
    pub(super) fn oldest(&self) -> Option<Hlc> {
        let voted = self.vote.iter().map(|vote| vote.entry.begun);
        let led = self.lead.as_ref().and_then(|lead| lead.oldest());
        voted.chain(led).chain(self.stragglers.iter().map(|it| it.begun)).min()
    }

    /// Locates a key of this group.
    pub(super) fn locate(&self, key: &[u8], state: &NodeState) -> Target {
        let ring = state.placement.ring().filter(|_| !self.id.is_single());
        Target::new(self.id.namespace, key, ring.map_or(self.id.first, |it| it.partition_of(key)))
    }

    /// Decodes the writes of an entry that this node owns. In a former group, those may be only some of them.
    pub(super) fn own_writes(
        &self,
        entry: &Entry,
        state: &NodeState,
    ) -> Result<Vec<StepWrite>, ReplicaError> {
        let mut writes = entry.decode_writes(|key| self.locate(key, state))?;
        if !self.is_current {
            writes.retain(|write| state.placement.owns(&write.target));
        }
        Ok(writes)
    }

    /// Answers the leader of a round once a batch is durable.
    pub(super) fn reply(
        &self,
        round: RoundId,
        after: BatchId,
        it: GroupMessage,
        state: &mut NodeState,
    ) {
        state.send_about_group(self.id, round.ballot.node, after, self.envelope(round, it));
    }

    /// Sends a message to an owner once a batch is durable.
    pub(super) fn send(
        &self,
        (to, after): (NodeId, BatchId),
        round: RoundId,
        message: GroupMessage,
        state: &mut NodeState,
    ) {
        state.send(to, after, self.envelope(round, message));
    }

    fn envelope(&self, round: RoundId, message: GroupMessage) -> Message {
        let scope = (!self.is_current && !self.id.is_single()).then(|| self.scope.clone());
        Message::Fence(Box::new(FenceMessage::Group(
            GroupRef { id: self.id, scope },
            round,
            message,
        )))
    }
}
