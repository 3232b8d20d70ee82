//! The elements of the large collections that are in memory. The object cache holds only their stubs.
//!
//! Equal digests mean equal elements, so a state is looked up by its digest, and nothing needs to be invalidated. For
//! each recently used key, the cache keeps the state of this node's copy, and the last state that has not been stored.
//! It also finds every other state for as long as an operation of this node uses it.
//!
//! A paged collection stays open while its pages are evicted one by one.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::object::paged::{Allowance, Miss, PagedVersion, Pager, attempt};
use moim_core::object::{Assembly, Collection, Header, Object, WeakCollection};
use moim_protocol::mutations::{Bugs, Mutation, PageMutation};
use moim_protocol::options::Options;
use moim_protocol::stored::StoredObject;

use super::lengths::Lengths;

/// The index by digest is cleaned when it has twice its live entries, and at least this many.
const CLEANED_ENTRIES_MIN: usize = 64;

/// A delta may add as many bytes as this many chunks. The replicas fetch a larger write in chunks.
const DELTA_CHUNKS_MAX: u64 = 64;

/// An eviction frees this part of the memory for pages, in addition to the excess.
const EVICTED_PART: u64 = 32;

/// Evicted pages are freed only when running work lets go of them. So the next eviction waits this many milliseconds.
const EVICTION_MS: u64 = 10;

/// An unstored state is dropped when this many later versions are stored, because it keeps their garbage on disk.
const UNSTORED_VERSIONS_MAX: u64 = 8;

/// The large collections in memory, of which the least recently used is evicted first.
#[derive(Debug)]
pub struct LargeCollections {
    entries: BTreeMap<Bytes, Entry>,
    by_use: BTreeMap<u64, Bytes>,
    by_digest: BTreeMap<u128, WeakCollection>,
    lengths: Lengths,
    clean_at: usize,
    uses: u64,
    bytes: u64,
    /// The memory for collections that are being loaded or fetched.
    reserved_bytes: u64,
    pub(crate) bytes_max: u64,
    threshold_bytes: u64,
    delta_bytes_max: u64,
    pub(crate) node: NodeId,
    pub(crate) pager: Arc<Pager>,
    /// The stored states with tails that were evicted since the last batch, with their keys.
    pub(crate) evicted_tails: Vec<(Bytes, Collection)>,
    eviction_mono_ms: u64,
    bugs: Bugs,
}

#[derive(Debug, Default)]
struct Entry {
    stored: Option<Collection>,
    unstored: Option<Collection>,
    /// Whether an eviction of pages has passed that state.
    is_unstored_old: bool,
    used: u64,
    /// Whether the other owners have loaded the collection for a step of this node, since this node loaded it.
    is_shared: bool,
}

impl Entry {
    /// The two states share most of their memory.
    fn bytes(&self) -> u64 {
        let states = self.stored.iter().chain(&self.unstored);
        states.map(Collection::memory_bytes).max().unwrap_or(0)
    }
}

impl LargeCollections {
    pub(crate) fn new(options: &Options, bytes_max: u64, pager: Arc<Pager>) -> Self {
        Self {
            entries: BTreeMap::new(),
            by_use: BTreeMap::new(),
            by_digest: BTreeMap::new(),
            lengths: Lengths::default(),
            clean_at: CLEANED_ENTRIES_MIN,
            uses: 0,
            bytes: 0,
            reserved_bytes: 0,
            bytes_max,
            threshold_bytes: options.large_collection_bytes,
            delta_bytes_max: options.catch_up_chunk_bytes.saturating_mul(DELTA_CHUNKS_MAX),
            node: NodeId(0),
            pager,
            evicted_tails: Vec::new(),
            eviction_mono_ms: 0,
            bugs: options.bugs(),
        }
    }

    /// The approximate memory that the collections take.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes + self.reserved_bytes + self.pager.loaded_bytes()
    }

    /// Pages get the memory that other collections leave, and at least half.
    fn page_bytes_max(&self) -> u64 {
        self.bytes_max.saturating_sub(self.bytes + self.reserved_bytes).max(self.bytes_max / 2)
    }

    /// Whether a transfer may keep its pages in memory without displacing those that clients use.
    pub fn has_room_for_pages(&self) -> bool {
        self.pager.loaded_bytes() < self.page_bytes_max() / 4 * 3
    }

    /// Evicts pages if they take too much memory. It starts with the collection that was used least recently.
    pub(crate) fn evict_pages(&mut self, mono_ms: u64) {
        let excess_bytes = self.pager.loaded_bytes().saturating_sub(self.page_bytes_max());
        if excess_bytes == 0
            || mono_ms < self.eviction_mono_ms
            || self.bugs.has(Mutation::Pages(PageMutation::NeverEvicted))
        {
            return;
        }
        self.eviction_mono_ms = mono_ms + EVICTION_MS;
        let mut bytes = excess_bytes + self.page_bytes_max() / EVICTED_PART;
        let round = (moim_core::fingerprint(&(mono_ms ^ self.uses).to_be_bytes()) >> 48) as u16;
        let mut emptied = Vec::new();
        // The first pass spares the pages that were used since the last eviction.
        for key in self.by_use.values().chain(self.by_use.values()) {
            let Some(entry) = self.entries.get_mut(key).filter(|_| bytes > 0) else { break };
            // Small collections are many, so later evictions must not have to pass them again.
            if entry.unstored.is_none()
                && entry.stored.as_ref().is_some_and(Collection::is_small_and_unloaded)
            {
                emptied.push(key.clone());
                continue;
            }
            self.bytes -= entry.bytes();
            entry.unstored.take_if(|it| it.is_paged() && entry.is_unstored_old);
            entry.is_unstored_old = true;
            if let Some(smaller) =
                entry.stored.as_ref().and_then(|it| it.evicting(&mut bytes, round))
            {
                self.by_digest.insert(smaller.digest(), smaller.downgrade());
                entry.stored = Some(smaller);
            }
            self.bytes += entry.bytes();
        }
        for key in emptied {
            self.evict_entry(&key);
        }
    }

    /// Returns the state with this digest, with its elements.
    pub fn find(&self, digest: u128) -> Option<Collection> {
        self.by_digest
            .get(&digest)?
            .upgrade()
            .filter(|it| !it.base_version().is_some_and(PagedVersion::is_revoked))
    }

    /// Returns the length of a stub's collection, if this node has counted it.
    pub(crate) fn length_of(&self, stub: &Collection) -> Option<usize> {
        let in_memory = self.find(stub.digest()).and_then(|whole| whole.known_length());
        in_memory.or_else(|| self.lengths.get(stub.digest()))
    }

    /// Returns the header with its elements, if it is a stub and they are in memory.
    #[inline]
    pub fn filled(&self, header: &Header) -> Option<Header> {
        self.find(header.stub()?.digest()).map(Header::Collection)
    }

    /// Returns the state of a key that is probably the most recent.
    pub fn latest(&self, key: &Bytes) -> Option<Collection> {
        let entry = self.entries.get(key)?;
        entry.unstored.clone().or_else(|| entry.stored.clone())
    }

    /// Returns a stub's collection if it is in memory, or if its delta applies to a state in memory.
    /// `base` receives that state. Pass it again after [`Miss::Later`], because the cache may evict the pages read so far.
    pub fn complete(
        &mut self,
        key: &Bytes,
        stub: &Collection,
        base: &mut Option<Collection>,
    ) -> Result<Option<Collection>, Miss> {
        if let Some(whole) = self.find(stub.digest()) {
            return Ok(Some(whole));
        }
        let is_careless = self.bugs.has(Mutation::DeltaOnAnyState);
        let kept =
            base.take().filter(|it| !it.base_version().is_some_and(PagedVersion::is_revoked));
        let before = |digest: u128| {
            *base = kept.or_else(|| self.find(digest));
            base.clone().or_else(|| self.latest(key).filter(|_| is_careless))
        };
        let whole = Allowance::deferring(u64::MAX)
            .with_background()
            .attempt(|| self.finish(stub.apply_delta(before)?))?;
        Ok(whole.inspect(|whole| self.keep_unstored(key, whole)))
    }

    /// Like [`Self::complete`], but returns the join with the copy `held`, if that copy has concurrent
    /// writes and the delta merges into it.
    pub fn merge_or_complete(
        &mut self,
        key: &Bytes,
        held: Option<&Header>,
        stub: &Collection,
        base: &mut Option<Collection>,
    ) -> Result<Option<Collection>, Miss> {
        if !stub.has_mergeable_delta() {
            return self.complete(key, stub, base);
        }
        let is_concurrent = |it: &Collection| stub.digest_before_delta() != Some(it.digest());
        let copy = base.take_if(|it| is_concurrent(it)).or_else(|| match held? {
            Header::Collection(own) if own.has_elements() => Some(own.clone()),
            own => self.find(own.stub()?.digest()),
        });
        if let Some(copy) = copy.filter(|it| is_concurrent(it) && !it.has_seen(stub)) {
            let mut allowance = Allowance::deferring(u64::MAX).with_background();
            match allowance.attempt(|| stub.merge_delta(&copy, self.node)) {
                Ok(Some(merged)) => return Ok(Some(merged)),
                Err(Miss::Later) => {
                    *base = Some(copy);
                    return Err(Miss::Later);
                }
                Ok(None) | Err(_) => {}
            }
        }
        self.complete(key, stub, base)
    }

    /// Returns the assembled collection, unless its elements do not match its stub.
    pub fn finish(&self, assembly: Assembly) -> Option<Collection> {
        let is_unchecked = self.bugs.has(Mutation::DeltaOnAnyState)
            || self.bugs.has(Mutation::ChunksUnaccounted)
            || self.bugs.has(Mutation::RowsLeftBehind);
        let elements = assembly.stub().size().elements;
        let whole = assembly.finish(self.node).ok()?;
        (whole.size().elements == elements || is_unchecked).then_some(whole)
    }

    /// Encodes the result of a merge, as a stub if it is large. Returns `None` if it could not be decoded again.
    pub fn encode_merged(&mut self, key: &Bytes, merged: &Object) -> Option<StoredObject> {
        let large = match merged {
            Object::Collection(it)
                if it.can_be_large() && !moim_protocol::keyspace::is_hidden(key) =>
            {
                Some(it.to_large(self.node))
            }
            _ => None,
        };
        let Some(whole) =
            large.filter(|it| it.is_paged() || it.size().bytes > self.threshold_bytes)
        else {
            return StoredObject::readable(merged);
        };
        self.keep_unstored(key, &whole);
        let encoded = Object::Collection(whole.clone()).encode();
        Some(StoredObject { header: Header::Collection(whole), encoded })
    }

    /// Whether a collection of `bytes` that replaces `read` is large. It stays large until it has half the threshold, so
    /// that it does not change its form with every write.
    pub(crate) fn is_large(&self, bytes: u64, read: Option<&Header>) -> bool {
        let was_large = read.is_some_and(|read| read.large().is_some());
        bytes > self.threshold_bytes / if was_large { 2 } else { 1 }
    }

    /// Encodes a write as a stub with a delta. `before` is the large collection that the write has changed.
    pub fn encode_write(
        &mut self,
        key: &Bytes,
        revised: &Collection,
        before: Option<&Collection>,
        is_mergeable: bool,
    ) -> StoredObject {
        let (whole, encoded) = match before {
            Some(before) if is_mergeable => {
                revised.mergeable_after(before, self.node, self.delta_bytes_max)
            }
            _ => revised.large_after(before, self.node, self.delta_bytes_max),
        };
        self.keep_unstored(key, &whole);
        StoredObject { header: Header::Collection(whole), encoded }
    }

    /// Returns an equal collection that is indexed, and keeps that form from now on.
    pub fn indexed(&mut self, key: &Bytes, whole: &Collection) -> Result<Collection, Miss> {
        // A paged state keeps its contents by itself. It must not replace a form with fewer pages in memory.
        if whole.is_paged() || self.find(whole.digest()).is_some_and(|it| it.is_paged()) {
            self.note_use(key);
            // A step that went on from the last step's result would keep an old version in memory,
            // and its write could not follow the stored pages.
            let is_newer = |it: &&Collection| {
                let versions = it.base_version().zip(whole.base_version());
                it.digest() == whole.digest()
                    && versions.is_some_and(|(new, old)| new.is_stored_as(it) && !new.is_same(old))
            };
            let stored = self.entries.get(key).and_then(|it| it.stored.as_ref()).filter(is_newer);
            return attempt(|| stored.unwrap_or(whole).indexed());
        }
        let indexed = if whole.is_indexed() { whole.clone() } else { whole.indexed() };
        if !whole.is_indexed() {
            self.lengths.note(&indexed);
        }
        self.note(&indexed);
        self.change(key, |entry| {
            let is_stored = entry.stored.as_ref().is_some_and(|it| it.digest() == whole.digest());
            *(if is_stored { &mut entry.stored } else { &mut entry.unstored }) =
                Some(indexed.clone());
        });
        Ok(indexed)
    }

    /// Makes a key the last one to be evicted.
    pub(crate) fn note_use(&mut self, key: &Bytes) {
        if let Some(entry) = self.entries.get_mut(key).filter(|it| it.used < self.uses)
            && let Some(own_key) = self.by_use.remove(&entry.used)
        {
            self.uses += 1;
            entry.used = self.uses;
            self.by_use.insert(self.uses, own_key);
        }
    }

    /// Keeps the state of this node's copy.
    pub fn keep_stored(&mut self, key: &Bytes, whole: &Collection) {
        // The write may have started from a form that still had the evicted pages.
        self.eviction_mono_ms = 0;
        self.note(whole);
        self.change(key, |entry| {
            entry
                .unstored
                .take_if(|unstored| whole.has_seen(unstored) || is_far_behind(unstored, whole));
            entry.stored = Some(whole.clone());
        });
    }

    /// Keeps a state that this node has made or fetched. The next delta probably applies to it.
    pub fn keep_unstored(&mut self, key: &Bytes, whole: &Collection) {
        let stored = self.entries.get(key).and_then(|entry| entry.stored.as_ref());
        if stored.is_some_and(|it| it.is_paged() && it.digest() == whole.digest()) {
            return;
        }
        self.note(whole);
        self.change(key, |entry| {
            (entry.unstored, entry.is_unstored_old) = (Some(whole.clone()), false);
        });
    }

    /// Whether the other owners probably have the collection of a key in memory.
    pub fn is_shared(&self, key: &Bytes) -> bool {
        self.entries.get(key).is_some_and(|entry| entry.is_shared)
    }

    /// Records that the other owners have loaded the collection of a key.
    pub fn note_shared(&mut self, key: &Bytes) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.is_shared = true;
        }
    }

    /// Drops the states of a key that is no longer a large collection.
    pub(crate) fn forget(&mut self, key: &[u8]) {
        if let Some(entry) = self.entries.remove(key) {
            self.by_use.remove(&entry.used);
            self.bytes -= entry.bytes();
        }
    }

    /// Drops the states of all keys that match `is_dropped`.
    pub(crate) fn forget_all(&mut self, is_dropped: impl Fn(&Bytes) -> bool) {
        let keys: Vec<Bytes> = self.entries.keys().filter(|key| is_dropped(key)).cloned().collect();
        for key in keys {
            self.forget(&key);
        }
    }

    /// Sets the memory for collections that are being loaded or fetched, and evicts others than `key` to make room.
    pub fn reserve(&mut self, key: &Bytes, bytes: u64) {
        self.reserved_bytes = bytes;
        self.evict(key);
    }

    fn note(&mut self, whole: &Collection) {
        debug_assert!(whole.is_large() && whole.has_elements(), "only such states are cached");
        self.by_digest.insert(whole.digest(), whole.downgrade());
        if self.by_digest.len() >= self.clean_at {
            self.by_digest.retain(|_, state| state.upgrade().is_some());
            self.clean_at = CLEANED_ENTRIES_MIN.max(2 * self.by_digest.len());
        }
    }

    fn change(&mut self, key: &Bytes, change: impl FnOnce(&mut Entry)) {
        // Copy a new key, so that the entry does not keep the request's buffer alive.
        let known = self.entries.get(key).and_then(|entry| self.by_use.remove(&entry.used));
        let own_key = known.unwrap_or_else(|| Bytes::copy_from_slice(key));
        let entry = self.entries.entry(own_key.clone()).or_default();
        self.bytes -= entry.bytes();
        change(entry);
        self.bytes += entry.bytes();
        self.uses += 1;
        entry.used = self.uses;
        self.by_use.insert(self.uses, own_key);
        self.evict(key);
    }

    fn evict(&mut self, spared: &Bytes) {
        while self.bytes + self.reserved_bytes + self.pager.loaded_bytes().min(self.bytes_max / 2)
            > self.bytes_max
            && let Some(oldest) = self.by_use.values().find(|key| *key != spared).cloned()
        {
            self.evict_entry(&oldest);
        }
    }

    fn evict_entry(&mut self, key: &Bytes) {
        if let Some(Entry { stored, unstored, .. }) = self.entries.get(key) {
            stored.iter().chain(unstored).for_each(|state| self.lengths.note(state));
            // An unstored state will probably be written after this version.
            if let (Some(stored), None) = (stored, unstored)
                && stored.base_version().is_some_and(|it| it.position().tail_rows > 0)
            {
                self.evicted_tails.push((key.clone(), stored.clone()));
            }
        }
        self.forget(key);
    }
}

/// Whether an unstored state uses a version that the stored one has left far behind.
fn is_far_behind(unstored: &Collection, stored: &Collection) -> bool {
    let is_near = |old: &PagedVersion, new: &PagedVersion| {
        Arc::ptr_eq(old.volume(), new.volume())
            && new.position().number < old.position().number + UNSTORED_VERSIONS_MAX
    };
    unstored
        .base_version()
        .is_some_and(|old| !stored.base_version().is_some_and(|new| is_near(old, new)))
}
