//! Tests specific to the LSM engine: rejecting directories that are in another format or lack their log, checkpoints,
//! the directory lock, and which data reaches the tables.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use moim_storage::lsm::LsmOptions;
use moim_storage::{
    Batch, Durability, Engine, Family, PageLimit, Reclaim, ReclaimRule, StorageError, Write,
};

use crate::disk::{open, open_with, put, tables};

use Family::{Data, Meta, Trees};

const WHOLE: PageLimit = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };

fn get(engine: &dyn Engine, family: Family, key: &str) -> Option<String> {
    let value = engine.get(family, key.as_bytes()).unwrap();
    value.map(|value| String::from_utf8(value.to_vec()).unwrap())
}

#[test]
fn flushed_bytes_are_counted_once() {
    let home = tempfile::tempdir().unwrap();
    let engine = open(home.path()).unwrap();
    for number in 0..100 {
        engine.apply(&[vec![put(Data, number.to_string(), "v")]], Durability::Written).unwrap();
    }
    // A checkpoint has all its data in tables.
    engine.checkpoint(&home.path().join("copy")).unwrap();
    let stats = engine.stats();
    assert!(stats.tables_bytes > 0 && stats.compaction_written_bytes == stats.tables_bytes);
}

/// Imitates the files that RocksDB leaves.
#[test]
fn a_directory_of_disk_format_1_is_refused_with_words() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("CURRENT"), "MANIFEST-000005\n").unwrap();
    let refusal = open(home.path()).err().unwrap();
    assert!(
        matches!(&refusal, StorageError::Io(why) if why.contains("disk format 1")),
        "{refusal}"
    );
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1, "nothing was made beside it");
}

#[test]
fn tables_without_their_log_are_damaged() {
    let lost = ["commit-log", "commit-log/control", "commit-log/segment-000001"];
    for lost in lost.into_iter().chain(["tables", "tables/manifest"]) {
        let home = tempfile::tempdir().unwrap();
        let engine = open(home.path()).unwrap();
        engine.apply(&[vec![put(Data, "k", "v")]], Durability::Synced).unwrap();
        drop(engine);
        let lost = home.path().join(lost);
        if lost.is_dir() {
            fs::remove_dir_all(lost).unwrap();
        } else {
            fs::remove_file(lost).unwrap();
        }
        let refusal = open(home.path()).err().unwrap();
        assert!(matches!(refusal, StorageError::Corruption(_)), "{refusal}");
    }
}

#[test]
fn a_directory_serves_one_engine() {
    let home = tempfile::tempdir().unwrap();
    let first = open(home.path()).unwrap();
    let second = open(home.path()).err().unwrap();
    assert!(matches!(second, StorageError::Locked(_)), "{second}");
    drop(first);
    open(home.path()).unwrap();
}

#[test]
fn a_checkpoint_is_an_engine_of_its_own() {
    let home = tempfile::tempdir().unwrap();
    let original = open(&home.path().join("original")).unwrap();
    let write = |batch: Batch| original.apply(&[batch], Durability::Written).unwrap();
    write(vec![put(Data, "in a table", "1")]);
    original.compact().unwrap();
    write(vec![put(Data, "in the log", "2"), put(Meta, "k", "3")]);
    let directory = home.path().join("copy");
    original.checkpoint(&directory).unwrap();
    write(vec![put(Data, "later", "4")]);
    original.drop_range(Data, b"in"..b"io").unwrap();

    let copy = open(&directory).unwrap();
    assert_eq!(get(&copy, Data, "in a table").unwrap(), "1");
    assert_eq!(get(&copy, Data, "in the log").unwrap(), "2");
    assert_eq!(get(&copy, Meta, "k").unwrap(), "3");
    assert_eq!(get(&copy, Data, "later"), None);
    copy.apply(&[vec![put(Data, "of the copy", "5")]], Durability::Synced).unwrap();
    assert_eq!(get(&original, Data, "of the copy"), None);
    let again = original.checkpoint(&directory).unwrap_err();
    assert!(matches!(again, StorageError::Io(_)), "{again}: the directory is not fresh");
}

/// Frequently rewritten cells and short-lived values are written only to the log.
#[test]
fn rewritten_or_expired_values_never_reach_tables() {
    const ROUNDS: u64 = 2_000;
    let home = tempfile::tempdir().unwrap();
    let rule = |_: &[u8], value: &[u8]| match value.first() {
        Some(b'x') => Reclaim::Remove,
        _ => Reclaim::Keep,
    };
    let options = LsmOptions::for_memtable(16 << 20);
    let engine = open_with(home.path(), options, Some(Arc::new(rule))).unwrap();
    for round in 0..ROUNDS {
        let expired = [&b"x"[..], &[7; 500]].concat();
        let batch = vec![
            put(Trees, "cell", round.to_be_bytes()),
            put(Data, round.to_be_bytes(), expired),
            put(Data, "kept", round.to_be_bytes()),
        ];
        engine.apply(&[batch], Durability::Written).unwrap();
    }
    engine.flush().unwrap();
    let bytes: u64 = tables(home.path()).iter().map(|path| fs::metadata(path).unwrap().len()).sum();
    assert!(bytes < ROUNDS * 40, "{bytes} bytes: what has expired leaves a deletion each");
    assert_eq!(engine.get(Trees, b"cell").unwrap().unwrap(), (ROUNDS - 1).to_be_bytes()[..]);
    assert_eq!(engine.get(Data, b"kept").unwrap().unwrap(), (ROUNDS - 1).to_be_bytes()[..]);
    assert_eq!(engine.scan(Data, b""..b"\xff", WHOLE).unwrap().entries.len(), 1);
}

/// The throttle is called after every step of a compaction except the last.
#[test]
fn compactions_ask_how_long_to_rest() {
    const BYTES: u64 = 4_000 * 2_000;
    let home = tempfile::tempdir().unwrap();
    let options = LsmOptions::for_memtable(1 << 20);
    let rule: ReclaimRule = Arc::new(|_: &[u8], _: &[u8]| Reclaim::Keep);
    let engine = open_with(home.path(), options, Some(rule)).unwrap();
    let seen = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&seen);
    engine.throttle_compactions(Arc::new(move |bytes| {
        counter.fetch_add(bytes, Ordering::Relaxed);
        Duration::from_micros(1)
    }));
    for number in 0..4_000_u64 {
        let write = put(Data, number.to_be_bytes(), vec![7; 2_000]);
        engine.apply(&[vec![write]], Durability::Written).unwrap();
    }
    engine.compact().unwrap();
    let seen = seen.load(Ordering::Relaxed);
    assert!(seen > BYTES / 2, "{seen} bytes");
    assert_eq!(engine.scan(Data, b""..b"\xff", WHOLE).unwrap().entries.len(), 4_000);
}

/// Segments are reused: the log takes no more than its bound, however much is written.
#[test]
fn the_log_stays_within_its_bound() {
    let home = tempfile::tempdir().unwrap();
    let options = LsmOptions::for_memtable(1 << 20);
    let engine = open_with(home.path(), options.clone(), None).unwrap();
    for number in 0..8_000_u64 {
        let put = |key: u64| Write::Put {
            family: Data,
            key: key.to_be_bytes().to_vec().into(),
            value: vec![7; 2_000].into(),
        };
        engine.apply(&[vec![put(number)], vec![put(7)]], Durability::Written).unwrap();
    }
    let log = home.path().join("commit-log");
    let sizes = fs::read_dir(log).unwrap().map(|entry| entry.unwrap().metadata().unwrap().len());
    let bytes: u64 = sizes.sum();
    assert!(bytes <= options.log_bytes_max + (8 << 10), "{bytes} bytes");
    let stats = engine.stats();
    assert!(stats.log_bytes > 8_000 * 4_000, "{stats:?}");
    assert!(stats.memtable_bytes < 3 << 20, "{stats:?}");
    assert!(stats.compaction_written_bytes > 0 && stats.background_errors == 0, "{stats:?}");
}

/// A busy log has its next segment ready. Closing during a preparation loses nothing.
#[test]
#[expect(clippy::disallowed_methods, reason = "it waits for a thread of the engine's")]
fn the_next_segment_is_made_before_it_is_needed() {
    const VALUES: u64 = 5 << 10;
    let home = tempfile::tempdir().unwrap();
    let options = LsmOptions {
        memtable_bytes: 256 << 20,
        segment_bytes: 16 << 20,
        log_bytes_max: 256 << 20,
        hash_seed: 0,
        idle_after: Duration::MAX,
    };
    let open = || open_with(home.path(), options.clone(), None).unwrap();
    let put = |number: u64| vec![put(Data, number.to_be_bytes(), [7; 1_000])];
    let segments = || {
        let files = fs::read_dir(home.path().join("commit-log")).unwrap();
        let names = files.map(|file| file.unwrap().file_name());
        names.filter(|name| name.to_string_lossy().starts_with("segment")).count()
    };
    let engine = open();
    engine.apply(&[put(0)], Durability::Synced).unwrap();
    assert_eq!(segments(), 1, "most nodes need no more");
    for number in 0..VALUES {
        engine.apply(&[put(number)], Durability::Written).unwrap();
    }
    let is_there = (0..1_000).any(|_| {
        std::thread::sleep(Duration::from_millis(10));
        segments() == 2
    });
    assert!(is_there, "5 MB of 16 are used");
    drop(engine);
    let engine = open();
    for number in VALUES..5 * VALUES {
        engine.apply(&[put(number)], Durability::Written).unwrap();
    }
    drop(engine);
    let engine = open();
    for number in 0..5 * VALUES {
        assert!(engine.get(Data, &number.to_be_bytes()).unwrap().is_some(), "{number}");
    }
}

/// An idle engine keeps its data in compressed tables and has almost no log.
#[test]
#[expect(clippy::disallowed_methods, reason = "it waits for a thread of the engine's")]
fn what_rests_is_compressed_and_its_log_goes() {
    const VALUES: u64 = 6_000;
    let home = tempfile::tempdir().unwrap();
    let options = LsmOptions { idle_after: Duration::ZERO, ..LsmOptions::for_memtable(4 << 20) };
    let engine = open_with(home.path(), options, None).unwrap();
    // Scatter the keys, as their hash prefix does in a server. Tables then overlap and cannot just be moved.
    let key = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
    for number in 0..VALUES {
        let write = put(Data, key(number), [7; 2_000]);
        engine.apply(&[vec![write]], Durability::Written).unwrap();
    }
    let bytes = |directory: &std::path::Path| -> u64 {
        let files = fs::read_dir(directory).unwrap().flatten();
        files.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
    };
    let is_small = || {
        let tables = tables(home.path());
        let tables = tables.iter().filter_map(|path| Some(fs::metadata(path).ok()?.len()));
        let all = tables.sum::<u64>() + bytes(&home.path().join("commit-log"));
        all < VALUES * 2_000 / 4
    };
    let becomes_small = (0..3_000).any(|_| {
        std::thread::sleep(Duration::from_millis(10));
        is_small()
    });
    assert!(becomes_small, "{:?}", engine.stats());
    for number in 0..VALUES {
        assert!(engine.get(Data, &key(number)).unwrap().is_some(), "{number}");
    }
}

/// Values that expire after their flush are freed without an explicit compaction.
#[test]
#[expect(clippy::disallowed_methods, reason = "it waits for a thread of the engine's")]
fn what_expires_in_tables_leaves_them() {
    const VALUES: u64 = 1_000;
    let home = tempfile::tempdir().unwrap();
    let expired = Arc::new(AtomicBool::new(false));
    let is_expired = Arc::clone(&expired);
    let rule: ReclaimRule = Arc::new(move |_, value| {
        let is_due = is_expired.load(Ordering::SeqCst) && value.len() > 10;
        if is_due { Reclaim::Replace(b"header".to_vec()) } else { Reclaim::Keep }
    });
    let options = LsmOptions::for_memtable(1 << 20);
    let engine = open_with(home.path(), options, Some(rule)).unwrap();
    for number in 0..VALUES {
        engine
            .apply(&[vec![put(Data, number.to_be_bytes(), noise(number))]], Durability::Written)
            .unwrap();
    }
    engine.compact().unwrap();
    expired.store(true, Ordering::SeqCst);
    // The values have not expired yet, so this compaction keeps them.
    engine.compact().unwrap();
    engine.apply(&[vec![put(Data, 0_u64.to_be_bytes(), "newer")]], Durability::Written).unwrap();
    let get = |number: u64| engine.get(Data, &number.to_be_bytes()).unwrap().unwrap();
    let is_given_back = (0..1_000).any(|_| {
        std::thread::sleep(Duration::from_millis(10));
        (1..VALUES).all(|number| get(number) == "header")
    });
    assert!(is_given_back, "nobody has asked for it");
    assert_eq!(get(0), "newer");
    engine.compact().unwrap();
    assert_eq!(get(0), "newer");
    let bytes = engine.stats().files_bytes;
    assert!(bytes < VALUES * 100, "{bytes} bytes");
}

/// Returns incompressible bytes.
fn noise(number: u64) -> Vec<u8> {
    let mut state = number;
    let mut step = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963);
        state.to_be_bytes()
    };
    (0..250).flat_map(|_| step()).collect()
}
