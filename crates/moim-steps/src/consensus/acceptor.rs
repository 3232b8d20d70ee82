//! An owner's votes, and how it applies the entries that were chosen.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_core::object::{Header, Location, Object};
use moim_protocol::api::BatchId;
use moim_protocol::consensus::{Ballot, Entry, GroupMessage, LoggedKind, Promise, Round, RowWrite};
use moim_protocol::keyspace;
use moim_protocol::rule::Rule;
use moim_protocol::stored::StoredObject;
use moim_state::node_state::{NOTHING, NodeState, Timer};
use moim_storage::{Family, Write};

use super::group::Group;
use super::hard_state::store_entry;
use super::shared::{Context, DELAY_MS};

impl Group {
    /// Whether this owner takes part in a ballot. It rejects the ballot of an older record.
    fn may_vote(&mut self, ballot: Ballot, cx: &mut Context<'_>) -> bool {
        self.round = self.round.max(ballot.round);
        let version = cx.state.placement.version();
        if ballot.record < version && cx.state.keeps(Rule::SameRecord) {
            self.reject(ballot, cx);
            return false;
        }
        let is_named = cx.shared.is_disk_named || !cx.state.keeps(Rule::NamedDisk);
        ballot.record <= version && is_named && !cx.state.completeness.is_rejoining()
    }

    fn reject(&self, ballot: Ballot, cx: &mut Context<'_>) {
        cx.send(ballot.node, self.place, GroupMessage::Reject(ballot, self.hard.promised));
    }

    /// Stores the votes. Returns the batch that must be durable before one of them is sent.
    fn store_votes(&self, state: &mut NodeState) -> BatchId {
        let batch = self.hard.store(self.place, &mut state.store);
        if state.keeps(Rule::DurableVotes) { batch } else { NOTHING }
    }

    pub(super) fn on_prepare(&mut self, round: Round, cx: &mut Context<'_>) {
        let ballot = round.ballot;
        // A leader would wait for entries that only the damaged keys include.
        if !self.may_vote(ballot, cx) || self.keeps_damaged_keys() {
            return;
        }
        let is_new = ballot > self.hard.promised;
        if ballot < self.hard.promised
            || (is_new && self.leader_before(ballot.node, cx.state).is_some())
        {
            return self.reject(ballot, cx);
        }
        self.hard.promised = ballot;
        let promise = Promise {
            applied: self.hard.applied,
            accepted: self.hard.accepted.clone(),
            has_lost_votes: self.hard.lost_until > 0 && cx.state.keeps(Rule::LostVotes),
            is_copying: self.hard.is_copying,
        };
        let (batch, wall_ms) = (self.store_votes(cx.state), cx.state.now.wall_ms);
        cx.send_after(
            batch,
            ballot.node,
            self.place,
            GroupMessage::Promise(round, wall_ms, promise),
        );
        self.step_down_for(ballot, cx);
    }

    /// Accepts an entry, or confirms the ballot if there is none.
    pub(super) fn on_accept(
        &mut self,
        round: Round,
        entry: Option<Arc<Entry>>,
        cx: &mut Context<'_>,
    ) {
        let ballot = round.ballot;
        if !self.may_vote(ballot, cx) {
            return;
        }
        if ballot < self.hard.promised && (entry.is_none() || cx.state.keeps(Rule::Promise)) {
            return self.reject(ballot, cx);
        }
        self.served = Some((ballot.node, cx.state.now.mono_ms));
        self.archive.is_leading &= entry.is_none() || ballot.node == cx.state.own();
        self.step_down_for(ballot, cx);
        let batch = match entry {
            Some(entry) => self.accept(round, entry, cx),
            None => Some(NOTHING),
        };
        if let Some(batch) = batch {
            let vote = GroupMessage::Accepted(round, cx.state.now.wall_ms);
            cx.send_after(batch, ballot.node, self.place, vote);
        }
    }

    /// Stores an entry as accepted, if it is the next one. Returns the batch that the vote must wait for.
    fn accept(&mut self, round: Round, entry: Arc<Entry>, cx: &mut Context<'_>) -> Option<BatchId> {
        let (ballot, index) = (round.ballot, entry.state.index);
        if self.abstains(cx.state) {
            return None;
        }
        if self.has_keys() && index <= self.applied() {
            // The entry at this index is chosen, and the leader may not know it.
            self.on_fetch(ballot.node, index - 1, cx);
            return None;
        }
        if !self.has_keys() || (index > self.applied() + 1 && cx.state.keeps(Rule::InOrder)) {
            self.early = self.has_keys().then_some((round, entry));
            self.note_ahead(ballot.node, index - 1, true, cx);
            return None;
        }
        if index == self.applied() + 1 && entry.before != self.hard.applied.time {
            self.want_copy(ballot.node, true, cx);
            return None;
        }
        let is_known =
            |(held, it): &(Ballot, Arc<Entry>)| *held == ballot && it.state.index == index;
        if !self.hard.accepted.as_ref().is_some_and(is_known) {
            if self.waits_for_disk(1, cx) {
                self.early = Some((round, entry));
                return None;
            }
            store_entry(self.place, &entry, &mut cx.state.store);
        }
        self.hard.promised = self.hard.promised.max(ballot);
        self.hard.accepted = Some((ballot, entry));
        Some(self.store_votes(cx.state))
    }

    /// Accepts the entry that had to wait, if it is the next one now.
    pub(super) fn accept_early(&mut self, cx: &mut Context<'_>) {
        let applied = self.applied();
        if let Some((round, entry)) = self.early.take_if(|(_, it)| it.state.index <= applied + 1)
            && entry.state.index > applied
        {
            self.on_accept(round, Some(entry), cx);
        }
    }

    pub(super) fn on_chosen(&mut self, ballot: Ballot, index: u64, cx: &mut Context<'_>) {
        if let Some((held, entry)) = &self.hard.accepted
            && entry.state.index == index
            && (*held == ballot || !cx.state.keeps(Rule::SameBallot))
        {
            self.apply(&Arc::clone(entry), cx);
        }
    }

    /// Applies a chosen entry if it is the next one. No answer waits for these writes, so they join a later batch.
    pub(super) fn apply(&mut self, entry: &Arc<Entry>, cx: &mut Context<'_>) {
        if !self.has_keys() || entry.state.index != self.applied() + 1 {
            return;
        }
        let writes_before = cx.state.store.batch_len();
        if cx.state.keeps(Rule::OneBatch) {
            self.write_keys(entry, cx);
            self.arrive_at(entry, cx);
        } else {
            self.arrive_at(entry, cx);
            cx.state.end_batch();
            self.write_keys(entry, cx);
        }
        let until_ms = cx.state.now.mono_ms + DELAY_MS;
        if cx.state.store.allow_delay(writes_before, until_ms) {
            cx.state.timers.set(until_ms, Timer::Updates);
        }
        self.notify_watchers(entry, cx);
    }

    /// Writes an entry's keys and rows, and appends it to the log.
    pub(super) fn write_keys(&mut self, entry: &Arc<Entry>, cx: &mut Context<'_>) {
        let Place { partition, namespace } = self.place;
        let data_key = |key: &[u8]| keyspace::data_key(partition, namespace, key);
        for change in &entry.changes {
            match &change.kind {
                LoggedKind::String(object) => put_object(data_key(&change.key), object, cx.state),
                LoggedKind::Collection => {}
                LoggedKind::Deleted | LoggedKind::Expired => {
                    cx.state.store.overwrite(data_key(&change.key), None);
                    if !moim_core::hidden::is_unlisted(&change.key) {
                        cx.state.store.observed.stamp_deletion(change.stamp);
                    }
                }
            }
        }
        for (key, object) in &entry.collections {
            put_object(data_key(key), object, cx.state);
        }
        self.postponed.write_rows(self.place, &entry.rows, cx.state);
        self.append(entry, cx);
    }

    pub(super) fn append(&mut self, entry: &Arc<Entry>, cx: &mut Context<'_>) {
        self.log.push(Arc::clone(entry), &mut cx.state.store.log_bytes);
        self.gap_mono_ms = None;
        self.garbage.note(&entry.rows, cx.state.now.mono_ms);
        cx.shared.logged.push_back((cx.state.now.mono_ms, self.place, entry.state.index));
    }

    /// Records that an entry is the last one that was applied.
    pub(super) fn arrive_at(&mut self, entry: &Arc<Entry>, cx: &mut Context<'_>) {
        let is_stored = self.hard.accepted.take().is_some_and(|(_, it)| Arc::ptr_eq(&it, entry));
        if !is_stored {
            store_entry(self.place, entry, &mut cx.state.store);
        }
        let before = std::mem::replace(&mut self.hard.applied, entry.state);
        if entry.state.record >= self.hard.lost_until {
            self.hard.lost_until = 0;
        }
        let batch = self.hard.store(self.place, &mut cx.state.store);
        if before.record != entry.state.record {
            self.record_batch = batch;
        }
        (self.is_last_entry_old, self.asked.1) = (false, 0);
        cx.state.stats.entries_applied += 1;
        self.restart_local_reads(cx);
        if self.lead.is_some() {
            self.check_lead(cx);
        }
    }
}

/// Stores an encoded object in an allocation of its own.
pub(super) fn put_object(data_key: Bytes, object: &[u8], state: &mut NodeState) {
    let Ok(stored) = StoredObject::decode(Bytes::copy_from_slice(object)) else {
        state.stats.undecodable += 1;
        let value = Bytes::copy_from_slice(object);
        state.store.write(Write::Put { family: Family::Data, key: data_key, value });
        return;
    };
    let stored = with_holder(stored, state.own());
    state.store.overwrite(data_key, Some(stored));
}

/// Changes a stub to name `node` as the holder of its rows.
pub(super) fn with_holder(stored: StoredObject, node: NodeId) -> StoredObject {
    if let Some(stub) = stored.header.large()
        && let Some(location) = stub.location().filter(|location| location.node != node)
    {
        let stub = stub.to_stub(Location { node, ..location });
        let encoded = Object::Collection(stub.clone()).encode();
        return StoredObject { header: Header::Collection(stub), encoded };
    }
    stored
}

pub(super) fn row_write(place: Place, row: &RowWrite) -> Write {
    let family = Family::Data;
    match row {
        RowWrite::Put(name, value) => {
            let value = Bytes::copy_from_slice(value);
            Write::Put { family, key: keyspace::group_row(place, name), value }
        }
        RowWrite::Delete(name) => Write::Delete { family, key: keyspace::group_row(place, name) },
        RowWrite::DeleteAll(id) => {
            let (from, to) = keyspace::rows_range(&keyspace::group_row(place, &id.to_be_bytes()));
            Write::DeleteRange { family, from, to }
        }
    }
}
