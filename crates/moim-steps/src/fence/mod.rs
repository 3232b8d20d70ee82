//! Fenced steps. The writes of a step enter the keys only after a majority of their owners has voted for them.
//!
//! A *fenced partition* is one partition of an available namespace. Any owner that gets a request takes the partition over
//! with a Paxos ballot, and then has one *entry* in flight. An entry has the writes and replies of some steps:
//!
//! 1. The owners *vote* for it. A vote is durable, but no read or repair can see its objects.
//! 2. Once a majority has voted, the entry is *chosen*. The owners join its objects into their keys, in one batch.
//! 3. Once a majority has stored them, the entry is *finished*. The clients get their replies, and the next entry begins.
//!
//! Every entry but the last is therefore in the keys of a majority, where a quorum read finds it. A partition needs no log, and
//! a new leader only has to finish the last entry. An acknowledged write is an ordinary object on W owners (INV-5), so
//! repair, refills, listings and backups need not know about votes. [`moim_protocol::rule::FenceRule`] lists the rules.
//!
//! | file | contents |
//! |---|---|
//! | `partition`, `hard_state` | an owner's state for one partition, and its durable part |
//! | `table` | finding a partition by its place |
//! | `acceptor` | promising, voting, and storing chosen entries |
//! | `held_reads` | reads that wait for a vote on their key |
//! | `settling` | having a vote finished whose leader is gone |
//! | `attempts` | admitting requests at the leader, and answering them |
//! | `takeover` | becoming the leader, and choosing the entry to finish |
//! | `leader` | the rounds of a leader |
//! | `stragglers` | owners that have not stored a finished entry |
//! | `recall` | finding out whether an earlier attempt of a request has run |
//! | `ownership` | following the cluster record and this node's disk |

mod acceptor;
mod attempts;
mod hard_state;
mod held_reads;
mod leader;
mod ownership;
mod partition;
mod recall;
mod settling;
mod stragglers;
mod table;
mod takeover;

use std::collections::{BTreeSet, VecDeque};

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_core::merkle::Place;

pub use self::attempts::Caller;
use moim_protocol::message::fence::{GroupMessage, RoundId};
use moim_state::turn::{Timer, Turn};

use self::ownership::Ownership;
use self::partition::FencedPartition;

/// The interval at which partitions that wait for something are looked at, in milliseconds.
const TICK_MS: u64 = 50;

/// This node's part in the partitions of all available namespaces.
#[derive(Debug, Default)]
pub struct Fence {
    /// The partitions that this node owns and that have been used.
    partitions: table::Partitions,
    shared: Shared,
    /// The partitions that wait for something. An idle partition is never looked at.
    watched: Vec<Place>,
    is_tick_set: bool,
}

/// The state that all partitions share.
#[derive(Debug, Default)]
struct Shared {
    ownership: Ownership,
    /// The partitions whose leaders may start a round at the end of the turn.
    ready: Vec<Place>,
    /// The partitions with a vote that reads must wait for.
    open: BTreeSet<Place>,
    held_reads: usize,
    /// When each remembered entry was stored, and its partition, oldest first.
    remembered: VecDeque<(u64, Place)>,
    remembered_bytes: u64,
    /// The finished rounds that the owners hear of at the end of the tick.
    notices: VecMap<NodeId, Vec<(Place, RoundId)>>,
}

/// Everything outside a partition that the partition works with.
struct Context<'a> {
    shared: &'a mut Shared,
    turn: &'a mut Turn,
}

impl Fence {
    /// Runs `work` on a partition, unless this node does not own it.
    fn with_partition<R>(
        &mut self,
        place: Place,
        turn: &mut Turn,
        work: impl FnOnce(&mut FencedPartition, &mut Context<'_>) -> R,
    ) -> Option<R> {
        let partition = match self.partitions.get_mut(&place) {
            _ if turn.halted.is_some() => return None,
            Some(partition) => partition,
            None if ownership::owns(place, turn) => {
                self.partitions.insert(FencedPartition::new(place, &self.shared.ownership, turn))
            }
            None => return None,
        };
        let promised = partition.promised;
        let result = work(partition, &mut Context { shared: &mut self.shared, turn });
        debug_assert!(partition.promised >= promised, "a promise never falls");
        partition.check_invariants(&self.shared);
        if !partition.is_watched && !partition.is_idle() {
            partition.is_watched = true;
            self.watched.push(place);
            if !std::mem::replace(&mut self.is_tick_set, true) {
                turn.timers.set(turn.now.mono_ms + TICK_MS, Timer::Fence);
            }
        }
        Some(result)
    }

    /// Handles a message from an owner of a partition.
    pub fn on_message(
        &mut self,
        from: NodeId,
        place: Place,
        round: RoundId,
        message: GroupMessage,
        turn: &mut Turn,
    ) {
        self.with_partition(place, turn, |partition, cx| match message {
            GroupMessage::Prepare => partition.on_prepare(round, cx),
            GroupMessage::Promise(promise) => partition.on_promise(from, round, promise, cx),
            GroupMessage::Confirm => partition.on_confirm(round, cx),
            GroupMessage::Accept(accept) => partition.on_accept(round, accept, cx),
            GroupMessage::Accepted => partition.on_accepted(from, round, cx),
            GroupMessage::Commit => partition.on_commit(round, cx),
            GroupMessage::Stored => partition.on_stored_by(from, round, cx),
            GroupMessage::Refused(why) => partition.on_refused(from, round, why, cx),
            GroupMessage::Outranked(promised) => partition.on_outranked(round.ballot, promised, cx),
            GroupMessage::Settle => partition.on_settle(from, round, cx),
            GroupMessage::CannotSettle => partition.on_cannot_settle(round),
            GroupMessage::Recall(id) => partition.on_recall(round, id, cx.turn),
            GroupMessage::Recalled(id, known) => partition.on_recalled(from, round, id, known, cx),
        });
    }

    /// Starts the rounds for the steps that have run. Called at the end of a turn, so that they share entries. Returns
    /// whether it has done anything.
    pub fn advance(&mut self, turn: &mut Turn) -> bool {
        let has_work = !self.shared.ready.is_empty();
        while let Some(place) = self.shared.ready.pop() {
            self.with_partition(place, turn, FencedPartition::start_round);
        }
        self.forget_old_replies(turn);
        has_work
    }

    pub fn on_tick(&mut self, turn: &mut Turn) {
        self.is_tick_set = false;
        self.watch_partitions(turn);
    }

    /// Continues the partitions that wait for an answer or for a time. Also called when a peer is lost.
    pub fn watch_partitions(&mut self, turn: &mut Turn) {
        for place in std::mem::take(&mut self.watched) {
            self.with_partition(place, turn, |partition, cx| {
                partition.is_watched = false;
                partition.watch_lead(cx);
                partition.watch_stragglers(cx.turn);
                partition.announce_finished(cx);
                partition.watch_vote(cx);
                partition.watch_reads(cx);
            });
        }
        self.shared.send_notices(turn);
    }

    fn busy_partitions(&self) -> impl Iterator<Item = &FencedPartition> {
        self.watched.iter().filter_map(|place| self.partitions.get(place))
    }

    /// When the oldest step began whose objects this node may still send or store.
    pub fn oldest(&self) -> Option<Hlc> {
        self.busy_partitions().filter_map(FencedPartition::oldest).min()
    }

    /// The number of votes whose entries this node has not stored.
    pub fn open_votes(&self) -> usize {
        self.shared.open.len()
    }
}
