//! Fenced steps. The writes of a step enter the keys only after a majority of their owners has voted for them.
//!
//! A *group* is all partitions of an available namespace that have the same owners ([`moim_protocol::scope`]). Any owner
//! that gets a request takes the group over with a Paxos ballot, and then has one *entry* in flight. An entry has the writes
//! and replies of a step:
//!
//! 1. The owners *vote* for it. A vote is durable, but no read or repair can see its objects.
//! 2. Once a majority has voted, the entry is *chosen*. The owners join its objects into their keys, in one batch.
//! 3. Once a majority has stored them, the entry is *finished*.
//!
//! An owner's vote proves that the entry before is finished. So a group needs no log, and a new leader only has to finish the
//! last entry.
//!
//! With up to three owners, a step is *checked*. It runs on the leader's copies, and the other owners compare them with their
//! own when they vote. The leader votes last, so every vote rests on the copies of a majority. The clients get their replies
//! as soon as the entry is chosen. Until an owner has stored that entry, it holds back every request that could miss it.
//! Other steps read a majority first, and reply when their entry is finished. [`moim_protocol::rule::FenceRule`] lists the rules.
//!
//! | file | contents |
//! |---|---|
//! | `group`, `hard_state` | an owner's state for one group, and its durable part |
//! | `table`, `voters` | finding a group by its id, and the group's majorities |
//! | `acceptor` | promising and voting |
//! | `candidate` | checking a round before the owner agrees to it |
//! | `storing` | storing chosen entries, and ending votes |
//! | `held_reads` | reads that wait for a vote on their key |
//! | `barrier` | listings and refills that wait for votes |
//! | `parts` | votes that prepare the parts of wide steps |
//! | `read_latches` | ending the read latches of steps |
//! | `latching_reads` | repairing the latched keys of an entry that this owner may have skipped |
//! | `recovery` | holding keys after a restart or a dropped vote |
//! | `settling` | having a vote finished whose leader is gone |
//! | `attempts` | admitting requests at the leader, and answering them |
//! | `takeover` | becoming the leader, and choosing the entry to finish |
//! | `leader`, `round` | the rounds of a leader, and the state of one round |
//! | `omitted_values` | entries without the values that the owners have |
//! | `single_voter` | the shortcuts of a group with one owner |
//! | `failed_rounds` | rounds that get no majority |
//! | `unfinished` | finishing an entry whose clients have their replies |
//! | `stragglers` | owners that have not stored a finished entry |
//! | `other_regions` | queueing the entries of a regional group for the other data centres |
//! | `publications` | the order of published messages at a takeover |
//! | `recall`, `memory` | finding out whether an earlier attempt of a request has run |
//! | `ownership` | following the cluster record and this node's disk |
//! | `lost_votes` | finding out that the votes on a lost disk no longer matter |
//! | `overlaps` | groups that a ring change has divided or merged |

mod acceptor;
mod attempts;
mod barrier;
mod candidate;
mod failed_rounds;
mod group;
mod hard_state;
mod held_reads;
mod latching_reads;
mod leader;
mod lost_votes;
mod memory;
mod omitted_values;
mod other_regions;
mod overlaps;
mod ownership;
mod parts;
mod publications;
mod read_latches;
mod recall;
mod recovery;
mod round;
mod settling;
mod single_voter;
mod storing;
mod stragglers;
mod table;
mod takeover;
mod unfinished;
mod voters;

use std::collections::{BTreeMap, BTreeSet};

use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::consensus::{Ballot, RequestKey};
use moim_protocol::message::fence::{GroupMessage, GroupRef, RoundId};
use moim_protocol::route::Voting;
use moim_protocol::scope::{GroupId, Scope};
use moim_state::node_state::{NodeState, Timer};

pub use self::attempts::Caller;
use self::barrier::Barrier;
use self::group::FencedGroup;
use self::memory::Memory;
use self::overlaps::Neighbours;
use self::ownership::Ownership;
pub use self::read_latches::LatchingRead;

/// The interval at which groups that wait for something are looked at, in milliseconds.
const TICK_MS: u64 = 50;

/// This node's part in the groups of all available namespaces.
#[derive(Debug, Default)]
pub struct Fence {
    /// The groups in which this node owns a partition, and that have been used.
    groups: table::Groups,
    shared: Shared,
    /// The groups that wait for something. An idle group is never looked at.
    watched: Vec<GroupId>,
    tick_mono_ms: Option<u64>,
}

/// The state that all groups share.
#[derive(Debug, Default)]
struct Shared {
    ownership: Ownership,
    /// The highest round of a ballot that this node has seen. Its own ballots differ even between groups.
    highest_round: u64,
    /// The serial number of the last vote or recovery.
    last_serial: u64,
    renewal: failed_rounds::Renewal,
    /// The groups whose leaders may start a round at the end of the turn.
    ready: Vec<GroupId>,
    /// The groups with a vote that reads must wait for.
    open: BTreeSet<GroupId>,
    held_reads: usize,
    barrier: Barrier,
    memory: Memory,
    /// The requests that this node still answers although it has given up their ballot.
    completing: BTreeMap<RequestKey, (Ballot, Caller)>,
    /// The finished rounds that the owners hear of at the end of the tick.
    notices: VecMap<NodeId, Vec<(GroupId, RoundId)>>,
}

/// Everything outside a group that the group works with.
struct Context<'a> {
    shared: &'a mut Shared,
    state: &'a mut NodeState,
    neighbours: Neighbours,
}

impl Fence {
    /// Creates the state of a group, unless it exists or this node owns none of its partitions.
    fn open_group(&mut self, GroupRef { id, scope }: GroupRef, state: &NodeState) {
        if self.groups.get(id).is_some() {
            return;
        }
        let scope = match scope {
            Some(scope) => scope,
            None if id.is_single() => Scope::new(&[id.first]),
            None => state.placement.scope_of(id.place(), id.voting()),
        };
        if scope.id(id.namespace).with_voting(id.voting()) == id
            && ownership::owns_any(id, &scope, state)
        {
            self.groups.insert(FencedGroup::new(id, scope, state));
        }
    }

    /// Runs `work` on a group, if this node has its state.
    fn with_group<R>(
        &mut self,
        id: GroupId,
        state: &mut NodeState,
        work: impl FnOnce(&mut FencedGroup, &mut Context<'_>) -> R,
    ) -> Option<R> {
        state.halted.is_none().then_some(())?;
        let Some(mut group) = self.groups.get_mut(id) else {
            // A step or a check can latch keys after its group was removed. Nothing else would end
            // those latches.
            state.end_latches(id, |_| true);
            return None;
        };
        let (mut neighbours, is_alone) = (Neighbours::default(), group.is_alone());
        if !is_alone {
            neighbours = self.groups.neighbours_of(id, state);
            group = self.groups.get_mut(id)?;
        }
        let (promised, served, was_unsettled) =
            (group.promised, group.served, group.is_unsettled());
        let repairs = group.latching_reads.repairs;
        let mut cx = Context { shared: &mut self.shared, state, neighbours };
        let result = work(group, &mut cx);
        if group.latching_reads.repairs > repairs {
            group.watch_recoveries(&mut cx);
        }
        debug_assert!(group.promised >= promised, "a promise never falls");
        group.check_invariants(&self.shared);
        if !group.is_watched && !group.is_idle(state) {
            group.is_watched = true;
            self.watch(id, state);
        }
        if !is_alone {
            self.follow_overlaps(id, served, was_unsettled, state);
        }
        Some(result)
    }

    fn watch(&mut self, id: GroupId, state: &mut NodeState) {
        self.watched.push(id);
        if self.tick_mono_ms.is_none() {
            let at_ms = *self.tick_mono_ms.insert(state.now.mono_ms + TICK_MS);
            state.timers.set(at_ms, Timer::Fence);
        }
    }

    /// Handles a message from an owner of a group.
    pub fn on_message(
        &mut self,
        from: NodeId,
        group: GroupRef,
        round: RoundId,
        message: GroupMessage,
        state: &mut NodeState,
    ) {
        let id = group.id;
        self.open_group(group, state);
        self.with_group(id, state, |group, cx| match message {
            GroupMessage::Prepare => group.on_prepare(round, cx),
            GroupMessage::Promise(promise) => group.on_promise(from, round, promise, cx),
            GroupMessage::Confirm => group.on_confirm(round, cx),
            GroupMessage::Compare(previous, check) => group.on_compare(round, previous, check, cx),
            GroupMessage::Accept(accept) => group.on_accept(round, accept, cx),
            GroupMessage::Accepted => group.on_accepted(from, round, cx),
            GroupMessage::Differs(positions) => group.on_differs(from, round, &positions, cx),
            GroupMessage::LacksPrevious => group.on_lacks_previous(from, round, cx),
            GroupMessage::LacksValues => group.on_lacks_values(from, round, cx),
            GroupMessage::Commit => group.on_commit(round, cx),
            GroupMessage::Chosen(entry) => group.on_chosen(round, entry, cx),
            GroupMessage::Awaited => group.on_awaited(from, round, cx.state),
            GroupMessage::Stored => group.on_stored_by(from, round, cx),
            GroupMessage::Refused(why) => group.on_refused(from, round, why, cx),
            GroupMessage::Outranked(promised) => group.on_outranked(round.ballot, promised, cx),
            GroupMessage::Settle => group.on_settle(from, round, cx),
            GroupMessage::CannotSettle => group.on_cannot_settle(round),
            GroupMessage::Release => group.on_release(round, cx.state),
            GroupMessage::Unmark => group.on_unmark(from, round, cx),
            GroupMessage::Recall(id, age_ms) => group.on_recall(round, id, age_ms, cx),
            GroupMessage::Recalled(id, known) => group.on_recalled(from, round, id, known, cx),
        });
    }

    /// Starts the rounds for the steps that have run. Returns whether it has done anything.
    pub fn advance(&mut self, state: &mut NodeState) -> bool {
        let has_work = !self.shared.ready.is_empty();
        while let Some(id) = self.shared.ready.pop() {
            self.with_group(id, state, FencedGroup::advance_lead);
        }
        self.shared.memory.forget_old_replies(state);
        self.advance_barrier(state) || has_work
    }

    /// Handles the periodic timer, or the timer of a round that an owner has refused.
    pub fn on_tick(&mut self, state: &mut NodeState) {
        self.tick_mono_ms.take_if(|at_ms| *at_ms <= state.now.mono_ms);
        self.watch_groups(state);
    }

    /// Wakes the blocked clients if a deposed leader has had to put that off.
    pub fn send_deferred_wake_ups(&mut self, state: &mut NodeState) {
        self.shared.renewal.advance(state);
    }

    /// Continues the groups that wait for an answer or for a time. Also called when a peer is lost.
    pub fn watch_groups(&mut self, state: &mut NodeState) {
        for id in std::mem::take(&mut self.watched) {
            self.with_group(id, state, |group, cx| {
                group.is_watched = false;
                group.watch_lead(cx);
                group.watch_stragglers(cx.state);
                group.announce_finished(cx);
                group.watch_vote(cx);
                group.watch_recoveries(cx);
                group.watch_latches(cx);
                group.watch_reads(cx);
            });
        }
        self.shared.send_notices(state);
    }

    fn busy_groups(&self) -> impl Iterator<Item = &FencedGroup> {
        self.watched.iter().filter_map(|&id| self.groups.get(id))
    }

    /// When the oldest step began whose objects this node may still send or store.
    pub fn oldest(&self) -> Option<Hlc> {
        self.busy_groups().filter_map(FencedGroup::oldest).min()
    }

    /// Whether such a group has a request, a vote, or an owner that may lack its last entry.
    pub fn has_work_in(&self, is_such: impl Fn(NamespaceId, Voting) -> bool) -> bool {
        self.busy_groups().any(|group| {
            is_such(group.id.namespace, group.id.voting())
                && (group.oldest().is_some()
                    || group.lead.as_ref().is_some_and(|lead| !lead.is_idle()))
        })
    }

    /// The number of votes whose entries this node has not stored.
    pub fn open_votes(&self) -> usize {
        self.shared.open.len()
    }
}
