//! Adds data to the tables. Runs flushed from memory tables go into level 0, and bulk loads of whole families go into
//! the last level.

use std::sync::Arc;

use bytes::Bytes;

use super::TableEngine;
use super::listing::ListingView;
use super::mutation::Mutation;
use super::pacing::Pacer;
use super::scan::TablesView;
use super::store::Store;
use super::table::{Table, TableWriter};
use super::version::{LEVELS, TableRef};
use crate::files::Files;
use crate::lsm::{Run, SummaryView, Tables};
use crate::summary::SummaryRule;
use crate::{Family, StorageError};

/// The size of the tables of a run in unit tests, so that even small runs consist of several.
const TEST_RUN_TABLE_BYTES: u64 = 400;

/// The tables written for one family of a run.
struct Made<F: Files> {
    family: Family,
    tables: Vec<Table<F>>,
}

impl<F: Files + 'static> Tables for TableEngine<F> {
    fn ingest(&self, run: &Run<'_>) -> Result<u64, StorageError> {
        let outcome = self.store.ingest(run);
        self.store.counters.noted(outcome)
    }

    fn generation(&self) -> u64 {
        self.store.generation()
    }

    fn summary_view(&self, rule: SummaryRule) -> Option<Box<dyn SummaryView + '_>> {
        if self.store.options.summary_rule != Some(rule) {
            return None;
        }
        Some(Box::new(ListingView { tables: TablesView(self.store.version()), rule }))
    }

    fn pace(&self, grown_bytes: u64) {
        self.store.pace(grown_bytes);
    }

    fn compact(&self) -> Result<(), StorageError> {
        self.store.compact_all()
    }

    fn set_idle(&self, is_idle: bool) {
        let before = self.store.writers_idle.swap(is_idle, std::sync::atomic::Ordering::Relaxed);
        if before != is_idle {
            self.store.schedule.want();
        }
    }

    fn has_runs(&self) -> bool {
        self.store.version().of(Family::Data).runs().next().is_some()
    }
}

impl<F: Files> Store<F> {
    fn ingest(&self, run: &Run<'_>) -> Result<u64, StorageError> {
        self.await_room(run)?;
        let (mut made, mut outcome) = (Vec::new(), Ok(()));
        for family in run.families() {
            match self.write_run(run, family) {
                Ok(tables) => made.push(Made { family, tables }),
                Err(error) => {
                    outcome = Err(error);
                    break;
                }
            }
        }
        // A retry can skip the families that fitted.
        let families: Vec<Family> = made.iter().map(|made| made.family).collect();
        let bytes = made.iter().flat_map(|made| &made.tables).map(|table| table.bytes).sum();
        if let Some(available_bytes) = self.files.available_bytes() {
            self.available_bytes.store(available_bytes, std::sync::atomic::Ordering::Relaxed);
        }
        self.take(run, made)?;
        self.schedule.with_pacer(Pacer::note_flush);
        for family in families {
            run.note_taken(family);
        }
        self.schedule.want();
        outcome.map(|()| bytes)
    }

    fn write_run(&self, run: &Run<'_>, family: Family) -> Result<Vec<Table<F>>, StorageError> {
        // A compaction frees a table only when it has read all of it, so small disks need small tables here too.
        let table_bytes = if cfg!(test) { TEST_RUN_TABLE_BYTES } else { self.options.table_bytes };
        let mut builder = TablesBuilder::new(self, family, table_bytes);
        let mut step_bytes = 0;
        let written = run.entries(family).try_for_each(|(key, value)| {
            builder.add(&key, value.as_deref())?;
            step_bytes += key.len() + value.map_or(0, |value| value.len());
            if step_bytes >= Run::STEP_BYTES {
                step_bytes = 0;
                run.yield_disk();
            }
            Ok(())
        });
        builder.finish(written)
    }

    /// Installs the tables of a run, and applies its deleted ranges to older tables.
    fn take(&self, run: &Run<'_>, made: Vec<Made<F>>) -> Result<(), StorageError> {
        let erases = |made: &Made<F>| run.erased(made.family).next().is_some();
        if made.iter().all(|made| made.tables.is_empty() && !erases(made)) {
            return Ok(());
        }
        let numbers: Vec<u64> =
            made.iter().flat_map(|made| &made.tables).map(|table| table.number).collect();
        let families: Vec<Family> = made.iter().map(|made| made.family).collect();
        let mut changing = self.changing();
        let outcome = self.change(&mut changing, |version| {
            for Made { family, tables } in made {
                version.edit(family, |levels| {
                    let erased: Vec<_> = run.erased(family).collect();
                    let mut levels = levels.without(&erased);
                    let runs = Arc::make_mut(&mut levels.0[0]);
                    let new = tables.into_iter().map(|table| TableRef::new(Arc::new(table)));
                    let at = if Mutation::RunsReversed.is_on() { runs.len() } else { 0 };
                    drop(runs.splice(at..at, new));
                    levels
                });
            }
        });
        match &outcome {
            Ok(()) => {
                for family in families {
                    let erased = run.erased(family);
                    let erased = erased.map(|(from, to)| (family, from.clone(), to.clone()));
                    changing.erased.extend(erased);
                }
            }
            Err(_) => numbers.into_iter().for_each(|number| changing.discard(number)),
        }
        drop(changing);
        self.sweep();
        outcome
    }
}

/// Tables that are filled one after the other.
struct TablesBuilder<'a, F: Files> {
    store: &'a Store<F>,
    family: Family,
    table_bytes: u64,
    writer: Option<TableWriter<F>>,
    made: Vec<Table<F>>,
}

impl<'a, F: Files> TablesBuilder<'a, F> {
    fn new(store: &'a Store<F>, family: Family, table_bytes: u64) -> Self {
        Self { store, family, table_bytes, writer: None, made: Vec::new() }
    }

    fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StorageError> {
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(self.store.begin_table(self.family, None)?),
        };
        writer.add(key, value)?;
        if writer.bytes() >= self.table_bytes { self.end_table() } else { Ok(()) }
    }

    fn end_table(&mut self) -> Result<(), StorageError> {
        if let Some(writer) = self.writer.take() {
            self.made.push(self.store.end_table(writer)?);
        }
        Ok(())
    }

    /// Returns all finished tables. After an error, it discards all of them.
    fn finish(mut self, written: Result<(), StorageError>) -> Result<Vec<Table<F>>, StorageError> {
        match written.and_then(|()| self.end_table()) {
            Ok(()) => Ok(self.made),
            Err(error) => {
                let mut changing = self.store.changing();
                let unfinished = self.writer.map(|writer| writer.number());
                let finished = self.made.iter().map(|table| table.number);
                finished.chain(unfinished).for_each(|number| changing.discard(number));
                drop(changing);
                self.store.sweep();
                Err(error)
            }
        }
    }
}

impl<F: Files + 'static> TableEngine<F> {
    /// Bulk-loads records into otherwise empty tables. The records must be sorted by family and key. Each table is
    /// durable before the next begins, so an interrupted load can resume after [`Self::loaded`].
    pub fn load(
        &self,
        records: impl IntoIterator<Item = Result<(Family, Bytes, Bytes), StorageError>>,
    ) -> Result<(), StorageError> {
        let mut builder: Option<TablesBuilder<'_, F>> = None;
        let table_bytes = self.store.options.table_bytes;
        for record in records {
            let (family, key, value) = record?;
            if builder.as_ref().is_some_and(|other| other.family != family) {
                self.store.take_loaded(builder.take())?;
            }
            let new = || TablesBuilder::new(&self.store, family, table_bytes);
            let tables = builder.get_or_insert_with(new);
            tables.add(&key, Some(&value))?;
            if !tables.made.is_empty() {
                self.store.take_loaded(builder.take())?;
            }
        }
        self.store.take_loaded(builder)
    }

    /// The last record that [`Self::load`] has put into tables durably.
    pub fn loaded(&self) -> Option<(Family, Bytes)> {
        let version = self.store.version();
        Family::ALL.into_iter().rev().find_map(|family| {
            let last = version.of(family).0[LEVELS - 1].last()?;
            Some((family, last.last().clone()))
        })
    }
}

impl<F: Files> Store<F> {
    fn take_loaded(&self, builder: Option<TablesBuilder<'_, F>>) -> Result<(), StorageError> {
        let Some(builder) = builder else { return Ok(()) };
        let family = builder.family;
        let made = builder.finish(Ok(()))?;
        self.change(&mut self.changing(), |version| {
            version.edit(family, |levels| {
                let mut levels = levels.clone();
                for table in made {
                    levels.insert(LEVELS - 1, TableRef::new(Arc::new(table)));
                }
                levels
            });
        })
    }
}
