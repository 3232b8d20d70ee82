//! Decides when this node stores a collection whole, as rows or in pages.

use bytes::Bytes;
use moim_core::object::paged::{Allowance, Miss};
use moim_core::object::{Collection, Contents, Header, Kind};
use moim_protocol::api::DiskRoom;
use moim_protocol::keyspace;

use super::NodeState;

/// A hot collection is large above this many bytes, because a fenced write logs a whole one twice.
const WHOLE_BYTES_MAX: u64 = 4 << 10;

/// A write is small if it adds at most one part in so many of its collection.
const SMALL_WRITE_PART: u64 = 4;

/// A collection is hot after this many small writes within [`HOT_MS`] milliseconds.
const HOT_WRITES: u8 = 4;
const HOT_MS: u64 = 10_000;

/// The most keys whose small writes are counted.
const COUNTED_KEYS_MAX: usize = 4_096;

/// The recent small writes to collections that may be either whole or large.
#[derive(Debug, Default)]
pub(super) struct SmallWrites {
    /// The hashes of the keys in ascending order, each with its number of writes.
    counts: Vec<(u32, u8)>,
    /// When all counts start again.
    until_mono_ms: u64,
}

impl SmallWrites {
    /// Counts a write, and returns whether its key is hot.
    fn note(&mut self, hash: u32, mono_ms: u64) -> bool {
        if mono_ms >= self.until_mono_ms || self.counts.len() >= COUNTED_KEYS_MAX {
            self.counts.clear();
            self.until_mono_ms = mono_ms + HOT_MS;
        }
        let at = self.counts.binary_search_by_key(&hash, |it| it.0).unwrap_or_else(|at| {
            self.counts.insert(at, (hash, 0));
            at
        });
        let (_, count) = &mut self.counts[at];
        *count = count.saturating_add(1);
        *count >= HOT_WRITES
    }
}

impl NodeState {
    /// Like [`Self::is_large`], but a collection within `large_collection_bytes` stays whole until it
    /// is hot, because a cold read of pages takes several calls. Counts the write.
    pub fn becomes_large(
        &mut self,
        key: &Bytes,
        contents: &Contents,
        bytes: u64,
        held: Option<&Header>,
    ) -> bool {
        if !self.is_large(contents, bytes, held) {
            return false;
        }
        if bytes > self.options.large_collection_bytes || held.and_then(Header::large).is_some() {
            return true;
        }
        contents.written().bytes <= bytes / SMALL_WRITE_PART
            && self.small_writes.note(keyspace::hash_of(key), self.now.mono_ms)
    }

    /// Whether `contents` of this many bytes are stored as a large collection in place of `held`.
    pub fn is_large(&self, contents: &Contents, bytes: u64, held: Option<&Header>) -> bool {
        if self.options.large_collection_bytes <= WHOLE_BYTES_MAX || contents.kind() == Kind::Bitmap
        {
            return self.store.large.is_large(bytes, held);
        }
        let old = held.and_then(Header::large);
        if contents.expires_ms() == 0 {
            return bytes > WHOLE_BYTES_MAX / if old.is_some() { 2 } else { 1 };
        }
        // A write to an expired key keeps the old elements for a merge only if they are stored whole.
        self.store
            .large
            .is_large(bytes, held.filter(|_| old.is_some_and(|it| it.expires_ms() != 0)))
    }

    /// Whether the collection is too large to be converted or fetched in one piece. It is paged at every feature level.
    pub fn belongs_in_pages(&self, collection: &Collection) -> bool {
        self.options.pages.is_paged(collection.size(), false)
    }

    /// Whether rows may become pages. That takes room for both, so it must not hold up the removals that free a full disk.
    pub fn may_convert(&self) -> bool {
        self.disk_room == DiskRoom::Enough
    }

    /// Whether the rows of this node's stub should become pages. Its writes go on as rows meanwhile.
    pub fn needs_conversion(&self, own: &Collection) -> bool {
        self.may_convert()
            && self.belongs_in_pages(own)
            && own.location().is_some_and(|it| !it.is_paged)
    }

    /// See `Store::join_paged`. Reads that would wait long for the disk are deferred.
    pub fn join_paged(
        &mut self,
        key: &Bytes,
        held: Option<&Header>,
        incoming: &Header,
    ) -> Result<Option<Collection>, Miss> {
        if held.and_then(Header::large).or_else(|| incoming.large()).is_none() {
            return Ok(None);
        }
        // A replica may hold as many pages as the step that has made the write.
        let options = &self.options;
        let loaded_bytes = crate::wanted::used_page_bytes(&self.store.pages.pager, options);
        // The leader still holds that step's pages, and needs room for those of the indexes.
        let index_bytes = options.page_bytes_min().max(options.program_page_bytes() / 3);
        let bytes_max =
            (options.cache_bytes + options.program_page_bytes()).max(loaded_bytes + index_bytes);
        let is_converting =
            held.and_then(Header::large).is_some_and(|it| self.needs_conversion(it));
        let (mut allowance, may_convert) = (
            Allowance::deferring(bytes_max).with_background(),
            self.may_convert() && !is_converting,
        );
        allowance.loaded_bytes = loaded_bytes;
        // Only announced work may occupy the thread for long.
        let at_once_bytes =
            if self.peers.allowed_stall_ms() > 0 { options.step_bytes_max / 4 } else { 0 };
        allowance
            .attempt(|| self.store.join_paged(key, held, incoming, (may_convert, at_once_bytes)))?
    }
}
