//! The node's view of its stored objects. It combines the object cache, the batch of writes for the
//! current turn, and the Merkle trees.
//!
//! Invariants:
//!
//! - A written object stays in memory until its batch is durable.
//! - An object read from disk never replaces a newer one.
//! - Memory is limited to `cache_bytes` plus the writes that are not durable yet.
//! - Each batch includes the Merkle tree cells that its objects changed, so the trees and objects
//!   on disk always match (`journal`).
//!
//! The store does not judge whether a write is valid. The replica does that.

mod counting;
mod evicted;
mod footprint;
mod journal;
pub mod key_changes;
mod leased;
mod logged;
mod observed;
mod paged;
mod shared_cache;
mod sizes;
mod votes;
mod writes;
mod young;

#[cfg(test)]
mod cost;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use moim_commands::Held;
use moim_core::NodeId;
use moim_core::maps::SlabMap;
use moim_core::merkle::{Place, Slice, Trees};
use moim_core::object::paged::{PageSource, VolumeRows};
use moim_core::object::{Collection, Header, expiry_of, hlc_of};
use moim_protocol::api::{BatchId, Found, ReadId};
use moim_protocol::keyspace;
use moim_protocol::options::Options;
use moim_protocol::status::NodeStats;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_storage::{Batch, Family, Write};

use crate::cache::{Cache, CachePosition, CachedObject, IndexedCollections, LargeCollections};
pub use crate::cache::{CacheEntry, CacheHint};
use crate::pages::Pages;
use crate::rows::Rows;
pub use footprint::Footprint;
pub use logged::ChangedRows;
pub use observed::{Observation, Observed};
pub use shared_cache::SharedCache;
pub use sizes::NamespaceSizes;

/// The maximum number of entries examined for eviction per insertion. It keeps turns short.
const EVICTION_STEPS_MAX: usize = 64;

/// The resolution of a key's last-read time, in milliseconds. At this resolution, 32 bits last for
/// 13 years.
const READ_TICK_MS: u64 = 100;

#[inline]
fn read_tick(uptime_ms: u64) -> u32 {
    u32::try_from(uptime_ms.div_ceil(READ_TICK_MS)).unwrap_or(u32::MAX)
}

/// The hints for the keys of one read.
pub type CacheHints = smallvec::SmallVec<CacheHint, 128>;

/// The result of looking up a key in memory.
#[derive(Debug)]
pub enum CacheLookup {
    /// The object, and the batch that must be durable before a reply reveals it.
    Ready(Option<StoredObject>, BatchId),
    /// The object, or its value, must be read from disk first.
    Absent,
}

/// Trees that this node no longer holds, but whose keys may still be cached.
#[derive(Debug)]
struct DroppedTrees {
    /// For each tree, cache entries from this batch or an earlier one are invalid.
    places: BTreeMap<Place, BatchId>,
    /// The chunk of the cache to purge next.
    chunk: usize,
}

impl DroppedTrees {
    fn is_stale(&self, key: &[u8], batch: BatchId) -> bool {
        let place = keyspace::place_of(key).map(|(place, ..)| place);
        let dropped = place.and_then(|place| self.places.get(&place));
        dropped.is_some_and(|&dropped| batch <= dropped)
    }
}

/// After a restart, the store assumes that its disk has objects of this many bytes.
const UNSEEN_OBJECT_BYTES: usize = 1 << 20;

/// The number of cache chunks that are purged in one turn.
const PURGED_PER_TURN: usize = 16;

/// The in-memory state of one node's replica.
#[derive(Debug)]
pub struct Store {
    cache: Cache,
    shared_cache: SharedCache,
    /// The decoded elements of collections that are stored whole, and of large ones. Both count towards `bytes_max`.
    pub indexed: IndexedCollections,
    pub large: LargeCollections,
    rows: Rows,
    pub pages: Pages,
    joined: SlabMap<Bytes, paged::Joined>,
    bytes_max: u64,
    next_read: u64,
    written: u64,
    /// The bytes of those objects, except those that anti-entropy has brought.
    pub new_bytes: u64,
    batch: Batch,
    batch_bytes: u64,
    /// The size of the largest object that was written or loaded since this was last taken.
    largest_object_bytes: Cell<usize>,
    /// The same size, but it is never taken. It shrinks slightly with each smaller object.
    pub recent_object_bytes: usize,
    /// The further steps that the next eviction may take. One large object can displace thousands of small ones.
    eviction_credit: usize,
    next_batch: BatchId,
    unsynced: VecDeque<UnsyncedBatch>,
    unsynced_bytes: u64,
    /// The part of `unsynced_bytes` that is in large batches.
    unsynced_large_bytes: u64,
    /// Whether the current batch changes the meta family, and the last durable batch that did.
    meta_batches: (bool, BatchId),
    trees: Trees,
    journal: journal::Journal,
    pub sizes: sizes::Sizes,
    /// Whether the sizes are kept.
    is_counting: bool,
    recount: Option<counting::Recount>,
    pub evicted: evicted::EvictionTimes,
    dropped: Option<DroppedTrees>,
    /// Keys whose headers must stay in memory, and how many groups of writes wait for each.
    pinned: BTreeMap<Bytes, u32>,
    /// Whether all keys must stay in memory, because an entry is being stored.
    is_eviction_paused: bool,
    postponed_evictions: usize,
    /// The memory that the logs of consistent groups take. It counts towards `bytes_max`.
    pub log_bytes: u64,
    logged: logged::Logged,
    borrowers: Vec<votes::Borrower>,
    pub observed: Observed,
    pub key_changes: key_changes::KeyChanges,
    pub young: young::YoungGenerations,
    pub locks: crate::locks::LockIndex,
    pub leased: leased::Leased,
    /// Increases whenever keys may stop being held although their copies stay the same: a lock table or a part changes, or a
    /// vote is dropped.
    pub ended_holds: u64,
    /// The number of keys that were loaded into the cache.
    pub loaded_keys: u64,
}

/// A batch that is not durable yet.
#[derive(Debug)]
struct UnsyncedBatch {
    id: BatchId,
    bytes: u64,
    since_mono_ms: u64,
    changes_meta: bool,
}

impl Store {
    /// Creates an empty store. Batch numbers continue after `stored`, the last batch on disk.
    pub(crate) fn new(seed: u64, options: &Options, stored: BatchId) -> Self {
        let large_bytes = Options::large_cache_bytes(options.cache_bytes);
        let pages = Pages::new(Arc::new(VolumeRows::default()), options);
        Self {
            cache: Cache::new(seed, options.cached_value_large_bytes),
            shared_cache: SharedCache::new(),
            indexed: IndexedCollections::new(options.cache_bytes - large_bytes),
            large: LargeCollections::new(options, large_bytes, Arc::clone(&pages.pager)),
            pages,
            joined: SlabMap::new(),
            rows: Rows::default(),
            bytes_max: options.cache_bytes,
            next_read: 1,
            written: 0,
            new_bytes: 0,
            batch: Batch::new(),
            batch_bytes: 0,
            largest_object_bytes: Cell::new(0),
            recent_object_bytes: if stored.0 == 0 { 0 } else { UNSEEN_OBJECT_BYTES },
            eviction_credit: 0,
            next_batch: BatchId(stored.0 + 1),
            unsynced: VecDeque::new(),
            unsynced_bytes: 0,
            unsynced_large_bytes: 0,
            meta_batches: (false, stored),
            trees: Trees::default(),
            journal: journal::Journal::default(),
            sizes: sizes::Sizes::default(),
            is_counting: false,
            recount: None,
            evicted: evicted::EvictionTimes::default(),
            dropped: None,
            pinned: BTreeMap::new(),
            is_eviction_paused: false,
            postponed_evictions: 0,
            log_bytes: 0,
            logged: logged::Logged::default(),
            borrowers: Vec::new(),
            observed: Observed::default(),
            key_changes: key_changes::KeyChanges::default(),
            young: young::YoungGenerations::default(),
            locks: crate::locks::LockIndex::default(),
            leased: leased::Leased::default(),
            ended_holds: 0,
            loaded_keys: 0,
        }
    }

    /// Removes all data of these trees from the cache, the Merkle trees and the disk.
    pub fn drop_places(&mut self, places: BTreeSet<Place>) {
        for &place in &places {
            self.trees.drop_place(place);
            self.count_drop(place);
            self.drop_eviction_time(place);
            self.leased.note(place, None);
            self.observed.note(|| Observation::Dropped);
        }
        let is_dropped =
            |key: &Bytes| keyspace::place_of(key).is_some_and(|(it, ..)| places.contains(&it));
        self.large.forget_all(is_dropped);
        self.batch.extend(self.locks.drop_places(|place| places.contains(&place)));
        self.logged.outdate(is_dropped);
        let is_dropped_row =
            |row: &[u8]| keyspace::place_of_row(row).is_some_and(|it| places.contains(&it));
        self.logged.drop_rows(is_dropped_row);
        self.write_pages(|pages, writes| pages.forget(is_dropped_row, writes));
        self.write_rows(|rows, writes| rows.discard(|key, _| is_dropped(key), writes));
        for (from, to) in keyspace::data_ranges(places.iter().copied()) {
            let (family, rows) = (Family::Data, keyspace::rows_of_trees(&from, &to));
            self.write(Write::DeleteRange { family, from, to });
            self.batch.push(Write::DeleteRange { family, from: rows.0, to: rows.1 });
        }
        let mut all = self.dropped.take().map_or_default(|dropped| dropped.places);
        all.extend(places.into_iter().map(|place| (place, self.next_batch)));
        self.dropped = Some(DroppedTrees { places: all, chunk: 0 });
    }

    /// Continues purging dropped trees from the cache. Called at the end of each turn.
    fn purge(&mut self) {
        for _ in 0..PURGED_PER_TURN {
            let Some(dropped) = &mut self.dropped else { return };
            let stale = |key: &[u8], batch| dropped.is_stale(key, batch);
            match self.cache.purge(dropped.chunk, stale) {
                Some(chunk) => dropped.chunk = chunk,
                None => self.dropped = None,
            }
        }
    }

    /// The position of a key in the cache, unless it is missing or belongs to a dropped tree.
    #[inline]
    fn find(&mut self, key: &Bytes) -> Option<CachePosition> {
        let at = self.cache.find(key)?;
        let is_stale = |dropped: &DroppedTrees| dropped.is_stale(key, self.cache.get(at).batch());
        if self.dropped.as_ref().is_some_and(is_stale) {
            self.cache.remove(at);
            return None;
        }
        Some(at)
    }

    /// Like [`Self::find`], but faster if the key is the one that was used last.
    #[inline]
    fn find_again(&mut self, key: &Bytes) -> Option<CachePosition> {
        if self.dropped.is_none() { self.cache.find_again(key) } else { self.find(key) }
    }

    /// Like [`Self::find`], but faster if the hint is right.
    #[inline]
    fn find_hinted(&mut self, key: &Bytes, hint: CacheHint) -> Option<CachePosition> {
        if self.dropped.is_none() { self.cache.find_hinted(key, hint) } else { self.find(key) }
    }

    /// The cache entry of a key, without changing anything.
    fn peek_at(&self, key: &Bytes) -> Option<&CacheEntry> {
        let entry = self.cache.get(self.cache.find(key)?);
        let is_stale = |dropped: &DroppedTrees| dropped.is_stale(key, entry.batch());
        if self.dropped.as_ref().is_some_and(is_stale) { None } else { Some(entry) }
    }

    /// Looks up the object of `key` in memory. The result is also `Absent` while the key is being
    /// read.
    pub fn look(&mut self, key: &Bytes, stats: &mut NodeStats) -> CacheLookup {
        let Some(at) = self.find(key) else { return CacheLookup::Absent };
        if self.cache.get(at).is_header() {
            return CacheLookup::Absent;
        }
        stats.cache_hits += 1;
        self.cache.note_use(at);
        let entry = self.cache.get(at);
        let stored = entry.stored();
        self.observed.note_deadlines(key, stored.as_ref().map(|it| &it.header));
        CacheLookup::Ready(stored, entry.batch())
    }

    /// Looks up the header of `key` in memory, with the batch that a reply would reveal. Returns
    /// `None` if the key is not cached, including while it is being read.
    #[inline]
    pub fn header(
        &mut self,
        key: &Bytes,
        stats: &mut NodeStats,
    ) -> Option<(Option<Header>, BatchId)> {
        self.used_header(key).inspect(|_| stats.cache_hits += 1)
    }

    /// Like [`Self::header`], but leaves the statistics to the caller.
    #[inline]
    pub fn used_header(&mut self, key: &Bytes) -> Option<(Option<Header>, BatchId)> {
        let at = self.find(key)?;
        self.cache.note_header_use(at);
        let entry = self.cache.get(at);
        Some((entry.header(), entry.batch()))
    }

    /// The object of a key, if it is cached with its value. This does not count as a use.
    pub fn peek(&self, key: &Bytes) -> Option<StoredObject> {
        self.peek_at(key).filter(|it| !it.is_header()).and_then(CacheEntry::stored)
    }

    /// The cached object of `key`, if it is a small collection that was decoded from this very buffer.
    pub fn decoded(&self, key: &Bytes, encoded: &Bytes) -> Option<StoredObject> {
        let CachedObject::Decoded(stored) = self.peek_at(key)?.separate()? else { return None };
        let is_small = matches!(&stored.header, Header::Collection(it) if !it.is_large());
        (is_small && std::ptr::eq(stored.encoded.as_ref(), encoded.as_ref()))
            .then(|| (**stored).clone())
    }

    /// The cached header of `key`. This does not count as a use.
    pub fn peek_header(&self, key: &Bytes) -> Option<Header> {
        self.peek_at(key).and_then(CacheEntry::header)
    }

    /// The result of a read that returned this object at `wall_ms`.
    pub fn found(&mut self, object: Option<&StoredObject>, wall_ms: u64) -> Found {
        let Some(object) = object else { return Found::default() };
        let collection = object.header.collection(wall_ms).filter(|live| !live.is_counter());
        let collection = collection.map(|live| {
            let indexed = self.indexed.get(live, object.encoded.len());
            self.evict();
            indexed
        });
        let (context, versions) = (Some(object.header.context()), object.live(wall_ms));
        Found { context, versions, collection, ..Found::default() }
    }

    /// The state that commands see of an object. A string or a small collection counts towards `kept_bytes`, and is omitted
    /// beyond `bytes_max`. The caller counts large collections itself.
    pub fn held(
        &mut self,
        object: Option<&StoredObject>,
        wall_ms: u64,
        kept_bytes: &mut u64,
        bytes_max: u64,
    ) -> Held {
        let found = self.found(object, wall_ms);
        if !found.collection.as_ref().is_some_and(Collection::is_large) {
            return found.held_within(kept_bytes, bytes_max);
        }
        match found.held() {
            Held::Stub { collection, length: None } => {
                Held::Stub { length: self.large.length_of(&collection), collection }
            }
            held => held,
        }
    }

    /// Records that a client has read `key`, which was just looked up.
    #[inline]
    pub fn note_read(&mut self, key: &Bytes, uptime_ms: u64) {
        if let Some(at) = self.find_again(key) {
            self.cache.get_mut(at).set_read_tick(read_tick(uptime_ms));
        }
    }

    /// A lower bound on the seconds since a client last read `key` on this node.
    pub fn unread_s(&self, key: &Bytes, uptime_ms: u64) -> u32 {
        let tick =
            self.peek_at(key).map_or_else(|| self.cache.evicted_read_tick(), CacheEntry::read_tick);
        let unread_ms = uptime_ms.saturating_sub(u64::from(tick) * READ_TICK_MS);
        u32::try_from(unread_ms / 1_000).unwrap_or(u32::MAX)
    }

    /// Whether [`Self::header`] would find the key.
    pub fn knows(&self, key: &Bytes) -> bool {
        self.peek_at(key).is_some()
    }

    /// Keeps the header of `key` in memory, once it is there, until [`Self::unpin`].
    pub fn pin(&mut self, key: &Bytes) {
        *self.pinned.entry(key.clone()).or_default() += 1;
    }

    pub fn unpin(&mut self, key: &Bytes) {
        match self.pinned.get_mut(key) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.pinned.remove(key)),
        }
    }

    /// Keeps all keys in memory until it is called again. That is cheaper than a pin for each key of a short job.
    pub fn pause_eviction(&mut self, is_paused: bool) {
        self.is_eviction_paused = is_paused;
        while self.postponed_evictions > 0 && self.bytes() > self.bytes_max && !is_paused {
            self.postponed_evictions -= 1;
            self.evict();
        }
        self.postponed_evictions = 0;
    }

    /// Issues a read id.
    pub fn next_read(&mut self) -> ReadId {
        let id = ReadId(self.next_read);
        self.next_read += 1;
        id
    }

    /// Caches an object that was read from disk and has not been written since. For a large value
    /// only the header is kept, unless the value is `wanted`.
    pub fn note_loaded(&mut self, key: &Bytes, stored: Option<StoredObject>, wanted: bool) {
        if let Some(stored) = &stored {
            self.note_size(stored);
        }
        // A salvage may have lost a lock table or its copy.
        self.note_locks(key, stored.as_ref());
        // Evict first, so that the loaded object is still cached when the waiting work looks it up.
        self.evict();
        let object = CachedObject::of(stored);
        let object = if wanted { object } else { self.cache.header_of(object) };
        if let Some(at) = self.find(key) {
            return self.cache.fill(at, object);
        }
        // During a purge, a new entry must not look as old as the entries being removed.
        let is_dropped = self.dropped.as_ref().is_some_and(|it| it.is_stale(key, BatchId(0)));
        if is_dropped && self.batch.is_empty() {
            // A reply waits for the entry's batch, so that batch must be committed.
            self.continue_above(self.last_batch());
        }
        let batch = if is_dropped { self.next_batch } else { BatchId(0) };
        self.loaded_keys += 1;
        self.cache.insert(key, object, batch);
    }

    /// Lets the cache decide whether to keep the value of `key`, after all work that waited for it
    /// has run.
    pub fn end_load(&mut self, key: &Bytes) {
        if let Some(at) = self.find_again(key) {
            self.cache.admit(at, self.oldest_unsynced(), self.bytes() > self.bytes_max);
        }
    }

    /// Sets the Merkle trees that were loaded from disk.
    pub(crate) fn with_trees(self, trees: Trees) -> Self {
        Self { trees, ..self }
    }

    /// Sets the sizes and the eviction times that were loaded from disk.
    pub(crate) fn with_limits(mut self, stored: &keyspace::StoredLimits) -> Self {
        for &(place, time) in &stored.times {
            self.evicted.insert(place, time, BatchId(0));
        }
        let uncounted =
            stored.counted.map(|start| start..keyspace::POSITIONS_END).filter(|it| !it.is_empty());
        let recount = uncounted.map(|positions| counting::Recount::new(positions, BatchId(0)));
        Self {
            sizes: sizes::Sizes::restore(&stored.sizes),
            is_counting: stored.counted.is_some(),
            recount,
            ..self
        }
    }

    /// Sets the node and the run that the stubs of large collections name, and the disk that has their pages.
    pub(crate) fn with_origin(
        mut self,
        node: NodeId,
        run: u64,
        disk: Arc<dyn PageSource>,
        options: &Options,
    ) -> Self {
        self.pages = Pages::new(disk, options);
        (self.large.node, self.large.pager) = (node, Arc::clone(&self.pages.pager));
        Self { rows: Rows::new(run, options.bugs()), ..self }
    }

    /// The Merkle trees over all objects, including this turn's writes.
    pub fn trees(&self) -> &Trees {
        &self.trees
    }

    /// Drops the expiry slices that end at or before `wall_ms` from the trees. Returns the number
    /// of values dropped from each tree.
    pub fn pass_slices(&mut self, wall_ms: u64) -> Vec<(Place, u64)> {
        self.sizes.pass(wall_ms.max(self.trees.passed_ms()));
        self.trees.pass(wall_ms)
    }

    pub fn bytes(&self) -> u64 {
        self.cache.bytes()
            + self.indexed.bytes()
            + self.large.bytes()
            + self.log_bytes
            + self.leased.bytes
    }

    pub fn objects(&self) -> u64 {
        self.cache.len() as u64
    }

    /// Keeps the cache this many bytes below its configured size, but at least at an eighth of that size.
    pub fn shrink_cache(&mut self, bytes: u64, options: &Options) {
        self.bytes_max = options.cache_bytes - bytes.min(options.cache_bytes / 8 * 7);
        self.large.bytes_max = Options::large_cache_bytes(self.bytes_max);
        self.evict();
    }

    fn evict(&mut self) {
        if self.is_eviction_paused {
            self.postponed_evictions += 1;
            return;
        }
        let durable = self.oldest_unsynced();
        for _ in 0..EVICTION_STEPS_MAX + std::mem::take(&mut self.eviction_credit) {
            let is_pinned = |key: &[u8]| self.pinned.contains_key(key);
            if self.bytes() <= self.bytes_max || !self.cache.step(durable, is_pinned) {
                return;
            }
        }
    }

    /// Prefetches the cache entries of keys that are about to be looked up.
    pub fn prefetch_keys<'key>(&self, keys: impl Iterator<Item = &'key Bytes>) {
        self.cache.prefetch(keys, |_, _, _| {});
    }

    /// Like [`Self::prefetch_keys`], but also returns a hint for each key, which saves the later searches.
    pub fn locate(&self, targets: &[Target]) -> CacheHints {
        let mut hints: CacheHints = smallvec::from_elem(CacheHint::default(), targets.len());
        let keys = targets.iter().map(|target| &target.data_key);
        self.cache.prefetch(keys, |number, hint, _| hints[number] = hint);
        hints
    }

    /// Prefetches the cache entries of keys that are about to be read or written, and the tree
    /// cells of those to be written. The flag of a key says whether it will be written.
    pub fn prefetch<'key>(&self, keys: impl Iterator<Item = (&'key Target, bool)>) {
        let prefetched: Vec<_> = keys.collect();
        if prefetched.is_empty() {
            return;
        }
        let keys = prefetched.iter().map(|(target, _)| &target.data_key);
        let mut written = Vec::with_capacity(prefetched.iter().filter(|it| it.1).count());
        self.cache.prefetch(keys, |number, _, encoded| {
            let (target, writes) = prefetched[number];
            if writes && !encoded.is_empty() {
                let slice = Slice::of_life(hlc_of(encoded).millis(), expiry_of(encoded));
                written.push((target.place(), slice, target.hash()));
            }
        });
        self.trees.prefetch(written.into_iter());
    }
}
