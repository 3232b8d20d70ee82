//! The in-memory cache of objects, indexed by key. Its user enforces the size limit by advancing a CLOCK hand, which
//! picks the entries to evict.
//!
//! A busy node looks up far more keys than fit in the CPU caches, so cache misses dominate the cost of a lookup. Three
//! things reduce them. A small object shares one block with its key (`entry`). The index takes only eight bytes per entry, so a
//! lookup touches one cache line of it. And [`Cache::prefetch`] looks up many keys together, so that their misses
//! overlap.
//!
//! When the cache is full, it keeps a large value from disk only if that is loaded twice within one round of the hand.
//! This is the doorkeeper of Einziger, Friedman and Manes, *`TinyLFU`*, 2017. A value that is read once thus causes no
//! eviction and cannot displace frequently read ones.
//!
//! Entries never move. When the cache grows, only its index is copied.

mod entry;
mod index;
mod indexed;
mod large;
mod lengths;
mod object;
mod packing;

use bytes::Bytes;
use foldhash::fast::FixedState;

pub use self::entry::CacheEntry;
use self::index::Index;
pub(crate) use self::index::Tag;
pub(crate) use self::indexed::IndexedCollections;
pub(crate) use self::large::LargeCollections;
pub(crate) use self::object::CachedObject;
use std::hash::{BuildHasher as _, Hasher as _};

use moim_protocol::api::BatchId;

/// The number of entries that are allocated together.
const CHUNK_ENTRIES: usize = 512;

/// The number of keys whose cache misses overlap.
const PREFETCHED_KEYS: usize = 32;

/// The offset of the last byte of a plain string's header.
const HEADER_END: usize = 53;

/// The position of an entry, which is valid until the entry is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CachePosition(u32);

/// The likely position of a key. A lookup compares the key there, so a wrong or outdated hint only costs time.
#[derive(Clone, Copy, Debug, Default)]
pub struct CacheHint(u32);

/// The object cache. See the module's documentation.
#[derive(Debug)]
pub(crate) struct Cache {
    index: Index,
    chunks: Vec<Vec<CacheEntry>>,
    free: Vec<u32>,
    /// The positions at which small collections were decoded, oldest first.
    unpacked: std::collections::VecDeque<CachePosition>,
    len: usize,
    bytes: u64,
    hand: u32,
    used_last: CachePosition,
    evicted_read_tick: u32,
    /// The header of the most recently loaded value, kept until it is decided whether the value stays.
    set_aside: Option<CachedObject>,
    hasher: FixedState,
    /// Values of at least this size are evicted before their headers.
    large_bytes: usize,
}

impl Cache {
    pub(crate) fn new(seed: u64, large_bytes: usize) -> Self {
        Self {
            index: Index::default(),
            chunks: Vec::new(),
            free: Vec::new(),
            unpacked: std::collections::VecDeque::new(),
            len: 0,
            bytes: 0,
            hand: 0,
            evicted_read_tick: 0,
            used_last: CachePosition(0),
            set_aside: None,
            hasher: FixedState::with_seed(seed),
            large_bytes,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the memory that the entries take.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    #[inline]
    fn tag(&self, key: &[u8]) -> Tag {
        let mut hasher = self.hasher.build_hasher();
        hasher.write(key);
        let [a, b, c, d, ..] = hasher.finish().to_be_bytes();
        Tag(u32::from_be_bytes([a, b, c, d]))
    }

    #[inline]
    fn place(&self, at: u32) -> Option<&CacheEntry> {
        let (chunk, place) = (at as usize / CHUNK_ENTRIES, at as usize % CHUNK_ENTRIES);
        self.chunks.get(chunk)?.get(place).filter(|entry| !entry.is_vacant())
    }

    /// Finds a key, and first tries the entry that was used last. That usually matches,
    /// because a write looks its key up just before storing it.
    #[inline]
    pub(crate) fn find_again(&self, key: &[u8]) -> Option<CachePosition> {
        self.find_hinted(key, CacheHint(self.used_last.0))
    }

    /// Finds a key, and first tries the position of a hint.
    #[inline]
    pub(crate) fn find_hinted(
        &self,
        key: &[u8],
        CacheHint(at): CacheHint,
    ) -> Option<CachePosition> {
        let is_it = self.place(at).is_some_and(|entry| entry.key() == key);
        if is_it { Some(CachePosition(at)) } else { self.find(key) }
    }

    /// Returns the position of a key's entry.
    pub(crate) fn find(&self, key: &[u8]) -> Option<CachePosition> {
        let is_it = |at| self.place(at).is_some_and(|entry| entry.key() == key);
        self.index.find(self.tag(key), is_it).map(CachePosition)
    }

    /// The latest [`CacheEntry::read_tick`] of all entries that were removed. It stands for keys that are not here.
    pub(crate) fn evicted_read_tick(&self) -> u32 {
        self.evicted_read_tick
    }

    #[inline]
    pub(crate) fn get(&self, at: CachePosition) -> &CacheEntry {
        &self.chunks[at.0 as usize / CHUNK_ENTRIES][at.0 as usize % CHUNK_ENTRIES]
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, at: CachePosition) -> &mut CacheEntry {
        &mut self.chunks[at.0 as usize / CHUNK_ENTRIES][at.0 as usize % CHUNK_ENTRIES]
    }

    /// Records that the whole entry was used.
    #[inline]
    pub(crate) fn note_use(&mut self, at: CachePosition) {
        self.unpack(at);
        self.used_last = at;
        self.get_mut(at).note_use();
    }

    /// Records that only the header was used. This does not protect a large value from eviction.
    #[inline]
    pub(crate) fn note_header_use(&mut self, at: CachePosition) {
        self.unpack(at);
        self.used_last = at;
        let large_bytes = self.large_bytes;
        let entry = self.get_mut(at);
        if !entry.is_large(large_bytes) {
            entry.note_use();
        }
    }

    /// Replaces an entry's object, and marks the entry as unused. The result is that of [`CacheEntry::set`].
    pub(crate) fn replace(
        &mut self,
        at: CachePosition,
        object: CachedObject,
    ) -> Option<CachedObject> {
        if object.packable().is_some()
            && self.get(at).separate().and_then(CachedObject::packable).is_none()
        {
            self.note_unpacked(at);
        }
        self.get_mut(at).set_rounds(0);
        self.swap(at, object)
    }

    fn swap(&mut self, at: CachePosition, object: CachedObject) -> Option<CachedObject> {
        let large_bytes = self.large_bytes;
        let entry = self.get_mut(at);
        let old_bytes = entry.bytes();
        let old = entry.set(object, large_bytes);
        let new_bytes = entry.bytes();
        self.bytes = self.bytes + new_bytes - old_bytes;
        old
    }

    /// Replaces a cached header with the loaded object, until [`Self::admit`] decides whether to keep the value.
    pub(crate) fn fill(&mut self, at: CachePosition, object: CachedObject) {
        assert!(self.get(at).is_header(), "a key was written while it was being read");
        self.set_aside = self.replace(at, object);
        self.note_use(at);
    }

    /// Returns the form in which to cache an object whose value was not requested: just the header if the value is
    /// large.
    pub(crate) fn header_of(&self, object: CachedObject) -> CachedObject {
        object.without_value(self.large_bytes).unwrap_or(object)
    }

    /// Adds a key, which must not be in the cache yet.
    pub(crate) fn insert(&mut self, key: &Bytes, object: CachedObject, batch: BatchId) {
        assert!(self.find(key).is_none(), "the key is already cached");
        let tag = self.tag(key);
        let is_packable = object.packable().is_some();
        let mut entry = CacheEntry::new(key, object, self.large_bytes);
        entry.set_batch(batch);
        entry.set_read_tick(self.evicted_read_tick);
        entry.note_use();
        self.bytes += entry.bytes();
        let at = self.take_place();
        if is_packable {
            self.note_unpacked(CachePosition(at));
        }
        *self.get_mut(CachePosition(at)) = entry;
        self.index.insert(tag, at);
        self.len += 1;
        self.check();
    }

    fn take_place(&mut self) -> u32 {
        if let Some(at) = self.free.pop() {
            debug_assert!(self.place(at).is_none(), "an entry does not move until it is removed");
            return at;
        }
        if self.chunks.last().is_none_or(|chunk| chunk.len() == CHUNK_ENTRIES) {
            self.chunks.push(Vec::with_capacity(CHUNK_ENTRIES));
        }
        let chunk = self.chunks.len() - 1;
        let place = self.chunks[chunk].len();
        self.chunks[chunk].push(CacheEntry::vacant());
        u32::try_from(chunk * CHUNK_ENTRIES + place).expect("positions fit in 32 bits")
    }

    /// Removes the stale entries of one chunk, and returns the next chunk if there is one. Working one chunk at a time
    /// keeps a turn short.
    pub(crate) fn purge(
        &mut self,
        chunk: usize,
        is_stale: impl Fn(&[u8], BatchId) -> bool,
    ) -> Option<usize> {
        let first = u32::try_from(chunk * CHUNK_ENTRIES).expect("positions fit in 32 bits");
        let count = self.chunks.get(chunk).map_or(0, Vec::len);
        for at in (first..).take(count) {
            if self.place(at).is_some_and(|entry| is_stale(entry.key(), entry.batch())) {
                self.remove(CachePosition(at));
            }
        }
        (chunk + 1 < self.chunks.len()).then_some(chunk + 1)
    }

    /// Removes an entry.
    pub(crate) fn remove(&mut self, at: CachePosition) {
        let entry = std::mem::replace(self.get_mut(at), CacheEntry::vacant());
        self.index.remove(self.tag(entry.key()), at.0);
        self.evicted_read_tick = self.evicted_read_tick.max(entry.read_tick());
        self.free.push(at.0);
        self.len -= 1;
        self.bytes -= entry.bytes();
        self.check();
    }

    fn check(&self) {
        let full = self.chunks.len().saturating_sub(1) * CHUNK_ENTRIES;
        let places = full + self.chunks.last().map_or(0, Vec::len);
        debug_assert_eq!(self.len + self.free.len(), places, "a position is neither used nor free");
        debug_assert!(self.len > 0 || self.bytes == 0, "an empty cache has a size");
    }

    /// Advances the CLOCK hand by one position. The entry there is evicted if it is durable and has gone unused for its
    /// number of rounds; a large value is evicted before its header. Returns false if the cache is empty.
    pub(crate) fn step(&mut self, durable: BatchId, is_pinned: impl Fn(&[u8]) -> bool) -> bool {
        if self.len == 0 {
            return false;
        }
        let at = self.hand;
        let places = self.chunks.len() * CHUNK_ENTRIES;
        self.hand = if at as usize + 1 >= places { 0 } else { at + 1 };
        if self.place(at).is_none_or(|entry| entry.batch() >= durable) {
            return true;
        }
        let entry = self.get_mut(CachePosition(at));
        entry.set_missed(false);
        if let Some(rounds) = entry.rounds().checked_sub(1) {
            entry.set_rounds(rounds);
        } else if !self.evict_value(CachePosition(at), None)
            && !is_pinned(self.get(CachePosition(at)).key())
        {
            self.remove(CachePosition(at));
        }
        true
    }

    /// Decides whether to keep a loaded value after it has been used. A large, durable value that was loaded for the
    /// first time in this round is evicted at once if the cache `is_full`, and otherwise when the hand next reaches it.
    pub(crate) fn admit(&mut self, at: CachePosition, durable: BatchId, is_full: bool) {
        let (large_bytes, header) = (self.large_bytes, self.set_aside.take());
        let entry = self.get_mut(at);
        let may_go = entry.is_large(large_bytes) && entry.batch() < durable;
        if may_go && !entry.set_missed(true) {
            entry.set_rounds(0);
            if is_full {
                self.evict_value(at, header);
            }
        }
    }

    /// Evicts a large value but keeps its header, and returns whether it did. Passing a `spare` copy of the header
    /// avoids an allocation.
    fn evict_value(&mut self, at: CachePosition, spare: Option<CachedObject>) -> bool {
        let Some(object) = self.get(at).separate() else { return false };
        let spare = spare.filter(|spare| spare.is_header_of(object));
        let Some(header) = spare.or_else(|| object.without_value(self.large_bytes)) else {
            return false;
        };
        self.replace(at, header);
        self.note_use(at);
        true
    }

    /// Loads the cached data for these keys into the CPU cache, without changing anything. It works in four passes:
    /// the index cells, the entries, their blocks, and the start of each object. For each entry found, `met` receives
    /// the key's number, its hint and the cached bytes. In rare cases that entry belongs to another key.
    pub(crate) fn prefetch<'key>(
        &self,
        keys: impl Iterator<Item = &'key Bytes>,
        mut met: impl FnMut(usize, CacheHint, &[u8]),
    ) {
        let mut keys = keys.peekable();
        let mut first = 0;
        // The iterations of each loop are independent, so their cache misses overlap. The loaded
        // values are combined so that the compiler does not remove the loads.
        let mut loaded = 0_u8;
        while keys.peek().is_some() {
            let mut tags = [Tag(0); PREFETCHED_KEYS];
            let mut count = 0;
            for (tag, key) in tags.iter_mut().zip(&mut keys) {
                *tag = self.tag(key);
                count += 1;
            }
            for &tag in &tags[..count] {
                self.index.prefetch(tag);
            }
            let mut entries = [None; PREFETCHED_KEYS];
            for (entry, &tag) in entries.iter_mut().zip(&tags[..count]) {
                *entry = self.index.find(tag, |_| true).and_then(|at| Some((at, self.place(at)?)));
            }
            for (_, entry) in entries[..count].iter().flatten() {
                loaded ^= entry.key().last().copied().unwrap_or_default();
            }
            for (number, entry) in (first..).zip(&entries[..count]) {
                let Some((at, entry)) = *entry else { continue };
                if let Some(CachedObject::Encoded(shared)) = entry.separate() {
                    loaded ^= u8::from(shared.is_unique());
                }
                let bytes = entry.encoded();
                loaded ^= bytes.get(HEADER_END).copied().unwrap_or_default();
                met(number, CacheHint(at), bytes);
            }
            first += count;
        }
        std::hint::black_box(loaded);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u32) -> Bytes {
        // Mix short and long keys.
        format!("{number:0width$}", width = if number.is_multiple_of(3) { 60 } else { 8 }).into()
    }

    #[test]
    fn a_hint_never_changes_the_result_of_a_lookup() {
        let mut cache = Cache::new(1, usize::MAX);
        let keys: Vec<_> = (0..40).map(key).collect();
        for key in &keys {
            cache.insert(key, CachedObject::Nothing, BatchId(0));
        }
        let mut hints = Vec::new();
        cache.prefetch(keys.iter(), |_, hint, _| hints.push(hint));
        assert!(hints.iter().map(|hint| hint.0).eq(0..40));
        hints.push(CacheHint(u32::MAX));
        // The first key moves to the position of the second.
        cache.remove(CachePosition(0));
        cache.remove(CachePosition(1));
        cache.insert(&keys[0], CachedObject::Nothing, BatchId(0));
        for key in &keys {
            assert!(hints.iter().all(|&hint| cache.find_hinted(key, hint) == cache.find(key)));
        }
    }

    #[test]
    fn inserted_keys_are_found_until_they_are_evicted() {
        let mut cache = Cache::new(1, usize::MAX);
        for number in 0..2_000 {
            let batch = BatchId(u64::from(number % 2) * 9);
            cache.insert(&key(number), CachedObject::Nothing, batch);
        }
        assert_eq!(cache.len(), 2_000);
        for number in 0..2_000 {
            let at = cache.find(&key(number)).unwrap();
            assert_eq!(cache.get(at).batch().0, u64::from(number % 2) * 9);
            // The even keys are durable, and every second one of them has been used.
            cache.get_mut(at).set_rounds(u8::from(number % 4 == 2));
        }
        for _ in 0..4 * CHUNK_ENTRIES {
            assert!(cache.step(BatchId(9), |_| false));
        }
        let left: Vec<_> =
            (0..2_000).filter(|&number| cache.find(&key(number)).is_some()).collect();
        assert_eq!(left, (0..2_000).filter(|number| number % 4 != 0).collect::<Vec<_>>());
        cache.prefetch(
            left.iter().map(|&number| key(number)).collect::<Vec<_>>().iter(),
            |_, _, bytes| {
                assert!(bytes.is_empty(), "nothing is kept");
            },
        );
        // The positions of evicted entries are reused.
        let chunks = cache.chunks.len();
        for number in 2_000..2_500 {
            cache.insert(&key(number), CachedObject::Nothing, BatchId(1));
        }
        assert_eq!(cache.chunks.len(), chunks);
        let mut steps = 0;
        while cache.step(BatchId(10), |_| false) {
            steps += 1;
        }
        assert_eq!((cache.len(), cache.bytes()), (0, 0), "everything is evicted in the end");
        assert!(steps <= 8 * CHUNK_ENTRIES, "two rounds of the hand");
    }
}
