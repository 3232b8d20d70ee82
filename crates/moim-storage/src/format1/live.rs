//! Merges a family's tables and log into its live records: the newest version of each key that has not been deleted.

use std::sync::Arc;

use bytes::Bytes;

use super::log::LogPart;
use super::manifest::{FamilyFiles, TableFile};
use super::place::{DeletedRanges, Place};
use super::table::{Table, Version};
use super::{damage, table_name};
use crate::StorageError;
use crate::files::Files;

/// Iterates over keys and values in key order. It ends after an error.
pub struct LiveRecords<F: Files> {
    from: Vec<u8>,
    sources: Vec<Source<F>>,
    ranges: DeletedRanges,
    last: Option<Bytes>,
}

struct Source<F: Files> {
    versions: Versions<F>,
    /// The source's next version.
    next: Version,
}

enum Versions<F: Files> {
    Level(Level<F>),
    Log(LogPart<F>),
}

/// A sequence of tables that do not overlap. Each table of level 0 is a sequence of its own.
struct Level<F: Files> {
    files: Arc<F>,
    /// The unread tables, in reverse order.
    waiting: Vec<TableFile>,
    open: Option<(u64, Table<F::File>)>,
    last: Option<Place>,
}

impl<F: Files> LiveRecords<F> {
    pub(super) fn open(
        files: &Arc<F>,
        (number, family): (u64, &FamilyFiles),
        from: &[u8],
        log_bytes_max: usize,
    ) -> Result<Self, StorageError> {
        let (log, deleted) = LogPart::open(files, number, family, from, log_bytes_max)?;
        let (sources, ranges) = (Vec::new(), DeletedRanges::default());
        let mut records = Self { from: from.to_vec(), sources, ranges, last: None };
        records.ranges.add(deleted);
        records.add(Versions::Log(log))?;
        // A table's deleted ranges lie within its bounds.
        let tables = family.tables.values().filter(|table| table.largest.key >= from);
        let mut tables: Vec<_> = tables.cloned().collect();
        tables.sort_by(|a, b| (a.level, &a.smallest).cmp(&(b.level, &b.smallest)));
        for level in tables.chunk_by(|a, b| a.level == b.level && a.level > 0) {
            let (files, waiting) = (Arc::clone(files), level.iter().rev().cloned().collect());
            records.add(Versions::Level(Level { files, waiting, open: None, last: None }))?;
        }
        Ok(records)
    }

    fn add(&mut self, mut versions: Versions<F>) -> Result<(), StorageError> {
        if let Some(next) = versions.next(&mut self.ranges)? {
            self.sources.push(Source { versions, next });
        }
        Ok(())
    }

    fn version(&mut self) -> Result<Option<Version>, StorageError> {
        let places = self.sources.iter().map(|source| &source.next.place).enumerate();
        let Some((first, _)) = places.min_by_key(|(_, place)| *place) else { return Ok(None) };
        let source = &mut self.sources[first];
        Ok(Some(match source.versions.next(&mut self.ranges)? {
            Some(next) => std::mem::replace(&mut source.next, next),
            None => self.sources.swap_remove(first).next,
        }))
    }

    fn record(&mut self) -> Result<Option<(Bytes, Bytes)>, StorageError> {
        while let Some(Version { place, value }) = self.version()? {
            if place.key < self.from || self.last.as_ref() == Some(&place.key) {
                continue;
            }
            let is_deleted = self.ranges.cover(&place);
            self.last = Some(place.key.clone());
            if let Some(value) = value.filter(|_| !is_deleted) {
                return Ok(Some((place.key, value)));
            }
        }
        Ok(None)
    }
}

impl<F: Files> Iterator for LiveRecords<F> {
    type Item = Result<(Bytes, Bytes), StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        let record = self.record();
        if record.is_err() {
            self.sources.clear();
        }
        record.transpose()
    }
}

impl<F: Files> Versions<F> {
    fn next(&mut self, ranges: &mut DeletedRanges) -> Result<Option<Version>, StorageError> {
        match self {
            Self::Level(level) => level.next(ranges),
            Self::Log(log) => log.next(),
        }
    }
}

impl<F: Files> Level<F> {
    /// Opens the next table as soon as the previous one ends, because its deleted ranges may begin there.
    fn next(&mut self, ranges: &mut DeletedRanges) -> Result<Option<Version>, StorageError> {
        loop {
            if let Some((number, table)) = &mut self.open
                && let Some(version) = table.next()?
            {
                if self.last.as_ref().is_some_and(|last| *last >= version.place) {
                    return Err(damage(&table_name(*number), "its keys are out of order"));
                }
                self.last = Some(version.place.clone());
                return Ok(Some(version));
            }
            let Some(file) = self.waiting.pop() else { return Ok(None) };
            let mut table = Table::open(&*self.files, &file)?;
            ranges.add(table.take_ranges());
            self.open = Some((file.number, table));
        }
    }
}
