//! The LSM engine's interface to the sorted tables, which ingest a whole memory table at a time.

use std::borrow::Cow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;

use crate::memory::MemoryEngine;
use crate::memtable::Memtable;
use crate::{Batch, Durability, Engine, Family, Reclaim, ReclaimRule, StorageError, Write};

/// An engine that also takes sorted runs. Everything else that it is asked to write is small or a whole range.
pub trait Tables: Engine {
    /// Takes a run, newer than all that the tables hold. Durable when it returns; taken in part if it fails, and the
    /// same run may then be offered again: it knows which families are taken ([`Run::note_taken`]). Answers how many bytes of
    /// tables that made.
    fn ingest(&self, run: &Run<'_>) -> Result<u64, StorageError>;

    /// Writes whatever is left in memory and compacts everything.
    fn compact(&self) -> Result<(), StorageError>;

    /// Whether writers are idle from now on, so that nothing need wait for more of its kind to be compacted with.
    fn set_idle(&self, _is_idle: bool) {}

    /// Whether runs of user data are still waiting for their first compaction.
    fn has_runs(&self) -> bool {
        false
    }
}

/// A memory table on its way to the tables, without what may be reclaimed.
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
    /// Bytes that are written between two pauses: a whole table at once keeps the disk from the syncs of writers for a tenth
    /// of a second.
    pub const STEP_BYTES: usize = 256 << 10;

    /// Leaves the disk to others for a moment, unless somebody waits for the run to be taken. Whoever takes it calls this each
    /// time that it has written [`Self::STEP_BYTES`].
    pub fn yield_disk(&self) {
        (self.yield_disk)();
    }

    /// Whether nobody waits for it any more, because the engine closes: the log has it all. Whoever waits before taking it
    /// asks, and answers [`StorageError::Full`].
    pub fn is_given_up(&self) -> bool {
        (self.is_given_up)()
    }

    /// Families that the tables have not taken: of a run that is offered again, those that had no room.
    pub fn families(&self) -> impl Iterator<Item = Family> {
        let is_left = |family: &Family| !self.taken.0[family.index()].load(Ordering::Relaxed);
        Family::ALL.into_iter().filter(is_left)
    }

    /// The tables have all of this family, durably: it need not be written again if another does not fit.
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

    /// What reclaiming leaves of a value. To remove it is to delete it: an older table may hold an older one.
    fn left_of(&self, family: Family, key: &[u8], value: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let rule = self.rule.filter(|_| family == Family::Data);
        // A panic of the rule is not the flush's: the entry is kept, as a compaction keeps it.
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
