//! Consistent namespaces. Each partition is a Multi-Paxos *group* of its owners, with one entry in flight.
//!
//! Any owner that has requests becomes the leader. It prepares once for all later indexes. It then runs all waiting
//! requests on its own copy, and proposes their effects as one entry. A batch of reads only has the ballot confirmed.
//! There are no elections or leases, and the cluster record says who the owners are. A leader sends heartbeats only while
//! it loads a large collection, so an idle group costs almost nothing.
//! [`moim_protocol::rule::Rule`] lists the rules that make this safe.
//!
//! Hints, read repair, Merkle trees and `stability` leave these namespaces alone. A deletion leaves no tombstone.
//!
//! | file | contents |
//! |---|---|
//! | `group`, `hard_state` | an owner's state for one group, and its durable part |
//! | `voters` | quorums, also while a partition moves and after a forced recovery |
//! | `learners` | choosing entries without the new owners, until they have copied the group |
//! | `acceptor` | voting, and applying chosen entries |
//! | `leader` | taking over a group, and the rounds of votes |
//! | `requests` | queueing, relaying and refusing requests, and reads with a token |
//! | `batch/` | running requests, and making an entry of their effects |
//! | `loading` | requests that wait for the elements of large collections |
//! | `log`, `watch` | the latest entries, and the watchers that read them |
//! | `catch_up`, `copy` | fetching missed entries, and copying all keys if no log reaches back |
//! | `archive`, `pacing` | the older entries of a large group on the leader's disk, and waiting for a slow disk |
//! | `garbage`, `postponed` | deleting the pages of large trims, and keeping deleted pages for this node's readers |
//! | `histories` | noticing that owners have applied different entries |
//! | `ownership` | loading the groups, and following the cluster record and this node's disk |
//! | `salvage` | keys that were salvaged from a damaged disk |
//! | `upkeep` | periodic work: comparing progress, expiry, and asking for entries |
//! | `shared` | the state that all groups share |
//! | `views` | counts of keys, and the status |

mod acceptor;
mod archive;
mod batch;
mod catch_up;
mod copy;
mod garbage;
mod group;
mod hard_state;
mod histories;
mod leader;
mod learners;
mod loading;
mod log;
mod ownership;
mod pacing;
mod postponed;
mod requests;
pub mod salvage;
mod shared;
mod upkeep;
mod views;
mod voters;
mod watch;

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::program::ScriptEngine;
use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_core::object::Collection;
use moim_protocol::api::{ListedPage, ReadId, ReplicaError};
use moim_protocol::consensus::GroupMessage;
use moim_protocol::message::OpId;
use moim_state::node_state::NodeState;

use self::group::Group;
use self::ownership::Ownership;
use self::requests::Relays;
use self::shared::{Context, Read, Shared};
use self::upkeep::Upkeep;

/// This node's part in all consistent groups.
#[derive(Debug, Default)]
pub struct Consensus {
    /// The groups that this node owns and that have been used.
    groups: BTreeMap<Place, Box<Group>>,
    shared: Shared,
    ownership: Ownership,
    relays: Relays,
    upkeep: Upkeep,
}

impl Consensus {
    /// Runs `work` on a group, unless this node does not own it or has not loaded its groups yet.
    fn with_group<R>(
        &mut self,
        place: Place,
        state: &mut NodeState,
        work: impl FnOnce(&mut Group, &mut Context<'_>) -> R,
    ) -> Option<R> {
        if !self.ownership.is_loaded()
            || state.halted.is_some()
            || !state.placement.owns_group(place)
        {
            return None;
        }
        let group = self.groups.entry(place).or_insert_with(|| Box::new(Group::new(place)));
        Some(work(group, &mut Context { shared: &mut self.shared, state }))
    }

    /// Handles a message from an owner of a group.
    pub fn on_message(
        &mut self,
        from: NodeId,
        place: Place,
        message: GroupMessage,
        state: &mut NodeState,
    ) {
        self.with_group(place, state, |group, cx| match message {
            GroupMessage::Prepare(round) => group.on_prepare(round, cx),
            GroupMessage::Promise(round, _, promise) => {
                group.compare_history(from, promise.applied, cx);
                if !promise.is_copying {
                    group.note_applied_by(from, promise.applied.index, cx.state);
                }
                group.on_promise(from, &round, promise, cx);
            }
            GroupMessage::Accept(round, chosen, entry) => {
                group.on_chosen(round.ballot, chosen, cx);
                if let Some(entry) = &entry {
                    group.compare_predecessor(from, entry, cx);
                }
                group.on_accept(round, entry, cx);
            }
            GroupMessage::Accepted(round, _) => group.on_accepted(from, &round, cx),
            GroupMessage::Reject(ballot, promised) => group.on_reject(ballot, promised, cx),
            GroupMessage::Chosen(ballot, index) => {
                group.on_chosen(ballot, index, cx);
                group.note_ahead(from, index, false, cx);
            }
            GroupMessage::Fetch(after) => {
                // A copy that is interrupted applies its last entry again.
                group.archive.note_need(from, after);
                group.on_fetch(from, after, cx);
            }
            GroupMessage::Entries(entries, applied) => {
                if let Some(first) = entries.first() {
                    group.compare_predecessor(from, first, cx);
                }
                group.on_entries(from, &entries, applied, cx);
            }
            GroupMessage::WantEntry(after) => {
                group.note_wanted_entry(from, after, cx.state);
                group.on_want(from, after, false, cx);
            }
            GroupMessage::WantSweep(applied) => group.on_want(from, applied, true, cx),
            GroupMessage::WantChunk(op, start) => group.on_want_chunk(from, op, &start, cx),
            GroupMessage::Chunk(op, chunk) => {
                if let Some(chunk) = &chunk {
                    group.compare_history(from, chunk.before, cx);
                }
                group.on_chunk(op, chunk, cx);
            }
        });
    }

    /// Whether one of the groups waits for this read from disk.
    pub fn awaits_read(&self, id: ReadId) -> bool {
        self.shared.reads.contains_key(&id)
    }

    /// Handles a key that was read for a batch.
    pub fn on_loaded(
        &mut self,
        id: ReadId,
        result: Result<Option<Bytes>, String>,
        state: &mut NodeState,
    ) {
        let Some(Read::Key(place, batch, key)) = self.shared.reads.remove(&id) else { return };
        state.stats.disk_reads_failed += u64::from(result.is_err());
        self.with_group(place, state, |group, cx| {
            if let Some(batch) = group.batch_mut(batch, cx) {
                batch.on_loaded(&key, result, cx.state);
            }
        });
    }

    /// Handles a page that was read from disk.
    pub fn on_listed(&mut self, id: ReadId, page: Option<ListedPage>, state: &mut NodeState) {
        state.stats.disk_reads_failed += u64::from(page.is_none());
        match self.shared.reads.remove(&id) {
            Some(Read::Groups) => self.on_groups_listed(page, state),
            Some(Read::Deadlines(place, batch)) => {
                self.with_group(place, state, |group, cx| {
                    if let Some(batch) = group.batch_mut(batch, cx) {
                        batch.on_deadlines(page, cx);
                    }
                });
            }
            Some(Read::Chunk(place, read)) => {
                self.with_group(place, state, |group, cx| group.send_chunk(&read, page, cx));
            }
            Some(Read::Archive(place, asker, generation)) => {
                self.with_group(place, state, |it, cx| {
                    it.send_archived(asker, generation, page, cx);
                });
            }
            Some(Read::Key(..)) | None => {}
        }
    }

    /// Whether a group waits for the elements that this operation loads.
    pub fn awaits_elements(&self, op: OpId) -> bool {
        self.shared.loads.contains_key(&op)
    }

    /// Handles the elements of a large collection that were loaded for a group.
    pub fn on_elements(
        &mut self,
        op: OpId,
        whole: Result<Collection, ReplicaError>,
        state: &mut NodeState,
    ) {
        let Some((place, keys, target)) = self.shared.loads.remove(&op) else { return };
        self.with_group(place, state, |group, cx| group.on_elements(op, &keys, &target, whole, cx));
    }

    /// Continues all groups that have work. Called at the end of a turn, so that a batch has all requests of the turn.
    /// Returns whether it has done anything.
    pub fn advance(&mut self, scripts: &mut dyn ScriptEngine, state: &mut NodeState) -> bool {
        if !self.ownership.is_used() || state.halted.is_some() {
            return false;
        }
        self.start_transfers(state);
        let mut has_advanced = !self.shared.paused.is_empty() && self.resume_paused(state);
        while let Some(place) = self.shared.next_ready(state) {
            has_advanced = true;
            self.with_group(place, state, |group, cx| {
                group.serve_local_reads(scripts, cx);
                group.lead(scripts, cx);
            });
        }
        self.shared.start_listings(state);
        self.trim_logs(state);
        has_advanced
    }

    /// Continues the groups that wait for an answer or for a time.
    pub fn on_tick(&mut self, state: &mut NodeState) {
        for place in self.shared.take_due() {
            self.with_group(place, state, |group, cx| {
                group.watch_lead(cx);
                group.watch_loads(cx);
                group.watch_parked(cx);
                group.watch_fetch(cx);
                group.watch_copy(cx);
                group.end_waits(cx);
            });
        }
    }

    /// Tells the other owners about the chosen entries that no later round has announced.
    pub fn on_notices_due(&mut self, state: &mut NodeState) {
        for place in std::mem::take(&mut self.shared.unannounced) {
            self.with_group(place, state, Group::announce_chosen);
        }
    }
}
