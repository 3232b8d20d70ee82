//! Runs a compaction in small steps.
//!
//! A compaction reads its input tables in key order. Each time it fills an output table, it installs that table and
//! removes the keys up to that point from its inputs. It therefore frees space as it goes, and an interruption wastes
//! at most one output table. A range that is deleted during the compaction is deleted from its output too.

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::choose::{self, Limits, Plan, Source};
use super::cursor::{Cursor, Merge, Reader};
use super::mutation::Mutation;
use super::pacing::Work;
use super::store::{Erased, Store};
use super::table::{Table, TableWriter};
use super::version::{Levels, TableRef};
use crate::files::Files;
use crate::{Family, Reclaim, StorageError};

/// The input of one step, which takes a few milliseconds. It is tiny in tests, so that other operations interleave.
const STEP_BYTES: u64 = if cfg!(test) { 100 } else { 256 << 10 };

/// An output table ends at this many times its usual number of blocks. Otherwise data that compresses well would fill one
/// table, and a compaction would hold several copies of the whole index in memory.
const BLOCKS_FACTOR_MAX: u64 = 8;

/// Free space is ample if it holds this many runs. The extra runs of sixteen shards then fit on their shared disk.
const AMPLE_RUNS: u64 = 256;

/// A running compaction.
pub(super) struct Compaction<F: Files> {
    family: Family,
    to: usize,
    /// The numbers of the input tables.
    sources: BTreeSet<u64>,
    input_bytes: u64,
    /// Whether the input includes runs of level 0.
    has_runs: bool,
    merge: Merge<F>,
    writer: Option<TableWriter<F>>,
    /// Whether no other table can hold older values of these keys, so that deletions can be dropped.
    is_last: bool,
    table_bytes: u64,
    /// The remaining last keys of the tables in the next level. Output tables end there if possible, so that two of
    /// them do not overlap the same table and cause it to be rewritten twice.
    boundaries: VecDeque<Bytes>,
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CompactionStep {
    pub(super) bytes: u64,
    pub(super) is_done: bool,
}

impl<F: Files> Store<F> {
    /// See [`Limits::extra_runs`]. The families other than the data are small, so their compactions write little.
    pub(super) fn extra_runs(&self, family: Family) -> usize {
        let is_ample = self.available_bytes.load(Ordering::Relaxed) / AMPLE_RUNS
            > self.options.run_bytes
            && !self.is_short_of_space.load(Ordering::Relaxed);
        if family == Family::Data && is_ample { choose::RUNS } else { 0 }
    }

    /// The target sizes for a family.
    pub(super) fn limits(&self, family: Family, levels: &Levels<F>) -> Limits {
        let all_bytes: u64 = levels.tables().map(TableRef::bytes).sum();
        let (table_bytes, run_bytes) = (self.options.table_bytes, self.options.run_bytes);
        Limits {
            table_bytes: table_bytes.max(all_bytes / u64::from(self.options.tables_max.max(1))),
            level_bytes: choose::RUNS as u64 * run_bytes.max(table_bytes),
            run_bytes,
            extra_runs: self.extra_runs(family),
            favors_space: self.favors_space.load(Ordering::Relaxed),
            now_ms: self.reclaim_ms.load(Ordering::Relaxed),
            writers_idle: self.writers_idle.load(Ordering::Relaxed),
        }
    }

    /// Starts the most urgent compaction, if any.
    pub(super) fn begin(&self) -> Result<Option<Compaction<F>>, StorageError> {
        let version = self.version();
        let mut families = Family::ALL;
        families.sort_by_key(|family| usize::MAX - version.of(*family).runs().count());
        for family in families {
            let limits = self.limits(family, version.of(family));
            let is_short = family == Family::Data && self.is_short_of_space.load(Ordering::Relaxed);
            let choose = if is_short { choose::choose_for_space } else { choose::choose };
            while let Some(plan) = self.plan(family, |levels| choose(levels, limits))? {
                if !plan.is_move {
                    return self.compaction(family, &plan, limits.table_bytes).map(Some);
                }
                self.move_down(family, &plan)?;
            }
        }
        Ok(None)
    }

    /// Begins to compact all of a family.
    pub(super) fn begin_all(&self, family: Family) -> Result<Option<Compaction<F>>, StorageError> {
        let table_bytes = self.limits(family, self.version().of(family)).table_bytes;
        let plan = self.plan(family, choose::all)?;
        plan.map(|plan| self.compaction(family, &plan, table_bytes)).transpose()
    }

    /// Starts a compaction that is planned on the newest version. Ranges deleted from now on are recorded for it.
    fn plan(
        &self,
        family: Family,
        plan: impl FnOnce(&Levels<F>) -> Option<Plan<F>>,
    ) -> Result<Option<Plan<F>>, StorageError> {
        let mut changing = self.changing();
        changing.check()?;
        changing.erased.clear();
        Ok(plan(self.version().of(family)))
    }

    fn compaction(
        &self,
        family: Family,
        plan: &Plan<F>,
        table_bytes: u64,
    ) -> Result<Compaction<F>, StorageError> {
        let tables = || plan.sources.iter().flat_map(Source::tables);
        let mut cursors = Vec::new();
        for source in &plan.sources {
            // Copy the list, so that each table can be freed once it has been read.
            let tables = source.tables().to_vec();
            let range = 0..tables.len();
            cursors.push(Cursor::new(Arc::new(tables), range, b"", Reader::Compaction)?);
        }
        let version = self.version();
        let below = version.of(family).0[plan.to + 1..].iter().flat_map(|level| level.iter());
        let is_met =
            |other: &TableRef<F>| tables().any(|table| other.meets(&table.first, table.last()));
        let next_level = version.of(family).0.get(plan.to + 1).into_iter().flat_map(|it| it.iter());
        let runs = &version.of(family).0[0];
        let newest = tables().next().map(|table| table.table.number);
        Ok(Compaction {
            family,
            input_bytes: tables().map(TableRef::bytes).sum(),
            has_runs: runs.iter().any(|table| Some(table.table.number) == newest),
            to: plan.to,
            sources: tables().map(|table| table.table.number).collect(),
            merge: Merge::new(cursors)?,
            writer: None,
            // Output to level 0 never counts as the last, because that level may have older runs.
            is_last: Mutation::DeletionsDropped.is_on()
                || (plan.to > 0 && !below.clone().any(is_met)),
            table_bytes: if plan.to > 0 { table_bytes } else { u64::MAX },
            boundaries: next_level.map(|table| table.last().clone()).collect(),
        })
    }

    fn move_down(&self, family: Family, plan: &Plan<F>) -> Result<(), StorageError> {
        let Some(table) = plan.sources.first().and_then(|source| source.tables().first()) else {
            return Ok(());
        };
        let number = table.table.number;
        self.change(&mut self.changing(), |version| {
            version.edit(family, |levels| {
                let mut levels = levels.clone();
                if let Some(table) = levels.take(number) {
                    levels.insert(plan.to, table);
                }
                levels
            });
        })
    }

    /// Runs one step of a compaction.
    pub(super) fn advance(
        &self,
        compaction: &mut Compaction<F>,
    ) -> Result<CompactionStep, StorageError> {
        let mut bytes = 0;
        let now_ms = self.reclaim_ms.load(Ordering::Relaxed);
        while bytes < STEP_BYTES {
            if let Some(upto) = compaction.end_of_table() {
                self.put_in_force(compaction, Some(&upto))?;
            }
            let Some((key, value)) = compaction.merge.item() else {
                self.put_in_force(compaction, None)?;
                return Ok(CompactionStep { bytes, is_done: true });
            };
            bytes += (key.len() + value.map_or(0, <[u8]>::len)) as u64;
            let left = value.and_then(|value| self.left_of(compaction.family, key, value));
            if left.is_some() || !compaction.is_last {
                let writer = match &mut compaction.writer {
                    Some(writer) => writer,
                    none => none.insert(self.begin_table(compaction.family, Some(now_ms))?),
                };
                writer.add(key, left.as_deref())?;
            }
            compaction.merge.advance()?;
        }
        Ok(CompactionStep { bytes, is_done: false })
    }

    /// Applies the reclaim rule to a value. If the rule panics, the value is kept.
    fn left_of<'a>(&self, family: Family, key: &[u8], value: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let rule = self.rule.as_ref().filter(|_| family == Family::Data);
        match rule.map(|rule| catch_unwind(AssertUnwindSafe(|| rule(key, value)))) {
            None | Some(Ok(Reclaim::Keep)) => Some(Cow::Borrowed(value)),
            Some(Ok(Reclaim::Remove)) => None,
            Some(Ok(Reclaim::Replace(left))) => Some(Cow::Owned(left)),
            Some(Err(_)) => {
                self.counters.rule_panics.fetch_add(1, Ordering::Relaxed);
                Some(Cow::Borrowed(value))
            }
        }
    }

    /// Installs the output. It replaces the sources up to a key, or completely.
    fn put_in_force(
        &self,
        compaction: &mut Compaction<F>,
        upto: Option<&Bytes>,
    ) -> Result<(), StorageError> {
        let made = compaction.writer.take().map(|writer| self.end_table(writer)).transpose()?;
        let made_bytes = made.as_ref().map_or(0, |table| table.bytes);
        self.counters.compacted_bytes.fetch_add(made_bytes, Ordering::Relaxed);
        let mut changing = self.changing();
        let erased = std::mem::take(&mut changing.erased);
        let number = made.as_ref().map(|table| table.number);
        let noted: &[Erased] = if Mutation::ErasedForgotten.is_on() { &[] } else { &erased };
        let made = made.and_then(|table| compaction.without_erased(table, noted));
        changing.erased = erased;
        let outcome = self.change(&mut changing, |version| {
            version.edit(compaction.family, |levels| compaction.replace(levels, upto, made));
        });
        let is_used = self.version().tables().any(|table| Some(table.table.number) == number);
        if let Some(number) = number.filter(|_| !is_used) {
            changing.discard(number);
        }
        drop(changing);
        self.sweep();
        outcome
    }

    /// Abandons a compaction.
    pub(super) fn abandon(&self, compaction: Option<Compaction<F>>) {
        if let Some(writer) = compaction.and_then(|compaction| compaction.writer) {
            self.changing().discard(writer.number());
        }
        self.sweep();
    }
}

impl<F: Files> Compaction<F> {
    /// The bytes of the input files that it has processed.
    pub(super) fn done_bytes(&self) -> u64 {
        self.merge.traffic().used_bytes
    }

    /// Its state for the pacing of writers.
    pub(super) fn work(&self) -> Work {
        Work {
            runs_of: self.has_runs.then_some(self.family),
            left_bytes: self.input_bytes.saturating_sub(self.done_bytes()),
        }
    }

    /// The next key, if the table that is being written ends before it: it is full, or half full at a boundary.
    fn end_of_table(&mut self) -> Option<Bytes> {
        let (key, _) = self.merge.item()?;
        let mut enough_bytes = self.table_bytes;
        while self.boundaries.pop_front_if(|last| last[..] < *key).is_some() {
            enough_bytes = self.table_bytes / 2;
        }
        let writer = self.writer.as_ref()?;
        (writer.bytes().max(writer.nominal_bytes() / BLOCKS_FACTOR_MAX) >= enough_bytes)
            .then(|| Bytes::copy_from_slice(key))
    }

    /// Applies the ranges deleted during the compaction to an output table. Returns `None` if nothing is left.
    fn without_erased(&self, table: Table<F>, erased: &[Erased]) -> Option<TableRef<F>> {
        let erased = erased.iter().filter(|(family, ..)| *family == self.family);
        let erased: Vec<_> = erased.map(|(_, from, to)| (from, to)).collect();
        let left = TableRef::new(Arc::new(table)).without(&erased);
        (!left.is_gone()).then_some(left)
    }

    fn replace(
        &self,
        levels: &Levels<F>,
        upto: Option<&Bytes>,
        made: Option<TableRef<F>>,
    ) -> Levels<F> {
        let is_source = |table: &TableRef<F>| self.sources.contains(&table.table.number);
        let runs = &levels.0[0];
        let older_runs = runs.iter().rposition(is_source).map_or(0, |at| runs.len() - 1 - at);
        let mut levels = levels.clone();
        for level in &mut levels.0 {
            if level.iter().any(is_source) {
                let left = |table: &TableRef<F>| match upto {
                    _ if !is_source(table) => Some(table.clone()),
                    Some(upto) => Some(table.clone().without(&[(&Bytes::new(), upto)])),
                    None => None,
                };
                let left = level.iter().filter_map(left).filter(|table| !table.is_gone());
                *level = Arc::new(left.collect());
            }
        }
        match made {
            None => {}
            Some(table) if self.to > 0 => levels.insert(self.to, table),
            Some(table) => {
                let runs = Arc::make_mut(&mut levels.0[0]);
                runs.insert(runs.len() - older_runs, table);
            }
        }
        levels
    }
}
