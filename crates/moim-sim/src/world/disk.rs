//! A simulated disk that can lose unsynced writes. Batches are atomic and stay in order. A crash
//! keeps a random prefix of the unsynced batches, just as a page cache may or may not have been
//! written back.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use moim_protocol::api::{BatchId, ListedPage};
use moim_protocol::keyspace;
use moim_protocol::summary::SummaryRead;
use moim_storage::memory::MemoryEngine;
use moim_storage::{Batch, Durability, Engine as _, Family, Reclaim, Snapshot, Write};

use super::logged::Logged;
use super::pages::DiskPages;
use crate::random::Random;

pub(super) type State = BTreeMap<(Family, Bytes), Bytes>;

/// One node's disk.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    /// All committed batches. Reads see this state.
    applied: State,
    /// The state that certainly survives a crash.
    synced: State,
    unsynced: VecDeque<(BatchId, Batch)>,
    /// How many of the unsynced batches the sync in progress covers; 0 when none runs.
    syncing: usize,
    /// The real engine that mirrors this disk, if the run has one. It must recover the same data.
    logged: Option<Logged>,
    /// The source from which the running node reads pages.
    pub(super) pages: Option<Arc<DiskPages>>,
    pub(super) jobs: Option<super::pages::Jobs>,
}

impl Disk {
    /// Mirrors all further operations in a real engine with a commit log and its own files.
    pub(crate) fn keep_log(&mut self, random: Random) {
        self.logged = Some(Logged::new(&self.synced, random));
    }

    /// Returns a disk on which these writes are synced.
    pub(crate) fn with(writes: &Batch) -> Self {
        let mut disk = Self::default();
        apply(&mut disk.synced, writes);
        disk.copy()
    }

    /// Takes a batch; reads see it at once.
    pub(crate) fn commit(&mut self, id: BatchId, batch: Batch) {
        apply(&mut self.applied, &batch);
        self.unsynced.push_back((id, batch));
    }

    /// Returns the source of pages for a node that starts.
    pub(super) fn serve_pages(&mut self, random: Random, removals_min: usize) -> Arc<DiskPages> {
        let (pages, jobs) = DiskPages::new(self, random, removals_min);
        self.jobs = Some(jobs);
        Arc::clone(self.pages.insert(pages))
    }

    /// Whether something waits for a sync.
    pub(crate) fn has_unsynced(&self) -> bool {
        !self.unsynced.is_empty()
    }

    /// Begins a sync of everything committed so far, unless one runs or there is nothing to sync.
    pub(crate) fn begin_sync(&mut self) -> bool {
        let idle = self.syncing == 0 && !self.unsynced.is_empty();
        if idle {
            self.syncing = self.unsynced.len();
        }
        idle
    }

    /// The batches that the running sync covers, and those that wait for the next one.
    pub(crate) fn pending(&self) -> (Vec<&Batch>, impl Iterator<Item = &Batch>) {
        let mut all = self.unsynced.iter().map(|(_, batch)| batch);
        (all.by_ref().take(self.syncing).collect(), all)
    }

    /// Finishes the running sync. Returns the last batch that it made durable.
    pub(crate) fn end_sync(&mut self) -> Option<BatchId> {
        let done: Vec<_> = self.unsynced.drain(..std::mem::take(&mut self.syncing)).collect();
        for (_, batch) in &done {
            self.pages.iter().for_each(|pages| pages.apply(batch));
            apply(&mut self.synced, batch);
        }
        if let Some(logged) = &mut self.logged {
            logged.synced(&batches(&done));
        }
        done.last().map(|&(id, _)| id)
    }

    /// Crashes the machine, which keeps only a random part of its unsynced batches. Returns the
    /// number of lost batches.
    pub(crate) fn crash(&mut self, random: &mut Random) -> usize {
        let kept = usize::try_from(random.between(0, self.unsynced.len() as u64)).unwrap_or(0);
        let lost = self.unsynced.len() - kept;
        let all = Vec::from(std::mem::take(&mut self.unsynced));
        let (left, gone) = all.split_at(kept);
        for (_, batch) in left {
            apply(&mut self.synced, batch);
        }
        self.logged = self
            .logged
            .take()
            .map(|logged| logged.crash(&batches(left), &batches(gone), &self.synced));
        self.syncing = 0;
        self.applied = self.synced.clone();
        lost
    }

    /// Replaces the disk with an empty one or an old copy.
    pub(crate) fn replace(&mut self, by: Self) {
        let logged = self.logged.take().map(|logged| logged.replaced(&by.synced));
        *self = Self { logged, ..by };
    }

    /// Returns a copy of the synced state.
    pub(crate) fn copy(&self) -> Self {
        Self { applied: self.synced.clone(), synced: self.synced.clone(), ..Self::default() }
    }

    /// The value of a key that survives a crash.
    pub(crate) fn get_synced(&self, family: Family, key: &[u8]) -> Option<Bytes> {
        self.synced.get(&(family, Bytes::copy_from_slice(key))).cloned()
    }

    /// The value of a key.
    pub(crate) fn get(&self, family: Family, key: &[u8]) -> Option<Bytes> {
        self.applied.get(&(family, Bytes::copy_from_slice(key))).cloned()
    }

    /// The cells and sizes that a starting node would find.
    pub(crate) fn trees(&self) -> keyspace::StoredTrees {
        let mut trees = keyspace::StoredTrees::default();
        let rows: Vec<_> = self.all(Family::Trees).collect();
        trees.add(&rows).and_then(|()| trees.replay_journal()).expect("a node has stored the rows");
        trees
    }

    /// Everything in a family.
    pub(crate) fn all(&self, family: Family) -> impl Iterator<Item = (Bytes, Bytes)> {
        let of_family = self.applied.iter().filter(move |((held, _), _)| *held == family);
        of_family.map(|((_, key), value)| (key.clone(), value.clone()))
    }

    /// A view of the objects and hints that later batches do not change.
    pub(crate) fn snapshot(&self) -> Box<dyn Snapshot> {
        let puts = |family| {
            self.all(family).map(|(key, value)| Write::Put { family, key, value }).collect()
        };
        let copy = MemoryEngine::new(None);
        copy.apply(&[Family::Data, Family::Hints].map(puts), Durability::Written)
            .expect("memory does not fail");
        copy.snapshot()
    }

    /// The promises and votes of fenced steps.
    pub(crate) fn fences(&self) -> Vec<(Bytes, Bytes)> {
        let rows =
            self.all(Family::Meta).filter(|(key, _)| keyspace::META_FENCES.contains(&&key[..]));
        let object = |key: &[u8]| Ok::<_, std::convert::Infallible>(self.get(Family::Data, key));
        let Ok(rows) = moim_protocol::stored_vote::fill_in(rows.collect(), object);
        rows
    }

    /// A page of a family.
    pub(crate) fn list(
        &self,
        family: Family,
        from: &Bytes,
        to: &Bytes,
        limit: usize,
    ) -> ListedPage {
        let range = (family, from.clone())..(family, to.clone());
        let mut found =
            self.applied.range(range).map(|((_, key), value)| (key.clone(), value.clone()));
        let entries: Vec<_> = found.by_ref().take(limit).collect();
        ListedPage::new(entries, found.next().is_some())
    }

    /// A page of summaries.
    pub(crate) fn list_summaries(&self, read: &SummaryRead) -> ListedPage {
        let mut values = ListedPage::default();
        for part in read.gaps.parts(&read.from..&read.to) {
            let [from, to] = [part.start, part.end].map(Bytes::copy_from_slice);
            let page = self.list(Family::Data, &from, &to, read.limit - values.entries.len());
            values.entries.extend(page.entries);
            values.more = page.more;
            if values.more {
                break;
            }
        }
        read.summarize(&values)
    }

    /// Reclaims the data that the node's compaction rule allows. Returns the number of entries that
    /// shrank.
    pub(crate) fn compact(&mut self, wall_ms: u64, grace_ms: u64) -> usize {
        if let Some(logged) = &mut self.logged {
            logged.compact(wall_ms, grace_ms);
        }
        compact(&mut self.synced, wall_ms, grace_ms);
        compact(&mut self.applied, wall_ms, grace_ms)
    }
}

fn batches(numbered: &[(BatchId, Batch)]) -> Vec<&Batch> {
    numbered.iter().map(|(_, batch)| batch).collect()
}

fn apply(state: &mut State, batch: &Batch) {
    for write in batch {
        match write {
            Write::Put { family, key, value } => {
                state.insert((*family, key.clone()), value.clone());
            }
            Write::PutMany(puts) => {
                let copy = Bytes::copy_from_slice;
                state.extend(
                    puts.entries().map(|(key, value)| ((puts.family(), copy(key)), copy(value))),
                );
            }
            Write::Delete { family, key } => {
                state.remove(&(*family, key.clone()));
            }
            Write::DeleteRange { family, from, to } => {
                let range = (*family, from.clone())..(*family, to.max(from).clone());
                state.extract_if(range, |_, _| true).for_each(drop);
            }
        }
    }
}

pub(super) fn compact(state: &mut State, wall_ms: u64, grace_ms: u64) -> usize {
    let mut shrunk = 0;
    state.retain(|(family, _), value| {
        if *family != Family::Data {
            return true;
        }
        let verdict = keyspace::reclaim(value, wall_ms, grace_ms);
        shrunk += usize::from(verdict != Reclaim::Keep);
        match verdict {
            Reclaim::Keep => true,
            Reclaim::Remove => false,
            Reclaim::Replace(header) => {
                *value = header.into();
                true
            }
        }
    });
    shrunk
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, value: &'static str) -> Batch {
        let (key, value) =
            (Bytes::from_static(key.as_bytes()), Bytes::from_static(value.as_bytes()));
        vec![Write::Put { family: Family::Data, key, value }]
    }

    fn held(disk: &Disk, keys: &[&str]) -> usize {
        keys.iter().filter(|key| disk.get(Family::Data, key.as_bytes()).is_some()).count()
    }

    #[test]
    fn a_crash_keeps_the_synced_and_a_prefix_of_the_rest() {
        let keys = ["a", "b", "c", "d"];
        let mut kept = Vec::new();
        for seed in 0..100 {
            let mut disk = Disk::default();
            // The result must be the same.
            if seed % 2 == 0 {
                disk.keep_log(Random::new(seed));
            }
            disk.commit(BatchId(1), put("a", "1"));
            assert!(disk.begin_sync());
            disk.commit(BatchId(2), put("b", "2"));
            assert!(!disk.begin_sync(), "one sync at a time");
            assert_eq!(
                disk.end_sync(),
                Some(BatchId(1)),
                "what came later waits for the next sync"
            );
            disk.commit(BatchId(3), put("c", "3"));
            disk.commit(BatchId(4), put("d", "4"));
            assert_eq!(held(&disk, &keys), 4, "reads see what is not yet synced");
            disk.crash(&mut Random::new(seed));
            let count = held(&disk, &keys);
            assert_eq!(held(&disk, &keys[..count]), count, "a prefix");
            kept.push(count);
        }
        kept.sort_unstable();
        kept.dedup();
        assert_eq!(kept, [1, 2, 3, 4]);
    }

    #[test]
    fn an_old_copy_has_the_batches_synced_until_then() {
        let mut disk = Disk::default();
        disk.commit(BatchId(1), put("a", "1"));
        assert!(disk.begin_sync());
        disk.end_sync();
        disk.commit(BatchId(2), put("b", "2"));
        let copy = disk.copy();
        disk.replace(copy);
        assert_eq!((held(&disk, &["a"]), held(&disk, &["b"])), (1, 0));
        assert!(!disk.begin_sync(), "nothing is left to sync");
        disk.replace(Disk::default());
        assert_eq!(held(&disk, &["a"]), 0);
    }

    #[test]
    fn pages_end_where_the_limit_says() {
        let mut disk = Disk::default();
        for (key, value) in [("a", "1"), ("b", "2"), ("c", "3")] {
            disk.commit(BatchId(1), put(key, value));
        }
        let (from, to) = (Bytes::from_static(b"a"), Bytes::from_static(b"c"));
        let page = disk.list(Family::Data, &from, &to, 1);
        assert_eq!((page.entries.len(), page.more), (1, true));
        let page = disk.list(Family::Data, &from, &to, 5);
        assert_eq!((page.entries.len(), page.more), (2, false));
    }
}
