//! The node's view of its stored objects. It combines the object cache, the batch of writes for the
//! current turn, and the Merkle trees.
//!
//! Invariants:
//!
//! - A written object stays in memory until its batch is durable.
//! - An object read from disk never replaces a newer one.
//! - Memory is limited to `cache_bytes` plus the writes that are not durable yet.
//! - Each batch includes the Merkle tree cells that its objects changed, so the trees and objects
//!   on disk always match.
//!
//! The store does not judge whether a write is valid. The replica does that.

mod counting;
mod evicted;
mod footprint;
mod leased;
mod logged;
mod observed;
mod paged;
mod sizes;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use moim_commands::Held;
use moim_core::NodeId;
use moim_core::merkle::{Place, Slice, Trees};
use moim_core::object::paged::{PageSource, VolumeRows};
use moim_core::object::{Collection, Header, Location, Object};
use moim_storage::{Batch, Family, Write};

use crate::api::{BatchId, Effect, Found, ReadId};
use crate::cache::{
    Cache, CacheEntry, CachePosition, CachedObject, IndexedCollections, LargeCollections,
};
use crate::keyspace::{self, META_BATCH};
use crate::options::Options;
use crate::pages::{self, Pages};
use crate::rows::{Rows, StoredRows};
use crate::status::NodeStats;
use crate::stored::StoredObject;
use crate::target::PrefetchedKey;
pub(crate) use footprint::{Footprint, Size};
pub(crate) use logged::ChangedRows;
pub(crate) use observed::{Observation, Observed};
pub(crate) use sizes::NamespaceSizes;

/// The maximum number of entries examined for eviction per insertion. It keeps turns short.
const EVICTION_STEPS_MAX: usize = 64;

/// The resolution of a key's last-read time, in milliseconds. At this resolution, 32 bits last for
/// 13 years.
const READ_TICK_MS: u64 = 100;

/// The result of looking up a key in memory.
#[derive(Debug)]
pub(crate) enum CacheLookup {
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

/// The number of cache chunks that are purged in one turn.
const PURGED_PER_TURN: usize = 16;

/// The in-memory state of one node's replica.
#[derive(Debug)]
pub(crate) struct Store {
    cache: Cache,
    /// The decoded elements of collections that are stored whole, and of large ones. Both count towards `bytes_max`.
    pub(crate) indexed: IndexedCollections,
    pub(crate) large: LargeCollections,
    rows: Rows,
    pub(crate) pages: Pages,
    joined: BTreeMap<Bytes, paged::Joined>,
    bytes_max: u64,
    next_read: u64,
    written: u64,
    batch: Batch,
    batch_bytes: u64,
    /// The size of the largest object that was written or loaded since this was last taken.
    largest_object_bytes: Cell<usize>,
    next_batch: BatchId,
    unsynced: VecDeque<UnsyncedBatch>,
    unsynced_bytes: u64,
    /// Whether the current batch changes the meta family, and the last durable batch that did.
    meta_batches: (bool, BatchId),
    trees: Trees,
    pub(crate) sizes: sizes::Sizes,
    /// Whether the sizes are kept, which needs feature level 3.
    is_counting: bool,
    recount: Option<counting::Recount>,
    pub(crate) evicted: evicted::EvictionTimes,
    dropped: Option<DroppedTrees>,
    /// Keys whose headers must stay in memory, and how many groups of writes wait for each.
    pinned: BTreeMap<Bytes, u32>,
    /// The memory that the logs of consistent groups take. It counts towards `bytes_max`.
    pub(crate) log_bytes: u64,
    logged: logged::Logged,
    pub(crate) observed: Observed,
    pub(crate) locks: crate::locks::LockIndex,
    pub(crate) leased: leased::Leased,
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
            indexed: IndexedCollections::new(options.cache_bytes - large_bytes),
            large: LargeCollections::new(options, large_bytes, Arc::clone(&pages.pager)),
            pages,
            joined: BTreeMap::new(),
            rows: Rows::default(),
            bytes_max: options.cache_bytes,
            next_read: 1,
            written: 0,
            batch: Batch::new(),
            batch_bytes: 0,
            largest_object_bytes: Cell::new(0),
            next_batch: BatchId(stored.0 + 1),
            unsynced: VecDeque::new(),
            unsynced_bytes: 0,
            meta_batches: (false, stored),
            trees: Trees::default(),
            sizes: sizes::Sizes::default(),
            is_counting: false,
            recount: None,
            evicted: evicted::EvictionTimes::default(),
            dropped: None,
            pinned: BTreeMap::new(),
            log_bytes: 0,
            logged: logged::Logged::default(),
            observed: Observed::default(),
            locks: crate::locks::LockIndex::default(),
            leased: leased::Leased::default(),
        }
    }

    /// Removes all data of these trees from the cache, the Merkle trees and the disk.
    pub(crate) fn drop_places(&mut self, places: BTreeSet<Place>) {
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
        let mut all = self.dropped.take().map(|dropped| dropped.places).unwrap_or_default();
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
    fn find(&mut self, key: &Bytes) -> Option<CachePosition> {
        let at = self.cache.find(key)?;
        let is_stale = |dropped: &DroppedTrees| dropped.is_stale(key, self.cache.get(at).batch);
        if self.dropped.as_ref().is_some_and(is_stale) {
            self.cache.remove(at);
            return None;
        }
        Some(at)
    }

    /// Like [`Self::find`], but faster if the key is the one that was used last.
    fn find_again(&mut self, key: &Bytes) -> Option<CachePosition> {
        if self.dropped.is_none() { self.cache.find_again(key) } else { self.find(key) }
    }

    /// The cache entry of a key, without changing anything.
    fn peek_at(&self, key: &Bytes) -> Option<&CacheEntry> {
        let entry = self.cache.get(self.cache.find(key)?);
        let is_stale = |dropped: &DroppedTrees| dropped.is_stale(key, entry.batch);
        if self.dropped.as_ref().is_some_and(is_stale) { None } else { Some(entry) }
    }

    /// Looks up the object of `key` in memory. The result is also `Absent` while the key is being
    /// read.
    pub(crate) fn look(&mut self, key: &Bytes, stats: &mut NodeStats) -> CacheLookup {
        let Some(at) = self.find(key) else { return CacheLookup::Absent };
        if self.cache.get(at).object.is_header() {
            return CacheLookup::Absent;
        }
        stats.cache_hits += 1;
        self.cache.note_use(at);
        let entry = self.cache.get(at);
        let stored = entry.object.stored();
        self.observed.note_deadlines(key, stored.as_ref().map(|it| &it.header));
        CacheLookup::Ready(stored, entry.batch)
    }

    /// Looks up the header of `key` in memory, with the batch that a reply would reveal. Returns
    /// `None` if the key is not cached, including while it is being read.
    pub(crate) fn header(
        &mut self,
        key: &Bytes,
        stats: &mut NodeStats,
    ) -> Option<(Option<Header>, BatchId)> {
        self.used_header(key).inspect(|_| stats.cache_hits += 1)
    }

    /// Like [`Self::header`], but leaves the statistics to the caller.
    pub(crate) fn used_header(&mut self, key: &Bytes) -> Option<(Option<Header>, BatchId)> {
        let at = self.find(key)?;
        self.cache.note_header_use(at);
        let entry = self.cache.get(at);
        Some((entry.object.header(), entry.batch))
    }

    /// The cached object of a key that was just looked up or written. This does not count as a use.
    pub(crate) fn peek(&self, key: &Bytes) -> Option<StoredObject> {
        self.peek_at(key).and_then(|entry| entry.object.stored())
    }

    /// The cached object of `key`, if it is a small collection that was decoded from this very buffer.
    pub(crate) fn decoded(&self, key: &Bytes, encoded: &Bytes) -> Option<StoredObject> {
        let CachedObject::Decoded(stored) = &self.peek_at(key)?.object else { return None };
        let is_small = matches!(&stored.header, Header::Collection(it) if !it.is_large());
        (is_small && std::ptr::eq(stored.encoded.as_ref(), encoded.as_ref()))
            .then(|| (**stored).clone())
    }

    /// The cached header of `key`. This does not count as a use.
    pub(crate) fn peek_header(&self, key: &Bytes) -> Option<Header> {
        self.peek_at(key).and_then(|entry| entry.object.header())
    }

    /// The result of a read that returned this object at `wall_ms`.
    pub(crate) fn found(&mut self, object: Option<&StoredObject>, wall_ms: u64) -> Found {
        let Some(object) = object else { return Found::default() };
        let collection = object.header.collection(wall_ms).filter(|live| !live.is_counter());
        let collection = collection.map(|live| {
            let indexed = self.indexed.get(live, object.encoded.len());
            self.evict();
            indexed
        });
        let (context, versions) = (Some(object.header.context()), object.live(wall_ms));
        Found { context, versions, collection, from_disk: false }
    }

    /// The state that commands see of an object. A string or a small collection counts towards `kept_bytes`, and is omitted
    /// beyond `bytes_max`. The caller counts large collections itself.
    pub(crate) fn held(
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
    pub(crate) fn note_read(&mut self, key: &Bytes, uptime_ms: u64) {
        if let Some(at) = self.find_again(key) {
            self.cache.get_mut(at).read_tick =
                u32::try_from(uptime_ms.div_ceil(READ_TICK_MS)).unwrap_or(u32::MAX);
        }
    }

    /// A lower bound on the seconds since a client last read `key` on this node.
    pub(crate) fn unread_s(&self, key: &Bytes, uptime_ms: u64) -> u32 {
        let tick = self
            .peek_at(key)
            .map_or_else(|| self.cache.evicted_read_tick(), |entry| entry.read_tick);
        let unread_ms = uptime_ms.saturating_sub(u64::from(tick) * READ_TICK_MS);
        u32::try_from(unread_ms / 1_000).unwrap_or(u32::MAX)
    }

    /// Whether [`Self::header`] would find the key.
    pub(crate) fn knows(&self, key: &Bytes) -> bool {
        self.peek_at(key).is_some()
    }

    /// Keeps the header of `key` in memory, once it is there, until [`Self::unpin`].
    pub(crate) fn pin(&mut self, key: &Bytes) {
        *self.pinned.entry(key.clone()).or_default() += 1;
    }

    pub(crate) fn unpin(&mut self, key: &Bytes) {
        match self.pinned.get_mut(key) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.pinned.remove(key)),
        }
    }

    /// Issues a read id.
    pub(crate) fn next_read(&mut self) -> ReadId {
        let id = ReadId(self.next_read);
        self.next_read += 1;
        id
    }

    /// Caches an object that was read from disk and has not been written since. For a large value
    /// only the header is kept, unless the value is `wanted`.
    pub(crate) fn note_loaded(&mut self, key: &Bytes, stored: Option<StoredObject>, wanted: bool) {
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
        let batch = self.dropped.as_ref().map_or(BatchId(0), |_| self.next_batch);
        self.cache.insert(key, object, batch);
    }

    /// Lets the cache decide whether to keep the value of `key`, after all work that waited for it
    /// has run.
    pub(crate) fn end_load(&mut self, key: &Bytes) {
        if let Some(at) = self.find_again(key) {
            self.cache.admit(at, self.oldest_unsynced(), self.bytes() > self.bytes_max);
        }
    }

    /// Writes an object to the cache and to this turn's batch, and returns the batch. The key must
    /// have been looked up in this turn.
    pub(crate) fn put(&mut self, key: Bytes, stored: StoredObject) -> BatchId {
        self.note_size(&stored);
        self.written += 1;
        self.observed.note_write(&key, Some(&stored.header));
        self.note_locks(&key, Some(&stored));
        let value = self.replace(&key, Some(stored)).expect("an object has a record");
        self.write(Write::Put { family: Family::Data, key, value });
        self.evict();
        self.next_batch
    }

    /// The number of objects written since the node started.
    pub(crate) fn written(&self) -> u64 {
        self.written
    }

    /// Removes a key from the cache, adds the deletion to this turn's batch, and returns the batch.
    /// The key must have been looked up in this turn.
    pub(crate) fn remove(&mut self, key: &Bytes) -> BatchId {
        self.write(Write::Delete { family: Family::Data, key: key.clone() });
        self.replace(key, None);
        self.note_locks(key, None);
        if !keyspace::is_hidden(key) {
            self.observed.note(|| Observation::Removed(key.clone()));
        }
        self.next_batch
    }

    /// Replaces the cached object of a key, and updates the Merkle trees and the rows to match. Returns the key's record.
    fn replace(&mut self, key: &Bytes, mut stored: Option<StoredObject>) -> Option<Bytes> {
        let at = self.find_again(key);
        debug_assert!(at.is_some(), "the key was not looked up before the write");
        self.leased.note_change(key);
        let held = at.and_then(|at| self.cache.get(at).object.header());
        if let Some((place, hash, user_key)) = keyspace::place_of(key) {
            let new = stored.as_ref().map(|stored| &stored.header);
            self.trees.change(place, (user_key, hash), held.as_ref(), new);
        }
        let is_large = |header: &Header| header.large().is_some();
        if held.as_ref().is_some_and(is_large)
            || stored.as_ref().is_some_and(|it| is_large(&it.header))
        {
            stored = self.replace_rows(key, held.as_ref(), stored);
        }
        let held_bytes = at.map(|at| self.cache.get(at).object.record_bytes());
        self.count_change(key, held.as_ref().zip(held_bytes), stored.as_ref());
        self.joined.remove(key);
        let record = stored.as_ref().map(|stored| stored.encoded.clone());
        let (is_used, object, batch) =
            (stored.is_some(), CachedObject::of(stored), self.next_batch);
        let Some(at) = at else {
            self.cache.insert(key, object, batch);
            return record;
        };
        self.cache.replace(at, object);
        self.cache.get_mut(at).batch = batch;
        if is_used {
            self.cache.note_use(at);
        }
        record
    }

    /// Replaces the rows of a key that is or becomes a large collection. Returns the object to store, which is a stub
    /// in place of a large collection.
    fn replace_rows(
        &mut self,
        key: &Bytes,
        held: Option<&Header>,
        stored: Option<StoredObject>,
    ) -> Option<StoredObject> {
        let (old, new) = (
            held.and_then(Header::large),
            stored.as_ref().and_then(|stored| stored.header.large()),
        );
        let paged = self.write_pages(|pages, writes| pages.replace(key, old, new, writes));
        let old = old.and_then(|old| {
            let state = self.large.find(old.digest()).filter(Collection::is_resident);
            Some(StoredRows { id: old.location().filter(|it| !it.is_paged)?.rows, state })
        });
        let rows = self.write_rows(|rows, writes| {
            rows.replace(key, (old, new.filter(|it| !it.is_paged())), writes)
        });
        let rows = rows.or_else(|| paged.as_ref()?.base_version().map(pages::id_of));
        let Some((new, rows)) = paged.as_ref().or(new).zip(rows) else {
            self.large.forget(key);
            return stored;
        };
        self.large.keep_stored(key, new);
        let stub = new.to_stub(Location { node: self.large.node, rows, is_paged: new.is_paged() });
        let encoded = Object::Collection(stub.clone()).encode();
        Some(StoredObject { header: Header::Collection(stub), encoded })
    }

    /// Adds the writes that `change` makes to this turn's batch.
    pub(crate) fn write_rows<R>(&mut self, change: impl FnOnce(&mut Rows, &mut Batch) -> R) -> R {
        let start = self.batch.len();
        let result = change(&mut self.rows, &mut self.batch);
        self.batch_bytes += self.batch[start..].iter().map(|it| it.bytes() as u64).sum::<u64>();
        result
    }

    /// Keeps the index of locks equal to the stored lock tables.
    #[inline]
    fn note_locks(&mut self, key: &[u8], stored: Option<&StoredObject>) {
        if key
            .get(keyspace::PREFIX_BYTES..)
            .is_some_and(|it| moim_core::hidden::Hidden::Locks.matches(it))
        {
            self.batch.extend(self.locks.note(key, stored.map(|it| &it.header)));
            self.leased.note_locks(key, stored.map(|it| &it.header));
        }
    }

    fn note_size(&mut self, stored: &StoredObject) {
        let largest = self.largest_object_bytes.get_mut();
        *largest = stored.encoded.len().max(*largest);
    }

    /// The size of the largest object that was written or loaded since the last call, in bytes.
    pub(crate) fn take_largest_object_bytes(&self) -> usize {
        self.largest_object_bytes.take()
    }

    /// Adds a write to this turn's batch, and returns the batch.
    pub(crate) fn write(&mut self, write: Write) -> BatchId {
        self.batch_bytes += write.bytes() as u64;
        self.meta_batches.0 |= matches!(&write, Write::Put { family: Family::Meta, key, .. } if keyspace::is_always_synced(key));
        self.batch.push(write);
        self.next_batch
    }

    /// Sends this turn's batch to the disk, unless it is empty.
    pub(crate) fn commit(
        &mut self,
        mono_ms: u64,
        effects: &mut Vec<Effect>,
        stats: &mut NodeStats,
    ) {
        self.purge();
        self.logged.end_delay();
        self.tidy_pages(mono_ms);
        self.write_rows(|rows, writes| rows.discard(|_, until_ms| until_ms <= mono_ms, writes));
        if let Some(passed_ms) = self.trees.take_passed() {
            for write in keyspace::passed_writes(passed_ms) {
                self.write(write);
            }
        }
        for write in keyspace::cell_writes(self.trees.take_changes()) {
            self.write(write);
        }
        for write in keyspace::size_writes(self.sizes.take_changes()) {
            self.write(write);
        }
        if self.batch.is_empty() {
            return;
        }
        // Each batch stores its own number, so that after a crash the disk shows which batch was
        // the last.
        let (key, number) = (Bytes::from_static(META_BATCH), self.next_batch.0.to_be_bytes());
        let value = Bytes::copy_from_slice(&number);
        self.batch.push(Write::Put { family: Family::Meta, key, value });
        // The next batch is likely to be about as long.
        let next = Batch::with_capacity(self.batch.len());
        let batch = std::mem::replace(&mut self.batch, next);
        let bytes = std::mem::take(&mut self.batch_bytes);
        let (id, since_mono_ms) = (self.next_batch, mono_ms);
        let is_later = self.unsynced.back().is_none_or(|last| last.id < id);
        assert!(is_later, "batches must be committed in order");
        let changes_meta = std::mem::take(&mut self.meta_batches.0);
        self.unsynced.push_back(UnsyncedBatch { id, bytes, since_mono_ms, changes_meta });
        self.unsynced_bytes += bytes;
        effects.push(Effect::Commit(self.next_batch, batch));
        stats.commits += 1;
        self.next_batch = BatchId(self.next_batch.0 + 1);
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
    pub(crate) fn trees(&self) -> &Trees {
        &self.trees
    }

    /// Drops the expiry slices that end at or before `wall_ms` from the trees. Returns the number
    /// of values dropped from each tree.
    pub(crate) fn pass_slices(&mut self, wall_ms: u64) -> Vec<(Place, u64)> {
        self.sizes.pass(wall_ms.max(self.trees.passed_ms()));
        self.trees.pass(wall_ms)
    }

    /// The latest batch, which a message about all of this node's data reveals.
    pub(crate) fn last_batch(&self) -> BatchId {
        if self.batch.is_empty() { BatchId(self.next_batch.0 - 1) } else { self.next_batch }
    }

    /// Continues the batch numbers above `batch`, which an earlier run reported to peers as
    /// durable.
    pub(crate) fn continue_above(&mut self, batch: BatchId) {
        assert!(self.batch.is_empty(), "a batch with writes cannot be renumbered");
        self.next_batch = self.next_batch.max(BatchId(batch.0.saturating_add(1)));
        // Make sure that a batch with this number is committed. A question reveals the latest
        // batch, and would wait forever for one that was skipped.
        let (key, number) = (Bytes::from_static(META_BATCH), self.next_batch.0.to_be_bytes());
        self.write(Write::Put {
            family: Family::Meta,
            key,
            value: Bytes::copy_from_slice(&number),
        });
    }

    /// Records that every batch up to `batch` is durable, so its objects may be evicted.
    pub(crate) fn durable_up_to(&mut self, batch: BatchId) {
        assert!(batch < self.next_batch, "an uncommitted batch was reported as durable");
        while self.unsynced.front().is_some_and(|oldest| oldest.id <= batch)
            && let Some(oldest) = self.unsynced.pop_front()
        {
            self.unsynced_bytes -= oldest.bytes;
            if oldest.changes_meta {
                self.meta_batches.1 = oldest.id;
            }
        }
        self.pages.note_durable(batch);
        let is_counted = !self.unsynced.is_empty() || self.unsynced_bytes == 0;
        debug_assert!(is_counted, "unsynced bytes remain without an unsynced batch");
        self.evict();
    }

    /// The last batch that survives a power failure, whatever the configured durability.
    pub(crate) fn synced_for_certain(&self) -> BatchId {
        self.meta_batches.1
    }

    /// The size of the writes that are waiting for a sync, in bytes.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.unsynced_bytes + self.batch_bytes
    }

    /// How long the oldest batch has waited for its sync, in milliseconds.
    pub(crate) fn sync_behind_ms(&self, mono_ms: u64) -> u64 {
        self.unsynced.front().map_or(0, |oldest| mono_ms.saturating_sub(oldest.since_mono_ms))
    }

    /// Does not count a pause of the node against the disk. The batch of a long turn reaches the disk only when the turn ends.
    pub(crate) fn pause(&mut self, gap_ms: u64) {
        for batch in &mut self.unsynced {
            batch.since_mono_ms += gap_ms;
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.cache.bytes()
            + self.indexed.bytes()
            + self.large.bytes()
            + self.log_bytes
            + self.leased.bytes
    }

    pub(crate) fn objects(&self) -> u64 {
        self.cache.len() as u64
    }

    /// All batches before this one are durable.
    fn oldest_unsynced(&self) -> BatchId {
        self.unsynced.front().map_or(self.next_batch, |oldest| oldest.id)
    }

    fn evict(&mut self) {
        let durable = self.oldest_unsynced();
        for _ in 0..EVICTION_STEPS_MAX {
            let is_pinned = |key: &[u8]| self.pinned.contains_key(key);
            if self.bytes() <= self.bytes_max || !self.cache.step(durable, is_pinned) {
                return;
            }
        }
    }

    /// Prefetches the cache entries of keys that are about to be looked up.
    pub(crate) fn prefetch_keys<'key>(&self, keys: impl Iterator<Item = &'key Bytes>) {
        self.cache.prefetch(keys, |_, _| {});
    }

    /// Prefetches the cache entries of keys that are about to be read or written, and the tree
    /// cells of those to be written.
    pub(crate) fn prefetch<'turn>(&self, keys: impl Iterator<Item = &'turn PrefetchedKey>) {
        let prefetched: Vec<_> = keys.collect();
        if prefetched.is_empty() {
            return;
        }
        let keys = prefetched.iter().map(|prefetched| &prefetched.target.data_key);
        let mut written = Vec::new();
        self.cache.prefetch(keys, |number, (written_ms, expires_ms)| {
            let PrefetchedKey { target, writes } = prefetched[number];
            if *writes {
                written.push((&target.data_key, Slice::of_life(written_ms, expires_ms)));
            }
        });
        let cell_of = |(key, slice): (&Bytes, Slice)| {
            let (place, hash, _) = keyspace::place_of(key)?;
            Some((place, slice, hash))
        };
        self.trees.prefetch(written.into_iter().filter_map(cell_of));
    }
}

#[cfg(test)]
mod tests {
    use moim_core::NamespaceId;
    use moim_core::ring::{PartitionCount, Slot};

    use super::*;
    use crate::target::Target;

    const BYTES_MAX: u64 = 4 << 20;
    /// How far the cache may exceed its limit. The clock hand examines only a few entries per
    /// insertion, and needs a full round when all entries were used.
    const BEYOND_BYTES_MAX: u64 = BYTES_MAX / 16;

    fn target(number: u32) -> Target {
        let key = number.to_be_bytes();
        let partition = PartitionCount::DEFAULT.of(Slot::of_key(&key));
        Target::new(NamespaceId(0), &key, partition)
    }

    #[test]
    fn loaded_objects_stay_within_the_cache_limit() {
        let options = Options { cache_bytes: BYTES_MAX, ..Options::DEFAULT };
        let mut store = Store::new(1, &options, BatchId(0));
        for number in 0..5_000 {
            let key = target(number).data_key;
            store.note_loaded(&key, Some(cost::stored(u64::from(number), false)), true);
            assert!(store.peek(&key).is_some(), "the loaded key was evicted at once");
            assert!(store.bytes() <= BYTES_MAX + BEYOND_BYTES_MAX, "{}", store.bytes());
        }
        assert!(store.bytes() > BYTES_MAX / 2, "the cache is mostly empty");
    }

    /// Reads a value as a replica does. Returns whether it was cached.
    fn read(store: &mut Store, number: u32) -> bool {
        let (key, stats) = (target(number).data_key, &mut NodeStats::default());
        if matches!(store.look(&key, stats), CacheLookup::Ready(Some(_), _)) {
            return true;
        }
        store.note_loaded(&key, Some(cost::stored(u64::from(number), false)), true);
        assert!(
            matches!(store.look(&key, stats), CacheLookup::Ready(Some(_), _)),
            "the key was just loaded"
        );
        store.end_load(&key);
        false
    }

    #[test]
    fn a_scan_does_not_evict_hot_keys() {
        let options = Options { cache_bytes: BYTES_MAX, ..Options::DEFAULT };
        let mut store = Store::new(1, &options, BatchId(0));
        let mut hits =
            |keys: std::ops::Range<u32>| keys.filter(|&key| read(&mut store, key)).count();
        assert_eq!(
            [hits(0..500), hits(0..500)],
            [0, 500],
            "one read caches a key if there is room"
        );
        // Scan twice as many keys as fit, between two reads of the hot keys.
        for first in (1..5).map(|round| round * 10_000) {
            assert_eq!([hits(first..first + 3_200), hits(0..500)], [0, 500], "after {first}");
        }
        // Keys that the clock hand passes between two reads need one more read.
        let new = [(); 6].map(|()| hits(500..1_000));
        assert!(
            matches!(new, [0, 0, 251..=500, .., 500]),
            "keys that are read again stay cached: {new:?}"
        );
    }

    #[test]
    fn a_key_written_right_after_its_load_stays_until_it_is_durable() {
        let options = Options { cache_bytes: 1, ..Options::DEFAULT };
        let (mut store, key) = (Store::new(1, &options, BatchId(0)), target(1).data_key);
        store.note_loaded(&key, Some(cost::stored(1, false)), true);
        store.put(key.clone(), cost::stored(2, false));
        store.end_load(&key);
        assert_eq!(store.peek(&key).unwrap().encoded, cost::stored(2, false).encoded);
    }

    #[test]
    fn headers_outlive_large_values() {
        let options = Options { cache_bytes: BYTES_MAX, ..Options::DEFAULT };
        let mut store = Store::new(1, &options, BatchId(0));
        let mut stats = NodeStats::default();
        for number in 0..5_000 {
            store.note_loaded(
                &target(number).data_key,
                Some(cost::stored(u64::from(number), false)),
                number % 2 == 0,
            );
        }
        // Load twice as many as fit with their values, and newer ones of which only the header is
        // wanted.
        let known = |store: &mut Store, from: u32, stats: &mut NodeStats| {
            let mut found = (0, 0);
            for key in (from..from + 100).map(|number| target(number).data_key) {
                found.0 +=
                    u32::from(store.header(&key, stats).is_some_and(|(held, _)| held.is_some()));
                found.1 +=
                    u32::from(matches!(store.look(&key, stats), CacheLookup::Ready(Some(_), _)));
            }
            found
        };
        assert_eq!(known(&mut store, 1_000, &mut stats), (100, 0));
        assert_eq!(known(&mut store, 4_900, &mut stats), (100, 50));
        assert_eq!(stats.cache_hits, 250);
    }
}

#[cfg(test)]
mod cost {
    //! Measures the cost of the Merkle trees:
    //! `cargo test --release -p moim-node --lib cost -- --ignored --nocapture`.

    use std::hint::black_box;

    use moim_core::NodeId;
    use moim_core::clock::{Actor, Dot, Epoch, Hlc};
    use moim_core::object::{Content, Object, Version};
    use moim_storage::memory::MemoryEngine;
    use moim_storage::{Durability, Engine};

    use super::*;

    const KEYS: u64 = 50_000;
    const ROUNDS: u64 = 8;
    const PER_TURN: u64 = 32;
    const TTL_MS: u64 = 28 * 60_000;

    pub(super) fn stored(at: u64, expires: bool) -> StoredObject {
        let written_ms = 1_700_000_000_000 + at * 5;
        let actor = Actor { node: NodeId(7), epoch: Epoch { run: 9, serial: 0 } };
        StoredObject::new(Object::Lww(Version {
            written: Hlc::from_millis(written_ms),
            dot: Dot { actor, counter: at + 1 },
            created_ms: written_ms,
            expires_ms: if expires { written_ms + TTL_MS } else { 0 },
            content: Content::Value(Bytes::from(vec![7; 2_048])),
            base: None,
            item: moim_core::object::ItemMeta::NONE,
        }))
    }

    /// Keys spread over 4096 partitions or, unless `count` is set, keys with an invalid partition
    /// that no tree counts.
    fn keys(count: bool) -> Vec<Bytes> {
        let key = |number: u64| {
            let key = format!("session:{number}");
            let slot = moim_core::ring::Slot::of_key(key.as_bytes());
            let partition = moim_core::ring::PartitionCount::DEFAULT.of(slot);
            let persisted =
                keyspace::data_key(partition, moim_core::NamespaceId(0), key.as_bytes());
            if count { persisted } else { [&[0xff, 0xff], &persisted[2..]].concat().into() }
        };
        (0..KEYS).map(key).collect()
    }

    /// The CPU time of this thread in nanoseconds, which excludes other load on the machine.
    fn processor_ns() -> u64 {
        let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux");
        text.split(' ').next().and_then(|field| field.parse().ok()).expect("a number")
    }

    fn nanoseconds_per_set(keys: &[Bytes], expires: bool) -> u64 {
        let engine = MemoryEngine::new(None);
        let options = Options { cache_bytes: u64::MAX, ..Options::DEFAULT };
        let mut store = Store::new(1, &options, BatchId(0));
        let (mut stats, mut effects) = (NodeStats::default(), Vec::new());
        for (at, key) in keys.iter().enumerate() {
            store.cache.insert(key, CachedObject::Nothing, BatchId(0));
            store.put(key.clone(), stored(at as u64, expires));
        }
        store.commit(0, &mut effects, &mut stats);
        effects.clear();
        let objects: Vec<_> = (0..KEYS).map(|at| stored(KEYS + at, expires)).collect();
        let began = processor_ns();
        for at in 0..KEYS * ROUNDS {
            // Use a stride, so that consecutive writes are not adjacent in the map.
            let key = &keys[usize::try_from(at * 7_919 % KEYS).expect("small")];
            black_box(
                store.put(key.clone(), objects[usize::try_from(at % KEYS).expect("small")].clone()),
            );
            if at % PER_TURN == PER_TURN - 1 {
                store.commit(0, &mut effects, &mut stats);
                for effect in effects.drain(..) {
                    let Effect::Commit(id, batch) = effect else { continue };
                    engine.apply(&[batch], Durability::Written).expect("memory does not fail");
                    store.durable_up_to(id);
                }
            }
        }
        (processor_ns() - began) / (KEYS * ROUNDS)
    }

    #[test]
    #[ignore = "a measurement"]
    #[expect(clippy::print_stderr, reason = "its result")]
    fn of_the_trees_per_set() {
        let (counted, uncounted) = (keys(true), keys(false));
        for expires in [false, true] {
            let with = (0..3).map(|_| nanoseconds_per_set(&counted, expires)).min();
            let without = (0..3).map(|_| nanoseconds_per_set(&uncounted, expires)).min();
            eprintln!("expires {expires}: {with:?} ns a SET with trees, {without:?} ns without");
        }
    }
}
