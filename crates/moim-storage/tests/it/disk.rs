//! Test helpers for the on-disk engine and its files.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use moim_storage::lsm::{DiskLsm, LsmOptions};
use moim_storage::tables::TableOptions;
use moim_storage::{Family, ReclaimRule, StorageError, Write};

pub(crate) fn open(directory: &Path) -> Result<DiskLsm, StorageError> {
    open_with(directory, LsmOptions::for_memtable(4 << 20), None)
}

pub(crate) fn open_with(
    directory: &Path,
    options: LsmOptions,
    rule: Option<ReclaimRule>,
) -> Result<DiskLsm, StorageError> {
    // The cache is smaller than the data.
    let tables = TableOptions { cache_bytes: 8 << 20, ..TableOptions::default() };
    DiskLsm::open_directory(directory, &tables, options, rule)
}

/// Copies a directory tree as a crash would leave it. It retries if a flush or a compaction has changed files
/// meanwhile, because the manifest might not match the tables.
pub(crate) fn copy(home: &Path) -> tempfile::TempDir {
    for _ in 0..COPIES_MAX {
        let before = state(home);
        let copy = tempfile::tempdir().unwrap();
        copy_into(home, copy.path());
        if state(home) == before {
            return copy;
        }
    }
    panic!("{} does not rest for the time of a copy", home.display());
}

const COPIES_MAX: usize = 500;

/// Returns the size and modification time of every file below a directory.
fn state(directory: &Path) -> BTreeMap<PathBuf, (u64, Option<SystemTime>)> {
    let mut state = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        match fs::metadata(&path) {
            Ok(about) if about.is_dir() => state.extend(self::state(&path)),
            Ok(about) => drop(state.insert(path, (about.len(), about.modified().ok()))),
            Err(_gone) => {}
        }
    }
    state
}

fn copy_into(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            fs::create_dir(&to).unwrap();
            copy_into(&entry.path(), &to);
        } else if entry.file_name() != "lock" {
            // A file may be removed after it was listed.
            fs::copy(entry.path(), to).ok();
        }
    }
}

pub(crate) fn put(family: Family, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Write {
    Write::Put { family, key: key.into().into(), value: value.into().into() }
}

/// The files of sorted tables, oldest first.
pub(crate) fn tables(home: &Path) -> Vec<PathBuf> {
    files(&home.join("tables"), "table")
}

/// The files with an extension, oldest first: they are numbered.
pub(crate) fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|it| it == extension))
        .collect();
    files.sort();
    files
}
