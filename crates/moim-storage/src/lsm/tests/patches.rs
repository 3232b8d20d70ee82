//! Tests that the base of a patch stays in the log through cleanings, flushes and restarts.

use super::*;

fn open_with_patches(files: &MemoryFiles, tables: MemoryEngine) -> Subject {
    let engine = open(files, tables);
    engine.allow_patches(PatchRule { is_revision: |_| true, header_bytes: |_| Some(8) });
    engine
}

fn refresh(key: u8, number: u64, byte: u8) -> Write {
    let value = [&number.to_be_bytes()[..], &[byte; 400]].concat().into();
    Write::Put { family: Family::Data, key: vec![key].into(), value }
}

#[test]
fn patched_values_survive_a_crash_at_any_time() {
    let model = MemoryEngine::new(None);
    let mut files = MemoryFiles::default();
    let mut engine = open_with_patches(&files, MemoryEngine::new(None));
    for number in 0..1_500 {
        let mut group = vec![vec![refresh(0, number, 7)]];
        match number % 400 {
            // The base of a patch is the value before its whole group.
            50 => group.push(vec![refresh(1, number, 8), refresh(1, number, 7)]),
            51 => group[0].insert(0, Write::Delete { family: Family::Data, key: vec![0].into() }),
            49 | 390 => group.push(vec![refresh(1, number, 7)]),
            _ => {}
        }
        model.apply(&group, Durability::Synced).unwrap();
        engine.apply(&group, Durability::Synced).unwrap();
        if number == 700 {
            let log_bytes = engine.stats().log_bytes;
            assert!((64 << 10..700 * 200).contains(&log_bytes), "{log_bytes}");
            engine.flush().unwrap();
        }
        if number % 10 == 0 {
            let copy = files.contents_clone();
            let restarted = open_with_patches(&copy, engine.tables().inner.contents_clone());
            assert_eq!(state(&restarted, WHOLE), state(&model, WHOLE), "after {number}");
            if number == 1_000 {
                (files, engine) = (copy, restarted);
            }
        }
    }
}

#[test]
fn appends_log_little_and_leave_a_short_replay() {
    const VALUE_BYTES: usize = 300_000;
    let options = LsmOptions::for_memtable(2 << 20);
    let open = |files: &MemoryFiles| {
        let engine = LsmEngine::open(files.clone(), MemoryEngine::new(None), options.clone(), None);
        let engine = engine.unwrap();
        engine.allow_patches(PatchRule { is_revision: |_| true, header_bytes: |_| Some(8) });
        engine
    };
    let mut files = MemoryFiles::default();
    let (mut engine, mut value, mut logged_bytes) = (open(&files), vec![7; VALUE_BYTES], 0);
    for number in 1..=300 {
        value.push(1);
        let write =
            Write::Put { family: Family::Data, key: "key".into(), value: value.clone().into() };
        engine.apply(&[vec![write]], Durability::Synced).unwrap();
        if number % 150 == 0 {
            logged_bytes += engine.stats().log_bytes;
            files = files.contents_clone();
            engine = open(&files);
            assert_eq!(engine.get(Family::Data, b"key").unwrap().unwrap(), value);
            let replayed_bytes = engine.inner.writer.lock().flushing.patched_bytes;
            assert!((1..=options.log_bytes_max / 2).contains(&replayed_bytes), "{replayed_bytes}");
        }
    }
    assert!(logged_bytes < 300 * VALUE_BYTES as u64 / 20, "{logged_bytes}");
}
