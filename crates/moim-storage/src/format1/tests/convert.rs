//! Tests that conversion preserves all data, wherever it is interrupted.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use tempfile::TempDir;

use super::{Found, ROUNDS, directory, path, read};
use crate::files::disk::{DiskFiles, TABLES_DIRECTORY};
use crate::format1::{Conversion, is_in, remove_old};
use crate::tables::{TableEngine, TableOptions};
use crate::{Engine, Family, PageLimit, StorageError};

/// Each table has a few records.
fn options() -> TableOptions {
    TableOptions {
        cache_bytes: 1 << 20,
        block_bytes: 100,
        table_bytes: 500,
        tables_max: u16::MAX,
        ..TableOptions::default()
    }
}

fn copy(name: &str) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(path(name)).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
    }
    copy
}

fn conversion(home: &TempDir) -> Conversion {
    Conversion::find(home.path()).unwrap().expect("there are old tables")
}

fn new_tables(home: &TempDir) -> Found {
    let files = DiskFiles::open(&home.path().join(TABLES_DIRECTORY)).unwrap();
    let tables = TableEngine::open(files, options(), None).unwrap();
    let whole = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
    let scan = |family| tables.scan(family, &b""[..]..&[0xff; 40], whole).unwrap().entries;
    let records = Family::ALL
        .into_iter()
        .flat_map(|family| scan(family).into_iter().map(move |(key, value)| (family, key, value)));
    (tables.has_log(), records.collect())
}

/// Stops the conversion at the given progress report, as a kill would. Returns whether it got that far.
fn interrupt(conversion: &Conversion, at_word: usize) -> bool {
    let mut words = 0;
    let run = || {
        conversion.run(&options(), |_| {
            if words == at_word {
                resume_unwind(Box::new(()));
            }
            words += 1;
        })
    };
    catch_unwind(AssertUnwindSafe(run)).is_err()
}

#[test]
fn every_record_is_converted() {
    for (name, _) in ROUNDS {
        let home = copy(name);
        let mut behind = Vec::new();
        conversion(&home).run(&options(), |bytes| behind.push(bytes)).unwrap();
        assert_eq!(new_tables(&home), read(&directory(name), usize::MAX).unwrap());
        assert!(behind.is_sorted() && behind.last() > behind.first(), "{behind:?}");
        assert!(is_in(home.path()), "the old tables stay until they are removed");
    }
}

#[test]
fn an_interrupted_conversion_resumes() {
    for (name, _) in ROUNDS {
        let whole = read(&directory(name), usize::MAX).unwrap();
        let is_interrupted = |at_word: &usize| {
            let home = copy(name);
            assert_eq!(conversion(&home).converted_bytes().unwrap(), 0);
            if !interrupt(&conversion(&home), *at_word) {
                return false;
            }
            let (before, again) = (new_tables(&home), conversion(&home));
            assert!(before.1.len() <= whole.1.len());
            assert!(again.converted_bytes().unwrap() > 0);
            again.run(&options(), |_| {}).unwrap();
            assert_eq!(new_tables(&home), whole, "{name}, interrupted at word {at_word}");
            true
        };
        assert!((0..1_000).take_while(is_interrupted).count() > 5);
    }
}

/// An older release may have run between two attempts. It starts a new manifest each time.
#[test]
fn later_writes_are_not_left_out() {
    let home = copy("rocksdb");
    assert!(interrupt(&conversion(&home), 5));
    let current = fs::read_to_string(home.path().join("CURRENT")).unwrap();
    fs::copy(home.path().join(current.trim_end()), home.path().join("MANIFEST-999999")).unwrap();
    fs::write(home.path().join("CURRENT"), "MANIFEST-999999\n").unwrap();
    let again = conversion(&home);
    assert_eq!(again.converted_bytes().unwrap(), 0);
    again.run(&options(), |_| {}).unwrap();
    assert_eq!(new_tables(&home), read(&directory("rocksdb"), usize::MAX).unwrap());
}

#[test]
fn the_old_files_go_and_nothing_else() {
    let home = copy("rocksdb");
    fs::create_dir(home.path().join("commit-log")).unwrap();
    for diary in ["LOG", "LOG.old.17", "LOCK", "IDENTITY", "OPTIONS-000007"] {
        fs::write(home.path().join(diary), "").unwrap();
    }
    conversion(&home).run(&options(), |_| {}).unwrap();
    for _ in 0..2 {
        remove_old(home.path()).unwrap();
        let names = fs::read_dir(home.path()).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<_> = names.collect();
        names.sort();
        assert_eq!(names, ["commit-log", "tables"]);
    }
    assert!(Conversion::find(home.path()).unwrap().is_none());
    assert!(Conversion::find(&home.path().join("none")).unwrap().is_none());
    assert!(!home.path().join("none").exists());
}

#[test]
fn damage_ends_it_and_changes_nothing() {
    let home = copy("rocksdb");
    let mut tables = fs::read_dir(home.path()).unwrap().map(|entry| entry.unwrap().path());
    let table = tables.find(|path| path.extension().is_some_and(|kind| kind == "sst")).unwrap();
    let mut content = fs::read(&table).unwrap();
    content[10] ^= 1;
    fs::write(&table, &content).unwrap();
    let error = conversion(&home).run(&options(), |_| {}).unwrap_err();
    assert!(matches!(error, StorageError::Corruption(_)), "{error}");
    assert_eq!(fs::read(&table).unwrap(), content);
    assert!(is_in(home.path()));
}
