//! Collects a turn's writes in a batch, and tracks each batch until it is durable.

use bytes::Bytes;
use moim_core::hidden::Hidden;
use moim_core::object::{Collection, Header, Location, Object};
use moim_protocol::api::{BatchId, Effect};
use moim_protocol::keyspace::{self, META_BATCH};
use moim_protocol::status::NodeStats;
use moim_protocol::stored::StoredObject;
use moim_storage::{Batch, Family, Write};

use super::{Observation, Store, UnsyncedBatch};
use crate::cache::CachedObject;
use crate::locks::parts::PartHead;
use crate::pages;
use crate::rows::{Rows, StoredRows};

/// The size of a large object is remembered for about this many smaller ones.
const RECENT_OBJECTS: usize = 1 << 15;

/// A small write ignores large batches in the disk's queue, up to the size of a few of the largest values.
const SMALL_WRITE_BYTES: usize = 256 << 10;
const LARGE_BATCH_BYTES: u64 = 4 << 20;
const IGNORED_BYTES_MAX: u64 = 48 << 20;

fn if_large(batch_bytes: u64) -> u64 {
    if batch_bytes >= LARGE_BATCH_BYTES { batch_bytes } else { 0 }
}

/// An object gets the steps of one more eviction for each this many bytes.
const BYTES_PER_EVICTION: usize = 4 << 10;

impl Store {
    /// Writes an object to the cache and to this turn's batch, and returns the batch. The key must
    /// have been looked up in this turn.
    pub fn put(&mut self, key: Bytes, stored: StoredObject) -> BatchId {
        self.note_size(&stored);
        self.written += 1;
        self.observed.note_write(&key, Some(&stored.header));
        self.note_locks(&key, Some(&stored));
        let value = self.replace(&key, Some(stored)).expect("an object has a record");
        self.new_bytes += (key.len() + value.len()) as u64;
        self.write(Write::Put { family: Family::Data, key, value });
        self.evict();
        self.next_batch
    }

    /// The number of objects written since the node started.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Removes a key from the cache, adds the deletion to this turn's batch, and returns the batch.
    /// The key must have been looked up in this turn.
    pub fn remove(&mut self, key: &Bytes) -> BatchId {
        self.write(Write::Delete { family: Family::Data, key: key.clone() });
        self.replace(key, None);
        self.note_locks(key, None);
        if !keyspace::is_unlisted(key) {
            self.observed.note(|| Observation::Removed(key.clone()));
        }
        self.next_batch
    }

    /// Replaces the cached object of a key, and updates the Merkle trees and the rows to match. Returns the key's record.
    pub(super) fn replace(
        &mut self,
        key: &Bytes,
        mut stored: Option<StoredObject>,
    ) -> Option<Bytes> {
        let at = self.find_again(key);
        debug_assert!(at.is_some(), "the key was not looked up before the write");
        self.leased.note_change(key);
        let held = at.and_then(|at| self.cache.get(at).header());
        if let Some((place, hash, user_key)) = keyspace::place_of(key) {
            let new = stored.as_ref().map(|stored| &stored.header);
            self.trees.change(place, (user_key, hash), held.as_ref(), new);
            self.key_changes.note(key, held.as_ref(), new);
        }
        let is_large = |header: &Header| header.large().is_some();
        if held.as_ref().is_some_and(is_large)
            || stored.as_ref().is_some_and(|it| is_large(&it.header))
        {
            stored = self.replace_rows(key, held.as_ref(), stored);
        }
        let held_bytes = at.map(|at| self.cache.get(at).record_bytes());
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
        self.cache.get_mut(at).set_batch(batch);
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
            rows.replace(key, old, new.filter(|it| !it.is_paged()), writes)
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
    pub fn write_rows<R>(&mut self, change: impl FnOnce(&mut Rows, &mut Batch) -> R) -> R {
        let start = self.batch.len();
        let result = change(&mut self.rows, &mut self.batch);
        self.batch_bytes += self.batch[start..].iter().map(|it| it.bytes() as u64).sum::<u64>();
        result
    }

    /// Keeps the index of locks equal to the stored lock tables and parts.
    #[inline]
    pub(super) fn note_locks(&mut self, key: &[u8], stored: Option<&StoredObject>) {
        let name = key.get(keyspace::PREFIX_BYTES..).unwrap_or_default();
        if self.locks.is_foreign(name) {
            // A receipt expires by itself.
            let is_live = !Hidden::Receipt.matches(name) && stored.is_some_and(|it| it.is_live(0));
            self.batch.extend(self.locks.note_foreign(key, is_live));
        } else if Hidden::Part.matches(name) {
            let head = stored.and_then(|it| PartHead::of(&it.whole()));
            self.batch.extend(self.locks.parts.note(key, head));
            self.ended_holds += 1;
        } else if Hidden::Locks.matches(name) {
            self.batch.extend(self.locks.note(key, stored.map(|it| &it.header)));
            self.ended_holds += 1;
            self.leased.note_locks(key, stored.map(|it| &it.header));
        }
    }

    pub(super) fn note_size(&mut self, stored: &StoredObject) {
        let largest = self.largest_object_bytes.get_mut();
        let bytes = stored.encoded.len();
        *largest = bytes.max(*largest);
        self.recent_object_bytes =
            bytes.max(self.recent_object_bytes - self.recent_object_bytes / RECENT_OBJECTS);
        self.eviction_credit += bytes / BYTES_PER_EVICTION * super::EVICTION_STEPS_MAX;
    }

    /// The size of the largest object that was written or loaded since the last call, in bytes.
    pub fn take_largest_object_bytes(&self) -> usize {
        self.largest_object_bytes.take()
    }

    /// Adds a write to this turn's batch, and returns the batch.
    pub fn write(&mut self, write: Write) -> BatchId {
        if !self.borrowers.is_empty() {
            self.end_loans_before(&write);
        }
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
        self.write_cells_and_sizes();
        if self.batch.is_empty() {
            return;
        }
        // Each batch stores its own number, so that after a crash the disk shows which batch was
        // the last.
        let (key, number) = (Bytes::from_static(META_BATCH), self.next_batch.0.to_be_bytes());
        let value = Bytes::copy_from_slice(&number);
        self.batch.push(Write::Put { family: Family::Meta, key, value });
        self.young.note(&self.batch);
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
        self.unsynced_large_bytes += if_large(bytes);
        effects.push(Effect::Commit(self.next_batch, batch));
        stats.commits += 1;
        self.next_batch = BatchId(self.next_batch.0 + 1);
    }

    /// The batch that gets the next write.
    pub fn next_batch(&self) -> BatchId {
        self.next_batch
    }

    /// The latest batch, which a message about all of this node's data reveals.
    pub fn last_batch(&self) -> BatchId {
        if self.batch.is_empty() { BatchId(self.next_batch.0 - 1) } else { self.next_batch }
    }

    /// Continues the batch numbers above `batch`, which an earlier run reported to peers as
    /// durable.
    pub fn continue_above(&mut self, batch: BatchId) {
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
            self.unsynced_large_bytes -= if_large(oldest.bytes);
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
    pub fn synced_for_certain(&self) -> BatchId {
        self.meta_batches.1
    }

    /// The size of the writes that are waiting for a sync, in bytes.
    #[inline]
    pub fn unsynced_bytes(&self) -> u64 {
        self.unsynced_bytes + self.batch_bytes
    }

    /// Whether the disk's queue has no room for a write. One large value can fill the queue of a small node, and must not
    /// make the small writes of other clients fail.
    #[inline]
    pub fn is_queue_full(&self, bytes_max: u64, write_bytes: impl FnOnce() -> usize) -> bool {
        let Some(excess_bytes) = self.unsynced_bytes().checked_sub(bytes_max) else { return false };
        let large_bytes = self.unsynced_large_bytes + if_large(self.batch_bytes);
        excess_bytes >= large_bytes.min(IGNORED_BYTES_MAX) || write_bytes() > SMALL_WRITE_BYTES
    }

    /// How long the oldest batch has waited for its sync, in milliseconds.
    pub fn sync_behind_ms(&self, mono_ms: u64) -> u64 {
        self.unsynced.front().map_or(0, |oldest| mono_ms.saturating_sub(oldest.since_mono_ms))
    }

    /// Does not count a pause of the node against the disk. The batch of a long turn reaches the disk only when the turn ends.
    pub fn pause(&mut self, gap_ms: u64) {
        for batch in &mut self.unsynced {
            batch.since_mono_ms += gap_ms;
        }
    }

    /// All batches before this one are durable.
    pub(super) fn oldest_unsynced(&self) -> BatchId {
        self.unsynced.front().map_or(self.next_batch, |oldest| oldest.id)
    }
}
