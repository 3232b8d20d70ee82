//! The thread that commits batches to the storage engine.
//!
//! It commits in groups. One sync covers all batches that arrived during the previous sync, or during the short wait
//! that [`Pacing`] chooses.
//!
//! If a group does not fit on the disk, the thread retries it unchanged, before any later group, until it fits. The
//! engine has applied nothing of it, so no write is lost, repeated or reordered. The group is not reported as durable
//! meanwhile (INV-2).
//!
//! Any other failure is final. In particular, a failed fsync is never retried: the kernel may have dropped the dirty
//! pages and marked them clean, so a second fsync would succeed without them.
//!
//! With durability `interval` or `os`, a group is complete once the operating system has it. Groups that write the meta
//! family (the node's identity and its clock bound) are still synced, together with everything before them. Later
//! groups wait for that sync. A second thread syncs at intervals, and whenever [`UNSYNCED_BYTES`] have accumulated.
//!
//! Two syncs never run at the same time, because the kernel would report a failure to only one of them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use moim_protocol::Input;
use moim_protocol::api::BatchId;
use moim_protocol::api::pin::View;
use moim_protocol::group_commit::{Pacing, Saturation, has_vote};
use moim_storage::{Batch, Durability, Engine, StorageError, Write};
use parking_lot::{Condvar, Mutex, MutexGuard};
use tracing::{error, info, warn};

use super::group::{batch_bytes, free, is_vital};
use super::{Faults, InjectedLatency, Room, Syncing};
use crate::inbox::Mailbox;
use crate::stats::DiskStats;

/// The most batches in a group. Larger groups make syncs cheaper, but delay their first batch.
const GROUP_BATCHES_MAX: usize = 256;

/// The maximum size of a group, for the same reason. A larger batch forms its own group.
const GROUP_BYTES_MAX: usize = 1 << 20;

/// A background sync starts when this many bytes are unsynced, even if the interval has not passed.
const UNSYNCED_BYTES: usize = 1 << 20;

/// The first delay before a group is retried on a full disk. It doubles up to [`RETRY_MAX`].
const RETRY_FIRST: Duration = Duration::from_millis(50);

/// The longest delay between retries. Clients may wait this long after the disk has room again.
const RETRY_MAX: Duration = Duration::from_secs(1);

/// The receivers of the committer's reports.
pub(super) struct Observers {
    pub(super) room: Arc<Room>,
    pub(super) faults: Arc<Faults>,
    pub(super) stats: Arc<DiskStats>,
    pub(super) injected_latency: Arc<InjectedLatency>,
}

/// The loop's side. The queue needs no bound of its own: the node stops writing at `unsynced_bytes_max`.
pub(super) struct Committer {
    shared: Arc<CommitState>,
    /// Batches of this turn, in order, to be handed over together: see [`Self::flush`].
    pub(super) turn: Vec<(BatchId, Batch)>,
    saturation: Saturation,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct CommitState {
    queue: Mutex<PendingBatches>,
    arrived: Condvar,
    closed: Condvar,
    sync_is_due: Condvar,
    /// The last applied batch. After a failure all batches count as applied, so that no read waits
    /// forever.
    applied: AtomicU64,
    /// Applied groups, which the loop frees. The loop allocated most of their memory, and the
    /// allocating thread frees it fastest. The batches in flight bound this list.
    spent: Mutex<Vec<Vec<Batch>>>,
    has_spent: AtomicBool,
    /// Whether the loop is saturated, which means that its turns have input from many connections.
    is_saturated: AtomicBool,
}

#[derive(Default)]
struct PendingBatches {
    batches: VecDeque<(BatchId, Batch)>,
    /// The views that are filled after these batches, and before the next ones.
    pins: VecDeque<(BatchId, View)>,
    /// Set while the thread sleeps.
    awaited: Option<Awaited>,
    /// Whether enough bytes are unsynced to start a background sync.
    sync_is_due: bool,
    closing: bool,
}

/// The event for which the loop must wake the thread.
#[derive(Clone, Copy)]
enum Awaited {
    Batch,
    Vote,
}

impl Committer {
    pub(super) fn start(
        engine: Arc<dyn Engine>,
        mailbox: Arc<Mailbox>,
        observers: Observers,
        syncing: Syncing,
    ) -> std::io::Result<Self> {
        let shared = Arc::<CommitState>::default();
        let worker = Arc::new(CommitWorker {
            engine,
            mailbox,
            observers,
            syncing,
            syncs: Mutex::default(),
            has_sync_failed: AtomicBool::new(false),
            is_told: AtomicBool::new(false),
            unsynced_bytes: AtomicUsize::new(0),
            shared: Arc::clone(&shared),
        });
        let mut committer = Self {
            shared,
            turn: Vec::new(),
            saturation: Saturation::default(),
            threads: Vec::new(),
        };
        let commits = Arc::clone(&worker);
        committer.spawn("moim-commit", move || commits.run())?;
        let every = match syncing {
            Syncing::EveryGroup => return Ok(committer),
            Syncing::Interval(every) => every,
            Syncing::LeftToSystem => Duration::MAX,
        };
        committer.spawn("moim-sync", move || worker.sync_regularly(every))?;
        Ok(committer)
    }

    fn spawn(&mut self, name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
        self.threads.push(std::thread::Builder::new().name(name.into()).spawn(work)?);
        Ok(())
    }

    /// Records how many connections had input in a turn of the loop.
    pub(super) fn turned(&mut self, connections: usize) {
        let is_saturated = self.saturation.turned(connections);
        self.shared.is_saturated.store(is_saturated, Ordering::Relaxed);
    }

    /// Passes this turn's batches to the committer, and frees the applied ones.
    pub(super) fn flush(&mut self) {
        self.shared.free_spent();
        if self.turn.is_empty() {
            return;
        }
        let mut queue = self.shared.queue.lock();
        let ended = queue.awaited.take_if(|awaited| match awaited {
            Awaited::Batch => true,
            Awaited::Vote => self.turn.iter().any(|(_, batch)| has_vote(batch)),
        });
        queue.batches.extend(self.turn.drain(..));
        drop(queue);
        if ended.is_some() {
            self.shared.arrived.notify_one();
        }
    }

    /// Fills a view when `batch` is applied. That must be the last batch so far.
    pub(super) fn pin(&mut self, batch: BatchId, view: View) {
        self.flush();
        let mut queue = self.shared.queue.lock();
        queue.pins.push_back((batch, view));
        queue.awaited = None;
        drop(queue);
        self.shared.arrived.notify_one();
    }

    /// Reads see every batch up to this one.
    pub(super) fn applied(&self) -> BatchId {
        BatchId(self.shared.applied.load(Ordering::Acquire))
    }
}

impl Drop for Committer {
    fn drop(&mut self) {
        self.flush();
        self.shared.queue.lock().closing = true;
        self.shared.arrived.notify_one();
        self.shared.closed.notify_all();
        self.shared.sync_is_due.notify_one();
        for thread in self.threads.drain(..) {
            let name = thread.thread().name().unwrap_or_default().to_owned();
            if thread.join().is_err() {
                error!("the thread {name} had died");
            }
        }
    }
}

impl CommitState {
    /// Passes a committed group back to the loop, which frees its buffers.
    fn leave(&self, group: Vec<Batch>) {
        self.spent.lock().push(group);
        self.has_spent.store(true, Ordering::Release);
    }

    /// Frees applied groups on the thread that allocated them, which will reuse the memory.
    fn free_spent(&self) {
        if self.has_spent.load(Ordering::Relaxed) && self.has_spent.swap(false, Ordering::Acquire) {
            let spent = std::mem::take(&mut *self.spent.lock());
            // Do this outside the lock. The reference counts are rarely in the CPU cache, so load
            // them all first.
            let is_unique =
                |write: &&Write| matches!(write, Write::Put { value, .. } if value.is_unique());
            std::hint::black_box(spent.iter().flatten().flatten().filter(is_unique).count());
            free(spent.into_iter().flatten());
        }
    }

    /// Waits until `wait` has passed or the disk is closing. Returns whether it is closing.
    fn pause(&self, wait: Duration) -> bool {
        let mut queue = self.queue.lock();
        self.closed.wait_while_for(&mut queue, |queue| !queue.closing, wait);
        queue.closing
    }

    /// Waits until `wait` has passed, or a batch has a vote.
    fn await_vote(&self, wait: Duration) {
        if wait.is_zero() {
            return;
        }
        let mut queue = self.queue.lock();
        if !queue.batches.iter().any(|(_, batch)| has_vote(batch)) {
            queue.awaited = Some(Awaited::Vote);
            self.arrived.wait_while_for(&mut queue, |queue| queue.awaited.is_some(), wait);
            queue.awaited = None;
        }
    }

    /// Waits for `every`, or until a sync is due or the disk is closed. Returns whether it is
    /// closed.
    fn until_sync_is_due(&self, every: Duration) -> bool {
        let wait = |queue: &mut PendingBatches| !queue.closing && !queue.sync_is_due;
        let mut queue = self.queue.lock();
        self.sync_is_due.wait_while_for(&mut queue, wait, every);
        queue.sync_is_due = false;
        queue.closing
    }

    /// Waits for the next group, and returns it with the id of its last batch and whether it is full.
    /// Returns `None` if no more will come. The pins that are due before that group are taken first.
    fn next_group(&self, engine: &dyn Engine) -> Option<(BatchId, Vec<Batch>, bool)> {
        let mut queue = self.queue.lock();
        loop {
            let next = queue.batches.front().map(|it| it.0);
            if let Some((_, view)) =
                queue.pins.pop_front_if(|it| next.is_none_or(|next| next > it.0))
            {
                MutexGuard::unlocked(&mut queue, || view.fill(engine.pin()));
                continue;
            }
            if next.is_some() {
                break;
            }
            if queue.closing {
                return None;
            }
            queue.awaited = Some(Awaited::Batch);
            self.arrived.wait(&mut queue);
        }
        let (mut last, mut group, mut bytes) = (BatchId::default(), Vec::new(), 0);
        while let Some((id, batch)) = queue.batches.pop_front() {
            bytes += batch_bytes(&batch);
            let is_after_pin = queue.pins.front().is_some_and(|it| id > it.0);
            let is_full =
                group.len() == GROUP_BATCHES_MAX || bytes > GROUP_BYTES_MAX || is_after_pin;
            if is_full && !group.is_empty() {
                queue.batches.push_front((id, batch));
                break;
            }
            assert!(id > last, "batches are committed in the order of their ids");
            last = id;
            group.push(batch);
        }
        Some((last, group, !queue.batches.is_empty()))
    }
}

/// The threads' side.
struct CommitWorker {
    engine: Arc<dyn Engine>,
    mailbox: Arc<Mailbox>,
    observers: Observers,
    syncing: Syncing,
    /// Held during a sync.
    syncs: Mutex<()>,
    /// Whether a sync has failed. No further sync is attempted after that.
    has_sync_failed: AtomicBool,
    /// Whether the disk failure has been reported to the node.
    is_told: AtomicBool,
    /// The bytes written since the last sync began.
    unsynced_bytes: AtomicUsize,
    shared: Arc<CommitState>,
}

impl CommitWorker {
    /// The committer's thread.
    fn run(&self) {
        let _guard = PanicGuard(self);
        let (mut last_begun, mut pacing) = (Instant::now(), Pacing::default());
        while let Some((last, mut group, is_full)) = self.shared.next_group(&*self.engine) {
            let begun = Instant::now();
            self.observers.injected_latency.before_commit();
            let mut applied = self.apply(&mut group);
            if let Err(StorageError::Full(why)) = &applied {
                warn!(why, "the disk is full; writes are waiting for free space");
                self.observers.room.set_stuck(true);
                applied = self.insist(&mut group);
                // Clear the flag after a failure too. Otherwise reads would bypass the barrier forever.
                self.observers.room.set_stuck(false);
            }
            match applied {
                Ok(()) => {
                    let took = begun.elapsed();
                    self.observers.stats.committed(group.len(), took);
                    let since_last = begun - std::mem::replace(&mut last_begun, begun);
                    let is_saturated = self.shared.is_saturated.load(Ordering::Relaxed);
                    // The delay lets more writes join the next group. Without a sync, small groups are cheap and need
                    // no delay.
                    let wait = if self.syncing == Syncing::EveryGroup && !is_full {
                        let batches: Vec<_> = group.iter().collect();
                        pacing.wait_after(&batches, took, since_last, is_saturated)
                    } else {
                        Duration::ZERO
                    };
                    self.shared.applied.fetch_max(last.0, Ordering::Release);
                    self.shared.leave(group);
                    self.mailbox.push(Input::Durable(last));
                    self.shared.await_vote(wait);
                }
                Err(StorageError::Full(why)) => {
                    return warn!(
                        why,
                        "stopping with unacknowledged writes that did not fit on the disk"
                    );
                }
                Err(error) => return self.fail(&error),
            }
        }
        // A clean shutdown loses no writes.
        self.sync_the_rest();
    }

    fn apply(&self, group: &mut [Batch]) -> Result<(), StorageError> {
        if self.syncing == Syncing::EveryGroup {
            return self.engine.exchange(group, Durability::Synced);
        }
        if group.iter().flatten().any(is_vital) {
            return self.alone(|engine| engine.exchange(group, Durability::Synced));
        }
        self.check_syncs()?;
        // After the commit, the group holds the values that it replaced.
        let bytes: usize = group.iter().map(batch_bytes).sum();
        self.engine.exchange(group, Durability::Written)?;
        self.wrote(bytes);
        Ok(())
    }

    /// Counts bytes that were passed to the operating system without a sync.
    fn wrote(&self, bytes: usize) {
        let before = self.unsynced_bytes.fetch_add(bytes, Ordering::AcqRel);
        if (before..before + bytes).contains(&UNSYNCED_BYTES) {
            self.shared.queue.lock().sync_is_due = true;
            self.shared.sync_is_due.notify_one();
        }
    }

    /// Runs one syncing operation at a time. After a failure, it runs no further ones.
    fn alone(
        &self,
        sync: impl FnOnce(&dyn Engine) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let _alone = self.syncs.lock();
        self.check_syncs()?;
        let synced = sync(&*self.engine);
        // A full disk does not count as a failed sync, because the whole group is retried.
        if synced.as_ref().is_err_and(|error| !matches!(error, StorageError::Full(_))) {
            self.has_sync_failed.store(true, Ordering::Release);
        }
        synced
    }

    fn check_syncs(&self) -> Result<(), StorageError> {
        if self.has_sync_failed.load(Ordering::Acquire) {
            return Err(StorageError::Io("an earlier sync failed".to_owned()));
        }
        Ok(())
    }

    /// Retries a group that did not fit, until it fits, another error occurs, or the disk is
    /// closed.
    fn insist(&self, group: &mut [Batch]) -> Result<(), StorageError> {
        let begun = Instant::now();
        let mut wait = RETRY_FIRST;
        loop {
            let closing = self.shared.pause(wait);
            self.observers.stats.retried();
            match self.apply(group) {
                Err(StorageError::Full(_)) if !closing => wait = (2 * wait).min(RETRY_MAX),
                Ok(()) => {
                    info!(
                        seconds = begun.elapsed().as_secs(),
                        "the disk has free space again; resuming writes"
                    );
                    return Ok(());
                }
                outcome => return outcome,
            }
        }
    }

    /// Runs the thread that syncs in the background.
    fn sync_regularly(&self, every: Duration) {
        let _guard = PanicGuard(self);
        while !self.shared.until_sync_is_due(every) && self.sync_the_rest() {}
    }

    /// Syncs all unsynced writes. Returns whether that succeeded.
    fn sync_the_rest(&self) -> bool {
        if self.unsynced_bytes.swap(0, Ordering::AcqRel) == 0 {
            return true;
        }
        let begun = Instant::now();
        match self.alone(|engine| engine.sync().map_err(finally)) {
            Ok(()) => self.observers.stats.synced(begun.elapsed()),
            Err(error) => {
                self.fail(&error);
                return false;
            }
        }
        true
    }

    fn fail(&self, error: &StorageError) {
        // If the other thread failed first, this error is only a consequence.
        if !self.is_told.load(Ordering::Acquire) {
            self.observers.faults.write(error);
        }
        self.stop(&error.to_string());
    }

    /// Nothing after a failed sync may count as durable (INV-2), so nothing after it is tried.
    fn stop(&self, why: &str) {
        if self.is_told.swap(true, Ordering::AcqRel) {
            return;
        }
        self.shared.applied.store(u64::MAX, Ordering::Release);
        self.mailbox.push(Input::DiskFailed(why.to_owned()));
        error!(why, "the disk failed; this node has stopped writing");
    }
}

/// A group that finds the disk full can be retried, but a sync cannot.
fn finally(error: StorageError) -> StorageError {
    match error {
        StorageError::Full(what) => {
            StorageError::Io(format!("not enough disk space to sync: {what}"))
        }
        error => error,
    }
}

/// Stops the node if the thread that holds this guard panics.
struct PanicGuard<'worker>(&'worker CommitWorker);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.stop("the storage engine panicked");
        }
    }
}
