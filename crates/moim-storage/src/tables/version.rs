//! A version: the set of tables that exist at one moment, arranged in levels.
//!
//! Level 0 holds runs as they were flushed, newest first, and any run may contain any key. A large run is split by key
//! into several tables, so that each can be removed as soon as it has been compacted. In every lower level, the tables
//! are sorted by key and do not overlap.
//!
//! Data in a higher level is newer. A lookup therefore takes the first entry that it finds and needs no sequence
//! numbers, and holding on to a version gives a consistent view.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::index::compare;
use super::table::Table;
use crate::Family;
use crate::files::Files;
use crate::memtable::Ranges;

/// Level 0 and six below.
pub(super) const LEVELS: usize = 7;

/// A table without the ranges that have since been deleted or compacted into a lower level.
pub(super) struct TableRef<F: Files> {
    pub(super) table: Arc<Table<F>>,
    pub(super) erased: Arc<Ranges>,
    /// A lower bound on the remaining keys.
    pub(super) first: Bytes,
    /// The approximate size of the table's erased ranges.
    pub(super) erased_bytes: u64,
}

impl<F: Files> Clone for TableRef<F> {
    fn clone(&self) -> Self {
        Self {
            table: Arc::clone(&self.table),
            erased: Arc::clone(&self.erased),
            first: self.first.clone(),
            erased_bytes: self.erased_bytes,
        }
    }
}

impl<F: Files> TableRef<F> {
    pub(super) fn new(table: Arc<Table<F>>) -> Self {
        let first = table.first.clone();
        Self { table, erased: Arc::default(), first, erased_bytes: 0 }
    }

    /// Excludes some non-empty ranges.
    pub(super) fn without(mut self, ranges: &[(&Bytes, &Bytes)]) -> Self {
        let meets =
            |(from, to): &&(&Bytes, &Bytes)| **from <= self.table.last && **to > self.table.first;
        let mut met = ranges.iter().filter(meets).peekable();
        if met.peek().is_none() {
            return self;
        }
        let erased = Arc::make_mut(&mut self.erased);
        for &(from, to) in met {
            erased.add(from.clone(), to.clone());
        }
        let bytes = |(from, to): (&Bytes, &Bytes)| self.table.bytes_within(from, to);
        self.erased_bytes = self.erased.iter().map(bytes).sum();
        if let Some(end) = self.erased.end_of(&self.table.first) {
            self.first = end.clone();
        }
        self
    }

    /// Whether all keys of the table are erased.
    pub(super) fn is_gone(&self) -> bool {
        self.first > self.table.last
    }

    pub(super) fn last(&self) -> &Bytes {
        &self.table.last
    }

    /// Returns the approximate size of the table without its erased ranges.
    pub(super) fn bytes(&self) -> u64 {
        self.table.bytes.saturating_sub(self.erased_bytes)
    }

    /// Returns the approximate size of the table's expired entries.
    pub(super) fn expired_bytes(&self, now_ms: u64) -> u64 {
        self.bytes() / 100 * u64::from(self.table.expired(now_ms))
    }

    /// Whether the table overlaps `first..=last`.
    pub(super) fn meets(&self, first: &[u8], last: &[u8]) -> bool {
        compare(&self.first, last).is_le() && compare(first, self.last()).is_le()
    }
}

/// Sorted, disjoint tables, or the runs of level 0.
pub(super) type Level<F> = Arc<Vec<TableRef<F>>>;

/// The tables of one family.
pub(super) struct Levels<F: Files>(pub(super) [Level<F>; LEVELS]);

impl<F: Files> Default for Levels<F> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Level::default()))
    }
}

impl<F: Files> Clone for Levels<F> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<F: Files> Levels<F> {
    /// All tables, the newest first where two may hold the same key.
    pub(super) fn tables(&self) -> impl Iterator<Item = &TableRef<F>> {
        self.0.iter().flat_map(|level| level.iter())
    }

    /// The runs of level 0, newest first. A run's tables are numbered in key order, above those of all older runs.
    pub(super) fn runs(&self) -> impl Iterator<Item = Range<usize>> {
        let tables = &self.0[0][..];
        let mut start = 0;
        std::iter::from_fn(move || {
            let next = tables.get(start..)?;
            let follow = next.windows(2).take_while(|pair| {
                pair[0].table.number < pair[1].table.number && *pair[0].last() < pair[1].first
            });
            let run = start..start + follow.count() + 1;
            start = run.end;
            (!next.is_empty()).then_some(run)
        })
    }

    /// The tables that may hold a key, newest first.
    pub(super) fn holders<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a TableRef<F>> {
        let runs = self.0[0].iter();
        let below = self.0[1..].iter().filter_map(move |level| {
            let at = level.partition_point(|table| compare(table.last(), key).is_lt());
            level.get(at)
        });
        runs.chain(below).filter(move |table| table.meets(key, key))
    }

    /// Inserts a table in key order into a level other than 0.
    pub(super) fn insert(&mut self, level: usize, table: TableRef<F>) {
        let tables = Arc::make_mut(&mut self.0[level]);
        let at = tables.partition_point(|other| other.first < table.first);
        debug_assert!(at == 0 || *tables[at - 1].last() < table.first, "a key has one table");
        tables.insert(at, table);
    }

    /// Takes a table out.
    pub(super) fn take(&mut self, number: u64) -> Option<TableRef<F>> {
        self.0.iter_mut().find_map(|level| {
            let at = level.iter().position(|table| table.table.number == number)?;
            Some(Arc::make_mut(level).remove(at))
        })
    }

    /// Excludes some non-empty ranges from all tables.
    pub(super) fn without(&self, ranges: &[(&Bytes, &Bytes)]) -> Self {
        let left = |level: &Level<F>| {
            let left = level.iter().map(|table| table.clone().without(ranges));
            Arc::new(left.filter(|table| !table.is_gone()).collect())
        };
        Self(std::array::from_fn(|level| left(&self.0[level])))
    }
}

/// The tables of all families.
pub(super) struct Version<F: Files>(pub(super) [Arc<Levels<F>>; Family::ALL.len()]);

impl<F: Files> Default for Version<F> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Arc::default()))
    }
}

impl<F: Files> Clone for Version<F> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<F: Files> Version<F> {
    pub(super) fn of(&self, family: Family) -> &Arc<Levels<F>> {
        &self.0[family.index()]
    }

    /// Changes the tables of a family.
    pub(super) fn edit(&mut self, family: Family, edit: impl FnOnce(&Levels<F>) -> Levels<F>) {
        let levels = &mut self.0[family.index()];
        *levels = Arc::new(edit(levels));
    }

    /// All tables.
    pub(super) fn tables(&self) -> impl Iterator<Item = &TableRef<F>> {
        self.0.iter().flat_map(|levels| levels.tables())
    }
}
