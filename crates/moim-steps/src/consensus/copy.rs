//! Replaces an owner's keys by a copy, while the group goes on choosing entries.
//!
//! The owner marks the copy on disk, drops its keys, and keeps its votes. It then takes chunks from an owner that is
//! ahead. The chunks are read at different moments, so after each chunk it applies the entries up to that chunk's moment.
//! Entries only set and delete, so the result is the state after the last of them. The source's log therefore only has to
//! last for one chunk, however long the copy takes. Meanwhile the owner neither accepts entries nor leads.
//!
//! New rows can lie ahead of the copy, as at the end of a queue. So a large group takes twice as many bytes of chunks as of entries,
//! and reaches the end at any rate of writes. The leader's `archive` keeps the entries that it has not applied yet.
//!
//! A copy that is interrupted continues at its next chunk, with any source. It also does so after a
//! restart. It starts again only if no owner has the entries since its last chunk.
//!
//! A new copy first drops all pages of the group, even those that are still valid.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use moim_core::NodeId;
use moim_protocol::api::{ListedPage, ReadId};
use moim_protocol::consensus::{Chunk, Entry, GroupMessage, State};
use moim_protocol::keyspace;
use moim_protocol::membership::recoveries;
use moim_protocol::message::OpId;
use moim_protocol::mutations::{Mutation, PageMutation};
use moim_protocol::rule::Rule;
use moim_state::owners::Owners;
use moim_storage::{Family, Write};

use super::acceptor::put_object;
use super::group::Group;
use super::hard_state::{Copied, HardState};
use super::shared::{Context, Read};

/// A chunk is assumed to have this many bytes for each key.
const KEY_BYTES: u64 = 128;

/// A chunk of a large group's rows has this many times `catch_up_chunk_bytes`.
const LARGE_CHUNK_FACTOR: u64 = 4;

/// A question that has no answer after this many milliseconds goes to the next owner.
const ANSWER_MS: u64 = 1_000;

/// The time doubles, up to this many milliseconds, whenever no reachable owner has answered within it.
const ANSWER_MS_MAX: u64 = 32_000;

/// A copy gives up its slot after this many questions in a row have failed, or two for each owner if that is more. It
/// continues when an owner is heard from.
const FAILURES_MAX: usize = 8;

/// A copy pauses while this part of `unsynced_bytes_max` waits for the disk.
const UNSYNCED_PART: u64 = 4;

/// A copy that is wanted or in progress.
#[derive(Debug)]
pub(super) struct Copy {
    source: NodeId,
    phase: Phase,
    /// The last entry that this attempt has applied on top of the chunks.
    last: Option<Arc<Entry>>,
    /// The bytes of chunks to take before the next entries.
    owed_bytes: u64,
    failures: usize,
    /// Whether a question of this attempt has timed out. The late owner may have usable keys.
    has_timed_out: bool,
    /// The owners that have not answered the current question in time.
    late: Owners,
    /// The owners whose logs do not reach back to the last chunk.
    without_entries: Owners,
}

/// The state that outlives the attempts of a copy.
#[derive(Debug)]
pub(super) struct CopyProgress {
    pub(super) began_mono_ms: u64,
    /// When an attempt last got further than all earlier ones.
    pub(super) moved_mono_ms: u64,
    /// The end of the furthest chunk so far.
    furthest: Bytes,
    answer_ms: u64,
    /// The log of the dropped keys. It is kept until the first chunk shows whether the source has another history.
    pub(super) dropped: Vec<Arc<Entry>>,
}

impl CopyProgress {
    pub(super) fn new(now_ms: u64) -> Self {
        let (furthest, answer_ms) = (Bytes::new(), ANSWER_MS);
        Self {
            began_mono_ms: now_ms,
            moved_mono_ms: now_ms,
            furthest,
            answer_ms,
            dropped: Vec::new(),
        }
    }

    /// Records a chunk that ends before `next`.
    fn note_chunk(&mut self, next: Option<&Bytes>, now_ms: u64) {
        self.dropped = Vec::new();
        if let Some(next) = next.filter(|next| **next > self.furthest) {
            (self.furthest, self.moved_mono_ms) = (Bytes::copy_from_slice(next), now_ms);
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    /// The copy waits for a slot.
    Queued,
    /// The keys are dropped when the listings before this one have ended.
    Draining(ReadId),
    /// The next question is asked on the next tick.
    Paused,
    /// The copy waits for this chunk until this time.
    Chunk(OpId, u64),
    /// The copy waits for entries until this time.
    Entries(u64),
}

/// A chunk that is being read for another owner.
#[derive(Debug)]
pub(super) struct ChunkRead {
    asker: (NodeId, OpId),
    generation: u64,
    before: State,
    /// Where the next chunk starts if this one reaches the end of its range.
    then: Option<Bytes>,
    bytes_max: u64,
}

/// The owner that takes the copy.
impl Group {
    /// Queues a copy, unless one is in progress.
    pub(super) fn want_copy(&mut self, source: NodeId, is_urgent: bool, cx: &mut Context<'_>) {
        if self.abstains(cx.state) {
            return;
        }
        if self.copy.is_none() {
            self.refuse_all(cx);
            self.end_fetch(cx);
            self.early = None;
            let (late, without_entries) = (Owners::new(), Owners::new());
            let copy = Copy {
                source,
                phase: Phase::Queued,
                last: None,
                owed_bytes: 0,
                failures: 0,
                has_timed_out: false,
                late,
                without_entries,
            };
            self.copy = Some(Box::new(copy));
        }
        cx.shared.copies.request(self.place, is_urgent);
    }

    pub(super) fn start_copy(&mut self, cx: &mut Context<'_>) {
        let Some(copy) = &mut self.copy else { return cx.shared.copies.release(self.place) };
        self.copy_progress.get_or_insert_with(|| Box::new(CopyProgress::new(cx.state.now.mono_ms)));
        if let Some(copied) = &mut self.hard.copied {
            // The last entry is applied again, because the log must end with it.
            copied.until = copied.until.max(copied.replayed);
            copied.replayed = copied.replayed.min(copied.until.saturating_sub(1));
            self.log.clear(&mut cx.state.store.log_bytes);
            copy.phase = Phase::Paused;
        } else {
            copy.phase = Phase::Draining(cx.state.store.next_read());
        }
        self.watch_copy(cx);
    }

    /// Marks the copy on disk, and drops the keys and the log.
    pub(super) fn drop_keys(&mut self, cx: &mut Context<'_>) {
        let has_any = self.hard.is_copying || self.applied() > 0;
        if let Some(progress) = self.copy_progress.as_mut().filter(|_| !self.hard.is_copying) {
            progress.dropped = self.log.entries().cloned().collect();
        }
        if !cx.state.keeps(Rule::CopyKeepsVotes) {
            self.hard = HardState::default();
        }
        self.hard.is_copying = cx.state.keeps(Rule::MarkedCopy);
        self.hard.copied = None;
        self.clear_damage(cx.state);
        self.forget_rows(cx.state);
        self.hard.store(self.place, &mut cx.state.store);
        self.log.clear(&mut cx.state.store.log_bytes);
        self.generation = cx.shared.next_number();
        if has_any {
            cx.state.store.drop_places(BTreeSet::from([self.place]));
            // Later writes go into another batch, so that the removal does not cover them.
            cx.state.end_batch();
        }
    }

    pub(super) fn watch_copy(&mut self, cx: &mut Context<'_>) {
        let Some(copy) = &self.copy else { return };
        match copy.phase {
            Phase::Queued => return,
            Phase::Draining(id) if cx.state.is_listing_before(id) => {}
            // The source has failed while the copy was queued, so this owner's keys may be the last ones.
            Phase::Draining(_) if !self.hard.is_copying && !cx.state.can_ask(copy.source) => {
                self.copy_progress = None;
                return self.end_copy(cx);
            }
            Phase::Draining(_) => {
                self.drop_keys(cx);
                self.continue_copy(cx);
            }
            Phase::Paused => self.continue_copy(cx),
            Phase::Chunk(_, until_ms) | Phase::Entries(until_ms) => {
                if !cx.state.can_ask(copy.source) {
                    self.change_source(cx);
                } else if until_ms <= cx.state.now.mono_ms {
                    self.note_late_source(cx);
                }
            }
        }
        cx.tick(self.place);
    }

    /// Asks for whatever the copy needs next, or ends it.
    fn continue_copy(&mut self, cx: &mut Context<'_>) {
        let must_wait = self.abstains(cx.state) || self.waits_for_disk(UNSYNCED_PART, cx);
        let Some(copy) = &mut self.copy else { return };
        let answer_ms = self.copy_progress.as_ref().map_or(ANSWER_MS, |it| it.answer_ms);
        let (state, until_ms, copied) =
            (&cx.state, cx.state.now.mono_ms + answer_ms, self.hard.copied.as_ref());
        if must_wait
            || state.store.unsynced_bytes() > state.options.unsynced_bytes_max / UNSYNCED_PART
        {
            copy.phase = Phase::Paused;
        } else if copied
            .is_some_and(|it| recoveries(it.record) < recoveries(state.placement.version()))
        {
            // A forced recovery may have continued from an earlier entry.
            self.restart_copy(cx);
        } else if let Some(copied) = copied
            .filter(|it| it.replayed < it.until && (copy.owed_bytes == 0 || it.next.is_none()))
        {
            copy.phase = Phase::Entries(until_ms);
            cx.send(copy.source, self.place, GroupMessage::Fetch(copied.replayed));
        } else if let Some(next) = copied.map_or(Some(Bytes::new()), |it| it.next.clone()) {
            let op = cx.state.next_op();
            copy.phase = Phase::Chunk(op, until_ms);
            cx.send(copy.source, self.place, GroupMessage::WantChunk(op, next));
        } else if let Some(last) = copy.last.take() {
            self.end_copy(cx);
            (self.hard.is_copying, self.hard.copied, self.copy_progress) = (false, None, None);
            self.arrive_at(&last, cx);
            cx.state.stats.groups_copied += 1;
        }
    }

    /// Gives up the copy's slot. Its position stays.
    pub(super) fn end_copy(&mut self, cx: &mut Context<'_>) {
        self.copy = None;
        cx.shared.copies.release(self.place);
    }

    /// Discards the chunks so far, and queues a new copy.
    fn restart_copy(&mut self, cx: &mut Context<'_>) {
        let Some(source) = self.copy.as_ref().map(|copy| copy.source) else { return };
        self.hard.copied = None;
        self.end_copy(cx);
        self.want_copy(source, true, cx);
    }

    /// Asks the next owner. If all have been too slow, they get more time.
    fn note_late_source(&mut self, cx: &mut Context<'_>) {
        let others = self.voters(cx.state).reachable_others(cx.state);
        if let (Some(copy), Some(progress)) = (&mut self.copy, &mut self.copy_progress) {
            // The owners are asked in turn. If one is late again, the others were late too or had no keys.
            let is_repeated = copy.late.contains(&copy.source);
            copy.late.push(copy.source);
            copy.has_timed_out = true;
            if is_repeated || copy.late.len() >= others.len() {
                copy.late.clear();
                progress.answer_ms = (2 * progress.answer_ms).min(ANSWER_MS_MAX);
            }
        }
        self.change_source(cx);
    }

    /// Stores the position of the copy with the chunks or entries that have just been written, and asks for more.
    fn advance_copy(&mut self, copied: Copied, cx: &mut Context<'_>) {
        if let Some(copy) = &mut self.copy {
            (copy.failures, copy.late, copy.without_entries) = (0, Owners::new(), Owners::new());
        }
        self.hard.copied = Some(copied);
        self.hard.store(self.place, &mut cx.state.store);
        self.continue_copy(cx);
    }

    fn change_source(&mut self, cx: &mut Context<'_>) {
        let others = self.voters(cx.state).reachable_others(cx.state);
        let Some(copy) = &mut self.copy else { return };
        copy.failures += 1;
        let after = others.iter().position(|&owner| owner == copy.source).map_or(0, |at| at + 1);
        match others.get(after).or_else(|| others.first()) {
            Some(&source) if copy.failures < FAILURES_MAX.max(2 * others.len()) => {
                (copy.source, copy.phase) = (source, Phase::Paused);
                cx.tick(self.place);
            }
            _ => {
                let have_all_answered = !copy.has_timed_out
                    && self.voters(cx.state).all().all(|it| cx.state.can_ask(it));
                self.end_copy(cx);
                if have_all_answered && self.hard.copied.is_none() && self.hard.damaged.is_none() {
                    self.abandon_copy(cx);
                }
            }
        }
    }

    /// Empties a group for which no other owner has usable keys, so that a forced recovery can reopen it. The first entry
    /// after a recovery continues from the best of all survivors, so an empty owner cannot hide their keys.
    pub(super) fn abandon_copy(&mut self, cx: &mut Context<'_>) {
        let HardState { promised, lost_until, applied, ref accepted, .. } = self.hard;
        let voted = accepted.as_ref().map_or(0, |(ballot, _)| ballot.record).max(applied.record);
        if recoveries(voted) < recoveries(cx.state.placement.version()) {
            self.drop_keys(cx);
            self.hard = HardState { promised, lost_until, ..HardState::default() };
            self.hard.store(self.place, &mut cx.state.store);
            self.copy_progress = None;
        }
    }

    pub(super) fn on_chunk(&mut self, op: OpId, chunk: Option<Chunk>, cx: &mut Context<'_>) {
        let is_awaited = |copy: &Copy| matches!(copy.phase, Phase::Chunk(it, _) if it == op);
        if !self.copy.as_deref().is_some_and(is_awaited) {
            return;
        }
        let (place, applied) = (self.place, self.hard.applied);
        let replayed = self.hard.copied.as_ref().map_or(0, |copied| copied.replayed);
        let has_accepted = self.hard.accepted.is_some();
        let is_own = |key: &Bytes| keyspace::group_ranges(place).iter().any(|it| it.contains(key));
        let is_usable = |chunk: &Chunk| {
            // The end of a copy discards the accepted entry, so the copy must include that entry's index.
            let (theirs, own) = (chunk.before.progress(), applied.progress());
            let is_later = theirs > own || (theirs == own && !has_accepted);
            let are_own = chunk.rows.iter().map(|(key, _)| key).chain(&chunk.next).all(is_own);
            is_later && are_own && chunk.before.index >= replayed.max(1)
        };
        let Some(chunk) = chunk.filter(is_usable) else { return self.change_source(cx) };
        if let Some(copy) = &mut self.copy {
            let bytes: usize = chunk.rows.iter().map(|(key, value)| key.len() + value.len()).sum();
            // A chunk can be empty, if the source has left out deleted rows.
            let bytes = cx.state.options.catch_up_chunk_bytes.max(bytes as u64);
            copy.owed_bytes = copy.owed_bytes.saturating_sub(bytes);
        }
        for (key, value) in chunk.rows {
            let key = Bytes::copy_from_slice(&key);
            if keyspace::place_of_row(&key).is_some() {
                let value = Bytes::copy_from_slice(&value);
                cx.state.store.write_group_row(Write::Put { family: Family::Data, key, value });
            } else {
                put_object(key, &value, cx.state);
            }
        }
        if let Some(progress) = &mut self.copy_progress {
            progress.note_chunk(chunk.next.as_ref(), cx.state.now.mono_ms);
        }
        // The entry of the first chunk is applied too, so that the log has a last entry.
        let (replayed, record) = (chunk.before.index - 1, cx.state.placement.version());
        let first = Copied { next: None, replayed, until: 0, record };
        let copied = self.hard.copied.take().unwrap_or(first);
        let until = copied.until.max(chunk.after).max(chunk.before.index);
        let next = chunk.next.as_deref().map(Bytes::copy_from_slice);
        self.advance_copy(Copied { next, until, ..copied }, cx);
    }

    /// Applies entries on top of the chunks. `index` is the one that their sender has applied.
    pub(super) fn replay(
        &mut self,
        from: NodeId,
        entries: &[Arc<Entry>],
        index: u64,
        cx: &mut Context<'_>,
    ) {
        let is_awaited =
            |copy: &&Copy| copy.source == from && matches!(copy.phase, Phase::Entries(_));
        let Some(copied) =
            self.copy.as_deref().filter(is_awaited).and_then(|_| self.hard.copied.clone())
        else {
            return;
        };
        let (start, mut last) = (copied.replayed, None);
        for (entry, next) in entries.iter().filter(|it| it.state.index > start).zip(start + 1..) {
            if entry.state.index != next {
                break;
            }
            if cx.state.keeps(Rule::Replay) {
                self.write_keys(entry, cx);
            } else {
                self.append(entry, cx);
            }
            last = Some(Arc::clone(entry));
        }
        let is_large = self.is_large(cx.state);
        let Some(copy) = &mut self.copy else { return };
        if let Some(last) = last {
            if is_large {
                copy.owed_bytes = entries.iter().map(|it| 2 * it.encoded().len() as u64).sum();
            }
            let replayed = copy.last.insert(last).state.index;
            self.advance_copy(Copied { replayed, ..copied }, cx);
        } else if entries.is_empty() {
            // The chunks are useless if an owner is ahead, and none has the entries since them. The owners are asked in turn,
            // so a second such answer from one owner means that all reachable ones have been asked.
            let is_ahead = index > start;
            let is_repeated = is_ahead && copy.without_entries.contains(&from);
            copy.without_entries.extend(is_ahead.then_some(from));
            if is_repeated && !self.waits_for_archive(cx.state) {
                self.restart_copy(cx);
            } else {
                self.change_source(cx);
            }
        }
    }
}

/// The owner that supplies the copy.
impl Group {
    pub(super) fn on_want_chunk(
        &mut self,
        from: NodeId,
        op: OpId,
        start: &Bytes,
        cx: &mut Context<'_>,
    ) {
        let [keys, mut rows] = keyspace::group_ranges(self.place);
        rows.end = keyspace::group_row(self.place, &keyspace::LOCAL_ROWS.to_be_bytes());
        let start = if start.is_empty() { &keys.start } else { start };
        let range = match () {
            () if !self.has_keys() || self.applied() == 0 => None,
            () if keys.contains(start) => Some((&keys.end, Some(rows.start.clone()))),
            () => rows.contains(start).then_some((&rows.end, None)),
        };
        let Some((end, then)) = range else {
            return cx.send(from, self.place, GroupMessage::Chunk(op, None));
        };
        let (generation, before) = (self.generation, self.hard.applied);
        let mut bytes_max = cx.state.options.catch_up_chunk_bytes;
        let mut limit = usize::try_from(bytes_max.div_ceil(KEY_BYTES)).unwrap_or(usize::MAX);
        if then.is_none() && self.is_large(cx.state) {
            // The pages of collections are far larger than keys, so most rows of a full listing would be read in vain.
            (bytes_max, limit) =
                (LARGE_CHUNK_FACTOR * bytes_max, self.chunk_rows.max(limit.div_ceil(16)));
        }
        let read = Read::Chunk(
            self.place,
            ChunkRead { asker: (from, op), generation, before, then, bytes_max },
        );
        cx.shared.list(read, Family::Data, start.clone(), end.clone(), limit, cx.state);
    }

    pub(super) fn send_chunk(
        &mut self,
        read: &ChunkRead,
        chunk: Option<ListedPage>,
        cx: &mut Context<'_>,
    ) {
        let is_same = self.has_keys() && self.generation == read.generation;
        let chunk = chunk.filter(|_| is_same && self.applied() >= read.before.index);
        let chunk = chunk.map(|ListedPage { entries: mut rows, more, .. }| {
            let (mut bytes, listed) = (0, rows.len());
            rows.retain(|(key, value)| {
                let fits = bytes < read.bytes_max;
                bytes += (key.len() + value.len()) as u64;
                fits
            });
            self.chunk_rows =
                if rows.len() < listed { rows.len() } else { listed + listed / 4 } + 1;
            let last = rows.last().filter(|_| more || rows.len() < listed);
            let next = last.map(|(key, _)| keyspace::after(key)).or_else(|| read.then.clone());
            if !cx.state.has_bug(Mutation::Pages(PageMutation::PostponedRowsCopied)) {
                rows.retain(|(key, _)| !self.postponed.contains(key));
            }
            Chunk { rows, next, before: read.before, after: self.applied() }
        });
        cx.send(read.asker.0, self.place, GroupMessage::Chunk(read.asker.1, chunk));
    }
}
