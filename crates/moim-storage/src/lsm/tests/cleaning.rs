//! Tests that the engine cleans the log, or flushes when that is cheaper, without losing data, and that it flushes when
//! idle.

use super::*;

/// Writes some keys over and over, and others once, so that the log goes round many times.
fn rewrite(engine: &Subject, rounds: u64) {
    for number in 0..rounds {
        let key = if number % 250 == 0 { 1_000 + number } else { number % 10 };
        engine.apply(&put(key, 200), Durability::Synced).unwrap();
    }
    let cell = Write::Delete { family: Family::Trees, key: "cell".into() };
    engine.apply(&[vec![cell]], Durability::Synced).unwrap();
}

fn rewritten(engine: &Subject, rounds: u64) {
    for number in 0..rounds {
        let key = if number % 250 == 0 { 1_000 + number } else { number % 10 };
        let held = engine.get(Family::Data, &key.to_be_bytes()).unwrap();
        assert_eq!(held.map(|value| value.len()), Some(200), "{key}");
    }
    assert_eq!(engine.inner.find(Family::Trees, b"cell"), Lookup::Known(None));
}

#[test]
fn cleaning_appends_the_unchanged_entries_to_the_log_again() {
    const ROUNDS: u64 = 700;
    let files = MemoryFiles::default();
    let engine = open(&files, MemoryEngine::new(None));
    rewrite(&engine, ROUNDS);
    let stats = engine.stats();
    assert!(stats.log_bytes > 2 * (64 << 10), "it went round: {stats:?}");
    assert_eq!(stats.compaction_written_bytes, 0, "{stats:?}");
    let in_use_bytes = engine.inner.writer.lock().log.in_use_bytes();
    assert!(in_use_bytes <= 48 << 10, "{in_use_bytes}");
    rewritten(&engine, ROUNDS);
    assert!(state(engine.tables(), WHOLE).iter().all(Vec::is_empty), "nothing went to the tables");
    // Simulate a crash by not closing the log.
    let files = files.contents_clone();
    drop(engine);
    rewritten(&open(&files, MemoryEngine::new(None)), ROUNDS);
}

#[test]
fn a_thread_cleans_the_log_beside_writers() {
    const ROUNDS: u64 = 3_000;
    let files = MemoryFiles::default();
    let mut engine = open(&files, MemoryEngine::new(None));
    engine.start_flusher().unwrap();
    rewrite(&engine, ROUNDS);
    rewritten(&engine, ROUNDS);
    // Writers may have outrun the cleaning and caused a flush, which may end between these two copies.
    let (files, tables) = (files.contents_clone(), engine.tables().inner.contents_clone());
    drop(engine);
    rewritten(&open(&files, tables), ROUNDS);
}

/// Segments are released only when their live entries are durable elsewhere, even if no writer asks for a sync.
#[test]
fn a_crash_after_cleaning_loses_nothing_that_was_durable() {
    let files = MemoryFiles::default();
    let engine = open(&files, MemoryEngine::new(None));
    engine.apply(&put(1_000, 200), Durability::Synced).unwrap();
    for number in 0..700 {
        engine.apply(&put(number % 10, 200), Durability::Written).unwrap();
        let files = files.contents_clone();
        files.crash(Fate::Lost, |_| 0);
        let left = open(&files, MemoryEngine::new(None));
        let held = left.get(Family::Data, &1_000_u64.to_be_bytes()).unwrap();
        assert!(held.is_some(), "after {number} writes");
    }
    let stats = engine.stats();
    assert!(stats.log_bytes > 2 * (64 << 10), "it went round: {stats:?}");
    assert_eq!(stats.compaction_written_bytes, 0, "{stats:?}");
}

/// Without a flusher, several writers clean at once. Each may release only the segments that it has cleaned.
#[test]
fn writers_that_clean_at_once_lose_nothing() {
    let files = MemoryFiles::default();
    let engine = open(&files, MemoryEngine::new(None));
    engine.apply(&put(1_000, 200), Durability::Synced).unwrap();
    std::thread::scope(|scope| {
        for writer in 0..4 {
            let engine = &engine;
            scope.spawn(move || {
                for number in 0..1_000 {
                    engine.apply(&put(10 * writer + number % 3, 200), Durability::Written).unwrap();
                }
            });
        }
        for look in 0..300 {
            // Copy the state as a killed process would leave it. A flush may end between the two copies.
            let (left, tables) = (files.contents_clone(), engine.tables().inner.contents_clone());
            let left = open(&left, tables);
            let held = left.get(Family::Data, &1_000_u64.to_be_bytes()).unwrap();
            assert!(held.is_some(), "look {look}");
        }
    });
}

#[test]
fn where_much_is_not_rewritten_the_table_is_flushed() {
    let files = MemoryFiles::default();
    let engine = open(&files, MemoryEngine::new(None));
    let cold: Vec<_> = (0..80).flat_map(|key| put(1_000 + key, 10)).collect();
    engine.apply(&cold, Durability::Synced).unwrap();
    for number in 0..400 {
        engine.apply(&put(number % 5, 200), Durability::Synced).unwrap();
    }
    for key in 1_000..1_080_u64 {
        let held = engine.tables().get(Family::Data, &key.to_be_bytes()).unwrap();
        assert!(held.is_some(), "{key} would be written again and again");
    }
}

#[test]
fn a_deleted_range_goes_to_the_tables() {
    let files = MemoryFiles::default();
    let engine = open(&files, MemoryEngine::new(None));
    engine.apply(&put(7, 10), Durability::Synced).unwrap();
    engine.flush().unwrap();
    let (from, to) = (Bytes::from_static(b""), Bytes::from_static(TOP));
    let erase = Write::DeleteRange { family: Family::Data, from, to };
    engine.apply(&[vec![erase]], Durability::Synced).unwrap();
    for number in 0..400 {
        engine.apply(&put(number % 5, 200), Durability::Synced).unwrap();
    }
    assert_eq!(engine.tables().get(Family::Data, &7_u64.to_be_bytes()).unwrap(), None);
    assert_eq!(engine.get(Family::Data, &7_u64.to_be_bytes()).unwrap(), None);
}

/// The flusher flushes an idle table and deletes the log's segments.
#[test]
fn idle_data_is_flushed_to_the_tables() {
    let files = MemoryFiles::default();
    // The log is too large to be cleaned. A final cleaning could leave too little to be worth a flush.
    let options =
        LsmOptions { idle_after: Duration::ZERO, log_bytes_max: 1 << 20, ..open_options() };
    let tables = TornTables::new(MemoryEngine::new(None));
    let mut engine = LsmEngine::open(files, tables, options, None).unwrap();
    // Overwrite one key, so that the log grows while the memory table stays small.
    for _ in 0..200 {
        engine.apply(&put(1, 100), Durability::Written).unwrap();
    }
    assert!(engine.inner.memtables.read().active.bytes() < open_options().memtable_bytes / 16);
    assert!(engine.inner.writer.lock().log.in_use_bytes() > 2 * open_options().segment_bytes);
    engine.start_flusher().unwrap();
    let is_out = (0..1_000).any(|_| {
        let mut writer = engine.inner.writer.lock();
        engine.inner.turned.wait_for(&mut writer, Duration::from_millis(10));
        let is_free = writer.log.in_use_bytes() == 0;
        drop(writer);
        is_free && engine.tables().get(Family::Data, &1_u64.to_be_bytes()).unwrap().is_some()
    });
    assert!(is_out, "it rested for seconds");
    assert!(engine.get(Family::Data, &1_u64.to_be_bytes()).unwrap().is_some());
}

/// A deleted range frees space in the tables only after it is flushed.
#[test]
fn a_deleted_range_gets_to_the_tables_though_little_is_written() {
    let options = LsmOptions { idle_after: Duration::ZERO, ..open_options() };
    let tables = TornTables::new(MemoryEngine::new(None));
    let mut engine = LsmEngine::open(MemoryFiles::default(), tables, options, None).unwrap();
    engine.apply(&put(1, 100), Durability::Written).unwrap();
    engine.flush().unwrap();
    let key = 1_u64.to_be_bytes();
    assert!(engine.tables().get(Family::Data, &key).unwrap().is_some());
    let (from, to) = (Bytes::new(), Bytes::from_static(&[0xff]));
    let erase = Write::DeleteRange { family: Family::Data, from, to };
    engine.apply(&[vec![erase]], Durability::Written).unwrap();
    engine.start_flusher().unwrap();
    let is_gone = (0..1_000).any(|_| {
        let mut writer = engine.inner.writer.lock();
        engine.inner.turned.wait_for(&mut writer, Duration::from_millis(10));
        drop(writer);
        engine.tables().get(Family::Data, &key).unwrap().is_none()
    });
    assert!(is_gone, "it rested for seconds");
}
