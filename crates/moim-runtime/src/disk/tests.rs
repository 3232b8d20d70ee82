use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::ThreadId;
use std::time::Duration;

use moim_protocol::api::DiskRoom;
use moim_protocol::keyspace::{META_BATCH, META_CLOCK_BOUND};
use moim_storage::faulty::FaultyEngine;
use moim_storage::memory::MemoryEngine;
use moim_storage::{Cached, EngineStats, Snapshot, StorageError, Write};
use parking_lot::Mutex;

use super::*;

/// A memory engine whose syncs take time, and which counts them.
struct SlowEngine {
    inner: MemoryEngine,
    sync_time: Duration,
    applies: AtomicUsize,
    batches: AtomicUsize,
    /// Applies that were synced.
    synced: AtomicUsize,
    /// The number of separate calls to `sync`.
    syncs: AtomicUsize,
    sync_fails: AtomicBool,
    /// Whether reads need no disk.
    is_cached: AtomicBool,
    /// The thread of each read that does.
    readers: Mutex<Vec<ThreadId>>,
}

impl SlowEngine {
    fn new(sync_ms: u64) -> Arc<Self> {
        Arc::new(Self {
            inner: MemoryEngine::new(None),
            sync_time: Duration::from_millis(sync_ms),
            applies: AtomicUsize::new(0),
            batches: AtomicUsize::new(0),
            synced: AtomicUsize::new(0),
            syncs: AtomicUsize::new(0),
            sync_fails: AtomicBool::new(false),
            is_cached: AtomicBool::new(false),
            readers: Mutex::default(),
        })
    }
}

impl Engine for SlowEngine {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.readers.lock().push(std::thread::current().id());
        self.inner.get(family, key)
    }

    fn get_cached(&self, family: Family, key: &[u8]) -> Result<Cached, StorageError> {
        if self.is_cached.load(Ordering::SeqCst) {
            return self.inner.get_cached(family, key);
        }
        Ok(Cached::NeedsDisk)
    }

    fn apply(&self, batches: &[Batch], durability: Durability) -> Result<(), StorageError> {
        self.applies.fetch_add(1, Ordering::SeqCst);
        std::thread::sleep(self.sync_time);
        self.batches.fetch_add(batches.len(), Ordering::SeqCst);
        self.synced.fetch_add(usize::from(durability == Durability::Synced), Ordering::SeqCst);
        self.inner.apply(batches, durability)
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.syncs.fetch_add(1, Ordering::SeqCst);
        if self.sync_fails.load(Ordering::SeqCst) {
            return Err(StorageError::Io("fdatasync: Input/output error".to_owned()));
        }
        self.inner.sync()
    }

    fn snapshot(&self) -> Box<dyn Snapshot> {
        self.inner.snapshot()
    }

    fn drop_range(&self, family: Family, range: Range<&[u8]>) -> Result<(), StorageError> {
        self.inner.drop_range(family, range)
    }

    fn checkpoint(&self, directory: &Path) -> Result<(), StorageError> {
        self.inner.checkpoint(directory)
    }

    fn reclaim(&self, entries_max: usize) -> Result<(), StorageError> {
        self.inner.reclaim(entries_max)
    }

    fn stats(&self) -> EngineStats {
        self.inner.stats()
    }
}

fn put(key: &str, value: &str) -> Batch {
    let (key, value) =
        (Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value.as_bytes()));
    vec![Write::Put { family: Family::Data, key, value }]
}

struct Fixture {
    disk: Disk,
    inbox: Rc<Inbox>,
    /// Reads that memory did not answer.
    readings: usize,
}

impl Fixture {
    fn new<E: Engine + 'static>(engine: &Arc<E>) -> Self {
        Self::with(engine, Syncing::EveryGroup)
    }

    fn with<E: Engine + 'static>(engine: &Arc<E>, syncing: Syncing) -> Self {
        let inbox = Rc::<Inbox>::default();
        let engine: Arc<dyn Engine> = Arc::<E>::clone(engine);
        let disk = Disk::threaded(engine, Rc::clone(&inbox), syncing).unwrap();
        Self { disk, inbox, readings: 0 }
    }

    /// Lets the loop's part run until `done` holds of all inputs so far.
    fn until(&mut self, done: impl Fn(&[Input]) -> bool) -> Vec<Input> {
        let mut inputs = Vec::new();
        for _ in 0..5_000 {
            self.inbox.take(&mut inputs);
            let arrived = inputs.len();
            inputs.retain(|input| !matches!(input, Input::Reading(_)));
            self.readings += arrived - inputs.len();
            if done(&inputs) {
                return inputs;
            }
            self.disk.flush();
            self.disk.end_pass();
            std::thread::sleep(Duration::from_millis(1));
        }
        panic!("only {inputs:?} arrived");
    }
}

fn durable(inputs: &[Input]) -> Option<BatchId> {
    inputs
        .iter()
        .rev()
        .find_map(|input| if let Input::Durable(id) = input { Some(*id) } else { None })
}

#[test]
fn batches_that_arrive_during_a_sync_form_the_next_group() {
    let engine = SlowEngine::new(50);
    let mut fixture = Fixture::new(&engine);
    for number in 1..=40 {
        fixture.disk.commit(BatchId(number), put(&format!("k{number}"), "v"));
        fixture.disk.flush();
        // The first sync has begun before the others arrive.
        while engine.applies.load(Ordering::SeqCst) == 0 {
            std::thread::yield_now();
        }
    }
    fixture.until(|inputs| durable(inputs) == Some(BatchId(40)));
    assert_eq!(
        engine.applies.load(Ordering::SeqCst),
        2,
        "one sync for the first, one for all others"
    );
    assert_eq!(engine.batches.load(Ordering::SeqCst), 40);
}

#[test]
fn a_read_waits_for_the_batch_that_wrote_its_key_but_not_for_others() {
    let engine = SlowEngine::new(100);
    let mut fixture = Fixture::new(&engine);
    fixture.disk.commit(BatchId(1), put("written", "new"));
    fixture.disk.load(ReadId(1), Family::Data, Bytes::from_static(b"written"));
    fixture.disk.load(ReadId(2), Family::Data, Bytes::from_static(b"other"));
    fixture.disk.list(ReadId(3), Family::Data, Bytes::new(), Bytes::from_static(&[0xff]), 10);
    let inputs = fixture.until(|inputs| inputs.len() == 4);
    assert!(matches!(&inputs[0], Input::Loaded(ReadId(2), Ok(None))), "{inputs:?}");
    assert!(matches!(&inputs[1], Input::Durable(BatchId(1))), "{inputs:?}");
    let rest = format!("{:?}", &inputs[2..]);
    assert!(rest.contains(r#"Loaded(ReadId(1), Ok(Some(b"new")))"#), "{rest}");
    assert!(rest.contains(r#"entries: [(b"written", b"new")]"#), "{rest}");
}

#[test]
fn the_loads_of_a_turn_are_each_answered_with_their_own() {
    let engine = Arc::new(MemoryEngine::new(None));
    // Alternate long runs of one family with short runs of another. Both families use the same keys.
    let family = |number| if number % 50 < 47 { Family::Data } else { Family::Hints };
    let key = |number: u64| Bytes::from(format!("key {}", number % 47));
    let value = |number| Bytes::from(format!("{:?} of {:?}", key(number), family(number)));
    let put = |at| Write::Put { family: family(at), key: key(at), value: value(at) };
    engine.apply(&[(0..200).map(put).collect()], Durability::Written).unwrap();
    let mut fixture = Fixture::new(&engine);
    (0..200).for_each(|at| fixture.disk.load(ReadId(at), family(at), key(at)));
    fixture.disk.flush();
    let mut inputs = Vec::new();
    fixture.inbox.take(&mut inputs);
    let expected: Vec<_> =
        (0..200).map(|at| Input::Loaded(ReadId(at), Ok(Some(value(at))))).collect();
    assert_eq!(format!("{inputs:?}"), format!("{expected:?}"));
}

#[test]
fn what_the_disk_has_brought_by_the_next_pass_needs_no_reader() {
    let engine = SlowEngine::new(0);
    engine.apply(&[put("a", "1")], Durability::Written).unwrap();
    let mut fixture = Fixture::new(&engine);
    fixture.disk.load(ReadId(1), Family::Data, Bytes::from_static(b"a"));
    // Two turns of one pass.
    fixture.disk.flush();
    fixture.disk.flush();
    fixture.disk.end_pass();
    assert!(fixture.inbox.has_more(), "nothing else need set off the next pass");
    engine.is_cached.store(true, Ordering::SeqCst);
    let inputs = fixture.until(|inputs| !inputs.is_empty());
    assert!(
        matches!(&inputs[..], [Input::Loaded(ReadId(1), Ok(Some(value)))] if value == "1"),
        "{inputs:?}"
    );
    assert_eq!(fixture.readings, 1, "it counts as a read from disk");
    assert_eq!(*engine.readers.lock(), []);
}

#[test]
fn reads_one_after_the_other_are_made_by_one_reader() {
    let engine = SlowEngine::new(0);
    let mut fixture = Fixture::new(&engine);
    for number in 0..20 {
        while !fixture.disk.threads.as_ref().unwrap().reads.are_readers_idle() {
            std::thread::yield_now();
        }
        fixture.disk.load(ReadId(number), Family::Data, Bytes::from_static(b"a"));
        fixture.until(|inputs| inputs.len() == 1);
    }
    let readers = engine.readers.lock();
    assert_eq!(*readers, [readers[0]; 20]);
}

#[test]
fn after_a_failure_nothing_is_applied_and_reads_go_on() {
    let engine = Arc::new(FaultyEngine::new(MemoryEngine::new(None)));
    let mut fixture = Fixture::new(&engine);
    fixture.disk.commit(BatchId(1), put("a", "1"));
    fixture.until(|inputs| durable(inputs) == Some(BatchId(1)));
    // Imitate a failed fsync. A retry would succeed without the pages that the kernel has dropped.
    engine.fail_writes(Some(StorageError::Io("fdatasync: Input/output error".to_owned())));
    fixture.disk.commit(BatchId(2), put("a", "2"));
    let inputs = fixture.until(|inputs| !inputs.is_empty());
    let [Input::DiskFailed(why)] = &inputs[..] else { panic!("{inputs:?}") };
    assert_eq!(why, "the disk failed: fdatasync: Input/output error");
    engine.fail_writes(None);
    fixture.disk.commit(BatchId(3), put("a", "3"));
    fixture.disk.load(ReadId(1), Family::Data, Bytes::from_static(b"a"));
    let inputs = fixture.until(|inputs| !inputs.is_empty());
    assert!(
        matches!(&inputs[..], [Input::Loaded(_, Ok(Some(value)))] if value == "1"),
        "{inputs:?}"
    );
    assert_eq!(engine.applies(), 2, "nothing is tried after the failure");
    assert_eq!(fixture.readings, 1, "this engine answers nothing from memory");
}

fn full() -> StorageError {
    StorageError::Full("no space left".to_owned())
}

#[test]
fn batches_that_do_not_fit_wait_for_room_in_order() {
    let engine = Arc::new(FaultyEngine::new(MemoryEngine::new(None)));
    let mut fixture = Fixture::new(&engine);
    fixture.disk.commit(BatchId(1), put("a", "1"));
    fixture.until(|inputs| durable(inputs) == Some(BatchId(1)));
    engine.fail_writes(Some(full()));
    fixture.disk.commit(BatchId(2), put("a", "2"));
    let told = fixture.until(|inputs| !inputs.is_empty());
    assert!(matches!(&told[..], [Input::DiskRoom(DiskRoom::Exhausted)]), "{told:?}");
    for number in 3..=9 {
        fixture.disk.commit(BatchId(number), put("a", &number.to_string()));
    }
    // Reads continue, even of keys with waiting writes. The node knows its own writes.
    fixture.disk.load(ReadId(1), Family::Data, Bytes::from_static(b"a"));
    fixture.disk.list(ReadId(2), Family::Data, Bytes::new(), Bytes::from_static(&[0xff]), 10);
    let read = fixture.until(|inputs| inputs.len() == 2);
    assert!(read.iter().all(|input| !matches!(input, Input::Durable(_))), "{read:?}");
    let offered = engine.applies();
    fixture.until(|_| engine.applies() > offered + 2);
    assert_eq!(engine.batches(), 1, "nothing was applied out of order");
    engine.fail_writes(None);
    let freed = fixture.until(|inputs| durable(inputs) == Some(BatchId(9)));
    assert!(matches!(&freed[0], Input::DiskRoom(DiskRoom::Enough)), "{freed:?}");
    assert_eq!(engine.batches(), 9);
    assert_eq!(engine.get(Family::Data, b"a").unwrap().unwrap(), "9");
}

#[test]
fn a_full_disk_that_fails_altogether_is_a_failure() {
    let engine = Arc::new(FaultyEngine::new(MemoryEngine::new(None)));
    let mut fixture = Fixture::new(&engine);
    engine.fail_writes(Some(full()));
    fixture.disk.commit(BatchId(1), put("a", "1"));
    fixture.until(|inputs| !inputs.is_empty());
    engine.fail_writes(Some(StorageError::Io("gone".to_owned())));
    let inputs = fixture.until(|inputs| matches!(inputs.last(), Some(Input::DiskFailed(_))));
    assert!(durable(&inputs).is_none(), "{inputs:?}");
}

#[test]
fn a_disk_that_is_full_can_be_closed() {
    let engine = Arc::new(FaultyEngine::new(MemoryEngine::new(None)));
    let mut fixture = Fixture::new(&engine);
    engine.fail_writes(Some(full()));
    fixture.disk.commit(BatchId(1), put("a", "1"));
    fixture.until(|inputs| !inputs.is_empty());
    drop(fixture.disk);
    assert_eq!(engine.batches(), 0);
}

#[test]
fn low_and_exhausted_are_reported_as_one_state() {
    let engine = Arc::new(FaultyEngine::new(MemoryEngine::new(None)));
    let mut fixture = Fixture::new(&engine);
    let room = fixture.disk.room();
    room.set_low(true);
    engine.fail_writes(Some(full()));
    fixture.disk.commit(BatchId(1), put("a", "1"));
    fixture.until(|inputs| inputs.len() == 2);
    engine.fail_writes(None);
    let inputs = fixture.until(|inputs| durable(inputs).is_some());
    assert!(matches!(&inputs[0], Input::DiskRoom(DiskRoom::Low)), "{inputs:?}");
    room.set_low(false);
    let inputs = fixture.until(|inputs| !inputs.is_empty());
    assert!(matches!(&inputs[..], [Input::DiskRoom(DiskRoom::Enough)]), "{inputs:?}");
}

#[test]
fn dropping_the_disk_commits_the_queued_batches() {
    let engine = SlowEngine::new(5);
    let mut fixture = Fixture::new(&engine);
    for number in 1..=600 {
        fixture.disk.commit(BatchId(number), put(&format!("k{number}"), "v"));
    }
    drop(fixture.disk);
    assert_eq!(engine.batches.load(Ordering::SeqCst), 600);
    assert_eq!(engine.applies.load(Ordering::SeqCst), 3, "at most 256 batches a group");
}

fn put_meta(key: &[u8]) -> Batch {
    let (key, value) = (Bytes::copy_from_slice(key), Bytes::from_static(b"1"));
    vec![Write::Put { family: Family::Meta, key, value }]
}

#[test]
fn interval_mode_acknowledges_writes_and_syncs_them_later() {
    let engine = SlowEngine::new(0);
    let mut fixture = Fixture::with(&engine, Syncing::Interval(Duration::from_millis(20)));
    let mut batch = put("a", "1");
    batch.extend(put_meta(META_BATCH));
    fixture.disk.commit(BatchId(1), batch);
    fixture.until(|inputs| durable(inputs) == Some(BatchId(1)));
    assert_eq!(engine.synced.load(Ordering::SeqCst), 0, "acknowledged once written");
    fixture.until(|_| engine.syncs.load(Ordering::SeqCst) == 1);
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(engine.syncs.load(Ordering::SeqCst), 1, "nothing was written since");
}

#[test]
fn much_that_is_written_is_synced_before_the_interval_has_passed() {
    for syncing in [Syncing::Interval(Duration::from_mins(1)), Syncing::LeftToSystem] {
        let engine = SlowEngine::new(0);
        let mut fixture = Fixture::with(&engine, syncing);
        let value = "v".repeat(100 << 10);
        for number in 1..=10 {
            fixture.disk.commit(BatchId(number), put("a", &value));
        }
        fixture.until(|inputs| durable(inputs) == Some(BatchId(10)));
        std::thread::sleep(Duration::from_millis(50));
        assert_eq!(engine.syncs.load(Ordering::SeqCst), 0, "not a MiB yet");
        for more in 1..=3 {
            for number in 1..=11 {
                let id = u64::try_from(20 * more + number).unwrap();
                fixture.disk.commit(BatchId(id), put("a", &value));
            }
            fixture.until(|_| engine.syncs.load(Ordering::SeqCst) == more);
        }
    }
}

#[test]
fn a_nodes_identity_is_synced_before_it_counts_as_durable() {
    for (number, syncing) in
        [Syncing::Interval(Duration::from_mins(1)), Syncing::LeftToSystem].into_iter().enumerate()
    {
        let engine = SlowEngine::new(0);
        let mut fixture = Fixture::with(&engine, syncing);
        fixture.disk.commit(BatchId(1), put("a", "1"));
        fixture.until(|inputs| durable(inputs) == Some(BatchId(1)));
        assert_eq!(engine.synced.load(Ordering::SeqCst), 0, "{number}");
        fixture.disk.commit(BatchId(2), put_meta(META_CLOCK_BOUND));
        fixture.until(|inputs| durable(inputs) == Some(BatchId(2)));
        assert_eq!(engine.synced.load(Ordering::SeqCst), 1, "{number}");
        drop(fixture.disk);
        assert_eq!(engine.syncs.load(Ordering::SeqCst), 1, "who stops in order loses nothing");
    }
}

#[test]
fn a_sync_that_fails_in_the_background_stops_the_node() {
    let engine = SlowEngine::new(0);
    let mut fixture = Fixture::with(&engine, Syncing::Interval(Duration::from_millis(20)));
    engine.sync_fails.store(true, Ordering::SeqCst);
    fixture.disk.commit(BatchId(1), put("a", "1"));
    let failed = |inputs: &[Input]| matches!(inputs.last(), Some(Input::DiskFailed(why)) if why.contains("fdatasync"));
    fixture.until(failed);
    engine.sync_fails.store(false, Ordering::SeqCst);
    fixture.disk.commit(BatchId(2), put("a", "2"));
    fixture.disk.commit(BatchId(3), put_meta(META_CLOCK_BOUND));
    let syncs = engine.syncs.load(Ordering::SeqCst);
    drop(fixture.disk);
    assert_eq!(engine.applies.load(Ordering::SeqCst), 1, "nothing is written after it");
    assert_eq!(engine.syncs.load(Ordering::SeqCst), syncs, "and nothing synced");
    let mut inputs = Vec::new();
    fixture.inbox.take(&mut inputs);
    assert!(inputs.is_empty(), "once is enough: {inputs:?}");
}

#[test]
fn a_slow_disk_is_slow_for_reads_of_it_and_commits_alone() {
    let engine = Arc::new(FaultyEngine::new(MemoryEngine::new(None)));
    let mut fixture = Fixture::new(&engine);
    let injected_latency = fixture.disk.injected_latency();
    for (number, read_ms, commit_ms) in [(1, 40, 0), (2, 0, 40)] {
        injected_latency.set(read_ms, commit_ms);
        let begun = std::time::Instant::now();
        fixture.disk.commit(BatchId(number), put("a", "1"));
        fixture.disk.load(ReadId(number), Family::Data, Bytes::from_static(b"b"));
        let inputs = fixture.until(|inputs| inputs.len() == 2);
        let is_commit_first = matches!(inputs[..], [Input::Durable(_), Input::Loaded(..)]);
        assert_eq!(is_commit_first, read_ms > 0, "{inputs:?}");
        assert!(begun.elapsed() >= Duration::from_millis(40));
    }
    assert_eq!(fixture.readings, 2);
}

#[test]
fn an_engine_in_memory_answers_at_once() {
    let inbox = Rc::<Inbox>::default();
    let mut disk = Disk::inline(SlowEngine::new(0), Rc::clone(&inbox));
    disk.commit(BatchId(1), put("a", "1"));
    disk.load(ReadId(1), Family::Data, Bytes::from_static(b"a"));
    let mut inputs = Vec::new();
    inbox.take(&mut inputs);
    assert!(
        matches!(&inputs[..], [Input::Durable(_), Input::Loaded(_, Ok(Some(value)))] if value == "1"),
        "{inputs:?}"
    );
}

#[test]
fn large_values_are_loaded_over_several_passes() {
    for is_cached in [true, false] {
        let engine = SlowEngine::new(0);
        engine.is_cached.store(is_cached, Ordering::SeqCst);
        engine.apply(&[put("key", &"v".repeat(reads::PASS_BYTES))], Durability::Synced).unwrap();
        let mut fixture = Fixture::new(&engine);
        for number in 0..100 {
            fixture.disk.load(ReadId(number), Family::Data, "key".into());
        }
        let first = fixture.until(|inputs| !inputs.is_empty()).len();
        assert!(first < 30, "{first} values arrived at once");
        fixture.until(|inputs| first + inputs.len() == 100);
    }
}
