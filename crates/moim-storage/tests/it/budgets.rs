//! Guards the engine's budgets as byte counts. The blocks have their real size, and a small memory
//! table gives little data many levels. The files count the reads, independently of the engine.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use moim_storage::Family::Data;
use moim_storage::files::memory::MemoryFiles;
use moim_storage::lsm::{LsmEngine, LsmOptions};
use moim_storage::tables::{TableEngine, TableOptions};
use moim_storage::{Durability, Engine, Gaps, PageLimit, Reclaim, ReclaimRule, Write};
use xxhash_rust::xxh3::xxh3_64;

use crate::listing::{self, RULE};

const MEMTABLE_BYTES: usize = 256 << 10;
const SESSIONS: u64 = 8_000;
const VALUE_BYTES: usize = 2_054;
const END: &[u8] = &[0xff];

struct Store {
    engine: LsmEngine<MemoryFiles, TableEngine<MemoryFiles>>,
    /// The files of the tables, without the log.
    files: MemoryFiles,
}

impl Store {
    fn tables(files: &MemoryFiles, rule: Option<ReclaimRule>) -> TableEngine<MemoryFiles> {
        let options = TableOptions {
            table_bytes: 2 << 20,
            run_bytes: MEMTABLE_BYTES as u64,
            summary_rule: Some(RULE),
            ..TableOptions::default()
        };
        TableEngine::open(files.clone(), options, rule).unwrap()
    }

    fn over(files: MemoryFiles, tables: TableEngine<MemoryFiles>) -> Self {
        let options = LsmOptions::for_memtable(MEMTABLE_BYTES);
        let engine = LsmEngine::open(MemoryFiles::default(), tables, options, None).unwrap();
        Self { engine, files }
    }

    /// A store that writes the tables of version 0.5.0.
    fn without_summaries() -> Self {
        let files = MemoryFiles::default();
        Self::over(files.clone(), Self::tables(&files, None))
    }

    fn new() -> Self {
        let store = Self::without_summaries();
        store.engine.allow_summaries();
        store
    }

    fn reopened(self) -> Self {
        self.engine.flush().unwrap();
        drop(self.engine);
        Self::over(self.files.clone(), Self::tables(&self.files, None))
    }

    /// Runs a pass of the sweep. Returns the due keys, and the bytes that each page read.
    fn sweep(&self, now_ms: u64) -> (Vec<Bytes>, Vec<u64>) {
        let before = self.files.read_bytes();
        let (due, reads) = listing::due(&self.engine, END, now_ms, entries(256));
        assert_eq!(reads.iter().sum::<u64>(), self.files.read_bytes() - before);
        (due.into_iter().map(|(key, _)| key).collect(), reads)
    }

    /// A store with incompressible sessions in this many partitions.
    fn with_sessions(partitions: u64) -> Self {
        let store = Self::new();
        store.write((0..SESSIONS).map(|number| put(key(number, partitions), session(number))));
        store
    }

    /// Applies writes one by one, and lets compactions keep up.
    fn write(&self, writes: impl Iterator<Item = Write>) {
        for write in writes {
            self.engine.apply(&[vec![write]], Durability::Written).unwrap();
            self.settle();
        }
    }

    fn settle(&self) {
        while self.engine.tables().step().unwrap().is_some() {}
    }

    /// Scans all data. `limit` is called for each page. Returns the entries and the bytes read.
    fn scan_all(&self, mut limit: impl FnMut() -> PageLimit) -> (u64, u64) {
        let before = self.files.read_bytes();
        let mut from = Vec::new();
        let mut entries = 0;
        let mut reported_bytes = 0;
        loop {
            let page = self.engine.scan(Data, &from[..]..END, limit()).unwrap();
            entries += page.entries.len() as u64;
            reported_bytes += page.read_bytes;
            match page.entries.last() {
                Some((last, _)) if page.more => from = [&last[..], &[0]].concat(),
                _ => break,
            }
        }
        assert_eq!(reported_bytes, self.files.read_bytes() - before, "pages report their reads");
        (entries, reported_bytes)
    }

    fn percent_of_tables(&self, bytes: u64) -> u64 {
        100 * bytes / self.engine.stats().tables_bytes
    }
}

/// A key as a node stores it: partition, namespace, hash and name.
fn key(number: u64, partitions: u64) -> Bytes {
    let hash = xxh3_64(&number.to_be_bytes());
    let partition = (hash % partitions).to_be_bytes();
    let name = format!("session:{hash:016x}");
    [&partition[6..], &[0; 4], &hash.to_be_bytes()[..4], name.as_bytes()].concat().into()
}

/// One session in a hundred is due at each time from 1 to 100.
fn session(number: u64) -> Vec<u8> {
    let words = (0_u64..).map(|at| xxh3_64(&(number << 16 | at).to_be_bytes()));
    let sweep_ms = u8::try_from(1 + number % 100).unwrap();
    [sweep_ms].into_iter().chain(words.flat_map(u64::to_be_bytes)).take(VALUE_BYTES).collect()
}

fn put(key: Bytes, value: impl Into<Bytes>) -> Write {
    Write::Put { family: Data, key, value: value.into() }
}

fn entries(entries_max: usize) -> PageLimit {
    PageLimit { entries_max, bytes_max: 4 << 20 }
}

#[test]
fn indexes_and_filters_take_five_bytes_for_a_session() {
    for partitions in [1, 64] {
        let store = Store::with_sessions(partitions);
        store.engine.compact().unwrap();
        let bytes = store.engine.stats().index_bytes;
        assert!(
            (2 * SESSIONS..5 * SESSIONS).contains(&bytes),
            "{bytes} in {partitions} partitions"
        );
    }
}

#[test]
fn a_pass_over_all_values_reads_the_tables_about_once() {
    let store = Store::with_sessions(1);
    let scrub = PageLimit { entries_max: 4_096, bytes_max: 1 << 20 };
    for limit in [scrub, entries(100)] {
        let (count, read_bytes) = store.scan_all(|| limit);
        assert_eq!(count, SESSIONS);
        let summaries_bytes = store.engine.check_summaries(b""..END).unwrap();
        let percent = store.percent_of_tables(read_bytes + summaries_bytes);
        assert!((95..=130).contains(&percent), "{percent} % with {limit:?}");
    }
}

#[test]
fn a_listing_reads_a_tenth_of_the_tables() {
    let store = Store::with_sessions(1).reopened();
    let before = store.files.read_bytes();
    let (summaries, read_bytes) = listing::summaries(&store.engine, entries(100)).unwrap();
    assert_eq!(summaries.len() as u64, SESSIONS);
    assert_eq!(read_bytes, store.files.read_bytes() - before);
    assert!(store.percent_of_tables(read_bytes) < 10, "{read_bytes} bytes");
    listing::compare_with_scan(&store.engine, entries(100));
}

#[test]
fn listings_of_small_partitions_share_their_blocks() {
    let store = Store::with_sessions(4_096);
    let before = store.files.read_bytes();
    let list = |partition: u16| {
        let [from, to] = [partition, partition + 1].map(u16::to_be_bytes);
        store.engine.summaries(RULE, &from..&to, &Gaps::NONE, entries(100)).unwrap().entries.len()
            as u64
    };
    assert_eq!((0..4_096).map(list).sum::<u64>(), SESSIONS);
    let percent = store.percent_of_tables(store.files.read_bytes() - before);
    assert!(percent < 10, "{percent} %");
}

#[test]
fn a_start_reads_only_indexes_and_an_idle_store_reads_nothing() {
    let store = Store::with_sessions(64);
    store.engine.flush().unwrap();
    store.settle();
    let before = store.files.read_bytes();
    let store = store.reopened();
    let opened = store.files.read_bytes();
    assert!(opened - before < 6 * SESSIONS, "{} bytes", opened - before);
    store.settle();
    assert_eq!(store.sweep(0), (vec![], vec![0]));
    assert_eq!(store.files.read_bytes(), opened);
}

#[test]
fn a_sweep_reads_only_around_due_keys_and_rests_once_they_are_deleted() {
    for is_flushed in [false, true] {
        let store = Store::with_sessions(64);
        store.write((0..3).map(|number| put(key(number, 64), vec![0])));
        store.engine.compact().unwrap();
        for (now_ms, count, bytes_max) in [(0, 3, 30_000), (5, 397, 120 * SESSIONS)] {
            let (keys, reads) = store.sweep(now_ms);
            assert_eq!(keys.len(), count);
            assert!(reads.iter().sum::<u64>() < bytes_max, "{reads:?}");
            store.write(keys.into_iter().map(|key| Write::Delete { family: Data, key }));
            if is_flushed {
                store.engine.flush().unwrap();
            }
            assert_eq!(store.sweep(now_ms).0.len(), 0);
            assert_eq!(store.sweep(now_ms), (vec![], vec![0]));
        }
    }
}

#[test]
fn sweeps_read_old_tables_about_once_and_in_bounded_steps() {
    let store = Store::without_summaries();
    store.write((0..SESSIONS).map(|number| put(key(number, 64), session(number))));
    let store = store.reopened();
    let reads: Vec<u64> = (0..4).flat_map(|_| store.sweep(0).1).collect();
    assert!(reads.iter().all(|bytes| *bytes < 3 << 19), "{reads:?}");
    assert!((100..140).contains(&store.percent_of_tables(reads.iter().sum())), "{reads:?}");
    assert_eq!(store.sweep(0), (vec![], vec![0]));
    listing::compare_with_scan(&store.engine, entries(100));
}

#[test]
fn a_sweep_skips_a_memory_table_until_a_write_is_due() {
    let tables = Store::tables(&MemoryFiles::default(), None);
    let options = LsmOptions::for_memtable(4 << 20);
    let engine = LsmEngine::open(MemoryFiles::default(), tables, options, None).unwrap();
    let store = Store { engine, files: MemoryFiles::default() };
    store.write((0..5_000).map(|number| put(key(number, 64), vec![9])));
    let keys_and_pages = |sweep_ms| {
        store.write([put(key(0, 64), vec![sweep_ms])].into_iter());
        let (keys, reads) = store.sweep(5);
        (keys.len(), reads.len())
    };
    assert_eq!([9, 9, 5, 9, 9].map(keys_and_pages), [(0, 3), (0, 1), (1, 3), (0, 3), (0, 1)]);
}

#[test]
fn a_short_range_reads_about_one_block_of_each_run() {
    let store = Store::with_sessions(1);
    let runs = store.engine.stats().tables;
    for number in 0..100 {
        let from = key(number, 1);
        let to = [&from[..], &[0]].concat();
        let page = store.engine.scan(Data, &from[..]..&to[..], entries(1_000)).unwrap();
        assert_eq!(page.entries.len(), 1);
        assert!(page.read_bytes <= runs.min(6) * 4_300, "{} bytes", page.read_bytes);
    }
}

/// A node's tombstones are small values, so its listing must page through them.
#[test]
fn passing_ten_thousand_deleted_keys_reads_little() {
    let store = Store::new();
    let keys = || (0..10_000).map(|number| key(number, 1));
    store.write(keys().map(|key| put(key, session(0)[..60].to_vec())));
    store.write(keys().map(|key| put(key.clone(), [&key[..], &[0; 20]].concat())));
    let mut entries_max = 5;
    let (count, read_bytes) = store.scan_all(|| {
        entries_max *= 2;
        entries(entries_max.min(1_000))
    });
    assert!(count == 10_000 && read_bytes < 2 << 20, "{count} keys, {read_bytes} bytes");
    store.write(keys().map(|key| Write::Delete { family: Data, key }));
    let (count, read_bytes) = store.scan_all(|| entries(10));
    assert!(count == 0 && read_bytes < 2 << 20, "{count} keys, {read_bytes} bytes");
}

#[test]
fn a_scan_skips_a_deleted_range() {
    let store = Store::with_sessions(64);
    let (from, to) = (Bytes::from_static(&[0, 1]), Bytes::from_static(&[0, 63]));
    let delete = Write::DeleteRange { family: Data, from, to };
    store.engine.apply(&[vec![delete]], Durability::Written).unwrap();
    let left = (0..SESSIONS).filter(|number| [0, 63].contains(&key(*number, 64)[1])).count() as u64;
    // The range is first in the memory table, and then recorded on the tables.
    for _ in 0..2 {
        let (count, read_bytes) = store.scan_all(|| entries(1_000));
        assert_eq!(count, left);
        assert!(read_bytes < left * 3_000, "{read_bytes} bytes for {left} sessions");
        store.engine.flush().unwrap();
    }
}

/// The compactor hangs in the reclaim rule. Writes slow down before level 0 is full, and still end.
#[test]
fn writes_continue_slowly_while_a_compaction_lags() {
    let gate = Arc::new(Mutex::new(()));
    let closed = gate.lock().unwrap();
    let shared = Arc::clone(&gate);
    let (entered, has_entered) = std::sync::mpsc::sync_channel(1);
    let rule: ReclaimRule = Arc::new(move |_, _| {
        _ = entered.try_send(());
        drop(shared.lock());
        Reclaim::Keep
    });
    let files = MemoryFiles::default();
    let mut tables = Store::tables(&files, Some(rule));
    tables.start_compactor().unwrap();
    let store = Store::over(files, tables);
    let mut written = 0;
    let mut is_compacting = false;
    // Fourteen runs would stop the writes.
    while store.engine.stats().compaction_wait_micros == 0 && store.engine.stats().tables < 12 {
        let write = put(key(written, 1), session(written));
        store.engine.apply(&[vec![write]], Durability::Written).unwrap();
        written += 1;
        if store.engine.stats().tables == 4 && !is_compacting {
            is_compacting = has_entered.recv().is_ok();
        }
    }
    let stats = store.engine.stats();
    drop(closed);
    assert!((8..12).contains(&stats.tables) && stats.writes_stopped == 0, "{stats:?}");
    assert_eq!(
        store.engine.scan(Data, b""..END, entries(9_999)).unwrap().entries.len() as u64,
        written
    );
}
