//! Runs the real storage engine alongside a simulated disk, on in-memory files that a crash can
//! tear.
//!
//! The simulated disk decides how many batches survive a crash. The engine is given all batches.
//! Its files then lose the first sector of the first record that must not survive, and a random
//! part of everything after it. The state that the engine recovers must equal that of the simulated
//! disk. A run therefore behaves the same with and without the engine, and only takes longer.
//!
//! Bit flips are not simulated, because they cause errors rather than a recoverable state. The
//! engine's own tests cover them.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use moim_protocol::keyspace;
use moim_protocol::summary::SUMMARY_RULE;
use moim_storage::files::memory::{Fate, MemoryFiles};
use moim_storage::lsm::{LsmEngine, LsmOptions};
use moim_storage::tables::{TableEngine, TableOptions};
use moim_storage::{
    Batch, Cached, Durability, Engine, Family, PageLimit, Reclaim, ReclaimRule, StorageError, Write,
};
use parking_lot::Mutex;

use super::disk::State;
use crate::random::Random;

/// These limits are so small that a run fills, flushes and reuses everything many times.
const OPTIONS: LsmOptions = LsmOptions {
    memtable_bytes: 12 << 10,
    segment_bytes: 16 << 10,
    log_bytes_max: 128 << 10,
    hash_seed: 0,
    idle_after: Duration::MAX,
};

/// The engine's tables are small too.
const TABLES: TableOptions = TableOptions {
    cache_bytes: 32 << 10,
    block_bytes: 500,
    table_bytes: 6 << 10,
    tables_max: 512,
    run_bytes: 3 << 10,
    summary_rule: Some(SUMMARY_RULE),
};

/// The most compaction steps after one sync. A compaction spans many syncs.
const STEPS_MAX: usize = 3;

type Subject = LsmEngine<MemoryFiles, TableEngine<MemoryFiles>>;

const WHOLE: PageLimit = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
/// Above every key.
const TOP: &[u8] = &[0xff; 64];

/// Wall clock and grace of the latest compaction, in milliseconds.
type Reclaimed = Arc<Mutex<Option<(u64, u64)>>>;

/// The engine of one simulated disk.
pub(crate) struct Logged {
    files: MemoryFiles,
    engine: Subject,
    reclaimed: Reclaimed,
    random: Random,
}

impl fmt::Debug for Logged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Logged").field("stats", &self.engine.stats()).finish_non_exhaustive()
    }
}

impl Logged {
    /// Creates an engine that contains `state`.
    pub(crate) fn new(state: &State, random: Random) -> Self {
        let (files, reclaimed) = (MemoryFiles::default(), Reclaimed::default());
        let engine = expect(open(&files, &reclaimed));
        let put = |((family, key), value): (&(Family, _), &_)| Write::Put {
            family: *family,
            key: Bytes::clone(key),
            value: Bytes::clone(value),
        };
        let batch: Batch = state.iter().map(put).collect();
        expect(engine.apply(&[batch], Durability::Synced));
        Self { files, engine, reclaimed, random }
    }

    /// Replaces the engine with one on a new disk that contains `state`.
    pub(crate) fn replaced(self, state: &State) -> Self {
        Self::new(state, self.random)
    }

    /// Applies and syncs the batches that a finished sync has covered.
    pub(crate) fn synced(&mut self, batches: &[&Batch]) {
        // Commit in groups of random size, as a committer does. Some groups are synced.
        let mut rest = batches;
        while !rest.is_empty() {
            let (group, others) = rest.split_at(1 + self.random.index(rest.len()));
            let mut group: Vec<Batch> = group.iter().copied().cloned().collect();
            let durability = *self.random.pick(&[Durability::Written, Durability::Synced]);
            expect(self.engine.exchange(&mut group, durability));
            rest = others;
        }
        expect(self.engine.sync());
        for _ in 0..self.random.index(STEPS_MAX) {
            expect(self.engine.tables().step());
        }
    }

    /// Crashes the engine so that the unsynced batches in `kept` survive, which must result in
    /// `state`.
    pub(crate) fn crash(self, kept: &[&Batch], lost: &[&Batch], state: &State) -> Self {
        let apply = |batch: &&Batch| {
            expect(self.engine.apply(&[Batch::clone(batch)], Durability::Written));
        };
        kept.iter().for_each(apply);
        let (first_lost, syncs) = (self.files.writes(), self.files.syncs());
        // The process dies with the machine, so the log is not closed.
        let mut files = self.files.contents_clone();
        for batch in lost {
            apply(batch);
            // A new log segment or a flush causes a sync, which would make this batch survive. Stop before it.
            if self.files.syncs() > syncs {
                break;
            }
            files = self.files.contents_clone();
        }
        let mut random = self.random;
        files.crash(Fate::TornFrom(first_lost), |below| random.between(0, below - 1));
        let engine = expect(open(&files, &self.reclaimed));
        let recovered = Self { files, engine, reclaimed: self.reclaimed, random };
        recovered.check(state);
        recovered
    }

    /// Compacts the engine to reclaim space.
    pub(crate) fn compact(&mut self, wall_ms: u64, grace_ms: u64) {
        let latest = self.latest().map_or(wall_ms, |(latest_ms, _)| latest_ms.max(wall_ms));
        *self.reclaimed.lock() = Some((latest, grace_ms));
        self.engine.set_reclaim_time(latest.saturating_sub(grace_ms));
        expect(self.engine.flush());
        expect(self.engine.reclaim(usize::MAX));
    }

    fn latest(&self) -> Option<(u64, u64)> {
        *self.reclaimed.lock()
    }

    /// Compares the engine with `state`. Reclaimable data is ignored, because the engine removes it
    /// at other times than the simulated disk.
    fn check(&self, state: &State) {
        let mut held = State::new();
        for family in Family::ALL {
            let page = expect(self.engine.scan(family, b""..TOP, WHOLE));
            held.extend(page.entries.into_iter().map(|(key, value)| ((family, key), value)));
        }
        self.check_reads(&held);
        let mut wanted = state.clone();
        if let Some((wall_ms, grace_ms)) = self.latest() {
            super::disk::compact(&mut held, wall_ms, grace_ms);
            super::disk::compact(&mut wanted, wall_ms, grace_ms);
        }
        let differs = held.iter().find(|(key, value)| wanted.get(*key) != Some(value));
        assert!(differs.is_none(), "the engine recovered the wrong entry {differs:?}");
        let missing = wanted.keys().find(|key| !held.contains_key(*key));
        assert!(missing.is_none(), "the engine did not recover {missing:?}");
    }

    /// Checks that the keys of a scan are also found in the way that a server reads: many together
    /// from memory, and the rest from disk.
    fn check_reads(&self, held: &State) {
        for family in Family::ALL {
            let entries = || held.iter().filter(|((of, _), _)| *of == family);
            let keys: Vec<&[u8]> = entries().map(|((_, key), _)| &key[..]).collect();
            let cached = self.engine.get_many_cached(family, &keys, Bytes::copy_from_slice);
            assert_eq!(cached.len(), keys.len(), "each key is answered");
            for (((_, key), value), cached) in entries().zip(cached) {
                let read = match expect(cached) {
                    Cached::Known(read) => read,
                    Cached::NeedsDisk => expect(self.engine.get(family, key)),
                };
                assert_eq!(read.as_ref(), Some(value), "a read of {key:?} differs from a scan");
            }
        }
    }
}

fn open(files: &MemoryFiles, reclaimed: &Reclaimed) -> Result<Subject, StorageError> {
    let reclaimed = Arc::clone(reclaimed);
    let rule: ReclaimRule = Arc::new(move |_, value| {
        let latest = *reclaimed.lock();
        latest.map_or(Reclaim::Keep, |(wall_ms, grace_ms)| {
            keyspace::reclaim(value, wall_ms, grace_ms)
        })
    });
    let tables = TableEngine::open(files.clone(), TABLES, Some(Arc::clone(&rule)))?;
    tables.allow_summaries();
    let engine = LsmEngine::open(files.clone(), tables, OPTIONS, Some(rule))?;
    engine.allow_excerpts(moim_protocol::stored_vote::EXCERPT_RULE);
    Ok(engine)
}

fn expect<O>(outcome: Result<O, StorageError>) -> O {
    outcome.unwrap_or_else(|error| panic!("the engine failed on undamaged files: {error}"))
}
