//! Tests that a salvage keeps every undamaged record, never returns a wrong value, and reports each key that it loses.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use moim_storage::lsm::{DiskLsm, LsmOptions};
use moim_storage::salvage::{Ending, Owner, Report, check_log_tail, salvage};
use moim_storage::tables::TableOptions;
use moim_storage::{Batch, Durability, Engine, Family, StorageError, Write};

use crate::disk;

/// The keys below this number are in a table, and as many more are in the log.
const FLUSHED: u32 = 60;

pub(crate) struct Caller;

impl Owner for Caller {
    fn family_of(&self, _: &Bytes, _: &Bytes) -> Family {
        Family::Data
    }

    fn redo(&self, _: &BTreeMap<Bytes, Bytes>) -> Batch {
        Batch::new()
    }

    fn skipped(&mut self, _: Option<&Batch>) {}

    fn replayed(&mut self, _: &Batch) {}

    fn before_batch(&mut self, _: &Batch, _: bool, _: &dyn Engine) -> Result<(), StorageError> {
        Ok(())
    }

    fn progress(&mut self, _: u64) {}
}

fn key(number: u32) -> Bytes {
    format!("key-{number:03}").into()
}

/// A value that does not compress, so that a test can find it in the files.
fn value(number: u32) -> Bytes {
    let word = |at: u32| crc32fast::hash(format!("{number} {at}").as_bytes()).to_be_bytes();
    (0..150).flat_map(word).collect()
}

fn options() -> LsmOptions {
    LsmOptions { hash_seed: 7, ..LsmOptions::for_memtable(4 << 20) }
}

fn write(engine: &DiskLsm, numbers: Range<u32>) {
    for number in numbers {
        let put = Write::Put { family: Family::Data, key: key(number), value: value(number) };
        engine.apply(&[vec![put]], Durability::Synced).unwrap();
    }
}

/// The directory of an engine whose process was killed.
fn killed() -> tempfile::TempDir {
    let home = tempfile::tempdir().unwrap();
    let engine = disk::open_with(home.path(), options(), None).unwrap();
    write(&engine, 0..FLUSHED);
    engine.flush().unwrap();
    write(&engine, FLUSHED..2 * FLUSHED);
    disk::copy(home.path())
}

/// Returns the file that has a key's value, and the value's position in it.
fn locate(home: &Path, number: u32) -> (PathBuf, usize) {
    let directory = home.join(if number < FLUSHED { "tables" } else { "commit-log" });
    let mut paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let start = value(number).slice(100..116);
    let find = |path: PathBuf| {
        let at = fs::read(&path).unwrap().windows(start.len()).position(|it| it == start)?;
        Some((path, at - 100))
    };
    paths.find_map(find).unwrap()
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut content = fs::read(path).unwrap();
    change(&mut content);
    fs::write(path, content).unwrap();
}

fn scribble(home: &Path, number: u32) {
    let (path, at) = locate(home, number);
    edit(&path, |content| content[at + 10..at + 30].fill(0x55));
}

/// Salvages a directory, and returns the report and the missing keys. The report must cover them.
fn run(home: &Path) -> (Report, Vec<u32>) {
    let new = tempfile::tempdir().unwrap();
    let (sizes, ending) = ((&TableOptions::default(), options()), Ending::MachineKeptRunning);
    let (engine, report) = salvage((home, new.path()), sizes, ending, &mut Caller).unwrap();
    drop(engine);
    let engine = disk::open(new.path()).unwrap();
    let mut missing = Vec::new();
    for number in 0..2 * FLUSHED {
        match engine.get(Family::Data, &key(number)).unwrap() {
            Some(found) => assert_eq!(found, value(number), "key {number}"),
            None => missing.push(number),
        }
    }
    for key in missing.iter().map(|&number| key(number)) {
        let mut ranges = report.lost_ranges.iter();
        let is_listed =
            ranges.any(|it| it.first <= key && it.last.as_ref().is_none_or(|it| key <= it));
        assert!(is_listed || report.has_unknown_loss, "{key:?} is not reported: {report:?}");
    }
    (report, missing)
}

#[test]
fn one_flipped_bit_loses_nothing() {
    let original = killed();
    let (table, in_table) = locate(original.path(), 30);
    let (segment, in_log) = locate(original.path(), 90);
    let (_, in_last) = locate(original.path(), 2 * FLUSHED - 1);
    let in_index = fs::read(&table).unwrap().len() - 40;
    // A record's head and its key precede the value.
    let in_head = in_log - key(90).len() - 10 - 20;
    let flips = [(&table, 1), (&table, in_table), (&table, in_index)].into_iter();
    for (path, at) in flips.chain([20, in_head, in_log, in_last].map(|at| (&segment, at))) {
        let home = disk::copy(original.path());
        edit(&home.path().join(path.strip_prefix(&original).unwrap()), |it| it[at] ^= 0x10);
        let (report, missing) = run(home.path());
        assert!(report.is_lossless() && missing.is_empty(), "{path:?} at {at}: {report:?}");
    }
}

#[test]
fn a_damaged_log_record_loses_only_its_own_batch() {
    for number in [FLUSHED, 90, 2 * FLUSHED - 1] {
        let home = killed();
        scribble(home.path(), number);
        assert_eq!(run(home.path()).1, [number]);
    }
}

#[test]
fn a_damaged_last_record_is_told_from_a_torn_one() {
    let home = killed();
    assert_eq!(check_log_tail(home.path(), Ending::MachineKeptRunning), Ok(()));
    let (segment, at) = locate(home.path(), 2 * FLUSHED - 1);
    edit(&segment, |content| content[at] ^= 1);
    assert!(check_log_tail(home.path(), Ending::Unknown).is_err());
    edit(&segment, |content| content[at..at + 20].fill(0));
    assert!(check_log_tail(home.path(), Ending::MachineKeptRunning).is_err());
    assert!(check_log_tail(home.path(), Ending::Unknown).is_err());
}

#[test]
fn an_incomplete_last_record_is_damage_only_if_its_sync_has_ended() {
    let (home, last) = (killed(), 2 * FLUSHED);
    let engine = disk::open_with(home.path(), options(), None).unwrap();
    write(&engine, last..last + 1);
    let control_before = fs::read(home.path().join("commit-log/control")).unwrap();
    write(&engine, last + 1..last + 2);
    let home = disk::copy(home.path());
    let (segment, at) = locate(home.path(), last + 1);
    edit(&segment, |content| content[at.next_multiple_of(512)..].fill(0));
    assert!(matches!(disk::open(home.path()), Err(StorageError::Corruption(_))));
    assert!(run(home.path()).0.has_unknown_loss);

    fs::write(home.path().join("commit-log/control"), control_before).unwrap();
    assert_eq!(check_log_tail(home.path(), Ending::Unknown), Ok(()));
    let engine = disk::open(home.path()).unwrap();
    assert_eq!(engine.get(Family::Data, &key(last)), Ok(Some(value(last))));
}

#[test]
fn a_damaged_head_of_the_last_record_is_noticed() {
    let original = killed();
    for start in (0..32).step_by(4) {
        let home = disk::copy(original.path());
        let (segment, value_at) = locate(home.path(), 2 * FLUSHED - 1);
        let at = value_at - key(0).len() - 10 - 32 + start;
        edit(&segment, |content| content[at..at + 4].iter_mut().for_each(|byte| *byte ^= 0x55));
        assert!(check_log_tail(home.path(), Ending::Unknown).is_err(), "byte {start}");
    }
}

#[test]
fn wider_damage_with_the_checksum_of_one_bit_is_reported_as_a_guess() {
    // The polynomial of CRC-32 leaves the checksum as it is. One more flipped bit follows it.
    const ERROR: [u8; 6] = [0x41, 0x06, 0x71, 0xdb, 0x01, 0x01];
    for number in [0, 30, FLUSHED - 1, 90] {
        let (home, new) = (killed(), tempfile::tempdir().unwrap());
        let (path, at) = locate(home.path(), number);
        edit(&path, |it| {
            it[at + 100..].iter_mut().zip(ERROR).for_each(|(byte, error)| *byte ^= error);
        });
        let sizes = (&TableOptions::default(), options());
        let (engine, report) =
            salvage((home.path(), new.path()), sizes, Ending::Unknown, &mut Caller).unwrap();
        let (family, key) = (Family::Data, key(number));
        let wrong = engine.get(family, &key).unwrap().unwrap();
        assert_ne!(wrong, value(number));
        let [guess] = &report.guesses[..] else { panic!("{report:?}") };
        assert!(
            guess.range.as_ref().is_none_or(|it| it.first <= key && it.last.as_ref() >= Some(&key))
        );
        assert!(guess.writes.contains(&Write::Put { family, key, value: wrong }));
        assert!(!report.with_wrong_guesses().is_lossless());
    }
}

#[test]
fn an_excerpt_is_lost_only_with_its_source() {
    let original = tempfile::tempdir().unwrap();
    let engine = disk::open_with(original.path(), options(), None).unwrap();
    engine.allow_excerpts(moim_storage::excerpt::ExcerptRule {
        key_prefix: b"vote",
        parts: |source| std::iter::once(0..source.len()).collect(),
    });
    for (family, key, number) in
        [(Family::Meta, "vote", 70), (Family::Meta, "vote", 71), (Family::Data, "session", 71)]
    {
        let put = Write::Put { family, key: key.into(), value: value(number) };
        engine.apply(&[vec![put]], Durability::Synced).unwrap();
    }
    write(&engine, 90..92);
    for (damaged, expected) in [(70, Some(value(71))), (71, None)] {
        let home = disk::copy(original.path());
        scribble(home.path(), damaged);
        let new = tempfile::tempdir().unwrap();
        let sizes = (&TableOptions::default(), options());
        let (engine, report) =
            salvage((home.path(), new.path()), sizes, Ending::Unknown, &mut Caller).unwrap();
        assert_eq!(engine.get(Family::Data, b"session").unwrap(), expected);
        assert!(!report.is_lossless());
    }
}

#[test]
fn a_patch_is_lost_with_its_base_and_reported_whole_as_a_guess() {
    let original = tempfile::tempdir().unwrap();
    let engine = disk::open_with(original.path(), options(), None).unwrap();
    engine.allow_patches(moim_storage::patch::PatchRule {
        is_revision: |_| true,
        header_bytes: |_| Some(600),
    });
    let refresh = |start| {
        let value = [value(start), value(70)].concat().into();
        Write::Put { family: Family::Data, key: "session".into(), value }
    };
    for start in [71, 72] {
        engine.apply(&[vec![refresh(start)]], Durability::Synced).unwrap();
    }
    write(&engine, 90..92);
    let salvaged = |home: &Path| {
        let new = tempfile::tempdir().unwrap();
        let sizes = (&TableOptions::default(), options());
        let (engine, report) =
            salvage((home, new.path()), sizes, Ending::Unknown, &mut Caller).unwrap();
        let is_kept = engine.get(Family::Data, b"session").unwrap().is_some();
        (report, is_kept)
    };

    let home = disk::copy(original.path());
    let (path, at) = locate(home.path(), 72);
    edit(&path, |content| content[at] ^= 1);
    let (report, is_kept) = salvaged(home.path());
    assert!(is_kept && report.guesses[0].writes == [refresh(72)], "{report:?}");

    let home = disk::copy(original.path());
    scribble(home.path(), 70);
    let (report, is_kept) = salvaged(home.path());
    assert!(!is_kept && report.has_unknown_loss, "{report:?}");
}

#[test]
fn a_lost_segment_header_or_control_file_keeps_all_records() {
    let home = killed();
    edit(&locate(home.path(), 90).0, |content| content[..4_096].fill(0));
    assert_eq!(run(home.path()).1, []);
    let home = killed();
    fs::remove_file(home.path().join("commit-log/control")).unwrap();
    let (report, missing) = run(home.path());
    assert!(report.has_unknown_loss && missing.is_empty(), "{report:?}");
}

#[test]
fn a_truncated_or_missing_segment_keeps_the_earlier_records() {
    let home = killed();
    let (segment, at) = locate(home.path(), 100);
    edit(&segment, |content| content.truncate(at));
    assert_eq!(run(home.path()).1, (100..2 * FLUSHED).collect::<Vec<_>>());
    fs::remove_file(segment).unwrap();
    assert_eq!(run(home.path()).1, (FLUSHED..2 * FLUSHED).collect::<Vec<_>>());
}

#[test]
fn a_damaged_block_loses_only_its_own_keys() {
    for number in [0, 30, FLUSHED - 1] {
        let home = killed();
        scribble(home.path(), number);
        let (report, missing) = run(home.path());
        assert!(missing.contains(&number) && missing.len() <= 7, "{missing:?}");
        assert!(!report.has_unknown_loss && report.lost_ranges.len() == 1, "{report:?}");
    }
}

#[test]
fn a_lost_block_does_not_uncover_an_older_value() {
    let home = tempfile::tempdir().unwrap();
    let engine = disk::open_with(home.path(), options(), None).unwrap();
    let old = Write::Put { family: Family::Data, key: key(30), value: "old".into() };
    engine.apply(&[vec![old]], Durability::Synced).unwrap();
    engine.flush().unwrap();
    write(&engine, 0..FLUSHED);
    engine.flush().unwrap();
    write(&engine, FLUSHED..2 * FLUSHED);
    drop(engine);
    scribble(home.path(), 30);
    assert!(run(home.path()).1.contains(&30));
}

#[test]
fn a_truncated_or_missing_table_keeps_the_earlier_blocks() {
    let home = killed();
    let (table, at) = locate(home.path(), 30);
    edit(&table, |content| content.truncate(at));
    let (_, missing) = run(home.path());
    assert!((24..=30).contains(&missing[0]) && missing.last() == Some(&59), "{missing:?}");
    fs::remove_file(table).unwrap();
    assert_eq!(run(home.path()).1, (0..FLUSHED).collect::<Vec<_>>());
}

#[test]
fn a_damaged_manifest_keeps_all_tables() {
    let home = killed();
    let manifest = home.path().join("tables/manifest");
    edit(&manifest, |content| content.truncate(200));
    assert!(run(home.path()).0.is_lossless());
    fs::remove_file(manifest).unwrap();
    let (report, missing) = run(home.path());
    assert!(report.lost_ranges.len() == Family::ALL.len() && missing.is_empty(), "{report:?}");
}
