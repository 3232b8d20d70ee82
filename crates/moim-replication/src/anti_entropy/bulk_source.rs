//! The source's side of a bulk transfer: reading one chunk.
//!
//! The source reads the values only of the partitions that it sends whole. It lists the summaries
//! of the other shared partitions, and skips those that the peer does not own. A chunk may
//! therefore take several pages.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::merkle::{Place, Slice};
use moim_core::object::{Object, Version};
use moim_core::ring::Partition;
use moim_protocol::api::{ListedPage, ReadId};
use moim_protocol::exchange::{Answer, BulkChunk, SOON_MS, Terms};
use moim_protocol::keyspace;
use moim_protocol::status::background::Reason;
use moim_protocol::summary::Summary;
use moim_state::node_state::NodeState;

use super::reads::{Selection, bytes_of};
use super::{AntiEntropy, CHUNK_BYTES, CHUNK_ENTRIES_MAX, LARGE_CHUNK_BYTES, SMALL_CHUNK_BYTES};

/// The number of entries in a page of whole objects, while their size is unknown.
const WHOLE_ENTRIES_FIRST: usize = 16;

/// A chunk gets no further page once it has this many objects, or has taken this long.
const OBJECTS_MAX: usize = 8 * CHUNK_ENTRIES_MAX;
const READ_MS_MAX: u64 = 100;

/// One chunk reads at most the bytes that the rate limiter grants in this time.
const PACED_MS: u64 = 250;

/// Reading a partition of up to this size costs less than starting another page behind it.
const TINY_BYTES: u64 = 4 << 10;

/// The part of a partition that a chunk needs from the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    Nothing,
    Summaries,
    Values,
}

/// A chunk that is being read for a peer.
#[derive(Debug)]
pub(super) struct AskedBulk {
    peer: NodeId,
    terms: Terms,
    /// The question, whose start moves on with each page.
    chunk: BulkChunk,
    sent_bytes_max: u64,
    read_bytes_max: u64,
    began_mono_ms: Option<u64>,
    /// The kind of the current page, and the end of its range.
    page: (Need, Bytes),
}

impl AskedBulk {
    /// Prepares an answer of about `bytes`.
    pub(super) fn new(
        peer: NodeId,
        terms: Terms,
        chunk: BulkChunk,
        bytes: u64,
        state: &NodeState,
    ) -> Self {
        let rate = state.rate_limiter.rate_of(state.now.mono_ms, Reason::Refill);
        let paced_bytes = rate.saturating_mul(PACED_MS) / 1_000;
        let read_bytes_max = paced_bytes.clamp(CHUNK_BYTES, LARGE_CHUNK_BYTES);
        let sent_bytes_max = bytes.clamp(SMALL_CHUNK_BYTES, read_bytes_max);
        let page = (Need::Nothing, Bytes::new());
        Self { peer, terms, chunk, sent_bytes_max, read_bytes_max, began_mono_ms: None, page }
    }

    /// Starts reading the next page, unless the chunk is complete. `entry_bytes` is the expected
    /// size of a whole entry.
    pub(super) fn list(
        &mut self,
        selection: &Selection,
        read_bytes: u64,
        entry_bytes: Option<u64>,
        state: &mut NodeState,
    ) -> Option<ReadId> {
        let began_ms = *self.began_mono_ms.get_or_insert(state.now.mono_ms);
        let room_bytes = self.sent_bytes_max.saturating_sub(selection.bytes);
        if room_bytes < self.sent_bytes_max / 4
            || read_bytes >= self.read_bytes_max
            || selection.objects.len() >= OBJECTS_MAX
            || state.now.mono_ms >= began_ms + READ_MS_MAX
        {
            return None;
        }
        let Some((need, first, last)) = self.next_partitions(state) else {
            self.chunk.from = self.end();
            return None;
        };
        let (from, to) = keyspace::partitions_range(first, last);
        self.page = (need, to.clone());
        let range = (from.max(self.chunk.from.clone()), to);
        if need == Need::Summaries {
            return Some(state.list_summaries(range, CHUNK_ENTRIES_MAX));
        }
        let entries = entry_bytes.and_then(|it| usize::try_from(room_bytes / it.max(1)).ok());
        let entries = entries.unwrap_or(WHOLE_ENTRIES_FIRST);
        Some(state.list(range, entries.clamp(1, CHUNK_ENTRIES_MAX)))
    }

    /// Returns the next partitions that one kind of page can read, as the first and the last one.
    fn next_partitions(&self, state: &NodeState) -> Option<(Need, Partition, Partition)> {
        let start = u16::from_be_bytes(*self.chunk.from.first_chunk().unwrap_or(&[0; 2]));
        let mut found = None;
        let mut is_all_tiny = true;
        for at in (start..=self.chunk.last.get()).filter_map(keyspace::partition) {
            let (need, is_tiny) = self.need_of(at, state);
            match &mut found {
                None if need == Need::Nothing => continue,
                None => found = Some((need, at, at)),
                Some((kind, _, last)) => {
                    if need == Need::Values && is_all_tiny {
                        *kind = need;
                    }
                    if need != *kind && (need == Need::Values || !is_tiny) {
                        break;
                    }
                    *last = at;
                }
            }
            is_all_tiny &= is_tiny;
        }
        if self.chunk.from < self.end() { found } else { None }
    }

    /// Returns the need of a partition, and whether the partition is tiny.
    fn need_of(&self, partition: Partition, state: &NodeState) -> (Need, bool) {
        let mut bytes = 0_u64;
        let mut whole_bytes = 0_u64;
        for namespace in state.placement.namespaces().every() {
            let place = Place { partition, namespace };
            let Some(tree) = state.store.sizes.of(namespace).trees.get(&partition) else {
                continue;
            };
            bytes = bytes.saturating_add(tree.stored_bytes());
            if self.is_shared(place, state) && self.is_sent_whole(place, state) {
                whole_bytes = whole_bytes.saturating_add(tree.stored_bytes());
            }
        }
        // The sizes only choose the kind of page. Either kind finds all objects.
        let need = match () {
            () if !state.placement.shares(self.peer, partition.get()) => Need::Nothing,
            () if whole_bytes > bytes / 2 => Need::Values,
            () if bytes == 0 && self.chunk.is_empty(partition) => Need::Values,
            () => Need::Summaries,
        };
        (need, bytes <= TINY_BYTES)
    }

    fn is_shared(&self, place: Place, state: &NodeState) -> bool {
        AntiEntropy::is_compared(self.peer, &self.terms, place, state)
    }

    fn is_sent_whole(&self, place: Place, state: &NodeState) -> bool {
        self.chunk.is_empty(place.partition) || state.has_evictions(place)
    }

    fn end(&self) -> Bytes {
        keyspace::partitions_range(self.chunk.last, self.chunk.last).1
    }

    /// Selects the objects of a page that the peer needs, and moves on. An object that cannot be
    /// decoded is treated as absent; reads report it.
    pub(super) fn select(
        &mut self,
        page: ListedPage,
        selection: &mut Selection,
        entry_bytes: &mut Option<u64>,
        state: &NodeState,
    ) {
        let has_values = self.page.0 == Need::Values;
        let mut bytes_max = self.sent_bytes_max;
        if has_values {
            *entry_bytes = bytes_of(&page).checked_div(page.entries.len() as u64).or(*entry_bytes);
            // The size of the page was an estimate, and a dropped value would be read again.
            bytes_max *= 2;
        }
        self.chunk.from = page.next_key().unwrap_or_else(|| self.page.1.clone());
        for (persisted, value) in page.entries {
            if selection.bytes >= bytes_max {
                self.chunk.from = persisted;
                break;
            }
            let Some((place, ..)) = keyspace::place_of(&persisted) else { continue };
            if !self.is_shared(place, state) {
                continue;
            }
            let is_whole = self.is_sent_whole(place, state);
            if has_values {
                if is_whole || self.is_object_uncounted(&value) {
                    selection.add(persisted, value);
                }
            } else if let Ok(summary) = Summary::decode(value)
                && (is_whole
                    || summary.is_siblings()
                    || summary.version_headers().any(|version| self.is_uncounted(version)))
            {
                selection.add_listed(persisted, summary.object_bytes, summary.whole);
            }
        }
    }

    fn is_object_uncounted(&self, encoded: &Bytes) -> bool {
        Object::decode(encoded.clone()).is_ok_and(|object| {
            matches!(object, Object::Siblings(_))
                || object.version_headers().any(|version| self.is_uncounted(&version))
        })
    }

    /// Whether the trees miss a version, or soon will. An expired value that has not been reclaimed
    /// is in no comparison, but still supersedes an older version without expiry.
    fn is_uncounted<V>(&self, version: &Version<V>) -> bool {
        let soon_ms = self.terms.horizon_ms.saturating_add(SOON_MS);
        version.value().is_none() || Slice::of(version).has_passed(soon_ms)
    }

    pub(super) fn answer(self, objects: Vec<(Bytes, Bytes)>) -> Answer {
        let has_more = self.chunk.from < self.end();
        Answer::Bulk { objects, next: has_more.then_some(self.chunk.from) }
    }
}
