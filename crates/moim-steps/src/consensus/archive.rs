//! The entries of a large group that have left the log in memory, and that another owner still lacks.
//!
//! The log may cover only a second of heavy writing. Without the archive, a restart or a short stall would cost an owner a copy
//! of the whole group, and the copy would start again at its own first stall. So the leader writes those entries to its disk.
//! It keeps at most half of the group's size, because a copy is about as cheap beyond that. A restart deletes the archive.
//!
//! While an owner fetches from the archive, the leader logs only half as much as it supplies, so that the owner catches up.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_protocol::api::{DiskRoom, ListedPage};
use moim_protocol::consensus::{Entry, GroupMessage, Round};
use moim_protocol::keyspace;
use moim_state::node_state::NodeState;
use moim_storage::{Family, Write};

use super::catch_up::{ENTRIES_BYTES, first_entries};
use super::group::Group;
use super::postponed::{delete_marked, mark};
use super::shared::{Context, Read};
use super::voters::Voters;

/// The id of the archive's rows. The name of a row is the index of its entry.
const ID: [u8; 16] = keyspace::LOCAL_ROWS.to_be_bytes();

/// The first byte of every row. It tells compaction that the row is not an object.
const ROW_FORMAT: u8 = 0;

/// A full archive has this many segments.
const SEGMENTS: u64 = 8;

/// The most rounds whose late votes the leader recognises.
const ROUNDS_MAX: usize = 64;

/// One answer takes no further entry once it has this many bytes.
const ANSWER_BYTES: usize = 2 * ENTRIES_BYTES;

/// The leader slows down for this many milliseconds after it has supplied entries.
const FETCHING_MS: u64 = 2_000;

/// A batch then waits at most this part of the request timeout.
const DELAY_PART: u64 = 8;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Archive {
    /// Whether this owner has proposed the last entry that it knows of.
    pub(super) is_leading: bool,
    followers: Vec<Follower>,
    /// The round and the index of each proposal for which a vote is missing.
    rounds: VecDeque<(u64, u64)>,
    segments: VecDeque<Segment>,
    /// The bytes that the leader has logged beyond half of those that it has supplied.
    debt_bytes: u64,
    fetching_until_mono_ms: u64,
    proposed_mono_ms: u64,
}

#[derive(Debug)]
struct Follower {
    node: NodeId,
    /// The owner may need the entries from this index on.
    needs: u64,
    /// Whether the archive has dropped one of those entries.
    has_gap: bool,
}

impl Follower {
    /// An owner with a gap needs entries again once it is back, because its copy applies them.
    fn lacks(&self, index: u64, state: &NodeState) -> bool {
        self.needs <= index && (!self.has_gap || state.can_ask(self.node))
    }
}

/// Consecutive entries that are deleted together.
#[derive(Debug)]
struct Segment {
    indexes: Range<u64>,
    bytes: u64,
}

fn key_of(place: Place, index: u64) -> Bytes {
    keyspace::group_row(place, &[&ID[..], &index.to_be_bytes()].concat())
}

impl Archive {
    pub(super) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// Starts a ballot with these owners.
    pub(super) fn begin_ballot(&mut self, voters: &Voters, own: NodeId) {
        self.rounds.clear();
        self.keep_followers(voters);
        for node in voters.all().filter(|&node| node != own) {
            if self.followers.iter().all(|it| it.node != node) {
                self.followers.push(Follower { node, needs: 0, has_gap: false });
            }
        }
    }

    fn keep_followers(&mut self, voters: &Voters) {
        self.followers.retain(|it| voters.all().any(|node| node == it.node));
    }

    pub(super) fn note_proposal(&mut self, round: u64, entry: &Entry, now_ms: u64) {
        while let Some(&(_, index)) = self.rounds.front()
            && (self.rounds.len() >= ROUNDS_MAX
                || self.followers.iter().all(|it| it.needs >= index))
        {
            self.rounds.pop_front();
        }
        self.rounds.push_back((round, entry.state.index));
        (self.is_leading, self.proposed_mono_ms) = (true, now_ms);
        let is_fetching = now_ms < self.fetching_until_mono_ms;
        self.debt_bytes =
            if is_fetching { self.debt_bytes + entry.encoded().len() as u64 } else { 0 };
    }

    /// Notes a vote under the current ballot. The voter fetches that entry again if it does not learn that it was chosen.
    pub(super) fn note_vote(&mut self, from: NodeId, round: &Round) {
        if let Some(&(_, index)) = self.rounds.iter().rfind(|it| it.0 == round.number) {
            self.note_need(from, index);
        }
    }

    /// Notes that an owner needs no entry before this index.
    pub(super) fn note_need(&mut self, node: NodeId, needs: u64) {
        if let Some(follower) = self.followers.iter_mut().find(|it| it.node == node) {
            *follower = Follower { node, needs, has_gap: false };
        }
    }

    /// Whether the next batch must wait for an owner that fetches from the archive.
    pub(super) fn delays_batch(&self, state: &NodeState) -> bool {
        let until_ms =
            self.proposed_mono_ms + u64::from(state.options.request_timeout_ms) / DELAY_PART;
        self.debt_bytes > state.options.pages.turn_bytes
            && state.now.mono_ms < until_ms.min(self.fetching_until_mono_ms)
    }

    fn is_needed(&self, index: u64, state: &NodeState) -> bool {
        self.followers.iter().any(|it| it.lacks(index, state))
    }

    fn push(&mut self, place: Place, entry: &Entry, bytes_max: u64, state: &mut NodeState) {
        if self.is_empty() {
            mark(place, &ID, state);
        }
        let (index, value) =
            (entry.state.index, Bytes::from([&[ROW_FORMAT], &entry.encoded()[..]].concat()));
        let bytes = value.len() as u64;
        match self.segments.back_mut() {
            Some(last) if last.indexes.end == index && last.bytes < bytes_max / SEGMENTS => {
                (last.indexes.end, last.bytes) = (index + 1, last.bytes + bytes);
            }
            _ => self.segments.push_back(Segment { indexes: index..index + 1, bytes }),
        }
        state.store.write(Write::Put { family: Family::Data, key: key_of(place, index), value });
    }

    /// Deletes the oldest segments while no owner needs them, or while the archive has more than `bytes_max`.
    pub(super) fn trim(&mut self, place: Place, bytes_max: u64, state: &mut NodeState) {
        let (mut bytes, mut end) = (self.segments.iter().map(|it| it.bytes).sum::<u64>(), None);
        while let Some(first) = self.segments.front()
            && (bytes > bytes_max || !self.is_needed(first.indexes.end - 1, state))
        {
            (bytes, end) = (bytes - first.bytes, Some(first.indexes.end));
            self.segments.pop_front();
        }
        let Some(end) = end else { return };
        for follower in &mut self.followers {
            follower.has_gap |= follower.needs < end;
        }
        if self.is_empty() {
            delete_marked(&keyspace::group_marker(place, &ID), state);
        } else {
            let (from, to) = (key_of(place, 0), key_of(place, end));
            state.store.write(Write::DeleteRange { family: Family::Data, from, to });
        }
    }
}

impl Group {
    fn archive_bytes_max(&self, state: &NodeState) -> u64 {
        let is_allowed = state.disk_room == DiskRoom::Enough && self.is_large(state);
        if is_allowed { self.stored_bytes(state) / 2 } else { 0 }
    }

    /// Archives the entries up to `index` that the log is about to drop, if an owner lacks them.
    pub(super) fn archive_entries(&mut self, index: u64, state: &mut NodeState) {
        if !self.archive.is_leading || !self.archive.is_needed(index, state) || !self.has_keys() {
            return;
        }
        // The last entry stays in the log.
        let (bytes_max, end) = (self.archive_bytes_max(state), self.applied().min(index + 1));
        for entry in self.log.entries().take_while(|it| it.state.index < end && bytes_max > 0) {
            if self.archive.is_needed(entry.state.index, state) {
                self.archive.push(self.place, entry, bytes_max, state);
            }
        }
    }

    pub(super) fn trim_archive(&mut self, state: &mut NodeState) {
        self.archive.keep_followers(&self.voters(state));
        self.archive.trim(self.place, self.archive_bytes_max(state), state);
    }

    /// Starts to read the entries after an index for another owner. Returns false if the archive does not have them.
    pub(super) fn read_archive(&mut self, asker: NodeId, after: u64, cx: &mut Context<'_>) -> bool {
        let (place, first) = (self.place, after + 1);
        let segment = self.archive.segments.iter().find(|it| it.indexes.contains(&first));
        let Some(Segment { indexes, bytes }) = segment.filter(|_| self.has_keys()) else {
            return false;
        };
        let is_same = |read: &Read| matches!(read, Read::Archive(at, node, _) if (*at, *node) == (place, asker));
        if !cx.shared.reads.values().any(is_same) {
            let limit = (ANSWER_BYTES as u64 * (indexes.end - indexes.start)).div_ceil(*bytes);
            let (from, to) = (key_of(place, first), key_of(place, indexes.end));
            let (read, limit) =
                (Read::Archive(place, asker, self.generation), usize::try_from(limit));
            cx.shared.list(read, Family::Data, from, to, limit.unwrap_or(usize::MAX), cx.state);
        }
        true
    }

    /// Sends the entries that were read from the archive. After a failed read it sends none.
    pub(super) fn send_archived(
        &mut self,
        asker: NodeId,
        generation: u64,
        page: Option<ListedPage>,
        cx: &mut Context<'_>,
    ) {
        if generation != self.generation || !self.has_keys() {
            return;
        }
        let decode = |(_, row): (Bytes, Bytes)| {
            Entry::decode(row.slice_ref(row.strip_prefix(&[ROW_FORMAT])?)).ok().map(Arc::new)
        };
        let entries = first_entries(
            page.unwrap_or_default().entries.into_iter().map_while(decode),
            ANSWER_BYTES,
        );
        let bytes: u64 = entries.iter().map(|entry| entry.encoded().len() as u64).sum();
        self.archive.debt_bytes = self.archive.debt_bytes.saturating_sub(bytes / 2);
        self.archive.fetching_until_mono_ms = cx.state.now.mono_ms + FETCHING_MS;
        cx.send(asker, self.place, GroupMessage::Entries(entries, self.applied()));
        cx.shared.wake(self.place);
    }
}
