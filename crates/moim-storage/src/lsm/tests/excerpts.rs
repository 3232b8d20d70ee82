//! Tests that the source of an excerpt stays in the log through cleanings, flushes and restarts.

use super::*;

fn open_with_excerpts(files: &MemoryFiles, tables: MemoryEngine) -> Subject {
    let engine = open(files, tables);
    engine.allow_excerpts(ExcerptRule {
        key_prefix: b"vote",
        parts: |source| std::iter::once(3..source.len()).collect(),
    });
    engine
}

fn value(number: u64) -> Vec<u8> {
    number.to_be_bytes().repeat(100)
}

fn vote(key: &'static str, number: u64) -> Write {
    let value = [&b"for"[..], &value(number)].concat().into();
    Write::Put { family: Family::Meta, key: key.into(), value }
}

fn object(key: u8, number: u64) -> Write {
    Write::Put { family: Family::Data, key: vec![key].into(), value: value(number).into() }
}

#[test]
fn excerpts_survive_a_crash_at_any_time() {
    let model = MemoryEngine::new(None);
    let mut files = MemoryFiles::default();
    let mut engine = open_with_excerpts(&files, MemoryEngine::new(None));
    let without = open(&MemoryFiles::default(), MemoryEngine::new(None));
    for number in 1..600 {
        let mut group = vec![vec![object(0, number - 1), vote("vote", number)]];
        let other = 1_000 + number;
        group.push(match number % 50 {
            1 => vec![vote("vote1", other), object(1, other), vote("vote2", 2_000 + number)],
            2 => vec![vote("vote1", other), vote("vote3", 3_000 + number)],
            // The same record has replaced the source.
            3 => vec![vote("vote1", other), object(1, other - 1)],
            // These sources may be older than the mark.
            20 => vec![object(2, 2_000 + number - 19)],
            49 => vec![object(3, 3_000 + number - 47)],
            _ => Vec::new(),
        });
        model.apply(&group, Durability::Synced).unwrap();
        without.apply(&group, Durability::Synced).unwrap();
        engine.apply(&group, Durability::Synced).unwrap();
        if number == 310 {
            let saved_bytes = without.stats().log_bytes - engine.stats().log_bytes;
            assert!(saved_bytes > 310 * 600, "{saved_bytes}");
            engine.flush().unwrap();
        }
        if number % 3 == 0 {
            let copy = files.contents_clone();
            let restarted = open_with_excerpts(&copy, engine.tables().inner.contents_clone());
            assert_eq!(state(&restarted, WHOLE), state(&model, WHOLE), "after {number}");
            if number == 450 {
                files = copy;
                engine = restarted;
            }
        }
    }
}
