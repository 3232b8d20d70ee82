//! The reference engine, which keeps ordered maps in memory and persists nothing.
//!
//! The simulator runs on it, `moim dev` can use it, and the conformance suite compares the LSM engine with it. It is
//! deterministic, because it uses no threads, clocks or randomness.
//!
//! Invariants:
//!
//! - A table that a snapshot or clone still refers to is never modified; the writer copies it first. Taking a snapshot
//!   is therefore free, and the next write pays for it.
//! - The engine copies what it stores, so a small value never keeps alive the large network buffer that it arrived in.
//!
//! The engine has no files, so it has no checkpoints and treats every [`Durability`] alike. To simulate a power
//! failure, keep a [`MemoryEngine::contents_clone`] from the time of the last sync.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;

use crate::{
    Batch, Cached, Durability, Engine, EngineStats, Family, Page, PageLimit, Reclaim, ReclaimRule,
    Snapshot, StorageError, Write,
};

/// One family.
type Table = BTreeMap<Bytes, Bytes>;

/// An engine that keeps all data in memory.
pub struct MemoryEngine {
    rule: Option<ReclaimRule>,
    /// A panic cannot leave this inconsistent, because no code between two changes of a batch can panic.
    contents: RwLock<Contents>,
}

impl MemoryEngine {
    /// An empty engine; [`Engine::reclaim`] applies `rule`.
    pub fn new(rule: Option<ReclaimRule>) -> Self {
        Self { rule, contents: RwLock::default() }
    }

    /// Returns an independent engine with the same entries and rule.
    #[must_use]
    pub fn contents_clone(&self) -> Self {
        Self { rule: self.rule.clone(), contents: RwLock::new(self.contents.read().clone()) }
    }
}

impl Engine for MemoryEngine {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.contents.read().table(family).get(key).cloned())
    }

    fn get_cached(&self, family: Family, key: &[u8]) -> Result<Cached, StorageError> {
        self.get(family, key).map(Cached::Known)
    }

    // Avoids a snapshot, which would make the next write copy the table.
    fn scan(
        &self,
        family: Family,
        range: Range<&[u8]>,
        limit: PageLimit,
    ) -> Result<Page, StorageError> {
        Ok(page_of(self.contents.read().table(family), range, limit))
    }

    fn apply(&self, batches: &[Batch], durability: Durability) -> Result<(), StorageError> {
        let mut contents = self.contents.write();
        for write in batches.iter().flatten() {
            contents.apply(write);
        }
        if durability == Durability::Synced {
            contents.log_syncs += 1;
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.contents.write().log_syncs += 1;
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn Snapshot> {
        Box::new(MemorySnapshot { tables: self.contents.read().tables.clone() })
    }

    fn drop_range(&self, family: Family, range: Range<&[u8]>) -> Result<(), StorageError> {
        self.contents.write().remove_range(family, range);
        Ok(())
    }

    fn checkpoint(&self, directory: &Path) -> Result<(), StorageError> {
        let directory = directory.display();
        Err(StorageError::Io(format!(
            "the memory engine keeps nothing, so there are no files to copy to {directory}; \
             run with the lsm engine to take checkpoints"
        )))
    }

    fn reclaim(&self, entries_max: usize) -> Result<(), StorageError> {
        let Some(rule) = &self.rule else { return Ok(()) };
        let mut contents = self.contents.write();
        for (key, value) in contents.next_to_judge(entries_max) {
            match rule(&key, &value) {
                Reclaim::Keep => {}
                Reclaim::Remove => contents.remove(Family::Data, &key),
                Reclaim::Replace(value) => contents.put(Family::Data, key, value.into()),
            }
        }
        Ok(())
    }

    fn stats(&self) -> EngineStats {
        let contents = self.contents.read();
        EngineStats {
            log_syncs: contents.log_syncs,
            log_bytes: contents.log_bytes,
            memtable_bytes: contents.bytes,
            keys_estimate: contents.table(Family::Data).len() as u64,
            ..EngineStats::default()
        }
    }
}

/// The engine's data. Clones share the tables until one of them writes.
#[derive(Clone, Default)]
struct Contents {
    tables: [Arc<Table>; Family::ALL.len()],
    /// The last key of [`Family::Data`] that the rule has seen. It starts empty, so the empty key comes last in the
    /// first round.
    judged: Bytes,
    /// The size of all keys and values.
    bytes: u64,
    log_syncs: u64,
    log_bytes: u64,
}

impl Contents {
    fn table(&self, family: Family) -> &Table {
        &self.tables[family.index()]
    }

    fn table_mut(&mut self, family: Family) -> &mut Table {
        Arc::make_mut(&mut self.tables[family.index()])
    }

    fn apply(&mut self, write: &Write) {
        self.log_bytes += write.bytes() as u64;
        match write {
            Write::Put { family, key, value } => {
                self.put(*family, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            }
            Write::PutMany(puts) => {
                for (key, value) in puts.entries() {
                    let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
                    self.put(puts.family(), key, value);
                }
            }
            Write::Delete { family, key } => self.remove(*family, key),
            Write::DeleteRange { family, from, to } => self.remove_range(*family, from..to),
        }
    }

    fn put(&mut self, family: Family, key: Bytes, value: Bytes) {
        let key_bytes = key.len() as u64;
        self.bytes += key_bytes + value.len() as u64;
        if let Some(old) = self.table_mut(family).insert(key, value) {
            self.bytes -= key_bytes + old.len() as u64;
        }
    }

    fn remove(&mut self, family: Family, key: &[u8]) {
        if let Some(old) = self.table_mut(family).remove(key) {
            self.bytes -= (key.len() + old.len()) as u64;
        }
    }

    fn remove_range(&mut self, family: Family, range: Range<&[u8]>) {
        let keys: Vec<Bytes> =
            entries_of(self.table(family), range).map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.remove(family, &key);
        }
    }

    /// Returns up to `entries_max` distinct entries for the rule, wrapping around at the end.
    fn next_to_judge(&mut self, entries_max: usize) -> Vec<(Bytes, Bytes)> {
        let table = self.table(Family::Data);
        let judged: &[u8] = &self.judged;
        let ahead = table.range::<[u8], _>((Bound::Excluded(judged), Bound::Unbounded));
        let round = table.range::<[u8], _>((Bound::Unbounded, Bound::Included(judged)));
        let entries: Vec<_> = ahead
            .chain(round)
            .take(entries_max)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        if let Some((last, _)) = entries.last() {
            self.judged = last.clone();
        }
        entries
    }
}

/// The tables of one moment.
struct MemorySnapshot {
    tables: [Arc<Table>; Family::ALL.len()],
}

impl Snapshot for MemorySnapshot {
    fn scan(
        &self,
        family: Family,
        range: Range<&[u8]>,
        limit: PageLimit,
    ) -> Result<Page, StorageError> {
        Ok(page_of(&self.tables[family.index()], range, limit))
    }
}

fn page_of(table: &Table, range: Range<&[u8]>, limit: PageLimit) -> Page {
    let mut page = Page::default();
    let mut bytes = 0;
    for (key, value) in entries_of(table, range) {
        let entry_bytes = key.len() + value.len();
        if !limit.admits(page.entries.len(), bytes, entry_bytes) {
            page.more = true;
            break;
        }
        bytes += entry_bytes;
        page.entries.push((key.clone(), value.clone()));
    }
    page
}

fn entries_of<'table>(
    table: &'table Table,
    range: Range<&[u8]>,
) -> impl Iterator<Item = (&'table Bytes, &'table Bytes)> {
    // The standard map panics on a range that ends before it starts.
    let end = range.end.max(range.start);
    table.range::<[u8], _>((Bound::Included(range.start), Bound::Excluded(end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(engine: &MemoryEngine, key: &'static str, value: &'static str) {
        let write = Write::Put { family: Family::Data, key: key.into(), value: value.into() };
        engine.apply(&[vec![write]], Durability::Written).unwrap();
    }

    fn keys(engine: &MemoryEngine) -> Vec<Bytes> {
        let everything = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
        let page = engine.scan(Family::Data, b""..b"\xff", everything).unwrap();
        page.entries.into_iter().map(|(key, _)| key).collect()
    }

    #[test]
    fn a_copy_and_its_original_go_separate_ways() {
        let original = MemoryEngine::new(None);
        put(&original, "a", "1");
        let copy = original.contents_clone();
        put(&original, "b", "2");
        put(&copy, "c", "3");
        assert_eq!(keys(&original), ["a", "b"]);
        assert_eq!(keys(&copy), ["a", "c"]);
    }

    #[test]
    fn the_hand_goes_round_and_judges_none_twice_in_a_turn() {
        let seen = Arc::new(RwLock::new(Vec::new()));
        let log = Arc::clone(&seen);
        let rule: ReclaimRule = Arc::new(move |key, _| {
            log.write().push(Bytes::copy_from_slice(key));
            Reclaim::Keep
        });
        let engine = MemoryEngine::new(Some(rule));
        for key in ["", "a", "b", "c"] {
            put(&engine, key, "1");
        }
        engine.reclaim(3).unwrap();
        engine.reclaim(9).unwrap();
        assert_eq!(*seen.read(), ["a", "b", "c", "", "a", "b", "c"]);
    }

    #[test]
    fn bytes_are_counted_exactly() {
        let engine = MemoryEngine::new(None);
        put(&engine, "key", "value");
        put(&engine, "key", "v");
        put(&engine, "other", "value");
        assert_eq!(engine.stats().memtable_bytes, 3 + 1 + 5 + 5);
        engine.drop_range(Family::Data, b"k"..b"l").unwrap();
        assert_eq!(engine.stats().memtable_bytes, 5 + 5);
        assert_eq!(engine.stats().keys_estimate, 1);
    }

    #[test]
    fn a_stored_value_does_not_keep_its_buffer_alive() {
        let engine = MemoryEngine::new(None);
        let frame = Bytes::from(vec![7; 1000]);
        let write =
            Write::Put { family: Family::Data, key: frame.slice(0..1), value: frame.slice(1..2) };
        engine.apply(&[vec![write]], Durability::Written).unwrap();
        assert!(frame.is_unique());
    }
}
