//! The last stage of an exchange on the asking side: comparing chunks of entries, to find the
//! objects that differ.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::merkle::{Place, Slice, entry_hash};
use moim_protocol::api::ListedPage;
use moim_protocol::exchange::{ChunkOfEntries, ExchangeQuestion, last_whole_hash};
use moim_protocol::keyspace;
use moim_protocol::summary::Summary;

use super::asking::Asking;
use super::exchange::Step;
use super::objects::ObjectTransfer;
use super::reads::{Purpose, bytes_of};
use super::{CHUNK_BYTES, CHUNK_ENTRIES_MAX};

/// A chunk lists one entry for this many of its bytes, so that its question shrinks with it.
const CHUNK_BYTES_PER_ENTRY: u64 = 32;

/// A contiguous range of key hashes in one tree where the two replicas differ.
#[derive(Clone, Debug)]
pub(super) struct HashRange {
    pub(super) place: Place,
    slices: Vec<Slice>,
    from_hash: u32,
    /// The exclusive end, or `None` if the range extends to the end of the tree.
    below: Option<u32>,
}

impl HashRange {
    /// Returns the range of all keys in a tree.
    pub(super) fn of_tree(place: Place, slices: Vec<Slice>) -> Self {
        Self { place, slices, from_hash: 0, below: None }
    }

    /// Returns the range of keys whose hashes start with the four bits of `group`.
    pub(super) fn of_group(place: Place, group: u8, slices: Vec<Slice>) -> Self {
        let from_hash = u32::from(group & 0x0f) << 28;
        Self { place, slices, from_hash, below: from_hash.checked_add(1 << 28) }
    }

    /// Returns the ranges for the non-expiring leaves whose bits are set in `leaves`. Adjacent leaves share a range.
    pub(super) fn of_leaves(place: Place, group: u8, leaves: u16) -> Vec<Self> {
        let mut ranges: Vec<Self> = Vec::new();
        for leaf in (0..16_u32).filter(|leaf| leaves & (1 << leaf) != 0) {
            let from_hash = (u32::from(group & 0x0f) << 28) | (leaf << 24);
            let below = from_hash.checked_add(1 << 24);
            match ranges.last_mut() {
                Some(run) if run.below == Some(from_hash) => run.below = below,
                _ => ranges.push(Self { place, slices: vec![Slice::NEVER], from_hash, below }),
            }
        }
        ranges
    }
}

/// A chunk of entries that is being reconciled.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    /// The chunk covers the hashes below this one, or the whole range if `None`.
    end: Option<u32>,
    /// This node's entries. After the peer's answer, only those that must be sent remain.
    entries: Vec<ChunkEntry>,
}

/// A version that a tree counts.
#[derive(Debug)]
pub(super) struct ChunkEntry {
    pub(super) sum: u64,
    pub(super) key_hash: u32,
    key: Bytes,
    pub(super) persisted: Bytes,
    pub(super) object_bytes: u64,
    /// The encoded object, if its summary contains it.
    pub(super) whole: Option<Bytes>,
}

/// About one chunk of objects that the peer lacks.
#[derive(Clone, Debug)]
pub(super) struct Push {
    pub(super) place: Place,
    persisted_keys: Vec<Bytes>,
    pub(super) bytes: u64,
    /// Whether no earlier exchange has compared these keys.
    pub(super) is_new: bool,
}

/// Returns the persisted keys of a tree whose hashes are in a range.
pub(super) fn key_range(place: Place, from_hash: u32, below: Option<u32>) -> (Bytes, Bytes) {
    let from = |hash| keyspace::data_range(place.partition, place.namespace, hash);
    let (start, tree_end) = from(from_hash);
    (start, below.map_or(tree_end, |below| from(below).0))
}

/// Returns the entries in a page of summaries that belong to `slices`, and the hash below which the
/// page is complete.
pub(super) fn entries_of(
    page: ListedPage,
    place: Place,
    slices: &[Slice],
) -> (Vec<ChunkEntry>, Option<u32>) {
    let mut entries = Vec::new();
    let mut hashes = Vec::with_capacity(page.entries.len());
    for (persisted, encoded) in page.entries {
        let Some((_, key_hash, key)) = keyspace::split_data_key(&persisted) else { continue };
        hashes.push((key_hash, ()));
        // Treat an undecodable object as missing. Reads of the key report the error.
        let Ok(summary) = Summary::decode(encoded) else { continue };
        let counts = summary.version_headers().filter(|version| version.value().is_some());
        for version in counts.filter(|version| slices.contains(&Slice::of(version))) {
            entries.push(ChunkEntry {
                sum: entry_hash(place.namespace, &key, version.stamp()),
                key_hash,
                key: key.clone(),
                persisted: persisted.clone(),
                object_bytes: summary.object_bytes,
                whole: summary.whole.clone(),
            });
        }
    }
    let end = if page.more { last_whole_hash(&hashes) } else { None };
    entries.retain(|entry| end.is_none_or(|end| entry.key_hash < end));
    (entries, end)
}

impl Asking<'_> {
    pub(super) fn read_range(&mut self, task: u64, range: &HashRange) {
        let keys = key_range(range.place, range.from_hash, range.below);
        let entries = usize::try_from(self.exchange.window.chunk_bytes() / CHUNK_BYTES_PER_ENTRY);
        let entries = entries.unwrap_or(usize::MAX).min(CHUNK_ENTRIES_MAX);
        let purpose = Purpose::Summaries(self.id_of(task), keys, entries);
        self.reads.queue(purpose, self.exchange.share(), self.state);
    }

    pub(super) fn read_push(&mut self, task: u64, push: Push) {
        let purpose = Purpose::Objects(self.id_of(task), push.persisted_keys);
        self.reads.queue(purpose, self.exchange.share(), self.state);
    }

    /// Sends the peer this node's entries for a chunk, once they have been read.
    pub(super) fn on_own_summaries(&mut self, number: u64, page: ListedPage) {
        let Some(task) = self.exchange.tasks.get_mut(&number) else { return };
        let Step::Range(HashRange { place, slices, from_hash, below }) = task.step.clone() else {
            return;
        };
        task.reservation.used_bytes += bytes_of(&page);
        let (entries, end) = entries_of(page, place, &slices);
        let sums = entries.iter().map(|entry| entry.sum).collect();
        task.chunk = Chunk { end, entries };
        let below = end.or(below);
        let question = ChunkOfEntries { place, slices, from_hash, below, entries: sums };
        let question = match self.exchange.window.answer_bytes(task.reservation) {
            CHUNK_BYTES => ExchangeQuestion::Entries(question),
            bytes => ExchangeQuestion::SizedEntries(bytes, question),
        };
        self.ask(number, question);
    }

    /// Handles the peer's answer about which entries each side lacks.
    pub(super) fn on_entries(
        &mut self,
        task: u64,
        range: &HashRange,
        present: &[u8],
        objects: Vec<(Bytes, Bytes)>,
        complete_below: Option<u32>,
    ) {
        if complete_below.is_some_and(|below| below <= range.from_hash) {
            return self.fail(task, "its pages make no progress", false);
        }
        let namespace = range.place.namespace;
        let mut named = BTreeSet::new();
        // A key that differs needs a transfer in only one direction, because either direction ends
        // with the join on both nodes. Fetch first, because a peer with a full disk can still send.
        for (key, object) in objects {
            if named.insert(key.clone()) {
                self.queue_object(task, ObjectTransfer { is_here: true, namespace, key }, object);
            }
        }
        let Some(chunk) = self.exchange.tasks.get_mut(&task).map(|it| &mut it.chunk) else {
            return;
        };
        chunk.end = [chunk.end, complete_below].into_iter().flatten().min();
        for (at, entry) in std::mem::take(&mut chunk.entries).into_iter().enumerate() {
            let is_present = present.get(at / 8).is_some_and(|bits| bits & (1 << (at % 8)) != 0);
            let is_answered = chunk.end.is_none_or(|end| entry.key_hash < end);
            if is_answered && !is_present && named.insert(entry.key.clone()) {
                chunk.entries.push(entry);
            }
        }
        self.exchange.view.keys += named.len() as u64;
        self.state.stats.exchanged_keys += named.len() as u64;
    }

    /// Queues the objects that the peer lacks, and then the rest of the range. Returns whether the
    /// chunk was new work.
    pub(super) fn end_chunk(&mut self, range: HashRange, chunk: &Chunk, used_bytes: u64) -> bool {
        let expected_bytes = &mut self.exchange.range_bytes;
        *expected_bytes = used_bytes.max(*expected_bytes - *expected_bytes / 4);
        let place = range.place;
        let is_new = self.reached.note(self.peer, place, range.from_hash);
        if let Some(from_hash) = chunk.end {
            self.exchange.queue_first(Step::Range(HashRange { from_hash, ..range }));
        }
        let mut entries = chunk.entries.iter().peekable();
        while entries.peek().is_some() {
            let mut push = Push { place, persisted_keys: Vec::new(), bytes: 0, is_new };
            while push.bytes < self.exchange.window.chunk_bytes()
                && let Some(entry) = entries.next()
            {
                push.bytes += entry.persisted.len() as u64 + entry.object_bytes;
                push.persisted_keys.push(entry.persisted.clone());
            }
            self.exchange.queue_first(Step::Push(push));
        }
        is_new
    }
}
