//! Tests that a memory table is full when its unshared memory reaches the limit, or its total memory reaches a higher
//! one.

use super::*;

/// Writes these keys, and returns references to their values.
fn write_shared(engine: &Subject, keys: Range<u64>) -> Vec<Bytes> {
    let value = |key: u64| Bytes::from(vec![u8::try_from(key % 251).unwrap(); 200]);
    let values: Vec<_> = keys.clone().map(value).collect();
    for (key, value) in keys.zip(&values) {
        let key = Bytes::copy_from_slice(&key.to_be_bytes());
        let mut batch = [vec![Write::Put { family: Family::Data, key, value: value.clone() }]];
        engine.exchange(&mut batch, Durability::Synced).unwrap();
    }
    values
}

fn flushed_bytes(engine: &Subject) -> u64 {
    engine.stats().compaction_written_bytes
}

#[test]
fn values_that_others_hold_do_not_fill_a_table_until_they_let_go() {
    let engine = open(&MemoryFiles::default(), MemoryEngine::new(None));
    let held = write_shared(&engine, 0..25);
    let stats = engine.stats();
    assert!(stats.memtable_bytes > 6 << 10, "it holds more than a table may alone: {stats:?}");
    assert_eq!(flushed_bytes(&engine), 0);
    drop(held);
    drop(write_shared(&engine, 0..2));
    assert!(flushed_bytes(&engine) > 25 * 200, "it is the only one to hold them");
    for key in 0..25_u64 {
        let value = engine.get(Family::Data, &key.to_be_bytes()).unwrap().unwrap();
        assert_eq!(value, vec![u8::try_from(key).unwrap(); 200]);
    }
}

#[test]
fn a_very_large_table_is_full_even_if_its_values_are_shared() {
    let engine = open(&MemoryFiles::default(), MemoryEngine::new(None));
    let _held = write_shared(&engine, 0..60);
    assert!(flushed_bytes(&engine) > 0);
    let stats = engine.stats();
    assert!(stats.memtable_bytes < 15 << 10, "{stats:?}");
}
