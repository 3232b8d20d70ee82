//! An owner's state for one group.

use std::collections::VecDeque;
use std::sync::Arc;

use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_protocol::api::{BatchId, DiskRoom};
use moim_protocol::consensus::{Entry, Round};
use moim_protocol::rule::Safeguard;
use moim_state::node_state::NodeState;
use moim_state::owners::Owners;

use super::archive::Archive;
use super::batch::Batch;
use super::catch_up::Lag;
use super::copy::{Copy, CopyProgress};
use super::garbage::Garbage;
use super::hard_state::HardState;
use super::leader::Lead;
use super::learners::Learners;
use super::loading::Loads;
use super::log::Log;
use super::postponed::Postponed;
use super::requests::Waiter;
use super::shared::Context;
use super::voters::Voters;

/// An owner's state for one group.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) place: Place,
    pub(super) hard: HardState,
    /// The batch with the first applied entry that was made under the record of the last one.
    pub(super) record_batch: BatchId,
    pub(super) log: Log,
    pub(super) archive: Archive,
    /// Whether the last entry is in the log only because the last entry always stays.
    pub(super) is_last_entry_old: bool,
    /// The leader of the last round that this owner has voted in, and the time of that vote.
    pub(super) served: Option<(NodeId, u64)>,
    /// An entry that this owner can accept once it has caught up, or once its disk has.
    pub(super) early: Option<(Round, Arc<Entry>)>,
    pub(super) lag: Option<Box<Lag>>,
    /// Since when no owner has supplied the next entry.
    pub(super) gap_mono_ms: Option<u64>,
    /// The number of rows that the next chunk for another owner's copy is likely to have, or 0 before the first.
    pub(super) chunk_rows: usize,
    pub(super) copy: Option<Box<Copy>>,
    /// How far the attempts to copy the keys have come, until one succeeds.
    pub(super) copy_progress: Option<Box<CopyProgress>>,
    pub(super) learners: Learners,
    /// Changes whenever the keys are dropped. A chunk that was read meanwhile is not sent.
    pub(super) generation: u64,
    pub(super) lead: Option<Box<Lead>>,
    /// The highest round of a ballot that this owner has seen.
    pub(super) round: u64,
    /// The requests that wait for the next batch.
    pub(super) queue: VecDeque<Waiter>,
    /// The requests that wait for the locks of wide steps.
    pub(super) parked: Vec<Waiter>,
    /// The keys that they need.
    pub(super) claimed: moim_commands::KeySet,
    pub(super) wants: Wants,
    pub(super) loads: Loads,
    pub(super) garbage: Garbage,
    pub(super) postponed: Postponed,
    /// The reads with a token that wait for the disk.
    pub(super) local: Option<Box<Batch>>,
    /// The watchers that wait for a write, each with the time at which it stops waiting.
    pub(super) watchers: Vec<(u64, Waiter)>,
    /// When this owner last asked for an entry, and how often it has asked since it last applied one.
    pub(super) asked: (u64, usize),
}

/// The work that owners have asked the leader for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Wants {
    /// An entry, even an empty one.
    pub(super) entry: bool,
    /// The deletion of expired keys.
    pub(super) sweep: bool,
}

impl Group {
    pub(super) fn new(place: Place) -> Self {
        Self {
            place,
            hard: HardState::default(),
            record_batch: BatchId::default(),
            log: Log::default(),
            archive: Archive::default(),
            is_last_entry_old: false,
            served: None,
            early: None,
            lag: None,
            gap_mono_ms: None,
            chunk_rows: 0,
            copy: None,
            copy_progress: None,
            learners: Learners::default(),
            generation: 0,
            lead: None,
            round: 0,
            queue: VecDeque::new(),
            parked: Vec::new(),
            claimed: moim_commands::KeySet::default(),
            wants: Wants::default(),
            loads: Loads::default(),
            garbage: Garbage::default(),
            postponed: Postponed::default(),
            local: None,
            watchers: Vec::new(),
            asked: (0, 0),
        }
    }

    pub(super) fn voters(&self, state: &NodeState) -> Voters {
        Voters::of(self.place, state)
    }

    pub(super) fn applied(&self) -> u64 {
        self.hard.applied.index
    }

    /// Whether the keys on this node are the result of the entries that it has applied.
    pub(super) fn has_keys(&self) -> bool {
        !self.hard.is_copying && self.copy.is_none()
    }

    /// Drops the state that describes the group's rows, because the caller deletes them.
    pub(super) fn forget_rows(&mut self, state: &mut NodeState) {
        self.garbage = Garbage::default();
        self.archive.trim(self.place, 0, state);
        self.postponed.clear(self.place, state);
    }

    /// Whether this owner leaves the group to the others, because its disk is full and theirs are not.
    pub(super) fn abstains(&self, state: &NodeState) -> bool {
        let has_room = |node| node != state.own() && state.can_ask(node) && !state.is_full(node);
        match state.disk_room {
            DiskRoom::Enough => false,
            DiskRoom::Low => self.voters(state).is_quorum(has_room),
            DiskRoom::Exhausted => true,
        }
    }

    /// The owners that this node can reach, in the order in which they should lead.
    pub(super) fn reachable_leaders(&self, state: &NodeState) -> Owners {
        let mut owners = self.voters(state).leaders(self.place.namespace, state);
        owners.retain(|owner| state.can_ask(*owner));
        owners
    }

    /// The leader that this owner has just served, if it is preferred to `rival` and still answers. Without this
    /// preference, two owners that are cut apart would depose each other with every request.
    pub(super) fn leader_before(&self, rival: NodeId, state: &NodeState) -> Option<NodeId> {
        let (leader, served_ms) = self.served.filter(|(leader, _)| *leader != rival)?;
        let is_recent = state.now.mono_ms < served_ms + u64::from(state.options.silence_ms);
        let is_active =
            is_recent && state.can_ask(leader) && (leader != state.own() || self.lead.is_some());
        let precedes = || {
            let leaders = self.voters(state).leaders(self.place.namespace, state);
            leaders.into_iter().find(|&it| it == leader || it == rival) == Some(leader)
        };
        (is_active && !Self::seems_stalled(leader, rival, state) && precedes()).then_some(leader)
    }

    /// Whether `rival` may replace a leader that has gone quiet. Only two nodes probe a leader before it is bypassed, so the
    /// other owners trust a rival that has a link to it.
    fn seems_stalled(leader: NodeId, rival: NodeId, state: &NodeState) -> bool {
        let quiet_since_ms = state.now.mono_ms.saturating_sub(state.probe_after_ms());
        let is_stalled = if rival == state.own() {
            state.is_late(leader)
        } else {
            state.peers.is_silent_since(leader, quiet_since_ms) && state.are_linked(rival, leader)
        };
        is_stalled && state.keeps(Safeguard::BypassInGroups)
    }

    /// The batch with this number, if it still exists. The group continues at the end of the turn.
    pub(super) fn batch_mut(&mut self, number: u64, cx: &mut Context<'_>) -> Option<&mut Batch> {
        cx.shared.wake(self.place);
        let of_leader = self.lead.as_mut().and_then(|lead| lead.batch_mut());
        of_leader.into_iter().chain(self.local.as_deref_mut()).find(|it| it.number() == number)
    }
}
