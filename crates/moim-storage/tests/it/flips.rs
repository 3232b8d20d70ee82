//! Tests that one flipped bit anywhere in the engine's files is either harmless or reported as corruption. It must
//! never cause a wrong value, a silently missing value or a panic.

#![expect(clippy::print_stdout, reason = "how many flips did what is worth a look")]

use std::fs;
use std::path::{Path, PathBuf};

use moim_storage::lsm::DiskLsm;
use moim_storage::{Durability, Engine, Family, PageLimit, StorageError};

use crate::disk::{copy, open, put, tables};

use Family::{Data, Meta};

/// The number of keys in the tables. The log holds as many again.
const KEYS: u64 = 60;
/// Flips in one file.
const FLIPS: usize = 90;

const WHOLE: PageLimit = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };

#[test]
fn in_a_table() {
    let home = filled();
    // The largest table belongs to the data family.
    let table = tables(home.path()).into_iter().max_by_key(|path| size(path)).unwrap();
    let seen = flip_all(&home, &table, |seen, _position, engine| match engine {
        Err(_) => seen.refused += 1,
        Ok(engine) => {
            let kept = judge_reads(seen, &engine);
            assert_eq!(kept, 2 * KEYS, "a key is gone without a word");
        }
    });
    assert!(seen.failed_reads > FLIPS / 2, "{seen:?}: most of a table is data");
}

/// Flips bits in the used part of the log, in every record's head, and in the control file.
#[test]
#[ignore = "slow"]
fn in_the_log() {
    let home = filled();
    let log = home.path().join("commit-log");
    let written = |name: &str| {
        let used = |path: &PathBuf| fs::read(path).unwrap().iter().rposition(|byte| *byte != 0);
        let mut all: Vec<PathBuf> =
            fs::read_dir(&log).unwrap().map(|entry| entry.unwrap().path()).collect();
        all.retain(|path| path.file_name().unwrap().to_str().unwrap().starts_with(name));
        let longest = all.into_iter().max_by_key(used).unwrap();
        let end = used(&longest).unwrap() + 1;
        (longest, end)
    };
    let (segment, end) = written("segment");
    let bits = (0..FLIPS).map(|flip| (flip * (end - 1) / (FLIPS - 1), 1 << (flip % 8)));
    let heads = (4096..4096 + 32).chain(end - 32..end).map(|at| (at, 1 << (at % 8)));
    flip_each(&home, &segment, bits.chain(heads), refused_or_whole);
    // Half of those flips hit the padding between records. The following ones hit records.
    let content = fs::read(&segment).unwrap();
    let used: Vec<usize> = (4096..end - 32).filter(|at| content[*at] != 0).collect();
    let bits =
        (0..FLIPS).map(|flip| (used[flip * (used.len() - 1) / (FLIPS - 1)], 1 << (flip % 8)));
    let seen = flip_each(&home, &segment, bits, refused_or_whole);
    assert_eq!(seen.refused, seen.flips, "each record is needed");
    let (control, end) = written("control");
    let bits = (0..52).chain(4096..end.max(4096)).map(|position| (position, 1 << (position % 8)));
    flip_each(&home, &control, bits, refused_or_whole);
}

fn refused_or_whole(seen: &mut Seen, position: usize, engine: Opened) {
    match engine {
        Err(_) => seen.refused += 1,
        Ok(engine) => {
            let kept = judge_reads(seen, &engine);
            assert_eq!(kept, 2 * KEYS, "byte {position}: keys are gone, and nothing is said");
        }
    }
}

#[test]
fn in_the_manifest() {
    let home = filled();
    // A unit test in memory covers every byte of the manifest.
    flip_all(&home, &home.path().join("tables/manifest"), refused_or_whole);
}

type Opened = Result<DiskLsm, StorageError>;

/// The outcomes of the flips in one file.
#[derive(Debug, Default)]
struct Seen {
    flips: usize,
    /// Opening reported corruption.
    refused: usize,
    /// A read reported corruption.
    failed_reads: usize,
}

/// Flips bits throughout a file, including its first and last bytes.
fn flip_all(
    home: &tempfile::TempDir,
    file: &Path,
    judge: impl FnMut(&mut Seen, usize, Opened),
) -> Seen {
    let bytes = size(file);
    let bits = (0..FLIPS).map(|flip| (flip * (bytes - 1) / (FLIPS - 1), 1 << (flip % 8)));
    flip_each(home, file, bits, judge)
}

/// Flips each bit in a separate copy, and checks the result of opening it.
fn flip_each(
    home: &tempfile::TempDir,
    file: &Path,
    bits: impl Iterator<Item = (usize, u8)>,
    mut judge: impl FnMut(&mut Seen, usize, Opened),
) -> Seen {
    let mut seen = Seen::default();
    for (position, bit) in bits {
        let copy = copy(home.path());
        let path = copy.path().join(file.strip_prefix(home.path()).unwrap());
        let mut content = fs::read(&path).unwrap();
        content[position] ^= bit;
        fs::write(&path, content).unwrap();
        let engine = open(copy.path());
        if let Err(error) = &engine {
            assert!(matches!(error, StorageError::Corruption(_)), "byte {position}: {error}");
        }
        seen.flips += 1;
        judge(&mut seen, position, engine);
    }
    println!("{}: {} bytes, {seen:?}", file.display(), size(file));
    seen
}

/// Reads all keys, singly and by a scan. Returns how many are present or reported as unreadable.
fn judge_reads(seen: &mut Seen, engine: &dyn Engine) -> u64 {
    let (mut kept, mut failed) = (0, false);
    for number in 0..2 * KEYS {
        match engine.get(Data, &number.to_be_bytes()) {
            Ok(None) => {}
            Ok(Some(read)) => {
                assert_eq!(read, value(number), "a wrong value is served");
                kept += 1;
            }
            Err(StorageError::Corruption(_)) => {
                kept += 1;
                failed = true;
            }
            Err(other) => panic!("{other}"),
        }
    }
    match engine.scan(Data, b""..&[0xff], WHOLE) {
        Ok(page) => {
            assert_eq!(page.entries.len() as u64, kept, "a scan sees fewer than reads do");
            for (key, read) in page.entries {
                let number = u64::from_be_bytes(key[..].try_into().unwrap());
                assert_eq!(read, value(number), "a scan serves a wrong value");
            }
        }
        Err(StorageError::Corruption(_)) => failed = true,
        Err(other) => panic!("{other}"),
    }
    match engine.get(Meta, b"k") {
        Ok(read) => assert_eq!(read.unwrap(), "v"),
        Err(StorageError::Corruption(_)) => failed = true,
        Err(other) => panic!("{other}"),
    }
    seen.failed_reads += usize::from(failed);
    kept
}

/// A closed engine with keys in tables and in the log.
fn filled() -> tempfile::TempDir {
    let home = tempfile::tempdir().unwrap();
    let engine = open(home.path()).unwrap();
    let write = |number: u64| {
        let batch = vec![put(Data, number.to_be_bytes(), value(number))];
        engine.apply(&[batch], Durability::Synced).unwrap();
    };
    engine.apply(&[vec![put(Meta, "k", "v")]], Durability::Synced).unwrap();
    (0..KEYS).for_each(write);
    engine.compact().unwrap();
    (KEYS..2 * KEYS).for_each(write);
    drop(engine);
    home
}

/// Returns a value of about 2 KB that does not compress much.
fn value(number: u64) -> Vec<u8> {
    let mut state = number + 1;
    let mut step = || {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        state.to_be_bytes()
    };
    (0..250).flat_map(|_| step()).collect()
}

fn size(path: &Path) -> usize {
    usize::try_from(fs::metadata(path).unwrap().len()).unwrap()
}
