//! Objects in memory, writes on their way to the disk, and reads on their way from it.
//!
//! Invariants: an object written here is found here until its batch is durable; what arrives from disk never replaces
//! something newer; memory
//! is bounded by `cache_bytes` and what is not yet durable; every batch carries the Merkle trees' cells that its objects
//! changed, so that trees and objects on disk are always of one moment. Left out: which writes are right (the replica's business).

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use moim_core::merkle::{Place, Slice, Trees};
use moim_core::object::Header;
use moim_storage::{Batch, Family, Write};

use crate::api::{BatchId, Effect, ReadId};
use crate::cache::{At, Cache, CacheEntry, CachedObject};
use crate::keyspace::{self, META_BATCH};
use crate::options::Options;
use crate::status::NodeStats;
use crate::stored::Stored;
use crate::target::Prefetched;

/// Entries looked at for eviction in one insertion, so that a turn stays short.
const EVICTION_STEPS_MAX: usize = 64;

/// The unit of the time at which a key was last read, in milliseconds. 32 bits of it last for 13 years.
const READ_TICK_MS: u64 = 100;

/// What is known of a key.
#[derive(Debug)]
pub(crate) enum Looked {
    /// The object, and the batch that an answer reveals.
    Ready(Option<Stored>, BatchId),
    /// It must be read from disk first, or its value.
    Absent,
}

/// Trees whose keys this node holds no more, though memory still has some of them.
#[derive(Debug)]
struct Dropped {
    /// What was touched last by this batch or an earlier one is of no use.
    places: BTreeMap<Place, BatchId>,
    /// The chunk of the cache to purge next.
    chunk: usize,
}

impl Dropped {
    fn is_stale(&self, key: &[u8], batch: BatchId) -> bool {
        let place = keyspace::place_of(key).map(|(place, ..)| place);
        let dropped = place.and_then(|place| self.places.get(&place));
        dropped.is_some_and(|&dropped| batch <= dropped)
    }
}

/// Chunks of the cache that are purged in one turn.
const PURGED_PER_TURN: usize = 16;

/// Memory of one node's replica.
#[derive(Debug)]
pub(crate) struct Store {
    cache: Cache,
    bytes_max: u64,
    next_read: u64,
    written: u64,
    batch: Batch,
    batch_bytes: u64,
    /// The size of the largest object that was written or loaded since this was last taken.
    largest_object_bytes: Cell<usize>,
    next_batch: BatchId,
    unsynced: VecDeque<Unsynced>,
    unsynced_bytes: u64,
    trees: Trees,
    dropped: Option<Dropped>,
    /// Keys whose headers must stay in memory, and how many groups of writes wait for each.
    pinned: BTreeMap<Bytes, u32>,
}

/// A batch on its way to the disk.
#[derive(Debug)]
struct Unsynced {
    id: BatchId,
    bytes: u64,
    since_mono_ms: u64,
}

impl Store {
    /// Batches are counted on from `stored`, the last that the disk kept.
    pub(crate) fn new(seed: u64, options: &Options, stored: BatchId) -> Self {
        Self {
            cache: Cache::new(seed, options.cached_value_large_bytes),
            bytes_max: options.cache_bytes,
            next_read: 1,
            written: 0,
            batch: Batch::new(),
            batch_bytes: 0,
            largest_object_bytes: Cell::new(0),
            next_batch: BatchId(stored.0 + 1),
            unsynced: VecDeque::new(),
            unsynced_bytes: 0,
            trees: Trees::default(),
            dropped: None,
            pinned: BTreeMap::new(),
        }
    }

    /// Removes all that is held of these trees, from memory, trees and disk.
    pub(crate) fn drop_places(&mut self, places: BTreeSet<Place>) {
        for &place in &places {
            self.trees.drop_place(place);
        }
        for (from, to) in keyspace::data_ranges(places.iter().copied()) {
            self.write(Write::DeleteRange { family: Family::Data, from, to });
        }
        let mut all = self.dropped.take().map(|dropped| dropped.places).unwrap_or_default();
        all.extend(places.into_iter().map(|place| (place, self.next_batch)));
        self.dropped = Some(Dropped { places: all, chunk: 0 });
    }

    /// Goes on purging memory of what was dropped. Called when a turn ends.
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

    /// Where a key is in memory, if it is of use.
    fn find(&mut self, key: &Bytes) -> Option<At> {
        let at = self.cache.find(key)?;
        let is_stale = |dropped: &Dropped| dropped.is_stale(key, self.cache.get(at).batch);
        if self.dropped.as_ref().is_some_and(is_stale) {
            self.cache.remove(at);
            return None;
        }
        Some(at)
    }

    /// The same of a key that is likely to be the one used last.
    fn find_again(&mut self, key: &Bytes) -> Option<At> {
        if self.dropped.is_none() { self.cache.find_again(key) } else { self.find(key) }
    }

    /// The same where nothing is to be changed.
    fn peek_at(&self, key: &Bytes) -> Option<&CacheEntry> {
        let entry = self.cache.get(self.cache.find(key)?);
        let is_stale = |dropped: &Dropped| dropped.is_stale(key, entry.batch);
        if self.dropped.as_ref().is_some_and(is_stale) { None } else { Some(entry) }
    }

    /// What is known of `key` without the disk. `Absent` also while it is being read.
    pub(crate) fn look(&mut self, key: &Bytes, stats: &mut NodeStats) -> Looked {
        let Some(at) = self.find(key) else { return Looked::Absent };
        if self.cache.get(at).object.is_header() {
            return Looked::Absent;
        }
        stats.cache_hits += 1;
        self.cache.note_use(at);
        let entry = self.cache.get(at);
        Looked::Ready(entry.object.stored(), entry.batch)
    }

    /// The header of what is known of `key` without the disk, and the batch that an answer reveals. `None` also while it is being
    /// read.
    pub(crate) fn header(
        &mut self,
        key: &Bytes,
        stats: &mut NodeStats,
    ) -> Option<(Option<Header>, BatchId)> {
        let at = self.find(key)?;
        stats.cache_hits += 1;
        self.cache.note_header_use(at);
        let entry = self.cache.get(at);
        Some((entry.object.header(), entry.batch))
    }

    /// What was just looked up or written of `key`, without counting as use.
    pub(crate) fn peek(&self, key: &Bytes) -> Option<Stored> {
        self.peek_at(key).and_then(|entry| entry.object.stored())
    }

    /// What is in memory of its header.
    pub(crate) fn peek_header(&self, key: &Bytes) -> Option<Header> {
        self.peek_at(key).and_then(|entry| entry.object.header())
    }

    /// A client has read `key`, which was just looked up.
    pub(crate) fn note_read(&mut self, key: &Bytes, uptime_ms: u64) {
        if let Some(at) = self.find_again(key) {
            self.cache.get_mut(at).read_tick =
                u32::try_from(uptime_ms.div_ceil(READ_TICK_MS)).unwrap_or(u32::MAX);
        }
    }

    /// Seconds for which no client has read `key` here, at least.
    pub(crate) fn unread_s(&self, key: &Bytes, uptime_ms: u64) -> u32 {
        let tick = self
            .peek_at(key)
            .map_or_else(|| self.cache.evicted_read_tick(), |entry| entry.read_tick);
        let unread_ms = uptime_ms.saturating_sub(u64::from(tick) * READ_TICK_MS);
        u32::try_from(unread_ms / 1_000).unwrap_or(u32::MAX)
    }

    /// Whether [`Self::header`] would answer.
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

    /// Names a read.
    pub(crate) fn next_read(&mut self) -> ReadId {
        let id = ReadId(self.next_read);
        self.next_read += 1;
        id
    }

    /// A key has been read from disk, and nobody has written it meanwhile. Of a large value the header is kept, unless the
    /// value itself was `wanted`.
    pub(crate) fn note_loaded(&mut self, key: &Bytes, stored: Option<Stored>, wanted: bool) {
        if let Some(stored) = &stored {
            self.note_size(stored);
        }
        // Before, so that what was waited for is still there when it is asked for.
        self.evict();
        let object = CachedObject::of(stored);
        let object = if wanted { object } else { self.cache.header_of(object) };
        if let Some(at) = self.find(key) {
            return self.cache.fill(at, object);
        }
        // While memory is being purged, nothing that is new may look as old as what goes.
        let batch = self.dropped.as_ref().map_or(BatchId(0), |_| self.next_batch);
        self.cache.insert(key, object, batch);
    }

    /// All that waited for `key` to be read has been done: the cache says whether its value stays.
    pub(crate) fn end_load(&mut self, key: &Bytes) {
        if let Some(at) = self.find_again(key) {
            self.cache.admit(at, self.oldest_unsynced(), self.cache.bytes() > self.bytes_max);
        }
    }

    /// Writes an object, whose key must have been looked up in this turn: it is in memory at once and in this turn's
    /// batch. Returns the batch.
    pub(crate) fn put(&mut self, key: Bytes, stored: Stored) -> BatchId {
        self.note_size(&stored);
        let value = stored.encoded.clone();
        self.written += 1;
        self.replace(&key, Some(stored));
        self.write(Write::Put { family: Family::Data, key, value });
        self.evict();
        self.next_batch
    }

    /// Objects that have been written since the start.
    pub(crate) fn written(&self) -> u64 {
        self.written
    }

    /// Removes a key, which must have been looked up in this turn, from memory and with this turn's batch. Returns the
    /// batch.
    pub(crate) fn remove(&mut self, key: &Bytes) -> BatchId {
        self.write(Write::Delete { family: Family::Data, key: key.clone() });
        self.replace(key, None);
        self.next_batch
    }

    /// Puts what is known of a key from this turn on in the place of what was, and keeps the trees in step.
    fn replace(&mut self, key: &Bytes, stored: Option<Stored>) {
        let at = self.find_again(key);
        debug_assert!(at.is_some(), "what is replaced is known, or trees would count both");
        let held = at.and_then(|at| self.cache.get(at).object.header());
        if let Some((place, hash, user_key)) = keyspace::place_of(key) {
            let new = stored.as_ref().map(|stored| &stored.header);
            self.trees.change(place, (user_key, hash), held.as_ref(), new);
        }
        let (is_used, object, batch) =
            (stored.is_some(), CachedObject::of(stored), self.next_batch);
        let Some(at) = at else { return self.cache.insert(key, object, batch) };
        self.cache.replace(at, object);
        self.cache.get_mut(at).batch = batch;
        if is_used {
            self.cache.note_use(at);
        }
    }

    fn note_size(&mut self, stored: &Stored) {
        let largest = self.largest_object_bytes.get_mut();
        *largest = stored.encoded.len().max(*largest);
    }

    /// The size of the largest object that was written or loaded since the last call, in bytes.
    pub(crate) fn take_largest_object_bytes(&self) -> usize {
        self.largest_object_bytes.take()
    }

    /// Adds to this turn's batch. Returns the batch.
    pub(crate) fn write(&mut self, write: Write) -> BatchId {
        self.batch_bytes += write.bytes() as u64;
        self.batch.push(write);
        self.next_batch
    }

    /// Ends the turn: hands over its batch, if there is one.
    pub(crate) fn commit(
        &mut self,
        mono_ms: u64,
        effects: &mut Vec<Effect>,
        stats: &mut NodeStats,
    ) {
        self.purge();
        if let Some(passed_ms) = self.trees.take_passed() {
            for write in keyspace::passed_writes(passed_ms) {
                self.write(write);
            }
        }
        for write in keyspace::cell_writes(self.trees.take_changes()) {
            self.write(write);
        }
        if self.batch.is_empty() {
            return;
        }
        // Each batch carries its own number, so that after a crash the disk says how far it came.
        let (key, number) = (Bytes::from_static(META_BATCH), self.next_batch.0.to_be_bytes());
        let value = Bytes::copy_from_slice(&number);
        self.batch.push(Write::Put { family: Family::Meta, key, value });
        // The next is likely to be as long.
        let next = Batch::with_capacity(self.batch.len());
        let batch = std::mem::replace(&mut self.batch, next);
        let bytes = std::mem::take(&mut self.batch_bytes);
        let (id, since_mono_ms) = (self.next_batch, mono_ms);
        let is_later = self.unsynced.back().is_none_or(|last| last.id < id);
        assert!(is_later, "whoever waits for a batch waits for all before it");
        self.unsynced.push_back(Unsynced { id, bytes, since_mono_ms });
        self.unsynced_bytes += bytes;
        effects.push(Effect::Commit(self.next_batch, batch));
        stats.commits += 1;
        self.next_batch = BatchId(self.next_batch.0 + 1);
    }

    /// With the trees over what the disk kept.
    pub(crate) fn with_trees(self, trees: Trees) -> Self {
        Self { trees, ..self }
    }

    /// The Merkle trees over all objects, those of this turn included.
    pub(crate) fn trees(&self) -> &Trees {
        &self.trees
    }

    /// Expiry slices that end at `wall_ms` or before fall out of the trees. Answers how many values of which trees.
    pub(crate) fn pass_slices(&mut self, wall_ms: u64) -> Vec<(Place, u64)> {
        self.trees.pass(wall_ms)
    }

    /// What a message about everything held here reveals: the last batch that there is.
    pub(crate) fn last_batch(&self) -> BatchId {
        if self.batch.is_empty() { BatchId(self.next_batch.0 - 1) } else { self.next_batch }
    }

    /// Counts batches on from above `batch`: others heard that one called durable by an earlier run.
    pub(crate) fn continue_above(&mut self, batch: BatchId) {
        assert!(self.batch.is_empty(), "the batch of a turn has one number");
        self.next_batch = self.next_batch.max(BatchId(batch.0.saturating_add(1)));
        // A batch of this number has to follow: a question reveals the last one there is, and would wait for ever for
        // one that was counted and never committed.
        let (key, number) = (Bytes::from_static(META_BATCH), self.next_batch.0.to_be_bytes());
        self.write(Write::Put {
            family: Family::Meta,
            key,
            value: Bytes::copy_from_slice(&number),
        });
    }

    /// Everything up to `batch` is durable: it may be evicted.
    pub(crate) fn durable_up_to(&mut self, batch: BatchId) {
        assert!(batch < self.next_batch, "a batch is durable that was never handed over");
        while self.unsynced.front().is_some_and(|oldest| oldest.id <= batch)
            && let Some(oldest) = self.unsynced.pop_front()
        {
            self.unsynced_bytes -= oldest.bytes;
        }
        let is_counted = !self.unsynced.is_empty() || self.unsynced_bytes == 0;
        debug_assert!(is_counted, "writes would be refused for bytes that nobody waits for");
        self.evict();
    }

    /// Bytes of writes that wait for their sync.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.unsynced_bytes + self.batch_bytes
    }

    /// How long the oldest batch has waited for its sync, in milliseconds.
    pub(crate) fn sync_behind_ms(&self, mono_ms: u64) -> u64 {
        self.unsynced.front().map_or(0, |oldest| mono_ms.saturating_sub(oldest.since_mono_ms))
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.cache.bytes()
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
            if self.cache.bytes() <= self.bytes_max || !self.cache.step(durable, is_pinned) {
                return;
            }
        }
    }

    /// What follows will look these keys up.
    pub(crate) fn prefetch_keys<'key>(&self, keys: impl Iterator<Item = &'key Bytes>) {
        self.cache.prefetch(keys, |_, _| {});
    }

    /// What follows will read or write these keys: brings what memory knows of them into the processor's cache.
    pub(crate) fn prefetch<'turn>(&self, keys: impl Iterator<Item = &'turn Prefetched>) {
        let prefetched: Vec<_> = keys.collect();
        if prefetched.is_empty() {
            return;
        }
        let keys = prefetched.iter().map(|prefetched| &prefetched.target.data_key);
        let mut written = Vec::new();
        self.cache.prefetch(keys, |number, (written_ms, expires_ms)| {
            let Prefetched { target, writes } = prefetched[number];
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
    /// Beyond it, because the hand looks at a few entries each time, and has to go round once when all were used.
    const BEYOND_BYTES_MAX: u64 = BYTES_MAX / 16;

    fn target(number: u32) -> Target {
        let key = number.to_be_bytes();
        let partition = PartitionCount::DEFAULT.of(Slot::of_key(&key));
        Target::new(NamespaceId(0), &key, partition)
    }

    #[test]
    fn what_reads_bring_takes_no_more_than_it_may() {
        let options = Options { cache_bytes: BYTES_MAX, ..Options::DEFAULT };
        let mut store = Store::new(1, &options, BatchId(0));
        for number in 0..5_000 {
            let key = target(number).data_key;
            store.note_loaded(&key, Some(cost::stored(u64::from(number), false)), true);
            assert!(store.peek(&key).is_some(), "what was waited for is not there");
            assert!(store.bytes() <= BYTES_MAX + BEYOND_BYTES_MAX, "{}", store.bytes());
        }
        assert!(store.bytes() > BYTES_MAX / 2, "what fits stays");
    }

    /// Reads a value as a replica does. Returns whether memory had it.
    fn read(store: &mut Store, number: u32) -> bool {
        let (key, stats) = (target(number).data_key, &mut NodeStats::default());
        if matches!(store.look(&key, stats), Looked::Ready(Some(_), _)) {
            return true;
        }
        store.note_loaded(&key, Some(cost::stored(u64::from(number), false)), true);
        assert!(matches!(store.look(&key, stats), Looked::Ready(Some(_), _)), "it was waited for");
        store.end_load(&key);
        false
    }

    #[test]
    fn what_is_read_once_leaves_room_for_what_is_read_often() {
        let options = Options { cache_bytes: BYTES_MAX, ..Options::DEFAULT };
        let mut store = Store::new(1, &options, BatchId(0));
        let mut hits =
            |keys: std::ops::Range<u32>| keys.filter(|&key| read(&mut store, key)).count();
        assert_eq!([hits(0..500), hits(0..500)], [0, 500], "where there is room, once is enough");
        // Twice as many as fit, between two reads of the others.
        for first in (1..5).map(|round| round * 10_000) {
            assert_eq!([hits(first..first + 3_200), hits(0..500)], [0, 500], "after {first}");
        }
        // Those that the hand meets between two reads take another.
        let new = [(); 6].map(|()| hits(500..1_000));
        assert!(matches!(new, [0, 0, 251..=500, .., 500]), "what is read again stays: {new:?}");
    }

    #[test]
    fn what_is_written_while_it_is_loaded_stays_until_it_is_durable() {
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
        // Twice as many as fit with their values, and newer ones that nobody wanted more of than that.
        let known = |store: &mut Store, from: u32, stats: &mut NodeStats| {
            let mut found = (0, 0);
            for key in (from..from + 100).map(|number| target(number).data_key) {
                found.0 +=
                    u32::from(store.header(&key, stats).is_some_and(|(held, _)| held.is_some()));
                found.1 += u32::from(matches!(store.look(&key, stats), Looked::Ready(Some(_), _)));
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
    //! What the trees cost: `cargo test --release -p moim-node --lib cost -- --ignored --nocapture`.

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

    pub(super) fn stored(at: u64, expires: bool) -> Stored {
        let written_ms = 1_700_000_000_000 + at * 5;
        let actor = Actor { node: NodeId(7), epoch: Epoch { run: 9, serial: 0 } };
        Stored::new(Object::Lww(Version {
            written: Hlc::from_millis(written_ms),
            dot: Dot { actor, counter: at + 1 },
            created_ms: written_ms,
            expires_ms: if expires { written_ms + TTL_MS } else { 0 },
            content: Content::Value(Bytes::from(vec![7; 2_048])),
            base: None,
        }))
    }

    /// Keys spread over 4096 partitions, or over a number that no partition has, so that no tree counts them.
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

    /// Time that this thread was on a processor, in nanoseconds: what else the machine does is left out.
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
            // A stride, so that neighbours in time are none in the map.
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
