//! An owner's promises and votes.

use std::sync::Arc;

use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_protocol::api::{BatchId, DiskRoom, ReplicaError};
use moim_protocol::consensus::Ballot;
use moim_protocol::message::fence::{Entry, GroupMessage, Promise, RoundId, StepId, StepWrite};
use moim_protocol::rule::FenceRule;
use moim_state::node_state::{NOTHING, NodeState};

use super::Context;
use super::group::FencedGroup;
use super::settling::Settling;

/// A vote for an entry that is not known to be finished.
#[derive(Debug)]
pub(super) struct Vote {
    pub(super) entry: Arc<Entry>,
    pub(super) source: NodeId,
    /// The step under whose id this owner has latched the entry's keys.
    pub(super) step: StepId,
    /// Identifies the vote on this node. A vote for the same entry in a later round keeps it.
    pub(super) serial: u64,
    pub(super) stage: Stage,
    /// Whether clients may have had their replies because of this vote.
    pub(super) may_be_acknowledged: bool,
    pub(super) since_mono_ms: u64,
    pub(super) settling: Settling,
}

#[derive(Debug)]
pub(super) enum Stage {
    /// The entry is not known to be chosen. The checked objects are missing after a restart.
    Open(Option<Vec<StepWrite>>),
    /// The replica is storing the entry. The flag says whether the vote ends afterwards.
    Storing(bool),
    Stored(BatchId),
}

impl Vote {
    pub(super) fn new(
        entry: Arc<Entry>,
        source: NodeId,
        step: StepId,
        cx: &mut Context<'_>,
    ) -> Self {
        cx.shared.last_serial += 1;
        Self {
            entry,
            source,
            step,
            serial: cx.shared.last_serial,
            stage: Stage::Open(None),
            may_be_acknowledged: false,
            since_mono_ms: cx.state.now.mono_ms,
            settling: Settling::default(),
        }
    }

    /// Whether the owner must hold the entry's keys if it drops this vote. A plain write must not overtake an overwrite
    /// that still waits for the disk.
    fn needs_repair(&self) -> bool {
        match self.stage {
            Stage::Open(_) => self.may_be_acknowledged,
            Stage::Storing(_) => {
                self.may_be_acknowledged || self.entry.writes.iter().any(|it| it.read.is_some())
            }
            Stage::Stored(_) => false,
        }
    }

    #[inline]
    pub(super) fn is_stored(&self) -> bool {
        matches!(self.stage, Stage::Stored(_))
    }
}

impl FencedGroup {
    /// The reason why this owner cannot vote now. It is also a reason not to lead.
    ///
    /// An owner that has lost its disk votes again when it has its first partition back. Its sources have then settled the
    /// entries that it may have voted for (`barrier`). The replica refuses the entries with keys that it still lacks.
    pub(super) fn inability(&self, cx: &Context<'_>) -> Option<ReplicaError> {
        let is_barred = || !cx.shared.ownership.may_vote(&self.voters, cx.state);
        self.replica_inability(cx.state).or_else(|| is_barred().then_some(ReplicaError::NotReady))
    }

    /// The reason why this owner's replica cannot store the group's keys now.
    pub(super) fn replica_inability(&self, state: &NodeState) -> Option<ReplicaError> {
        if state.disk_room == DiskRoom::Exhausted {
            return Some(ReplicaError::DiskFull);
        }
        let is_served = |place: Place| {
            state.completeness.serves(place.partition, place.namespace)
                && (self.is_current || state.placement.owns_place(place))
        };
        let is_ready = !state.completeness.is_rejoining()
            && self.scope.places(self.id.namespace).any(is_served);
        (!is_ready).then_some(ReplicaError::NotReady)
    }

    /// The highest promise for any of the group's partitions.
    pub(super) fn highest_promise(&self, cx: &Context<'_>) -> Ballot {
        self.promised.max(cx.neighbours.promised)
    }

    /// Whether a ballot is too low for this owner. If so, the owner tells the leader.
    pub(super) fn rejects_ballot(&mut self, round: RoundId, cx: &mut Context<'_>) -> bool {
        let (ballot, promised) = (round.ballot, self.highest_promise(cx));
        cx.shared.highest_round = cx.shared.highest_round.max(ballot.round);
        let is_outranked = (ballot < promised && cx.state.keeps(FenceRule::Promise))
            || ballot.record < cx.state.placement.version();
        if is_outranked {
            self.reply(round, NOTHING, GroupMessage::Outranked(promised), cx.state);
        }
        is_outranked
    }

    /// Whether this owner takes part in a round. If not, it tells the leader why.
    pub(super) fn admits(&mut self, round: RoundId, cx: &mut Context<'_>) -> bool {
        if self.rejects_ballot(round, cx) {
            return false;
        }
        if let Some(why) = self.inability(cx) {
            self.refuse(round, why, cx.state);
            return false;
        }
        if self.lead.as_ref().is_some_and(|lead| lead.ballot() < round.ballot) {
            self.resign(None, cx);
        }
        round.ballot.record == cx.state.placement.version()
    }

    pub(super) fn refuse(&self, round: RoundId, why: ReplicaError, state: &mut NodeState) {
        self.reply(round, NOTHING, GroupMessage::Refused(why), state);
    }

    /// Promises to reject lower ballots, unless this owner has done so.
    pub(super) fn promise(&mut self, ballot: Ballot, state: &mut NodeState) {
        if ballot > self.promised || self.scope_batch.is_none() {
            self.promised = self.promised.max(ballot);
            self.store_promise(state);
        }
    }

    pub(super) fn on_prepare(&mut self, round: RoundId, cx: &mut Context<'_>) {
        // The leader gets no answer meanwhile, so it takes no higher ballot that would interrupt the settling.
        if self.is_current
            && cx.neighbours.is_unsettled
            && round.ballot.record == cx.state.placement.version()
        {
            self.waiting_prepare = self.waiting_prepare.max(Some(round));
            return;
        }
        if !self.admits(round, cx) {
            return;
        }
        self.promise(round.ballot, cx.state);
        if !self.is_current {
            // The successors' requests must still have time if that leader gives up.
            let timeout_ms = u64::from(cx.state.options.request_timeout_ms);
            self.settled_by_mono_ms = Some(cx.state.now.mono_ms + timeout_ms / 2);
        }
        assert!(
            self.promised == round.ballot || !cx.state.keeps(FenceRule::Promise),
            "an owner promises only the highest ballot that it has admitted"
        );
        let (voted, entry) = if cx.neighbours.served > self.voted.ballot {
            (RoundId { ballot: cx.neighbours.served, number: 0 }, None)
        } else {
            (self.voted, self.vote.as_ref().map(|vote| Arc::clone(&vote.entry)))
        };
        let promise = Promise { voted, entry, lost_before: cx.shared.ownership.lost_before };
        self.publish_last_entries(cx);
        if round.ballot.node != cx.state.own() {
            cx.state.outbox.pass_on_positions(cx.state.now.mono_ms);
        }
        // The promise also reveals the end of the former groups' votes.
        let after = if self.is_alone() { self.batch } else { cx.state.store.last_batch() };
        self.reply(round, after, GroupMessage::Promise(promise), cx.state);
    }

    pub(super) fn on_confirm(&mut self, round: RoundId, cx: &mut Context<'_>) {
        if self.admits(round, cx) {
            self.reply(round, NOTHING, GroupMessage::Accepted, cx.state);
        }
    }

    pub(super) fn cast_vote(&mut self, round: RoundId, vote: Option<Vote>, cx: &mut Context<'_>) {
        if cx.state.keeps(FenceRule::Promise) {
            assert!(round.ballot >= self.promised, "an owner never votes below its promise");
            assert!(
                round > self.voted,
                "an owner votes once in a round, and never in an earlier one"
            );
        }
        assert_eq!(
            round.ballot.record,
            cx.state.placement.version(),
            "an owner votes only under the record that it has adopted"
        );
        // The seal of a former group says nothing about the entries of its successors.
        let serves = round.ballot > self.served && (self.is_current || vote.is_some());
        self.replace_vote(round, vote, cx);
        if serves {
            (self.served, self.scope_batch) = (round.ballot, None);
        }
        self.store_vote(cx.state);
        self.reply(round, self.batch, GroupMessage::Accepted, cx.state);
    }

    /// Replaces the vote in memory.
    pub(super) fn replace_vote(
        &mut self,
        round: RoundId,
        mut vote: Option<Vote>,
        cx: &mut Context<'_>,
    ) {
        self.restart_reads(cx);
        if self.open_vote().is_some() {
            self.release_parts(cx.state);
            cx.state.store.ended_holds += 1;
        }
        if let Some(old) = self.vote.take().filter(|old| old.needs_repair()) {
            match vote.as_mut().filter(|new| new.entry == old.entry) {
                Some(new) => (new.may_be_acknowledged, new.serial) = (true, old.serial),
                None => self.repair_dropped(&old, cx),
            }
        }
        if let Some(vote) = &vote {
            cx.state
                .recall(self.id.namespace, vote.entry.writes.iter().map(|write| &write.key[..]));
            self.guard_parts(&vote.entry, cx.state);
            cx.shared.open.insert(self.id);
        } else {
            cx.shared.open.remove(&self.id);
        }
        (self.promised, self.voted, self.vote) =
            (self.promised.max(round.ballot), round, vote.map(Box::new));
        self.end_released_latches(cx.state);
    }
}
