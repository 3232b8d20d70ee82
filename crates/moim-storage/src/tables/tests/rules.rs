//! Tests of guarantees beyond correct reads: reclaiming space, surviving a full disk, and resuming an interrupted start
//! or load.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::files::disk::DiskFiles;
use crate::files::memory::Fate;
use crate::{PageLimit, Reclaim};

const WHOLE: PageLimit = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };

pub(super) fn files_bytes(files: &MemoryFiles) -> usize {
    let tables = files.contents().into_iter().filter(|(name, _)| table::number(name).is_some());
    tables.map(|(_, content)| content.len()).sum()
}

pub(super) fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut state = seed;
    let mut step = || {
        state = (state + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        state.to_be_bytes()
    };
    (0..bytes.div_ceil(8)).flat_map(|_| step()).take(bytes).collect()
}

/// Overwritten data takes little extra space, and a tenth of the keys is in upper levels.
#[test]
fn overwritten_values_leave_the_disk() {
    const KEYS: u64 = 400;
    let files = MemoryFiles::default();
    let options =
        TableOptions { block_bytes: 300, table_bytes: 2_000, run_bytes: 1_000, ..options() };
    let tables = TableEngine::open(files.clone(), options, None).unwrap();
    for run in 0..200_u64 {
        let keys = (0..20).map(|key| (run * 7_919 + key * 6_007) % KEYS);
        let writes: Vec<Write> = keys.map(|key| put(key, noise(run * KEYS + key, 60))).collect();
        bring(&tables, &writes).unwrap();
        settle(&tables);
    }
    let (live, disk) = (400 * 70, files_bytes(&files));
    // Small blocks and tables cost more than those of a server.
    assert!(disk < live * 2, "{disk} bytes for {live}");
    let stats = tables.stats();
    assert_eq!(stats.files_bytes, disk as u64);
    assert!(stats.live_bytes <= stats.files_bytes && stats.compaction_written_bytes > 0);
    let levels = &tables.store.version().0[0].0;
    assert!(levels.iter().filter(|level| !level.is_empty()).count() > 1, "levels were needed");
}

/// Runs are counted correctly for any key order, or level 0 would grow without limit. A run of several tables counts
/// once.
#[test]
fn runs_count_whatever_their_keys() {
    let tables = open(&MemoryFiles::default());
    let runs = || tables.store.version().of(Family::Data).runs().count();
    bring(&tables, &(100..120).map(|key| put(key, noise(key, 100))).collect::<Vec<_>>()).unwrap();
    assert!(tables.store.version().of(Family::Data).0[0].len() > 1, "it lies in several tables");
    assert_eq!(runs(), 1);
    for (at, key) in [50, 40, 30, 130, 140].into_iter().enumerate() {
        bring(&tables, &[put(key, noise(key, 100))]).unwrap();
        assert_eq!(runs(), at + 2, "{key}");
    }
}

/// This happens when thousands of partitions move at once. Each table is visited once, not once for each range.
#[test]
fn many_ranges_are_deleted_at_once() {
    const RANGES: u64 = 20_000;
    let files = MemoryFiles::default();
    let tables = open(&files);
    bring(&tables, &(0..2 * RANGES).step_by(999).map(|key| put(key, "value")).collect::<Vec<_>>())
        .unwrap();
    let bounds =
        |at: u64| [2 * at, 2 * at + 1].map(|key| Bytes::copy_from_slice(&key.to_be_bytes()));
    let delete = |at| {
        let [from, to] = bounds(at);
        Write::DeleteRange { family: Family::Data, from, to }
    };
    bring(&tables, &(0..RANGES).map(delete).collect::<Vec<_>>()).unwrap();
    drop(tables);
    let page = open(&files).scan(Family::Data, b""..&[0xff], WHOLE).unwrap();
    let left: Vec<u64> = (0..2 * RANGES).step_by(999).filter(|key| key % 2 == 1).collect();
    let found = page.entries.iter().map(|(key, _)| u64::from_be_bytes(key[..].try_into().unwrap()));
    assert_eq!(found.collect::<Vec<_>>(), left);
}

#[test]
fn a_deleted_range_gives_its_space_back() {
    let files = MemoryFiles::default();
    let tables = open(&files);
    for key in 0..200 {
        bring(&tables, &[put(key, noise(key, 100))]).unwrap();
        settle(&tables);
    }
    let before = files_bytes(&files);
    tables.drop_range(Family::Data, &50_u64.to_be_bytes()..&200_u64.to_be_bytes()).unwrap();
    settle(&tables);
    assert!(files_bytes(&files) < before / 3, "{} of {before}", files_bytes(&files));
    let page = tables.scan(Family::Data, b""..&[0xff], WHOLE).unwrap();
    assert_eq!(page.entries.len(), 50);
}

/// The tenth server takes a tenth of each other server's data.
#[test]
fn a_deleted_tenth_gives_its_space_back_when_writers_are_idle() {
    let files = MemoryFiles::default();
    let options = TableOptions { table_bytes: 4 << 20, ..options() };
    let tables = TableEngine::open(files.clone(), options, None).unwrap();
    bring(&tables, &(0..200).map(|key| put(key, noise(key, 2_000))).collect::<Vec<_>>()).unwrap();
    tables.compact().unwrap();
    let before = files_bytes(&files);
    tables.drop_range(Family::Data, &50_u64.to_be_bytes()..&70_u64.to_be_bytes()).unwrap();
    settle(&tables);
    assert!(files_bytes(&files) >= before, "a busy engine has rewritten the table");
    tables.set_idle(true);
    settle(&tables);
    assert!(files_bytes(&files) < before / 100 * 94, "{} of {before}", files_bytes(&files));
}

/// A deletion in Moim is a short value that replaces a long one, and far too small to be worth a compaction by itself.
#[test]
fn short_of_space_small_deletions_free_space_without_using_much() {
    let files = MemoryFiles::default();
    let options =
        TableOptions { block_bytes: 300, table_bytes: 4_000, run_bytes: 2_000, ..options() };
    let tables = TableEngine::open(files.clone(), options, None).unwrap();
    for key in 0..200 {
        bring(&tables, &[put(key, noise(key, 1_000))]).unwrap();
        settle(&tables);
    }
    let before = files_bytes(&files);
    bring(&tables, &(0..200).step_by(2).map(|key| put(key, "-")).collect::<Vec<_>>()).unwrap();
    settle(&tables);
    assert!(files_bytes(&files) > before / 10 * 9, "they wait while there is room");
    tables.set_short_of_space(true);
    while tables.step().unwrap().is_some() {
        assert!(files_bytes(&files) < before / 10 * 11, "{} of {before}", files_bytes(&files));
    }
    assert!(files_bytes(&files) < before / 10 * 6, "{} of {before}", files_bytes(&files));
    let page = tables.scan(Family::Data, b""..&[0xff], WHOLE).unwrap();
    let lengths: Vec<usize> = page.entries.iter().map(|(_, value)| value.len()).collect();
    assert_eq!(lengths, [1, 1_000].repeat(100));
}

/// Needs a real disk, where releasing a file truncates it for all open handles.
#[test]
fn a_table_is_released_when_neither_a_reader_nor_a_checkpoint_has_it() {
    let home = tempfile::tempdir().unwrap();
    let directory = |name: &str| home.path().join(name).join("tables");
    let open = |name| TableEngine::open(DiskFiles::open(&directory(name))?, options(), None);
    let tables = open("own").unwrap();
    bring(&tables, &[put(1, "old")]).unwrap();
    tables.checkpoint(&home.path().join("copy")).unwrap();
    bring(&tables, &[put(1, "new")]).unwrap();
    let newest = tables.store.version().tables().map(|table| table.table.number).max().unwrap();
    let newest = std::fs::File::open(directory("own").join(table::name(newest))).unwrap();
    let view = tables.snapshot();
    tables.drop_range(Family::Data, b""..&[0xff]).unwrap();
    assert_eq!(view.scan(Family::Data, b""..&[0xff], WHOLE).unwrap().entries[0].1, "new");
    drop(view);
    tables.store.sweep();
    assert_eq!(newest.metadata().unwrap().len(), 0);
    let copied = open("copy").unwrap().get(Family::Data, &1_u64.to_be_bytes());
    assert_eq!(copied.unwrap().unwrap(), "old");
}

/// A range that is deleted during a compaction stays deleted in its output.
#[test]
fn keys_deleted_during_a_compaction_do_not_come_back() {
    for steps in 0..6 {
        let files = MemoryFiles::default();
        let tables = open(&files);
        for run in 0..4 {
            // Each step goes through more than a quarter of it.
            let writes: Vec<Write> =
                (0..4).map(|key| put(key, noise(key + run, 70 << 10))).collect();
            bring(&tables, &writes).unwrap();
        }
        for _ in 0..steps {
            tables.step().unwrap();
        }
        tables.drop_range(Family::Data, &1_u64.to_be_bytes()..&3_u64.to_be_bytes()).unwrap();
        bring(&tables, &[put(2, "newer")]).unwrap();
        settle(&tables);
        drop(tables);
        let tables = open(&files);
        let get = |key: u64| tables.get(Family::Data, &key.to_be_bytes()).unwrap();
        assert_eq!(get(1), None, "after {steps} steps");
        assert_eq!(get(2).unwrap(), "newer");
        assert!(get(0).is_some() && get(3).is_some());
    }
}

/// A compaction on a full disk changes nothing, and continues once there is space.
#[test]
fn a_full_disk_loses_nothing_and_goes_on() {
    let files = MemoryFiles::default();
    let tables = open(&files);
    let mut written = 0;
    let mut write = |expects: bool| {
        let outcome = bring(&tables, &[put(written, noise(written, 2_000))]);
        match &outcome {
            Ok(_) => written += 1,
            Err(error) => assert!(matches!(error, StorageError::Full(_)) && !expects, "{error}"),
        }
        written
    };
    for _ in 0..10 {
        write(true);
    }
    files.bound(Some(files_bytes(&files) as u64 + 40_000));
    for _ in 0..40 {
        write(false);
        drop(tables.step());
    }
    let before = write(false);
    assert!((10..30).contains(&before), "{before}");
    let is_there = |tables: &TableEngine<MemoryFiles>, count: u64| {
        for key in 0..count {
            let read = tables.get(Family::Data, &key.to_be_bytes()).unwrap();
            assert_eq!(read.unwrap(), noise(key, 2_000), "{key} of {count}");
        }
    };
    is_there(&tables, before);
    files.bound(None);
    for _ in 0..20 {
        write(true);
        settle(&tables);
    }
    let all = write(true);
    is_there(&tables, all);
    drop(tables);
    is_there(&open(&files), all);
}

/// The store opens after a crash at any point of its creation.
#[test]
fn a_beginning_can_be_cut_off_anywhere() {
    for changes in 0..12 {
        for fate in [Fate::Lost, Fate::Kept, Fate::Torn] {
            let files = MemoryFiles::default();
            files.stop_after(changes);
            drop(TableEngine::open(files.clone(), options(), None));
            files.crash(fate, |bound| changes % bound);
            let tables = open(&files);
            bring(&tables, &[put(1, "1")]).unwrap();
            drop(tables);
            assert!(open(&files).get(Family::Data, &1_u64.to_be_bytes()).unwrap().is_some());
        }
    }
}

/// Expired entries are removed even from tables that receive no writes.
#[test]
fn expired_values_in_idle_tables_are_found() {
    for (is_stored, is_reopened) in [(false, false), (false, true), (true, true)] {
        expire_idle_tables(is_stored, is_reopened);
    }
}

fn expire_idle_tables(is_stored: bool, is_reopened: bool) {
    let is_expired = Arc::new(AtomicBool::new(false));
    let expired = Arc::clone(&is_expired);
    let rule: ReclaimRule =
        Arc::new(move |key, value| match expired.load(Ordering::SeqCst) && value.len() > 10 {
            true if key[7] % 2 == 0 => Reclaim::Remove,
            true => Reclaim::Replace(b"header".to_vec()),
            false => Reclaim::Keep,
        });
    let files = MemoryFiles::default();
    // This rule also promises space for headers, which must not cause endless compactions.
    let options =
        TableOptions { summary_rule: Some(expiry_rule(|_, _| expires_at(9))), ..options() };
    let open =
        || TableEngine::open(files.clone(), options.clone(), Some(Arc::clone(&rule))).unwrap();
    let mut tables = open();
    if is_stored {
        tables.allow_summaries();
    }
    for key in 0..40 {
        bring(&tables, &[put(key, noise(key, 100))]).unwrap();
        settle(&tables);
    }
    tables.compact().unwrap();
    let before = files_bytes(&files);
    if is_reopened {
        drop(tables);
        tables = open();
    }
    let read_bytes = |now_ms| {
        let before = files.read_bytes();
        tables.set_reclaim_time(now_ms);
        settle(&tables);
        files.read_bytes() - before
    };
    assert_eq!(read_bytes(7) > 0, is_reopened && !is_stored, "only old tables are sampled");
    assert_eq!(read_bytes(8), 0);
    assert_eq!(files_bytes(&files), before, "nothing has expired");
    is_expired.store(true, Ordering::SeqCst);
    assert!(read_bytes(9) > 0);
    assert!(files_bytes(&files) < before / 2, "{} of {before}", files_bytes(&files));
    let get = |key: u64| tables.get(Family::Data, &key.to_be_bytes()).unwrap();
    assert_eq!(get(2), None);
    assert_eq!(get(3).unwrap(), "header");
}

#[test]
fn a_run_is_compressed() {
    let options = TableOptions { block_bytes: 4_000, ..options() };
    let tables = TableEngine::open(MemoryFiles::default(), options, None).unwrap();
    let value = |key| [noise(key, 1_000), vec![0; 1_000]].concat();
    let writes: Vec<Write> = (0..10).map(|key| put(key, value(key))).collect();
    let bytes = bring(&tables, &writes).unwrap();
    assert!((10_000..13_000).contains(&bytes), "{bytes} for 20000");
    assert_eq!(tables.get(Family::Data, &7_u64.to_be_bytes()).unwrap().unwrap(), value(7));
}

/// A bulk load can resume after an interruption at any point.
#[test]
fn a_load_goes_on_where_it_was_cut_off() {
    let records: Vec<(Family, Bytes, Bytes)> = [Family::Data, Family::Meta, Family::Trees]
        .into_iter()
        .flat_map(|family| (0..50_u64).map(move |key| (family, key)))
        .map(|(family, key)| (family, key.to_be_bytes().to_vec().into(), noise(key, 50).into()))
        .collect();
    for changes in (0..400).step_by(7) {
        let files = MemoryFiles::default();
        drop(open(&files));
        files.stop_after(changes);
        let load = |tables: &TableEngine<MemoryFiles>| {
            let loaded = tables.loaded();
            let is_left = |record: &&(Family, Bytes, Bytes)| {
                loaded.as_ref().is_none_or(|(family, key)| (record.0, &record.1) > (*family, key))
            };
            tables.load(records.iter().filter(is_left).cloned().map(Ok))
        };
        if let Ok(tables) = TableEngine::open(files.clone(), options(), None) {
            drop(load(&tables));
        }
        files.crash(Fate::Torn, |bound| changes % bound);
        let tables = open(&files);
        load(&tables).unwrap();
        for (family, key, value) in &records {
            assert_eq!(tables.get(*family, key).unwrap().as_ref(), Some(value));
        }
        settle(&tables);
        let page = tables.scan(Family::Data, b""..&[0xff], WHOLE).unwrap();
        assert_eq!(page.entries.len(), 50);
    }
}

/// The thread compacts beside writers and readers, and ends when the engine does.
#[test]
fn a_thread_compacts_beside_everything_else() {
    let files = MemoryFiles::default();
    let mut tables = open(&files);
    tables.start_compactor().unwrap();
    let written = Mutex::new(0);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for run in 0..300_u64 {
                let writes: Vec<Write> =
                    (0..10).map(|key| put(key * 31, run.to_be_bytes())).collect();
                bring(&tables, &writes).unwrap();
                *written.lock().unwrap() = run;
            }
        });
        while !writer.is_finished() {
            let before = *written.lock().unwrap();
            let page = tables.scan(Family::Data, b""..&[0xff], WHOLE).unwrap();
            let runs = page.entries.iter().map(|(_, value)| value.clone());
            let runs: std::collections::BTreeSet<Bytes> = runs.collect();
            assert!(runs.len() <= 1, "half a run was seen");
            assert!(runs.first().is_none_or(|run| run[..] >= before.to_be_bytes()[..]));
        }
    });
    let before = tables.stats();
    tables.compact().unwrap();
    let after = tables.stats();
    assert!(after.retired_tables > 0);
    assert!(after.tables + after.retired_tables >= before.tables + before.retired_tables);
    drop(tables);
    assert!(open(&files).stats().tables <= 2);
}

/// Writers wait at this many runs, so the runs must be compacted even if their sizes differ.
#[test]
fn too_many_runs_never_have_to_stay() {
    let options = TableOptions { run_bytes: 1 << 20, ..options() };
    let tables = TableEngine::open(MemoryFiles::default(), options, None).unwrap();
    bring(&tables, &(0..400).map(|key| put(key, noise(key, 1_000))).collect::<Vec<_>>()).unwrap();
    tables.compact().unwrap();
    // The runs overlap all of a much larger level, and the newest is much smaller than the previous one.
    for run in 0..13 {
        bring(&tables, &[put(0, noise(run, 500)), put(399, "")]).unwrap();
    }
    bring(&tables, &[put(0, "")]).unwrap();
    assert!(tables.step().unwrap().is_some(), "the next flush waits for it");
}

/// Deletions are small, but the deleted values are large.
#[test]
fn deleted_values_leave_the_disk() {
    const KEYS: u64 = 200;
    let files = MemoryFiles::default();
    let options =
        TableOptions { block_bytes: 300, table_bytes: 20_000, run_bytes: 20_000, ..options() };
    let tables = TableEngine::open(files.clone(), options, None).unwrap();
    let puts: Vec<Write> = (0..KEYS).map(|key| put(key, noise(key, 2_000))).collect();
    bring(&tables, &puts).unwrap();
    tables.compact().unwrap();
    let before = files_bytes(&files);
    let delete =
        |key: u64| Write::Delete { family: Family::Data, key: key.to_be_bytes().to_vec().into() };
    for first in (0..KEYS).step_by(10) {
        bring(&tables, &(first..first + 10).map(delete).collect::<Vec<_>>()).unwrap();
        settle(&tables);
    }
    tables.set_idle(true);
    settle(&tables);
    let after = files_bytes(&files);
    assert!(after < before / 3, "{after} of {before} bytes are left");
}

#[test]
fn data_that_compresses_well_does_not_fill_one_table() {
    let options = TableOptions { block_bytes: 4_000, table_bytes: 20_000, ..options() };
    let tables = TableEngine::open(MemoryFiles::default(), options, None).unwrap();
    bring(&tables, &(0..200).map(|key| put(key, vec![0; 4_000])).collect::<Vec<_>>()).unwrap();
    tables.store.compact_all().unwrap();
    assert_eq!(tables.store.version().tables().map(|it| it.table.blocks()).max(), Some(40));
}

#[test]
fn huge_values_survive_lookups_scans_and_compactions() {
    let tables = open(&MemoryFiles::default());
    let mut expected = std::collections::BTreeMap::new();
    let sizes = [9, block::HUGE_BYTES, block::HUGE_BYTES + 1];
    for (run, keys) in (0_u8..).zip([[1, 2, 4], [2, 3, 4], [0, 2, 5], [2, 3, 6]]) {
        let mut writes = Vec::new();
        for (key, &bytes) in keys.into_iter().zip(sizes.iter().cycle().skip(run.into())) {
            let value = if bytes == block::HUGE_BYTES {
                vec![run; bytes]
            } else {
                noise(run.into(), bytes)
            };
            writes.push(put(key, value.clone()));
            expected.insert(key.to_be_bytes(), value);
        }
        bring(&tables, &writes).unwrap();
    }
    for _ in 0..2 {
        let page = tables.scan(Family::Data, &[0][..]..&[1][..], WHOLE).unwrap();
        assert_eq!(page.entries.len(), expected.len());
        for (found, (key, value)) in page.entries.iter().zip(&expected) {
            assert!(found.0 == key[..] && found.1 == *value, "{key:?}");
            assert!(tables.get(Family::Data, key).unwrap().is_some_and(|it| it == *value));
        }
        settle(&tables);
    }
}

#[test]
fn a_huge_value_is_compressed() {
    let files = MemoryFiles::default();
    bring(&open(&files), &[put(1, vec![7; block::HUGE_BYTES])]).unwrap();
    assert!(files_bytes(&files) < block::HUGE_BYTES / 10);
}
