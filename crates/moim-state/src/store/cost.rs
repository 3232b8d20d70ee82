//! Measures the cost of the Merkle trees:
//! `cargo test --release -p moim-state --lib cost -- --ignored --nocapture`.

use std::hint::black_box;

use moim_core::NodeId;
use moim_core::clock::{Actor, Dot, Epoch, Hlc};
use moim_core::object::{Content, Object, Version};
use moim_protocol::api::Effect;
use moim_storage::memory::MemoryEngine;
use moim_storage::{Durability, Engine};

use super::*;

const KEYS: u64 = 50_000;
const ROUNDS: u64 = 8;
const PER_TURN: u64 = 32;
const TTL_MS: u64 = 28 * 60_000;

pub(super) fn stored(at: u64, expires: bool) -> StoredObject {
    let written_ms = 1_700_000_000_000 + at * 5;
    let actor = Actor { node: NodeId(7), epoch: Epoch { run: 9, serial: 0 } };
    StoredObject::new(Object::Lww(Version {
        written: Hlc::from_millis(written_ms),
        dot: Dot { actor, counter: at + 1 },
        created_ms: written_ms,
        expires_ms: if expires { written_ms + TTL_MS } else { 0 },
        content: Content::Value(Bytes::from(vec![7; 2_048])),
        base: None,
        item: moim_core::object::ItemMeta::NONE,
    }))
}

/// Keys spread over 4096 partitions or, unless `count` is set, keys with an invalid partition
/// that no tree counts.
fn keys(count: bool) -> Vec<Bytes> {
    let key = |number: u64| {
        let key = format!("session:{number}");
        let slot = moim_core::ring::Slot::of_key(key.as_bytes());
        let partition = moim_core::ring::PartitionCount::DEFAULT.of(slot);
        let persisted = keyspace::data_key(partition, moim_core::NamespaceId(0), key.as_bytes());
        if count { persisted } else { [&[0xff, 0xff], &persisted[2..]].concat().into() }
    };
    (0..KEYS).map(key).collect()
}

/// The CPU time of this thread in nanoseconds, which excludes other load on the machine.
fn processor_ns() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux");
    text.split(' ').next().and_then(|field| field.parse().ok()).expect("a number")
}

fn nanoseconds_per_set(keys: &[Bytes], expires: bool) -> u64 {
    let engine = MemoryEngine::new(None);
    let options = Options { cache_bytes: u64::MAX, ..Options::DEFAULT };
    let mut store = Store::new(1, &options, BatchId(0));
    let (mut stats, mut effects) = (NodeStats::default(), Vec::new());
    for (at, key) in keys.iter().enumerate() {
        store.cache.insert(key, CachedObject::Nothing, BatchId(0));
        store.put(key.clone(), stored(at as u64, expires));
    }
    store.commit(0, &mut effects, &mut stats);
    effects.clear();
    let objects: Vec<_> = (0..KEYS).map(|at| stored(KEYS + at, expires)).collect();
    let began = processor_ns();
    for at in 0..KEYS * ROUNDS {
        // Use a stride, so that consecutive writes are not adjacent in the map.
        let key = &keys[usize::try_from(at * 7_919 % KEYS).expect("small")];
        black_box(
            store.put(key.clone(), objects[usize::try_from(at % KEYS).expect("small")].clone()),
        );
        if at % PER_TURN == PER_TURN - 1 {
            store.commit(0, &mut effects, &mut stats);
            for effect in effects.drain(..) {
                let Effect::Commit(id, batch) = effect else { continue };
                engine.apply(&[batch], Durability::Written).expect("memory does not fail");
                store.durable_up_to(id);
            }
        }
    }
    (processor_ns() - began) / (KEYS * ROUNDS)
}

#[test]
#[ignore = "a measurement"]
#[expect(clippy::print_stderr, reason = "its result")]
fn of_the_trees_per_set() {
    let (counted, uncounted) = (keys(true), keys(false));
    for expires in [false, true] {
        let with = (0..3).map(|_| nanoseconds_per_set(&counted, expires)).min();
        let without = (0..3).map(|_| nanoseconds_per_set(&uncounted, expires)).min();
        eprintln!("expires {expires}: {with:?} ns a SET with trees, {without:?} ns without");
    }
}
