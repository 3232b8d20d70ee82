//! The writes of consistent groups. They replace a key without reading it, are not counted in the Merkle trees, and may
//! wait a moment for a batch that has to be synced anyway.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use moim_core::object::RowName;
use moim_protocol::api::BatchId;
use moim_protocol::stored::StoredObject;
use moim_storage::{Family, Write};

use super::Store;
use crate::cache::CachedObject;

/// The changes of a large collection's rows, by persisted key.
#[derive(Debug, Default)]
pub struct ChangedRows {
    /// The ranges of rows that were deleted.
    pub ranges: Vec<Range<Bytes>>,
    /// The rows that were written or deleted after those ranges.
    pub rows: BTreeMap<Bytes, Option<Bytes>>,
}

/// The state that the store keeps for such writes.
#[derive(Debug, Default)]
pub(super) struct Logged {
    /// The keys that the replica is reading from disk, and whether a group has cached each of them since.
    reads: BTreeMap<Bytes, bool>,
    /// The rows that have changed while a large collection is being loaded, by the prefix of its rows.
    rows: BTreeMap<Vec<u8>, ChangedRows>,
    /// The number of writes in the current batch that may wait, and the time until which they may.
    delayed: (usize, u64),
}

impl Logged {
    pub(super) fn outdate(&mut self, is_dropped: impl Fn(&Bytes) -> bool) {
        self.reads.iter_mut().for_each(|(key, is_outdated)| *is_outdated |= is_dropped(key));
    }

    /// Ends the watches on rows whose persisted keys match `is_dropped`.
    pub(super) fn drop_rows(&mut self, is_dropped: impl Fn(&[u8]) -> bool) {
        self.rows.retain(|prefix, _| !is_dropped(prefix));
    }

    pub(super) fn end_delay(&mut self) {
        self.delayed.0 = 0;
    }
}

/// The persisted key of a row without the row's name.
fn prefix_of(row: &[u8]) -> &[u8] {
    &row[..row.len().saturating_sub(size_of::<RowName>())]
}

impl Store {
    /// Sets or deletes a key. The rows of a large collection are the caller's business.
    pub fn overwrite(&mut self, key: Bytes, stored: Option<StoredObject>) {
        self.observed.note_write(&key, stored.as_ref().map(|it| &it.header));
        self.logged.reads.entry(key.clone()).and_modify(|is_outdated| *is_outdated = true);
        self.large.forget(&key);
        self.note_locks(&key, stored.as_ref());
        let value = stored.as_ref().map(|stored| stored.encoded.clone());
        if let Some(stored) = &stored {
            self.note_size(stored);
        }
        // A key that is not cached counts as new. `metering` notices if that was wrong.
        let held = self.peek_at(&key).and_then(|it| Some((it.header()?, it.record_bytes())));
        self.key_changes.note(
            &key,
            held.as_ref().map(|it| &it.0),
            stored.as_ref().map(|it| &it.header),
        );
        self.count_change(
            &key,
            held.as_ref().map(|(header, bytes)| (header, *bytes)),
            stored.as_ref(),
        );
        let (object, batch) = (CachedObject::of(stored), self.next_batch);
        if let Some(at) = self.find(&key) {
            self.cache.replace(at, object);
            self.cache.get_mut(at).set_batch(batch);
            self.cache.note_use(at);
        } else {
            self.cache.insert(&key, object, batch);
        }
        self.write(match value {
            Some(value) => Write::Put { family: Family::Data, key, value },
            None => Write::Delete { family: Family::Data, key },
        });
        self.evict();
    }

    /// Caches a key that a batch has read from disk. The group's other batch and the replica may be reading it too.
    pub fn keep_loaded(&mut self, key: &Bytes, stored: Option<StoredObject>) {
        if self.find(key).is_some_and(|at| !self.cache.get(at).is_header()) {
            return;
        }
        self.logged.reads.entry(key.clone()).and_modify(|is_outdated| *is_outdated = true);
        self.note_loaded(key, stored, true);
        self.end_load(key);
    }

    /// Records that the replica has started to read a key of a consistent group.
    pub fn watch_read(&mut self, key: Bytes) {
        self.logged.reads.insert(key, false);
    }

    /// Ends the replica's read of a key. Returns whether its result may be outdated.
    pub fn was_overwritten(&mut self, key: &Bytes) -> bool {
        self.logged.reads.remove(key) == Some(true)
    }

    /// Writes or deletes rows of a group. A load that is reading those rows learns of the change.
    pub fn write_group_row(&mut self, write: Write) {
        self.pages.note_write(self.next_batch, &write);
        match &write {
            _ if self.logged.rows.is_empty() => {}
            Write::Put { key, value, .. } => self.note_row(key, Some(value.clone())),
            Write::Delete { key, .. } => self.note_row(key, None),
            Write::DeleteRange { from, to, .. } => {
                self.logged.drop_rows(|prefix| from == prefix);
                if let Some(changed) = self.changed_rows(prefix_of(from)) {
                    changed.rows.retain(|key, _| key < from || key >= to);
                    changed.ranges.push(from.clone()..to.clone());
                }
            }
            Write::PutMany(_) => unreachable!("groups write their rows one by one"),
        }
        self.write(write);
    }

    fn note_row(&mut self, key: &Bytes, row: Option<Bytes>) {
        if let Some(changed) = self.changed_rows(prefix_of(key)) {
            changed.rows.insert(key.clone(), row);
        }
    }

    /// Starts to collect the changes of the rows with this prefix.
    pub fn watch_rows(&mut self, prefix: Vec<u8>) {
        self.logged.rows.insert(prefix, ChangedRows::default());
    }

    /// The changes since [`Self::watch_rows`], or `None` if all the rows have been deleted.
    pub fn changed_rows(&mut self, prefix: &[u8]) -> Option<&mut ChangedRows> {
        self.logged.rows.get_mut(prefix)
    }

    pub fn unwatch_rows(&mut self, prefix: &[u8]) {
        self.logged.rows.remove(prefix);
    }

    /// The number of writes in the current batch.
    pub fn batch_len(&self) -> usize {
        self.batch.len()
    }

    /// Lets the writes after the first `start` wait until this time, unless the batch has other writes. Returns whether a
    /// turn must be scheduled for that time.
    pub fn allow_delay(&mut self, start: usize, until_mono_ms: u64) -> bool {
        let (count, until_ms) = &mut self.logged.delayed;
        if *count != start || self.batch.len() < start {
            return false;
        }
        *count = self.batch.len();
        if start == 0 {
            *until_ms = until_mono_ms;
        }
        start == 0
    }

    /// Has a batch committed at the end of this turn, because a request waits for it.
    pub fn hurry(&mut self, batch: BatchId) {
        if batch == self.next_batch {
            self.logged.delayed.1 = 0;
        }
    }

    /// Whether the current batch need not be committed yet.
    #[inline]
    pub fn is_delayed(&self, mono_ms: u64) -> bool {
        let (count, until_ms) = self.logged.delayed;
        count > 0 && count == self.batch.len() && mono_ms < until_ms
    }
}
