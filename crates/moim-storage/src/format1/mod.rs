//! Reads directories of disk format 1, which stored its tables in RocksDB. Only the parts of RocksDB's format that
//! Moim's options produced are supported.
//!
//! For each family, RocksDB keeps versions of keys with increasing sequence numbers. The newest are in a log and the
//! rest are in tables, which are arranged in levels. Every level except the first is fully sorted. [`Format1`] finds
//! the live files (`manifest`), and [`LiveRecords`] merges them (`live`) into the records that RocksDB would have
//! returned, in key order. Memory use is bounded: one block per level and one part of the log.
//!
//! Invariants:
//!
//! - Reading never modifies the directory.
//! - Every length, offset and checksum is validated before the data that it describes is used.
//! - Corruption produces an error that names the file, never a wrong or missing record. The only damage that is
//!   tolerated is a log truncated by a crash, which RocksDB also tolerated for Moim.
//!
//! All access goes through [`Files`], so that tests can tear and corrupt files without a disk.
//!
//! Not supported: features that Moim never used (merges, snapshots, dictionaries, other compression types and format
//! versions), filters, and lookups of single keys.

mod block;
mod checksum;
mod convert;
mod live;
mod log;
mod manifest;
mod parse;
mod place;
mod records;
mod table;

#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;

pub use self::convert::{Conversion, remove_old};
pub use self::live::LiveRecords;

use self::manifest::{CURRENT, FamilyFiles, Manifest, TableFile, UNNAMED};
use crate::files::interrupted::exists;
use crate::files::{File as _, Files};
use crate::{Family, StorageError};

/// The key in the default family that marks tables as having a Moim commit log.
const HAS_LOG: &[u8] = b"commit-log";

/// Whether there are tables of this format in a directory.
pub fn is_in(directory: &Path) -> bool {
    exists(&directory.join(CURRENT))
}

/// A directory of tables in disk format 1.
pub struct Format1<F> {
    files: Arc<F>,
    manifest: Manifest,
    log_bytes_max: usize,
}

impl<F: Files> Format1<F> {
    /// Opens a directory, or returns `None` if it has no RocksDB files. A log larger than about `log_bytes_max` is read
    /// in several passes.
    pub fn open(files: F, log_bytes_max: usize) -> Result<Option<Self>, StorageError> {
        let names = files.list()?;
        if !names.iter().any(|name| name == CURRENT) {
            let data = names.iter().find(|name| file_number(name).is_some());
            return match data {
                None => Ok(None),
                Some(data) => {
                    Err(damage(data, "it is there but the file CURRENT beside it is not"))
                }
            };
        }
        let manifest = Manifest::read(&files)?;
        for table in manifest.families.values().flat_map(|family| family.tables.values()) {
            let name = table_name(table.number);
            if names.binary_search(&name).is_err() {
                return Err(damage(&name, "it is gone"));
            }
        }
        Ok(Some(Self { files: Arc::new(files), manifest, log_bytes_max }))
    }

    /// Bytes of all its tables and logs.
    pub fn bytes(&self) -> Result<u64, StorageError> {
        let families = self.manifest.families.values();
        let tables = families.flat_map(|family| family.tables.values()).map(|table| table.bytes);
        let names = self.files.list()?;
        let logs = names
            .iter()
            .filter(|name| name.rsplit_once('.').is_some_and(|(_, kind)| kind == "log"));
        let logs = logs.map(|name| self.files.open(name)?.bytes()).sum::<Result<u64, _>>()?;
        Ok(logs + tables.sum::<u64>())
    }

    /// Estimates how many table bytes precede this key when all families are read in order.
    pub fn table_bytes_before(&self, family: Family, key: &[u8]) -> u64 {
        let bytes_before = |other: &FamilyFiles, table: &TableFile| {
            let other = Family::ALL.into_iter().find(|family| name(*family) == other.name);
            match other {
                Some(other) if other < family => table.bytes,
                Some(other) if other == family => table.bytes_before(key),
                _ => 0,
            }
        };
        let families = self.manifest.families.values();
        let tables =
            families.flat_map(|files| files.tables.values().map(move |table| (files, table)));
        tables.map(|(files, table)| bytes_before(files, table)).sum()
    }

    /// Whether the tables have a Moim commit log.
    pub fn has_log(&self) -> Result<bool, StorageError> {
        for record in self.records_of(UNNAMED, &[])? {
            if record?.0 == HAS_LOG {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the live records of a family, starting at `from`.
    pub fn records(&self, family: Family, from: &[u8]) -> Result<LiveRecords<F>, StorageError> {
        self.records_of(name(family), from)
    }

    fn records_of(&self, name: &str, from: &[u8]) -> Result<LiveRecords<F>, StorageError> {
        let nothing = (u64::MAX, &FamilyFiles::default());
        let mut families = self.manifest.families.iter();
        // An interrupted first start may not have created all families.
        let found = families.find(|(_, family)| family.name == name);
        let family = found.map_or(nothing, |(number, family)| (*number, family));
        LiveRecords::open(&self.files, family, from, self.log_bytes_max)
    }
}

/// The name of a family in RocksDB.
const fn name(family: Family) -> &'static str {
    match family {
        Family::Data => "data",
        Family::Hints => "hints",
        Family::Meta => "meta",
        Family::Trees => "trees",
    }
}

fn table_name(number: u64) -> String {
    format!("{number:06}.sst")
}

/// The number of a table or log.
fn file_number(name: &str) -> Option<u64> {
    let (number, kind) = name.split_once('.')?;
    number.parse().ok().filter(|_| ["sst", "log"].contains(&kind))
}

fn damage(name: &str, what: &str) -> StorageError {
    StorageError::Corruption(format!("{name}: {what}"))
}
