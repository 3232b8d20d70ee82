//! Copies what is left of damaged tables, without writing to them. [`crate::salvage`] describes the result.
//!
//! A lost block may have hidden older values in other tables. The copy deletes those that the damaged table's filter
//! matches, so that a deleted value does not come back.

use std::sync::Arc;

use bytes::Bytes;

use super::block::{self, Block};
use super::filter::KeyHash;
use super::manifest::{self, About, Listed, Listing, NotReplaced};
use super::scan::TablesView;
use super::table::{self, Table, TableWriter};
use super::version::{TableRef, Version};
use crate::files::{File, Files};
use crate::salvage::{Guess, LostRange, Owner, Report};
use crate::summary::after;
use crate::{Family, PageLimit, Snapshot, StorageError, Write};

const PAGE: PageLimit = PageLimit { entries_max: 1_024, bytes_max: 1 << 20 };

/// Links or rewrites each table of `from` into `to`, and writes a manifest without a log there. A manifest below
/// the `needed` generation counts as missing.
pub(crate) fn salvage<F: Files>(
    (from, to): (&F, &F),
    (block_bytes, needed): (usize, u64),
    owner: &mut dyn Owner,
    report: &mut Report,
) -> Result<(), StorageError> {
    let listed =
        if let Some(remains) = manifest::salvage(from)?.filter(|it| it.generation >= needed) {
            if !remains.is_whole {
                report.note_corrected("one copy of the manifest was damaged".to_owned());
            }
            remains.listing
        } else {
            let all = |family| LostRange { family, first: Bytes::new(), last: None };
            report.lost_ranges.extend(Family::ALL.map(all));
            report.describe("the manifest is missing, unreadable or older than the log".to_owned());
            guess_manifest(from, owner)?
        };
    let next = listed.iter().map(|(.., it)| it.number).max().unwrap_or(0) + 1;
    let mut version = Version::default();
    // The oldest come first, so that `version` has the tables that the current one hides.
    for (family, level, listed) in listed.into_iter().rev() {
        let older = TablesView(Arc::new(version.clone()));
        let copy = TableCopy { to, family, number: listed.number, block_bytes, older, report };
        let trusted = if owner.suspects(listed.number) {
            owner.progress(listed.bytes);
            None
        } else {
            copy.link_unread(from, listed.bytes)?
        };
        let table = if trusted.is_some() { trusted } else { copy.make(from, listed.bytes)? };
        let table = table.map(|table| TableRef::new(Arc::new(table)));
        let erased: Vec<_> = listed.erased.iter().map(|(from, to)| (from, to)).collect();
        let Some(table) = table.map(|it| it.without(&erased)).filter(|it| !it.is_gone()) else {
            continue;
        };
        version.edit(family, |levels| {
            let mut levels = levels.clone();
            Arc::make_mut(&mut levels.0[level]).insert(0, table);
            levels
        });
    }
    manifest::replace(to, About { next, has_log: false }, &version).map_err(|error| match error {
        NotReplaced::Kept(error) | NotReplaced::Unknown(error) => error,
    })
}

/// Lists all table files in level 0. A higher number counts as newer, which is not always so after a compaction.
fn guess_manifest<F: Files>(files: &F, owner: &dyn Owner) -> Result<Listing, StorageError> {
    let mut numbers: Vec<u64> = files.list()?.iter().filter_map(|it| table::number(it)).collect();
    numbers.sort_unstable();
    let mut listed = Vec::new();
    for number in numbers.into_iter().rev() {
        let bytes = files.open(&table::name(number))?.bytes()?;
        let Ok(table) = Table::open(files, number, bytes) else { continue };
        let mut blocks = (0..table.blocks()).filter_map(|at| table.salvage_block(at));
        let family = blocks.find_map(|(block, _)| {
            let (key, value) = entries(&block).find_map(|(key, value)| Some((key, value?)))?;
            Some(owner.family_of(&Bytes::copy_from_slice(key), &Bytes::copy_from_slice(value)))
        });
        // A table without values only deletes, and most deletions are of data.
        let family = family.unwrap_or(Family::Data);
        listed.push((family, 0, Listed { number, bytes, erased: Vec::new() }));
    }
    Ok(listed)
}

fn entries(block: &Block) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
    let entries = (0..block.count()).filter_map(|number| block.entry(number));
    entries.map(|entry| (block.key(entry), block.value(entry)))
}

/// The copy of one table. It keeps the table's number.
struct TableCopy<'a, F: Files> {
    to: &'a F,
    family: Family,
    number: u64,
    block_bytes: usize,
    older: TablesView<F>,
    report: &'a mut Report,
}

/// A table that is being rewritten.
struct Rewritten<F: Files> {
    writer: TableWriter<F>,
    last: Option<Bytes>,
    entries: u64,
}

impl<F: Files> Rewritten<F> {
    fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StorageError> {
        if self.last.as_ref().is_some_and(|last| key <= &last[..]) {
            return Ok(());
        }
        (self.last, self.entries) = (Some(Bytes::copy_from_slice(key)), self.entries + 1);
        self.writer.add(key, value)
    }
}

impl<F: Files> TableCopy<'_, F> {
    /// Links the table without reading its blocks. Returns `None` if it does not open.
    fn link_unread(&self, from: &F, bytes: u64) -> Result<Option<Table<F>>, StorageError> {
        if Table::open(from, self.number, bytes).is_err() {
            return Ok(None);
        }
        from.link(&table::name(self.number), self.to)?;
        Table::open(self.to, self.number, bytes).map(Some)
    }

    /// Returns the copy, or `None` if no entry is left.
    fn make(mut self, from: &F, bytes: u64) -> Result<Option<Table<F>>, StorageError> {
        let name = table::name(self.number);
        if !from.list()?.contains(&name) {
            self.note_lost(Bytes::new(), None, "the file is missing");
            return Ok(None);
        }
        let file = from.open(&name)?;
        let table = Table::open(from, self.number, bytes).ok();
        let is_intact = |table: &Table<F>| {
            (0..table.blocks()).all(|at| matches!(table.salvage_block(at), Some((_, false))))
        };
        let has_bad_summaries = table.as_ref().is_some_and(|table| {
            table.check_summaries(&(&[][..]..&after(&table.last)[..])).is_err()
        });
        if has_bad_summaries {
            // The copy has none, until a compaction rewrites it.
            self.report.note_corrected(format!("{name}: its damaged summaries were dropped"));
        } else if table.as_ref().is_some_and(is_intact) {
            from.link(&name, self.to)?;
            return Table::open(self.to, self.number, bytes).map(Some);
        }
        let writer = TableWriter::new(self.to, self.number, self.block_bytes)?;
        let mut new = Rewritten { writer, last: None, entries: 0 };
        match table {
            Some(table) => self.copy_blocks(&table, &mut new)?,
            None => self.copy_without_index(&*file, &mut new)?,
        }
        if new.entries == 0 {
            return self.to.remove(&name).map(|()| None);
        }
        new.writer.finish().map(Some)
    }

    fn copy_blocks(
        &mut self,
        table: &Table<F>,
        new: &mut Rewritten<F>,
    ) -> Result<(), StorageError> {
        let mut is_in_gap = false;
        for at in 0..table.blocks() {
            let Some((block, is_corrected)) = table.salvage_block(at) else {
                is_in_gap = true;
                continue;
            };
            if is_corrected {
                self.note_guess(table, at, &block, new);
            }
            for (key, value) in entries(&block) {
                if std::mem::take(&mut is_in_gap) {
                    self.close_gap(table, Bytes::copy_from_slice(key), new)?;
                }
                new.add(key, value)?;
            }
        }
        if is_in_gap {
            self.close_gap(table, [&table.last[..], &[0]].concat().into(), new)?;
        }
        Ok(())
    }

    /// Reports the corrected block `at`. Its own keys may be wrong, so its neighbours bound its range.
    fn note_guess(&mut self, table: &Table<F>, at: usize, block: &Block, new: &Rewritten<F>) {
        let (family, name) = (self.family, table::name(self.number));
        self.report.note_corrected(format!("{name}: block {at} had a flipped bit"));
        let next = (at + 1 < table.blocks()).then(|| table.salvage_block(at + 1)).flatten();
        let end = next.and_then(|(next, _)| Some(Bytes::copy_from_slice(entries(&next).next()?.0)));
        // The copy skips the later entries that sort before a wrong key.
        let end = end.filter(|end| entries(block).all(|(key, _)| key < &end[..]));
        let first = new.last.clone().unwrap_or_else(|| table.first.clone());
        let last = Some(end.unwrap_or_else(|| table.last.clone()));
        let writes = entries(block).filter_map(|(key, value)| {
            let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value?));
            Some(Write::Put { family, key, value })
        });
        let range = Some(LostRange { family, first, last });
        self.report.guesses.push(Guess { range, writes: writes.collect() });
    }

    /// Reports the lost blocks before the key `end`, and deletes the older values that they may have hidden.
    fn close_gap(
        &mut self,
        table: &Table<F>,
        end: Bytes,
        new: &mut Rewritten<F>,
    ) -> Result<(), StorageError> {
        let first = new.last.clone().unwrap_or_else(|| table.first.clone());
        let mut from = first.clone();
        // An older value of the other families is more useful than none.
        let mut has_more = self.family == Family::Data;
        while has_more {
            let page = self.older.scan(self.family, &from..&end, PAGE)?;
            has_more = page.more;
            for (key, _) in page.entries {
                if table.may_hold(KeyHash::of(&key)) {
                    new.add(&key, None)?;
                }
                from = [&key[..], &[0]].concat().into();
            }
        }
        self.note_lost(first, Some(end), "a block is lost");
        Ok(())
    }

    /// Copies the blocks from the start of the file up to the first damaged one.
    fn copy_without_index(
        &mut self,
        file: &F::File,
        new: &mut Rewritten<F>,
    ) -> Result<(), StorageError> {
        let mut place = 0;
        while let Some((block, bytes)) = block::find(file, (self.number, place)) {
            entries(&block).try_for_each(|(key, value)| new.add(key, value))?;
            place += bytes;
        }
        // The number of entries follows the last block.
        let count = file.read(place, size_of::<u64>()).unwrap_or_default();
        if new.entries > 0 && count == new.entries.to_be_bytes() {
            let name = table::name(self.number);
            self.report.note_corrected(format!("{name}: its index was rebuilt"));
        } else {
            self.note_lost(new.last.clone().unwrap_or_default(), None, "its end is lost");
        }
        Ok(())
    }

    fn note_lost(&mut self, first: Bytes, last: Option<Bytes>, what: &str) {
        let finding = format!("{}: {what}", table::name(self.number));
        self.report.note_lost(LostRange { family: self.family, first, last }, finding);
    }
}
