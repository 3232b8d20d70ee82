//! The state that all groups of a node share: their timers, disk reads and budgets.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_protocol::api::{BatchId, Effect, ReadId};
use moim_protocol::consensus::{Answer, ConsensusMessage, GroupMessage};
use moim_protocol::message::{Message, OpId};
use moim_protocol::target::Target;
use moim_state::node_state::wake_ups::WakeUps;
use moim_state::node_state::{NOTHING, NodeState, Timer};
use moim_storage::Family;

use super::catch_up::Slots;
use super::copy::ChunkRead;
use super::histories::Divergences;
use super::loading::LoadedKeys;

/// The interval at which groups that wait for something are looked at, in milliseconds.
const TICK_MS: u64 = 25;

/// An applied entry may wait this many milliseconds for a batch and a round that it can join.
pub(super) const DELAY_MS: u64 = 2;

/// The processor time that the requests of all groups may take in one millisecond's turns, in nanoseconds.
const TURN_WORK_NS_MAX: u64 = 5_000_000;

/// The state that all groups share.
#[derive(Debug, Default)]
pub(super) struct Shared {
    /// Whether the cluster record names this node's disk, and the loss of any earlier votes has been marked.
    pub(super) is_disk_named: bool,
    /// The groups that can continue at the end of the turn, in order.
    ready: VecDeque<Place>,
    is_ready: BTreeSet<Place>,
    /// The groups to look at on the next tick.
    due: BTreeSet<Place>,
    /// Those of them that continue then.
    sleeping: BTreeSet<Place>,
    /// The groups that wait for the disk, each with the batch that was durable when it paused.
    pub(super) paused: SlabMap<Place, BatchId>,
    pub(super) unannounced: BTreeSet<Place>,
    pub(super) reads: SlabMap<ReadId, Read>,
    /// The listings that start when this batch is durable.
    listings: VecDeque<(BatchId, Effect)>,
    /// The large collections that are being loaded, each with its group and the keys that are loaded with it.
    pub(super) loads: SlabMap<OpId, (Place, LoadedKeys, Target)>,
    pub(super) fetches: Slots,
    pub(super) copies: Slots,
    /// The entries in all logs, oldest first: when each was applied, its group and its index.
    pub(super) logged: VecDeque<(u64, Place, u64)>,
    /// The group that converts a collection to pages holds a clone of this.
    pub(super) conversion_permit: Arc<()>,
    pub(super) divergences: Divergences,
    pub(super) wake_ups: WakeUps,
    /// The millisecond of the last turn, and the processor time that requests have taken in it.
    spent: (u64, u64),
    last_number: u64,
}

/// The purpose of a read from disk.
#[derive(Debug)]
pub(super) enum Read {
    /// The durable state of all groups.
    Groups,
    /// A key for the batch with this number.
    Key(Place, u64, Bytes),
    /// The earliest deadlines, for the batch with this number.
    Deadlines(Place, u64),
    /// A chunk for another owner's copy.
    Chunk(Place, ChunkRead),
    /// Archived entries for this owner. The number is the group's generation.
    Archive(Place, NodeId, u64),
}

/// Everything outside a group that the group works with.
pub(super) struct Context<'a> {
    pub(super) shared: &'a mut Shared,
    pub(super) state: &'a mut NodeState,
}

impl Shared {
    /// Returns a number that this run has not used.
    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Lets a group continue at the end of the turn.
    pub(super) fn wake(&mut self, place: Place) {
        if self.is_ready.insert(place) {
            self.ready.push_back(place);
        }
    }

    /// The next group that can continue. If the turn's time is spent, the groups wait for the next turn.
    pub(super) fn next_ready(&mut self, state: &mut NodeState) -> Option<Place> {
        if self.spent.0 != state.now.mono_ms {
            self.spent = (state.now.mono_ms, 0);
        }
        if self.is_spent() && !self.ready.is_empty() {
            state.timers.set(state.now.mono_ms + 1, Timer::Updates);
            return None;
        }
        let place = self.ready.pop_front()?;
        self.is_ready.remove(&place);
        Some(place)
    }

    pub(super) fn spend(&mut self, work_ns: u64) {
        self.spent.1 = self.spent.1.saturating_add(work_ns);
    }

    pub(super) fn is_spent(&self) -> bool {
        self.spent.1 >= TURN_WORK_NS_MAX
    }

    pub(super) fn take_due(&mut self) -> BTreeSet<Place> {
        for place in std::mem::take(&mut self.sleeping) {
            self.wake(place);
        }
        std::mem::take(&mut self.due)
    }

    /// Reads a page that contains every write so far.
    pub(super) fn list(
        &mut self,
        read: Read,
        family: Family,
        from: Bytes,
        to: Bytes,
        limit: usize,
        state: &mut NodeState,
    ) {
        let id = state.store.next_read();
        self.reads.insert(id, read);
        let effect = Effect::List { id, family, from, to, limit };
        self.listings.push_back((state.store.last_batch(), effect));
    }

    pub(super) fn start_listings(&mut self, state: &mut NodeState) {
        let durable = state.durable();
        while let Some((_, effect)) = self.listings.pop_front_if(|(batch, _)| *batch <= durable) {
            state.effects.push(effect);
        }
    }
}

impl Context<'_> {
    /// Has a group looked at on the next tick.
    pub(super) fn tick(&mut self, place: Place) {
        if self.shared.due.is_empty() {
            self.state.timers.set(self.state.now.mono_ms + TICK_MS, Timer::Groups);
        }
        self.shared.due.insert(place);
    }

    /// Lets a group continue on the next tick.
    pub(super) fn wake_on_tick(&mut self, place: Place) {
        self.shared.sleeping.insert(place);
        self.tick(place);
    }

    /// Sends a message that does not depend on this node's disk.
    pub(super) fn send(&mut self, to: NodeId, place: Place, message: GroupMessage) {
        self.send_after(NOTHING, to, place, message);
    }

    /// Sends a message once a batch is durable.
    pub(super) fn send_after(
        &mut self,
        batch: BatchId,
        to: NodeId,
        place: Place,
        message: GroupMessage,
    ) {
        let message = ConsensusMessage::Group(place, message);
        self.state.send(to, batch, Message::Consensus(Box::new(message)));
    }
}

/// Answers an attempt once a batch is durable.
pub(super) fn answer_after(
    batch: BatchId,
    (to, op): (NodeId, OpId),
    answer: Answer,
    state: &mut NodeState,
) {
    state.send(to, batch, Message::Consensus(Box::new(ConsensusMessage::Answer(op, answer))));
}
