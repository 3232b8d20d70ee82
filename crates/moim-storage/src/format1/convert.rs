//! Converts RocksDB tables to Moim's own tables, in the same directory.
//!
//! The new tables are written next to the old ones, which remain authoritative during the conversion: a release that
//! knows only disk format 1 can still open them. The caller must therefore durably record the switch to the new tables
//! after [`Conversion::run`] and before [`remove_old`]. Moim's own commit log stays in place and can be replayed over
//! either set of tables.
//!
//! An interrupted conversion resumes after the last durable table, unless the old tables have been opened in the
//! meantime. To detect that, the conversion saves the name of the manifest that it started from; RocksDB starts a new
//! manifest each time that it opens a directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::manifest::CURRENT;
use super::{Format1, file_number};
use crate::files::disk::{DiskFiles, TABLES_DIRECTORY};
use crate::files::interrupted::{exists, is_dir, retried};
use crate::files::{File as _, Files};
use crate::tables::{TableEngine, TableOptions};
use crate::{Family, StorageError};

/// The file with a copy of [`CURRENT`] from the start of the conversion.
const BEGUN: &str = "converting";

/// Bytes of RocksDB's log that are in memory at once.
const LOG_BYTES_MAX: usize = 64 << 20;

/// The number of records between two progress reports. It is small in tests, so that they can interrupt almost
/// anywhere.
const NOTE_EVERY: usize = if cfg!(test) { 7 } else { 10_000 };

/// The name prefixes of RocksDB's files other than tables and logs.
const OTHER_FILES: [&str; 6] = ["MANIFEST-", "OPTIONS-", "IDENTITY", "LOCK", "LOG", "flush"];

/// A directory of disk format 1 that is to be converted.
pub struct Conversion {
    directory: PathBuf,
    files: DiskFiles,
    old: Format1<DiskFiles>,
}

impl Conversion {
    /// Returns `None` if the directory has no RocksDB tables.
    pub fn find(directory: &Path) -> Result<Option<Self>, StorageError> {
        if !exists(directory) {
            return Ok(None);
        }
        let old = Format1::open(DiskFiles::open(directory)?, LOG_BYTES_MAX)?;
        let files = DiskFiles::open(directory)?;
        Ok(old.map(|old| Self { directory: directory.to_owned(), files, old }))
    }

    /// The size of the old files. The new tables need about as much space again until the old ones are removed.
    pub fn bytes(&self) -> Result<u64, StorageError> {
        self.old.bytes()
    }

    /// The size of the new tables that an interrupted conversion has left.
    pub fn converted_bytes(&self) -> Result<u64, StorageError> {
        if !self.is_begun()? {
            return Ok(0);
        }
        let tables = DiskFiles::open(&self.directory.join(TABLES_DIRECTORY))?;
        tables.list()?.iter().map(|name| tables.open(name)?.bytes()).sum()
    }

    /// Writes the new tables durably. Calls `note` periodically with the number of bytes read from the old tables.
    pub fn run(
        &self,
        options: &TableOptions,
        mut note: impl FnMut(u64),
    ) -> Result<(), StorageError> {
        let path = self.directory.join(TABLES_DIRECTORY);
        if !self.is_begun()? {
            self.begin(&path)?;
        }
        let table_bytes =
            options.table_bytes.max(self.bytes()? / u64::from(options.tables_max.max(1)));
        let options = TableOptions { table_bytes, ..options.clone() };
        let new = TableEngine::open(DiskFiles::open_alone(&path)?, options, None)?;
        // The least key above the last one.
        let from = new.loaded().map(|(family, key)| (family, [&key[..], &[0]].concat()));
        let (first, key) = from.unwrap_or((Family::Data, Vec::new()));
        for family in Family::ALL.into_iter().filter(|family| *family >= first) {
            let from = if family == first { &key[..] } else { &[] };
            let records = self.old.records(family, from)?.enumerate();
            new.load(records.map(|(at, record)| {
                let (key, value) = record?;
                if at.is_multiple_of(NOTE_EVERY) {
                    note(self.old.table_bytes_before(family, &key));
                }
                Ok((family, key, value))
            }))?;
        }
        if self.old.has_log()? { new.note_log() } else { Ok(()) }
    }

    fn is_begun(&self) -> Result<bool, StorageError> {
        let path = self.directory.join(BEGUN);
        match retried(|| fs::read(&path)) {
            Ok(begun) => Ok(begun == self.current()?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(StorageError::Io(format!("read {}: {error}", path.display()))),
        }
    }

    fn begin(&self, tables: &Path) -> Result<(), StorageError> {
        remove(tables)?;
        let current = self.current()?;
        let file = self.files.create(BEGUN, current.len() as u64)?;
        file.write(0, &current)?;
        file.sync()?;
        self.files.sync()
    }

    fn current(&self) -> Result<Vec<u8>, StorageError> {
        self.files.open(CURRENT)?.read(0, 1 << 10)
    }
}

/// Removes RocksDB's files from a converted directory. It is safe to call again, also after an interruption.
pub fn remove_old(directory: &Path) -> Result<(), StorageError> {
    if !exists(directory) {
        return Ok(());
    }
    let files = DiskFiles::open(directory)?;
    let is_old = |name: &str| {
        name == BEGUN
            || file_number(name).is_some()
            || OTHER_FILES.iter().any(|start| name.starts_with(start))
    };
    let names = files.list()?;
    let old = names.iter().filter(|name| is_old(name));
    // Remove this file last, because the others are found only while it exists.
    let last = names.iter().filter(|name| *name == CURRENT);
    old.chain(last).try_for_each(|name| remove(&directory.join(name)))?;
    files.sync()
}

fn remove(path: &Path) -> Result<(), StorageError> {
    let removed =
        retried(|| if is_dir(path) { fs::remove_dir_all(path) } else { fs::remove_file(path) });
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(StorageError::Io(format!("remove {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}
