//! Tests that read directories written by the first release (`tests/format1`), both intact and damaged.
//!
//! Each directory was created with the engine that it is named after, `node.memtable_bytes=1048576` and
//! `node.log_rest_ms=2000`. The server was started [`ROUNDS`] times. In each round it received the writes that
//! [`expected`] describes, plus three keys that expired at once, and was stopped after an idle period. In the end it
//! was killed; for `lsm` that happened in an extra round, whose writes are in Moim's own log. Files that do not matter
//! here are omitted: options, diagnostic logs, locks and Moim's own log.

mod convert;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::*;
use crate::files::File as _;
use crate::files::memory::MemoryFiles;

const ROUNDS: [(&str, usize); 2] = [("rocksdb", 7), ("lsm", 5)];

/// The offset of the value in a stored object (`docs/internals/disk-format.md`).
const VALUE_AT: usize = 54;
/// The offset of the user's key in a stored key.
const KEY_AT: usize = 10;

/// Testing every byte would take half a minute in a debug build.
const STEP_BYTES: usize = 5;

/// Whether there is a Moim commit log, and all live records.
type Found = (bool, Vec<(Family, Bytes, Bytes)>);

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/format1").join(name)
}

fn directory(name: &str) -> MemoryFiles {
    let files = MemoryFiles::default();
    for entry in std::fs::read_dir(path(name)).unwrap().map(Result::unwrap) {
        let content = std::fs::read(entry.path()).unwrap();
        write(&files, entry.file_name().to_str().unwrap(), &content);
    }
    files
}

fn kind(file: &str) -> &str {
    file.rsplit_once('.').map_or("", |(_, kind)| kind)
}

fn write(files: &MemoryFiles, name: &str, content: &[u8]) {
    let file = files.create(name, content.len() as u64).unwrap();
    file.write(0, content).unwrap();
}

fn read(files: &MemoryFiles, log_bytes_max: usize) -> Result<Found, StorageError> {
    let format = Format1::open(files.clone(), log_bytes_max)?.expect("there are tables");
    let mut all = Vec::new();
    for family in Family::ALL {
        for record in format.records(family, &[])? {
            let (key, value) = record?;
            all.push((family, key, value));
        }
    }
    Ok((format.has_log()?, all))
}

fn expected(rounds: usize) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for round in 0..rounds {
        for number in (0..40).filter(|number| number % (round + 1) == 0) {
            all.insert(format!("key:{number}"), format!("{round}:{}", "x".repeat(number)));
        }
        for number in (0..40).filter(|number| number % 7 == round) {
            all.remove(&format!("key:{number}"));
        }
    }
    all
}

#[test]
fn every_key_is_there_with_its_newest_value() {
    for (name, rounds) in ROUNDS {
        let files = directory(name);
        let (has_log, records) = read(&files, usize::MAX).unwrap();
        assert_eq!(has_log, name == "lsm");
        assert!(records.is_sorted_by(|a, b| (a.0, &a.1) < (b.0, &b.1)));
        let text = |bytes: &Bytes, from| String::from_utf8(bytes[from..].to_vec()).unwrap();
        // The second field is the expiry time.
        let is_value = |object: &Bytes| object[1] == 1 && object[2..10] == [0; 8];
        let values = records.iter().filter(|(family, ..)| *family == Family::Data);
        let values = values.filter(|(.., object)| is_value(object));
        let mut values: BTreeMap<_, _> =
            values.map(|(_, key, object)| (text(key, KEY_AT), text(object, VALUE_AT))).collect();
        values.remove("up");
        assert_eq!(values, expected(rounds), "{name}");
    }
}

#[test]
fn records_go_on_from_any_key() {
    for (name, _) in ROUNDS {
        let files = directory(name);
        let (_, records) = read(&files, usize::MAX).unwrap();
        let format = Format1::open(files, 500).unwrap().unwrap();
        for (at, (family, key, _)) in records.iter().enumerate() {
            let rest = format.records(*family, key).unwrap().map(Result::unwrap);
            let wanted = records[at..].iter().filter(|(other, ..)| other == family);
            assert!(rest.eq(wanted.map(|(_, key, value)| (key.clone(), value.clone()))));
        }
    }
}

#[test]
fn a_log_that_does_not_fit_in_memory_is_read_in_parts() {
    let files = directory("rocksdb");
    let whole = read(&files, usize::MAX).unwrap();
    for log_bytes_max in [0, 500] {
        assert_eq!(read(&files, log_bytes_max).unwrap(), whole);
    }
}

/// After any bit flip, a read returns an error or the original records.
#[test]
fn no_flipped_byte_changes_a_record() {
    for (name, _) in ROUNDS {
        let files = directory(name);
        let whole = read(&files, usize::MAX).unwrap();
        for (file, content) in files.contents() {
            let mut harmless = 0;
            for at in (0..content.len()).step_by(STEP_BYTES) {
                let damaged = files.contents_clone();
                damaged.flip(&file, 8 * at + at % 8);
                match read(&damaged, usize::MAX) {
                    Ok(found) => {
                        assert_eq!(found, whole, "{name}/{file}, byte {at}");
                        harmless += 1;
                    }
                    Err(StorageError::Corruption(what)) => {
                        let is_named = what.contains(&file) || file == CURRENT;
                        assert!(is_named, "{name}/{file}, byte {at}: {what}");
                    }
                    Err(other) => panic!("{name}/{file}, byte {at}: {other}"),
                }
            }
            // Filters and some properties are not read.
            let may_be = if kind(&file) == "sst" { content.len() / STEP_BYTES / 3 } else { 0 };
            assert!(harmless <= may_be, "{name}/{file}: {harmless} of {}", content.len());
        }
    }
}

#[test]
fn missing_or_truncated_files_are_reported() {
    let files = directory("rocksdb");
    for (file, content) in files.contents() {
        for length in [0, 1, content.len() / 2, content.len() - 1] {
            let damaged = files.contents_clone();
            write(&damaged, &file, &content[..length]);
            match read(&damaged, usize::MAX) {
                // A truncated log is accepted, because a crash can cause it.
                Ok(_) => assert!(kind(&file) != "sst", "{file} of {length} bytes"),
                Err(error) => assert!(matches!(error, StorageError::Corruption(_)), "{error}"),
            }
        }
        if kind(&file) != "log" {
            let damaged = files.contents_clone();
            damaged.remove(&file).unwrap();
            let error = read(&damaged, usize::MAX).unwrap_err();
            assert!(matches!(error, StorageError::Corruption(_)), "without {file}: {error}");
        }
    }
}

#[test]
fn a_truncated_log_before_another_log_is_reported() {
    let files = directory("rocksdb");
    let (name, content) =
        files.contents().into_iter().find(|(name, _)| kind(name) == "log").unwrap();
    write(&files, "999999.log", &content);
    assert!(read(&files, usize::MAX).is_ok());
    write(&files, &name, &content[..content.len() - 1]);
    let error = read(&files, usize::MAX).unwrap_err().to_string();
    assert!(error.contains("its end is cut off, and 999999.log goes on after it"), "{error}");
}

#[test]
fn an_empty_directory_is_no_format_1() {
    assert!(Format1::open(MemoryFiles::default(), 0).unwrap().is_none());
}
