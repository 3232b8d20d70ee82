//! The LSM engine's interface to the sorted tables, which ingest a whole memory table at a time.

use std::borrow::Cow;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;

use crate::memory::MemoryEngine;
use crate::memtable::Memtable;
use crate::summary::{DuePage, SummaryRule};
use crate::{
    Batch, Durability, Engine, Family, PageLimit, Reclaim, ReclaimRule, Snapshot, StorageError,
    Write,
};

/// An engine that also ingests sorted runs. Its other writes are small or delete whole ranges.
pub trait Tables: Engine {
    /// Durably ingests a run that is newer than all tables, and returns the bytes written. After a failure, the same
    /// run may be retried. The run remembers which families are done ([`Run::note_taken`]).
    fn ingest(&self, run: &Run<'_>) -> Result<u64, StorageError>;

    /// A number that grows with each durable change of the tables, also across restarts.
    fn generation(&self) -> u64 {
        0
    }

    /// Returns a snapshot of the summaries, if the tables keep the results of this rule.
    fn summary_view(&self, _rule: SummaryRule) -> Option<Box<dyn SummaryView + '_>> {
        None
    }

    /// Delays a writer briefly if compactions lag behind. Its write has added `grown_bytes` to the
    /// memory table.
    fn pace(&self, _grown_bytes: u64) {}

    /// Flushes any data in memory and compacts all tables.
    fn compact(&self) -> Result<(), StorageError>;

    /// Sets whether writers are idle. If they are, compactions do not wait for more runs.
    fn set_idle(&self, _is_idle: bool) {}

    /// Whether runs of user data are still waiting for their first compaction.
    fn has_runs(&self) -> bool {
        false
    }
}

/// A snapshot whose scans of [`Family::Data`] return summaries in place of values.
pub trait SummaryView: Snapshot {
    /// Returns the tables' part of a page of [`Engine::due`].
    fn due(&self, search: &DueSearch<'_>) -> Result<DuePage, StorageError>;
}

/// The arguments of [`SummaryView::due`].
pub struct DueSearch<'a> {
    /// It is not empty.
    pub(crate) range: Range<&'a [u8]>,
    /// The page ends before this key of the range at the latest.
    pub(crate) pause_at: Option<&'a [u8]>,
    pub(crate) now_ms: u64,
    pub(crate) limit: PageLimit,
    /// Whether a memory table has overwritten or deleted a key.
    pub(crate) is_overwritten: &'a dyn Fn(&[u8]) -> bool,
}

/// A memory table that is being flushed, filtered by the reclaim rule.
pub struct Run<'a> {
    pub(crate) table: &'a Memtable,
    pub(crate) rule: Option<&'a ReclaimRule>,
    pub(crate) rule_panics: &'a AtomicU64,
    pub(crate) yield_disk: &'a dyn Fn(),
    pub(crate) is_given_up: &'a dyn Fn() -> bool,
    pub(crate) taken: &'a Taken,
}

/// Families of a run that are in the tables already.
#[derive(Debug, Default)]
pub(crate) struct Taken([AtomicBool; Family::ALL.len()]);

impl Taken {
    pub(super) fn clear(&self) {
        self.0.iter().for_each(|family| family.store(false, Ordering::Relaxed));
    }
}

impl<'a> Run<'a> {
    /// The bytes written between two pauses. Writing a whole table at once would delay the log's syncs by 100 ms.
    pub const STEP_BYTES: usize = 256 << 10;

    /// Pauses briefly, unless the flush is urgent. The tables call this after every [`Self::STEP_BYTES`].
    pub fn yield_disk(&self) {
        (self.yield_disk)();
    }

    /// Whether the engine is closing, so that the run can stay in the log. An ingest that is waiting must check this
    /// and return [`StorageError::Full`].
    pub fn is_given_up(&self) -> bool {
        (self.is_given_up)()
    }

    /// The families that have not been ingested yet.
    pub fn families(&self) -> impl Iterator<Item = Family> {
        let is_left = |family: &Family| !self.taken.0[family.index()].load(Ordering::Relaxed);
        Family::ALL.into_iter().filter(is_left)
    }

    /// Marks a family as durably ingested, so that a retry skips it.
    pub fn note_taken(&self, family: Family) {
        self.taken.0[family.index()].store(true, Ordering::Relaxed);
    }

    /// Ranges of a family to be deleted before anything is put.
    pub fn erased(&self, family: Family) -> impl Iterator<Item = (&'a Bytes, &'a Bytes)> {
        self.table.erased(family)
    }

    /// Entries of a family in the order of keys; `None` is a deletion.
    pub fn entries(&self, family: Family) -> impl Iterator<Item = (Bytes, Option<Cow<'a, [u8]>>)> {
        self.table.entries(family).map(move |(key, value)| {
            let left = value.and_then(|value| self.left_of(family, &key, value));
            (key, left)
        })
    }

    /// Applies the reclaim rule to a value. A removal becomes a deletion, because an older table may hold an older
    /// value.
    fn left_of(&self, family: Family, key: &[u8], value: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let rule = self.rule.filter(|_| family == Family::Data);
        // If the rule panics, the entry is kept, as in a compaction.
        let verdict = rule.map(|rule| catch_unwind(AssertUnwindSafe(|| rule(key, value))));
        match verdict {
            None | Some(Ok(Reclaim::Keep)) => Some(Cow::Borrowed(value)),
            Some(Ok(Reclaim::Remove)) => None,
            Some(Ok(Reclaim::Replace(header))) => Some(Cow::Owned(header)),
            Some(Err(_)) => {
                self.rule_panics.fetch_add(1, Ordering::Relaxed);
                Some(Cow::Borrowed(value))
            }
        }
    }
}

/// Tables in memory, for tests and the simulator: durable by definition.
impl Tables for MemoryEngine {
    fn ingest(&self, run: &Run<'_>) -> Result<u64, StorageError> {
        let mut batch = Batch::new();
        let mut bytes = 0;
        for family in run.families() {
            batch.extend(run.erased(family).map(|(from, to)| {
                let (from, to) = (from.clone(), to.clone());
                Write::DeleteRange { family, from, to }
            }));
            batch.extend(run.entries(family).map(|(key, value)| {
                match value.map(|value| Bytes::from(value.into_owned())) {
                    None => Write::Delete { family, key },
                    Some(value) => {
                        bytes += (key.len() + value.len()) as u64;
                        Write::Put { family, key, value }
                    }
                }
            }));
        }
        self.apply(&[batch], Durability::Written).map(|()| bytes)
    }

    fn compact(&self) -> Result<(), StorageError> {
        Ok(())
    }
}
