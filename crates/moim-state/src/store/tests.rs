use moim_core::NamespaceId;
use moim_core::object::{Content, Object};
use moim_core::ring::{PartitionCount, Slot};
use moim_protocol::target::Target;

use super::*;

const BYTES_MAX: u64 = 4 << 20;
/// How far the cache may exceed its limit. The clock hand examines only a few entries per
/// insertion, and needs a full round when all entries were used.
const BEYOND_BYTES_MAX: u64 = BYTES_MAX / 16;

fn target(number: u32) -> Target {
    let key = number.to_be_bytes();
    let partition = PartitionCount::DEFAULT.of(Slot::of_key(&key));
    Target::new(NamespaceId(0), &key, partition)
}

#[test]
fn loaded_objects_stay_within_the_cache_limit() {
    let options = Options { cache_bytes: BYTES_MAX, ..Options::DEFAULT };
    let mut store = Store::new(1, &options, BatchId(0));
    for number in 0..5_000 {
        let key = target(number).data_key;
        store.note_loaded(&key, Some(cost::stored(u64::from(number), false)), true);
        assert!(store.peek(&key).is_some(), "the loaded key was evicted at once");
        assert!(store.bytes() <= BYTES_MAX + BEYOND_BYTES_MAX, "{}", store.bytes());
    }
    assert!(store.bytes() > BYTES_MAX / 2, "the cache is mostly empty");
}

#[test]
fn the_cache_gives_up_to_seven_eighths_of_its_memory_to_the_engine() {
    let options = Options { cache_bytes: BYTES_MAX, ..Options::DEFAULT };
    let (mut store, mut numbers) = (Store::new(1, &options, BatchId(0)), 0..);
    for (excess_eighths, eighths) in [(0, 8), (2, 6), (6, 2), (18, 1), (0, 8)] {
        store.shrink_cache(BYTES_MAX / 8 * excess_eighths, &options);
        for number in numbers.by_ref().take(3_000) {
            store.note_loaded(
                &target(number).data_key,
                Some(cost::stored(number.into(), false)),
                true,
            );
        }
        let bytes = store.bytes();
        assert!(bytes.abs_diff(BYTES_MAX / 8 * eighths) <= BEYOND_BYTES_MAX, "{bytes}");
    }
}

/// Reads a value as a replica does. Returns whether it was cached.
fn read(store: &mut Store, number: u32) -> bool {
    let (key, stats) = (target(number).data_key, &mut NodeStats::default());
    if matches!(store.look(&key, stats), CacheLookup::Ready(Some(_), _)) {
        return true;
    }
    store.note_loaded(&key, Some(cost::stored(u64::from(number), false)), true);
    assert!(
        matches!(store.look(&key, stats), CacheLookup::Ready(Some(_), _)),
        "the key was just loaded"
    );
    store.end_load(&key);
    false
}

#[test]
fn a_scan_does_not_evict_hot_keys() {
    let options = Options { cache_bytes: BYTES_MAX, ..Options::DEFAULT };
    let mut store = Store::new(1, &options, BatchId(0));
    let mut hits = |keys: std::ops::Range<u32>| keys.filter(|&key| read(&mut store, key)).count();
    assert_eq!([hits(0..500), hits(0..500)], [0, 500], "one read caches a key if there is room");
    // Scan twice as many keys as fit, between two reads of the hot keys.
    for first in (1..5).map(|round| round * 10_000) {
        assert_eq!([hits(first..first + 3_200), hits(0..500)], [0, 500], "after {first}");
    }
    // Keys that the clock hand passes between two reads need one more read.
    let new = [(); 6].map(|()| hits(500..1_000));
    assert!(
        matches!(new, [0, 0, 251..=500, .., 500]),
        "keys that are read again stay cached: {new:?}"
    );
}

#[test]
fn a_key_written_right_after_its_load_stays_until_it_is_durable() {
    let options = Options { cache_bytes: 1, ..Options::DEFAULT };
    let (mut store, key) = (Store::new(1, &options, BatchId(0)), target(1).data_key);
    store.note_loaded(&key, Some(cost::stored(1, false)), true);
    store.put(key.clone(), cost::stored(2, false));
    store.end_load(&key);
    assert_eq!(store.peek(&key).unwrap().encoded, cost::stored(2, false).encoded);
}

/// A backup can list a large collection that a string has replaced since.
#[test]
fn a_peek_skips_an_object_whose_value_was_evicted() {
    let options = Options { cache_bytes: BYTES_MAX, ..Options::DEFAULT };
    let mut store = Store::new(1, &options, BatchId(0));
    let keys: Vec<_> = (0..5_000).map(|number| target(number).data_key).collect();
    for key in &keys {
        store.note_loaded(key, Some(cost::stored(1, false)), true);
    }
    assert!(keys.iter().any(|key| store.peek_header(key).is_some() && store.peek(key).is_none()));
}

#[test]
fn headers_outlive_large_values() {
    let options = Options { cache_bytes: BYTES_MAX, ..Options::DEFAULT };
    let mut store = Store::new(1, &options, BatchId(0));
    let mut stats = NodeStats::default();
    for number in 0..5_000 {
        store.note_loaded(
            &target(number).data_key,
            Some(cost::stored(u64::from(number), false)),
            number % 2 == 0,
        );
    }
    // Load twice as many as fit with their values, and newer ones of which only the header is
    // wanted.
    let known = |store: &mut Store, from: u32, stats: &mut NodeStats| {
        let mut found = (0, 0);
        for key in (from..from + 100).map(|number| target(number).data_key) {
            found.0 += u32::from(store.header(&key, stats).is_some_and(|(held, _)| held.is_some()));
            found.1 += u32::from(matches!(store.look(&key, stats), CacheLookup::Ready(Some(_), _)));
        }
        found
    };
    assert_eq!(known(&mut store, 1_000, &mut stats), (100, 0));
    assert_eq!(known(&mut store, 4_900, &mut stats), (100, 50));
    assert_eq!(stats.cache_hits, 250);
}

#[test]
fn large_objects_displace_many_small_ones() {
    let options = Options { cache_bytes: BYTES_MAX, ..Options::DEFAULT };
    let mut store = Store::new(1, &options, BatchId(0));
    for number in 0..40_000 {
        store.note_loaded(&target(number).data_key, None, true);
    }
    let Object::Lww(mut version) = cost::stored(0, false).whole() else { unreachable!() };
    version.content = Content::Value(vec![7; 200_000].into());
    let large = StoredObject::new(Object::Lww(version));
    for number in 40_000..40_100 {
        store.note_loaded(&target(number).data_key, Some(large.clone()), true);
        assert!(store.bytes() < 2 * BYTES_MAX, "{}", store.bytes());
    }
    // The hand still passes the places of the small objects, so about eight large ones arrive in each round.
    assert!(store.bytes() <= BYTES_MAX + BYTES_MAX / 2, "{}", store.bytes());
}

#[test]
fn a_read_during_a_purge_waits_for_no_unwritten_batch() {
    let mut store = Store::new(1, &Options::DEFAULT, BatchId(0));
    let stats = &mut NodeStats::default();
    for number in 0..20_000 {
        store.note_loaded(&target(number).data_key, None, true);
    }
    let dropped = Target::new(NamespaceId(1), b"key", target(0).place().partition);
    store.drop_places([dropped.place()].into());
    store.commit(0, &mut Vec::new(), stats);
    assert!(store.dropped.is_some(), "the purge has already ended");
    for key in [target(20_000).data_key, dropped.data_key] {
        store.note_loaded(&key, None, true);
        let (_, batch) = store.header(&key, stats).expect("the key was just loaded");
        assert!(batch <= store.last_batch());
    }
}
