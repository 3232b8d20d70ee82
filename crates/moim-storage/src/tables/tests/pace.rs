//! Tests how much space compactions reclaim when they may process only a fixed amount of data per byte written.

use std::sync::atomic::{AtomicU64, Ordering};

use super::rules::{files_bytes, noise};
use super::*;
use crate::Reclaim;

/// The number of live sessions, and the number of runs that they fill.
const SESSIONS: u64 = 4_000;
const RUNS: u64 = 80;
const SESSION_BYTES: u64 = 216;

/// The compaction budget for each byte written. It is lower during the initial fill.
const FILLING: u64 = 3;
const STEADY: u64 = 8;

/// Sessions in a store that compacts a little after each run.
struct Sessions {
    tables: TableEngine<MemoryFiles>,
    files: MemoryFiles,
    /// Sessions below this number have expired.
    expired: Arc<AtomicU64>,
}

impl Sessions {
    fn in_runs(runs: u64) -> Self {
        let expired = Arc::new(AtomicU64::new(0));
        let clock = Arc::clone(&expired);
        let rule: ReclaimRule = Arc::new(move |_, value| {
            let number = u64::from_be_bytes(*value.first_chunk().unwrap());
            let is_expired = number < clock.load(Ordering::Relaxed);
            if is_expired { Reclaim::Remove } else { Reclaim::Keep }
        });
        let all_bytes = SESSIONS * SESSION_BYTES;
        let options = TableOptions {
            block_bytes: 700,
            table_bytes: all_bytes / 320,
            run_bytes: all_bytes / runs,
            summary_rule: Some(expiry_rule(|_, value| {
                expires_at(u64::from_be_bytes(*value.first_chunk().unwrap()) + 1)
            })),
            ..options()
        };
        let files = MemoryFiles::default();
        let tables = TableEngine::open(files.clone(), options, Some(rule)).unwrap();
        Self { tables, files, expired }
    }

    /// Writes sessions under these keys, and compacts within the budget.
    fn write(&self, sessions: impl Iterator<Item = (u64, u64)>, pace: u64) {
        let put = |(key, number): (u64, u64)| {
            let value = [number.to_be_bytes().to_vec(), noise(number, 200)].concat();
            put(key.wrapping_mul(0x9e37_79b9_7f4a_7c15), value)
        };
        let writes: Vec<Write> = sessions.map(put).collect();
        bring(&self.tables, &writes).unwrap();
        let allowed = writes.len() as u64 * SESSION_BYTES * pace;
        self.tables.set_reclaim_time(self.expired.load(Ordering::Relaxed));
        let mut bytes = 0;
        while bytes < allowed {
            let Some(step) = self.tables.step().unwrap() else { break };
            bytes += step;
        }
    }

    /// The size on disk as a percentage of the live data.
    fn disk(&self) -> u64 {
        files_bytes(&self.files) as u64 * 100 / (SESSIONS * SESSION_BYTES)
    }
}

/// A fast fill leaves the upper levels full. Each new session then replaces an expired one.
#[test]
#[ignore = "slow"]
fn expiring_data_takes_little_room() {
    let (sessions, each) = (Sessions::in_runs(RUNS), SESSIONS / RUNS);
    for run in 0..3 * RUNS {
        let numbers = run * each..(run + 1) * each;
        sessions.expired.store(numbers.end.saturating_sub(SESSIONS), Ordering::Relaxed);
        let pace = if run < RUNS { FILLING } else { STEADY };
        sessions.write(numbers.map(|number| (number, number)), pace);
        assert!(sessions.disk() < 130, "{} after {run} runs", sessions.disk());
    }
}

/// A slice with a tenth of the sessions expires.
#[test]
fn favoring_space_frees_each_slice_when_it_ends() {
    let left_percent = |is_favored| {
        let sessions = Sessions::in_runs(RUNS);
        sessions.tables.favor_space(is_favored);
        sessions.write((0..SESSIONS).map(|number| (number, number)), 0);
        sessions.tables.compact().unwrap();
        let before = sessions.disk();
        sessions.expired.store(SESSIONS / 10, Ordering::Relaxed);
        sessions.tables.set_reclaim_time(SESSIONS / 10);
        settle(&sessions.tables);
        sessions.disk() * 100 / before
    };
    let [usual, favored] = [false, true].map(left_percent);
    assert!(favored <= 91 && usual > 92, "{favored} % against {usual} %");
}

/// After a fast fill, the sessions are overwritten.
#[test]
#[ignore = "slow"]
fn rewritten_data_takes_little_room() {
    let (sessions, each) = (Sessions::in_runs(RUNS), SESSIONS / RUNS);
    for run in 0..3 * RUNS {
        let is_filling = run < RUNS;
        let key = |number: u64| if is_filling { number } else { number * 7_919 % SESSIONS };
        let numbers = run * each..(run + 1) * each;
        let pace = if is_filling { FILLING } else { STEADY };
        sessions.write(numbers.map(|number| (key(number), number)), pace);
        assert!(sessions.disk() < 150, "{} after {run} runs", sessions.disk());
    }
}

/// Random overwrites pass through no unnecessary level, and tables move down with little overlap.
#[test]
#[ignore = "slow"]
fn rewritten_data_is_compacted_few_times() {
    let cases = [(10, 0, 300), (80, 0, 780), (10, u64::MAX, 150), (80, u64::MAX, 700)];
    for (runs, available_bytes, percent_max) in cases {
        let (sessions, each) = (Sessions::in_runs(runs), SESSIONS / runs);
        sessions.tables.store.available_bytes.store(available_bytes, Ordering::Relaxed);
        let write_all = |keys: fn(u64) -> u64, from: u64| {
            for first in (0..runs).map(|run| from + run * each) {
                sessions.write((first..first + each).map(|number| (keys(number), number)), 100);
            }
            sessions.tables.stats().compaction_written_bytes
        };
        let any = |number: u64| xxhash_rust::xxh3::xxh3_64(&number.to_be_bytes()) % SESSIONS;
        let filled = write_all(|number| number, 0);
        write_all(any, SESSIONS);
        let percent =
            (write_all(any, 2 * SESSIONS) - filled) * 100 / (2 * SESSIONS * SESSION_BYTES);
        assert!(percent <= percent_max, "{percent} % of what was written, in {runs} runs");
    }
}

#[test]
fn extra_runs_are_compacted_when_space_runs_out_or_writers_are_idle() {
    let changes: [fn(&TableEngine<MemoryFiles>); 3] = [
        |tables| tables.store.available_bytes.store(0, Ordering::Relaxed),
        |tables| tables.set_short_of_space(true),
        |tables| tables.set_idle(true),
    ];
    for change in changes {
        let sessions = Sessions::in_runs(RUNS);
        sessions.tables.store.available_bytes.store(u64::MAX, Ordering::Relaxed);
        for _ in 0..7 {
            sessions.write((0..20).map(|number| (number, number)), 100);
        }
        let stats = sessions.tables.stats();
        assert_eq!((stats.compaction_written_bytes, stats.compaction_pending_bytes), (0, 0));
        change(&sessions.tables);
        settle(&sessions.tables);
        assert!(!sessions.tables.has_runs());
    }
}

/// Sampling errors must not cause one of several similar tables to be rewritten much earlier or later than the others.
#[test]
fn the_expired_share_of_large_values_is_estimated_closely() {
    let rule = expiry_rule(|key, _| {
        let is_one_of_five = xxhash_rust::xxh3::xxh3_64(key).is_multiple_of(5);
        if is_one_of_five { expires_at(1) } else { Due::NEVER }
    });
    // Two values fit into a block, as with real sessions.
    let options = TableOptions { block_bytes: 140, table_bytes: 40_000, ..options() };
    let files = MemoryFiles::default();
    let tables = TableEngine::open(files.clone(), options.clone(), None).unwrap();
    bring(&tables, &(0..24_000).map(|key| put(key, noise(key, 60))).collect::<Vec<_>>()).unwrap();
    tables.store.compact_all().unwrap();
    drop(tables);
    let options = TableOptions { summary_rule: Some(rule), ..options };
    let tables = TableEngine::open(files, options, None).unwrap();
    settle(&tables);
    let version = tables.store.version();
    let off: Vec<usize> =
        version.tables().map(|it| it.table.expired(1).abs_diff(20).into()).collect();
    assert!(off.len() > 30, "{} tables", off.len());
    assert!(off.iter().sum::<usize>() < 4 * off.len(), "hundredths beside a fifth: {off:?}");
}
