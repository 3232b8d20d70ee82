//! Tests recovery from a killed process, a torn log and a corrupted byte.
//!
//! The kills are real. The test starts itself as a child process that writes as fast as it can and reports its last
//! acknowledged batch, and then kills the child. Corruption is applied to copies of closed directories.

use std::fs;
use std::io::{BufRead, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use moim_storage::{Batch, Durability, Engine, Family, StorageError};

use crate::disk::{open, put, tables};

use Family::{Data, Hints, Meta};

/// The variable that names the child's directory. Without it, the child's test does nothing.
const DIRECTORY: &str = "MOIM_CRASH_TEST_DIRECTORY";
/// The acknowledged batches before each kill. They are enough to cause flushes and compactions.
const KILLS: [u64; 6] = [1, 40, 250, 7, 500, 120];

const PARTS: u64 = 4;
/// With four parts in a batch, 130 batches fill a memory table of 4 MiB.
const PART_BYTES: usize = 8 << 10;

#[test]
fn a_kill_loses_no_acknowledged_batch_and_tears_none() {
    let home = tempfile::tempdir().unwrap();
    let mut written = 0;
    for acknowledgements in KILLS {
        let acknowledged = kill_a_writer(home.path(), acknowledgements);
        assert!(acknowledged >= written + acknowledgements, "the child did not get far enough");
        let engine = open(home.path()).unwrap();
        written = whole_batches(&engine, part_of_the_child);
        assert!(written >= acknowledged, "lost {} acknowledged batches", acknowledged - written);
    }
}

/// The child of the test above.
#[test]
fn child_that_writes_until_it_is_killed() {
    let Some(directory) = std::env::var_os(DIRECTORY) else { return };
    let engine = open(Path::new(&directory)).unwrap();
    let mut out = std::io::stdout();
    for number in whole_batches(&engine, part_of_the_child) + 1..u64::MAX {
        let batch = numbered(number, part_of_the_child);
        engine.apply(&[batch], Durability::Synced).unwrap();
        writeln!(out, "acknowledged {number}").unwrap();
    }
}

/// Starts a writer, kills it after some acknowledgements, and returns the last one.
fn kill_a_writer(directory: &Path, acknowledgements: u64) -> u64 {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "crash::child_that_writes_until_it_is_killed", "--nocapture"])
        .env(DIRECTORY, directory)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let output = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut last = 0;
    for (count, line) in (0..).zip(output) {
        // The first line also contains output of the test runner.
        let line = line.unwrap();
        if let Some((_, number)) = line.split_once("acknowledged ") {
            last = number.parse().unwrap();
        }
        if count == acknowledgements + 2 {
            child.kill().unwrap();
        }
    }
    child.wait().unwrap();
    last
}

#[test]
fn a_damaged_table_fails_its_reads_and_no_others() {
    const KEYS: u64 = 400;
    let value = |number: u64| format!("{number:_>1000}");
    let home = tempfile::tempdir().unwrap();
    let engine = open(home.path()).unwrap();
    let batch = (0..KEYS).map(|number| put(Data, number.to_be_bytes(), value(number))).collect();
    engine.apply(&[batch], Durability::Synced).unwrap();
    engine.compact().unwrap();
    drop(engine);
    let tables = tables(home.path());
    assert_eq!(tables.len(), 1);
    damage(&tables[0], |bytes| {
        let middle = bytes.len() / 2;
        bytes[middle] ^= 0x10;
    });

    let engine = open(home.path()).unwrap();
    let mut failed = 0;
    for number in 0..KEYS {
        match engine.get(Data, &number.to_be_bytes()) {
            Ok(read) => assert_eq!(read.unwrap(), value(number), "a wrong value was served"),
            Err(StorageError::Corruption(_)) => failed += 1,
            Err(other) => panic!("{other}"),
        }
    }
    assert!((1..KEYS / 4).contains(&failed), "{failed} of {KEYS} reads failed");
    let whole = moim_storage::PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
    let scan = engine.scan(Data, b""..&[0xff], whole);
    assert!(matches!(scan, Err(StorageError::Corruption(_))), "a scan must not end early instead");
}

/// A batch that spans the families: parts in one, an entry in the second, its number in the third.
fn numbered(number: u64, part: fn(u64) -> Vec<u8>) -> Batch {
    let mut batch: Batch =
        (0..PARTS).map(|index| put(Data, key(number, index), part(number))).collect();
    batch.push(put(Hints, number.to_be_bytes(), number.to_be_bytes()));
    batch.push(put(Meta, "last", number.to_be_bytes()));
    batch
}

fn key(number: u64, index: u64) -> Vec<u8> {
    [number.to_be_bytes(), index.to_be_bytes()].concat()
}

fn part_of_the_child(number: u64) -> Vec<u8> {
    number.to_be_bytes().repeat(PART_BYTES / 8)
}

/// Counts the batches. Each must be complete, and there must be no gaps.
fn whole_batches(engine: &dyn Engine, part: fn(u64) -> Vec<u8>) -> u64 {
    let get = |family, key: &[u8]| engine.get(family, key).unwrap();
    let last =
        get(Meta, b"last").map_or(0, |number| u64::from_be_bytes(number[..].try_into().unwrap()));
    for number in 1..=last {
        let whole = (0..PARTS).all(|index| {
            get(Data, &key(number, index)).is_some_and(|stored| stored == part(number))
        });
        assert!(whole, "batch {number} of {last} is torn");
        assert!(get(Hints, &number.to_be_bytes()).is_some(), "batch {number} of {last} is torn");
    }
    for index in 0..PARTS {
        assert_eq!(get(Data, &key(last + 1, index)), None, "batch {} is torn", last + 1);
    }
    assert_eq!(get(Hints, &(last + 1).to_be_bytes()), None, "batch {} is torn", last + 1);
    last
}

fn damage(path: &Path, harm: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    harm(&mut bytes);
    fs::write(path, bytes).unwrap();
}
