//! Tests the pacing of a writer that is infinitely faster than compactions. A write's delay is the
//! number of bytes that compactions process before the next write may begin.

use std::sync::atomic::Ordering;

use super::super::schedule::RUNS_MAX;
use super::rules::noise;
use super::*;

const SESSION_BYTES: u64 = 1_000;
const RUN_SESSIONS: u64 = 16;
const RUN_BYTES: u64 = RUN_SESSIONS * SESSION_BYTES;

/// Writes runs of new sessions. Returns the delay of each write.
fn overload(runs: u64, available_bytes: u64) -> Vec<u64> {
    let options = TableOptions {
        block_bytes: 2_000,
        table_bytes: 2 * RUN_BYTES,
        run_bytes: RUN_BYTES,
        ..options()
    };
    let tables = TableEngine::open(MemoryFiles::default(), options, None).unwrap();
    let store = &tables.store;
    store.available_bytes.store(available_bytes, Ordering::Relaxed);
    let mut delays = Vec::new();
    for run in 0..runs {
        let mut writes = Vec::new();
        for number in run * RUN_SESSIONS..(run + 1) * RUN_SESSIONS {
            writes.push(put(xxhash_rust::xxh3::xxh3_64(&number.to_be_bytes()), noise(number, 992)));
            tables.pace(SESSION_BYTES);
            let mut delay = 0;
            while store.schedule.with_pacer(|pacer| pacer.must_wait()) {
                delay += tables.step().unwrap().unwrap_or(0);
            }
            delays.push(delay);
        }
        let waiting = store.version().of(Family::Data).runs().count();
        assert!(waiting < RUNS_MAX + store.extra_runs(Family::Data), "flush {run} must wait");
        bring(&tables, &writes).unwrap();
        // A flush wakes the compactor.
        tables.step().unwrap();
    }
    delays
}

#[test]
fn an_overloading_writer_is_slowed_down_evenly() {
    for available_bytes in [0, u64::MAX] {
        let delays = overload(500, available_bytes);
        // Without pacing, one write waits for a compaction of thousands of sessions.
        let longest = delays.iter().max().unwrap() / SESSION_BYTES;
        assert!(longest < 30, "a write has waited for {longest} times its size");
        // The upper levels stay small, so the work for each write grows only slowly.
        let mean = delays.iter().sum::<u64>() / delays.len() as u64 / SESSION_BYTES;
        assert!((2..10).contains(&mean), "writes have waited for {mean} times their size");
    }
}

#[test]
fn a_burst_is_not_slowed_down() {
    assert_eq!(overload(8, 0).iter().sum::<u64>(), 0);
}
