//! Makes an entry of a batch's effects, and does the rest of the batch's work when the entry is chosen.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use moim_commands::events::Class;
use moim_core::NamespaceId;
use moim_core::object::{Collection, Header, Location, Object};
use moim_protocol::api::Failure;
use moim_protocol::consensus::{Answer, Contents, Entry, LoggedKind, Reply, RowWrite, State};
use moim_protocol::keyspace;
use moim_protocol::pubsub::Publication;
use moim_protocol::rule::Safeguard;
use moim_protocol::wire::FRAME_BYTES_MAX;
use moim_state::node_state::NodeState;
use moim_state::pages;

use super::Batch;
use super::expiry::deadline_ms;
use super::keys::Key;
use crate::consensus::garbage::Garbage;
use crate::consensus::requests::Waiter;
use crate::consensus::shared::{Context, answer_after};

/// The size limit of an entry. It must fit into a frame.
pub(super) const ENTRY_BYTES_MAX: usize = FRAME_BYTES_MAX - (1 << 20);

/// The rows of a collection up to this length are deleted one by one. Deleting a range makes the engine flush sooner.
const DELETED_SINGLY_MAX: u64 = 1_024;

/// An entry that is being voted on, and everything that waits for the result.
#[derive(Debug, Default)]
pub(in crate::consensus) struct Proposal {
    /// `None` if the batch has only read, so that the round only confirms the ballot.
    pub(in crate::consensus) entry: Option<Arc<Entry>>,
    pub(in crate::consensus) answers: Vec<(Waiter, Answer)>,
    /// Whether the batch's sweep has left keys that are due.
    pub(in crate::consensus) has_more_expired: bool,
    namespace: Option<NamespaceId>,
    /// The large collections that the entry changes, by data key.
    large: Vec<(Bytes, Collection)>,
    messages: Vec<Publication>,
}

impl Batch {
    /// Adds the deletion of some garbage, if the batch makes an entry in any case.
    pub(in crate::consensus) fn collect_garbage(
        &mut self,
        garbage: &mut Garbage,
        state: &mut NodeState,
    ) {
        if self.needs_entry {
            let volumes = self.written_volumes();
            let changed = self.keys.values().filter(|slot| slot.is_changed);
            let written = changed.filter_map(|slot| slot.stored.as_ref()?.large()?.location());
            let is_converted =
                |id| self.rows.contains(&RowWrite::DeleteAll(id)) || volumes.contains(&id);
            let is_written = |id| written.clone().any(|it| it.rows == id) || is_converted(id);
            let rows = garbage.collect(self.place, is_written, state);
            self.rows.extend(rows);
        }
    }

    /// Ends the batch, whose entry names this version of the cluster record. Returns `None` if there is nothing to vote on.
    pub(in crate::consensus) fn propose(
        mut self,
        record: u64,
        cx: &mut Context<'_>,
    ) -> Option<Proposal> {
        if self.needs_entry && self.time == self.base.time {
            self.stamp(cx.state);
        }
        if self.time == self.base.time {
            // The votes bring new readings of the owners' clocks, which may show that the sweep is due after all.
            return (!self.answers.is_empty() || self.sweep.is_early)
                .then(|| Proposal { answers: self.answers, ..Proposal::default() });
        }
        let (mut contents, large) = self.contents(record, cx.state);
        let mut encoded = contents.encode();
        // A command is not refused for the size of its reply, which only a repeated request needs.
        if encoded.len() > ENTRY_BYTES_MAX
            && let Some((_, longest)) = contents.replies.iter_mut().max_by_key(|(_, it)| it.len())
        {
            longest.clear();
            encoded = contents.encode();
        }
        if encoded.len() > ENTRY_BYTES_MAX {
            // The batch was small before its last command.
            let (pair_bytes, limit_bytes) = (encoded.len() as u64, ENTRY_BYTES_MAX as u64);
            if let Some((last, _)) = self.answers.pop() {
                last.refuse(
                    Answer::Rejected(Failure::TooLarge { pair_bytes, limit_bytes }),
                    cx.state,
                );
            }
            self.into_waiters().for_each(|waiter| waiter.refuse(Answer::Refused, cx.state));
            return None;
        }
        let entry = Entry::decode(encoded).expect("a batch encodes only valid objects");
        let is_due = (1..=self.now_ms()).contains(&entry.state.next_deadline_ms);
        Some(Proposal {
            entry: Some(Arc::new(entry)),
            has_more_expired: is_due && self.sweep.has_run && !contents.changes.is_empty(),
            answers: self.answers,
            namespace: Some(self.place.namespace),
            large,
            messages: self.messages,
        })
    }

    /// The volumes of the changed collections.
    fn written_volumes(&self) -> BTreeSet<u128> {
        let changed = self.keys.values().filter(|slot| slot.is_changed);
        changed
            .filter_map(|slot| slot.header()?.large()?.base_version())
            .map(pages::id_of)
            .collect()
    }

    /// Returns the entry's contents, and the large collections that it changes.
    fn contents(&mut self, record: u64, state: &NodeState) -> (Contents, Vec<(Bytes, Collection)>) {
        let index = self.base.index + 1;
        let mut contents = Contents {
            state: State { index, time: self.time, record, ..self.base },
            before: self.base.time,
            changes: std::mem::take(&mut self.changes),
            replies: std::mem::take(&mut self.replies).into_iter().collect(),
            rows: std::mem::take(&mut self.rows),
            ..Contents::default()
        };
        let mut large = Vec::new();
        let volumes = self.written_volumes();
        for (key, slot) in self.keys.iter().filter(|(_, slot)| slot.is_changed) {
            let keys =
                contents.state.keys + State::count_of(key) * u64::from(slot.current.is_some());
            contents.state.keys =
                keys.saturating_sub(State::count_of(key) * u64::from(slot.stored.is_some()));
            let (old, new) =
                (slot.stored.as_ref().and_then(deadline_ms), slot.header().and_then(deadline_ms));
            if old != new {
                let name = |deadline_ms| keyspace::group_deadline_name(deadline_ms, key);
                contents.rows.extend(old.map(|old| RowWrite::Delete(name(old))));
                contents.rows.extend(new.map(|new| RowWrite::Put(name(new), Bytes::new())));
            }
            let paged = write_pages(slot, &mut contents.rows);
            let volume = paged.as_ref().and_then(Collection::base_version).map(pages::id_of);
            let rows = replace_rows(slot, &volumes, &mut contents.rows, state).or(volume);
            let Some(Header::Collection(collection)) = slot.header() else { continue };
            let stored = rows.map(|rows| {
                collection.to_stub(Location { node: state.own(), rows, is_paged: paged.is_some() })
            });
            large.extend(rows.map(|_| {
                (slot.target.data_key.clone(), paged.unwrap_or_else(|| collection.clone()))
            }));
            let stored = Object::Collection(stored.unwrap_or_else(|| collection.clone()));
            contents.collections.push((key.clone(), stored.encode()));
        }
        let unswept_ms = Some(self.base.next_deadline_ms).filter(|&deadline_ms| deadline_ms > 0);
        let swept = self.sweep.due.iter().filter_map(|key| self.keys.get(key));
        let known = self.keys.values().filter(|slot| slot.is_changed).chain(swept);
        let deadlines = known.filter_map(|slot| slot.header().and_then(deadline_ms));
        let rest_ms = if self.sweep.has_run { self.sweep.rest_ms } else { unswept_ms };
        let next_ms = deadlines.chain(rest_ms).min();
        contents.state.next_deadline_ms = next_ms.filter(|_| contents.state.keys > 0).unwrap_or(0);
        (contents, large)
    }
}

/// Adds the new pages of a key, if it is paged, and deletes some of its garbage. Returns the collection as pages.
fn write_pages(slot: &Key, writes: &mut Vec<RowWrite>) -> Option<Collection> {
    let (new, mut rows) = (slot.header()?.large()?, Vec::new());
    let (volume, base) = new.base_version().map(|it| (it.volume(), it.position()))?;
    // Each owner keeps the pages that its own readers need (see `postponed`).
    let collected =
        volume.collect(base.collected, base.number, 8 * pages::COLLECTED_ROWS, &mut rows);
    let paged = new.write_pages(collected, &mut rows);
    writes.extend(rows.into_iter().map(RowWrite::of_volume));
    Some(paged)
}

/// Adds the writes that turn the rows of a key's stored object into those of its current one. Returns the id of the rows if
/// the key now holds a large collection that is not paged. The `volumes` stay in use, perhaps by another key.
fn replace_rows(
    slot: &Key,
    volumes: &BTreeSet<u128>,
    writes: &mut Vec<RowWrite>,
    state: &NodeState,
) -> Option<u128> {
    let name = |id: u128, name: &[u8]| Bytes::from([&id.to_be_bytes(), name].concat());
    let old = slot.stored.as_ref().and_then(Header::large);
    let old_id = old
        .and_then(Collection::location)
        .map(|location| location.rows)
        .filter(|id| !volumes.contains(id));
    let elements = slot.elements.clone().or_else(|| state.store.large.find(old?.digest()));
    let elements = elements.filter(|it| {
        it.is_resident() && old.and_then(Collection::location).is_some_and(|it| !it.is_paged)
    });
    let new = slot.header().and_then(Header::large).filter(|it| !it.is_paged());
    if let (Some(id), Some(old), Some(new)) = (old_id, &elements, new)
        && let Some(changes) = new.rows_after(old, usize::MAX)
    {
        writes.extend(changes.removed.iter().map(|row| RowWrite::Delete(name(id, row))));
        writes.extend(
            changes.added.into_iter().map(|(row, value)| RowWrite::Put(name(id, &row), value)),
        );
        return Some(id);
    }
    match (old_id, elements.filter(|it| it.size().elements <= DELETED_SINGLY_MAX)) {
        (Some(id), Some(old)) => {
            writes
                .extend(old.rows(0, u64::MAX).iter().map(|row| RowWrite::Delete(name(id, &row.0))));
        }
        (Some(id), None) => writes.push(RowWrite::DeleteAll(id)),
        (None, _) => {}
    }
    let new = new?;
    let key_hash = moim_core::fingerprint(&slot.target.data_key);
    let id = u128::from(new.written().as_u64()) << u64::BITS | u128::from(key_hash);
    let rows = new.rows(0, u64::MAX).into_iter();
    writes.extend(rows.map(|(row, value)| RowWrite::Put(name(id, &row), value)));
    Some(id)
}

impl Proposal {
    /// The proposal of an entry that an earlier leader has made. That leader may have failed before it
    /// announced the entry's expiries.
    pub(in crate::consensus) fn recovered(
        entry: Arc<Entry>,
        namespace: NamespaceId,
        state: &NodeState,
    ) -> Self {
        let mut messages = Vec::new();
        if let Some(notifier) = state.notifier(namespace)
            && state.keeps(Safeguard::RecoveredExpiries)
        {
            for change in entry.changes.iter().filter(|it| it.kind == LoggedKind::Expired) {
                messages.extend(notifier.messages(Class::Expired, "expired", &change.key));
            }
        }
        Self { entry: Some(entry), messages, ..Self::default() }
    }

    /// Answers the requests, because the entry has been chosen and applied or the ballot has been confirmed.
    pub(in crate::consensus) fn finish(self, cx: &mut Context<'_>) {
        let state = &mut *cx.state;
        for (data_key, whole) in &self.large {
            state.store.large.keep_stored(data_key, whole);
        }
        if let Some((entry, namespace)) = self.entry.as_ref().zip(self.namespace) {
            let is_filled =
                |kind: &LoggedKind| !matches!(kind, LoggedKind::Deleted | LoggedKind::Expired);
            let filled = entry.changes.iter().filter(|change| is_filled(&change.kind));
            cx.shared.wake_ups.wake(namespace, filled.map(|change| &change.key), state);
        }
        state.outbox.publish(self.messages);
        for (waiter, mut answer) in self.answers {
            if let Answer::Done(_, Reply::Outcome(outcome)) = &mut answer {
                state.publish_ticketed(outcome);
            }
            if let Answer::Done(_, Reply::Current(_)) = answer {
                // A listing follows, and reads only the disk.
                let asker = (waiter.asker.node, waiter.asker.op);
                answer_after(state.store.last_batch(), asker, answer, state);
            } else {
                waiter.answer(answer, state);
            }
        }
    }

    /// Drops the proposal, and returns its requests in order. Its entry may still be chosen.
    pub(in crate::consensus) fn into_waiters(self) -> impl Iterator<Item = Waiter> {
        let waiters = self.answers.into_iter().map(|(waiter, _)| waiter);
        waiters.map(|waiter| Waiter { was_proposed: !waiter.is_read(), ..waiter })
    }
}
