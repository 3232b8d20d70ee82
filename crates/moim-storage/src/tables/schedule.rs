//! Drives compactions, either on a background thread or one step at a time when the caller asks.
//!
//! The thread pauses between steps as the caller's [`CompactionThrottle`] directs, unless writers
//! would soon have to wait for it (`pacing`). A step that fails because the disk is full is retried.
//! Any other error stops all compactions and writes, and is returned to later writers.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::compact::Compaction;
use super::pacing::{Backlog, Pacer};
use super::store::Store;
use crate::files::Files;
use crate::lsm::Run;
use crate::{CompactionThrottle, Family, StorageError};

/// A flush waits when level 0 has this many runs, because a read may have to check each run. The
/// pacing of writers prevents that, unless compactions fail or hang.
pub(super) const RUNS_MAX: usize = 14;

/// With this many runs, level 0 is compacted first and without pauses.
pub(super) const RUNS_URGENT: usize = 8;

/// The delay before retrying a compaction on a full disk.
const AGAIN_AFTER: Duration = Duration::from_secs(2);

/// The interval at which an idle compactor checks whether enough data has expired. It reads nothing.
const IDLE_CHECK: Duration = Duration::from_millis(500);

/// The resolution with which write stalls are measured.
const TICK: Duration = Duration::from_millis(1);

/// The longest time for which the pacing delays one write, in ticks.
const PACE_TICKS_MAX: u32 = 500;

/// The state of compaction scheduling.
pub(super) struct Schedule<F: Files> {
    /// Locked for the duration of a step.
    current: Mutex<Option<Compaction<F>>>,
    state: Mutex<ScheduleState>,
    /// Notified on new work, on progress and on shutdown.
    turned: Condvar,
    /// Notified when paced writers may continue.
    paid: Condvar,
    throttle: OnceLock<CompactionThrottle>,
}

#[derive(Debug, Default)]
struct ScheduleState {
    has_thread: bool,
    is_closing: bool,
    /// Whether there may be new work.
    is_wanted: bool,
    /// The number of callers that are running a full compaction. The thread pauses for them.
    takers: u32,
    /// The error if the last step found the disk full, and the number of such steps.
    full: Option<StorageError>,
    fulls: u64,
    pacer: Pacer,
}

impl<F: Files> Schedule<F> {
    pub(super) fn new(run_bytes: u64) -> Self {
        let state = ScheduleState { pacer: Pacer::new(run_bytes), ..ScheduleState::default() };
        Self {
            current: Mutex::new(None),
            state: Mutex::new(state),
            turned: Condvar::new(),
            paid: Condvar::new(),
            throttle: OnceLock::new(),
        }
    }

    /// Records the backlog of a new version.
    pub(super) fn note_backlog(&self, backlog: Backlog) {
        self.with_pacer(|pacer| pacer.note_backlog(backlog));
    }

    /// Uses the pacer, and wakes the writers that need not wait any longer.
    pub(super) fn with_pacer<O>(&self, change: impl FnOnce(&mut Pacer) -> O) -> O {
        let mut state = self.state.lock();
        let outcome = change(&mut state.pacer);
        if !state.pacer.must_wait() {
            self.paid.notify_all();
        }
        outcome
    }

    /// Only the first call has an effect.
    pub(super) fn set_throttle(&self, throttle: CompactionThrottle) {
        drop(self.throttle.set(throttle));
    }

    /// Signals that there may be new work.
    pub(super) fn want(&self) {
        self.state.lock().is_wanted = true;
        self.turned.notify_all();
    }
}

/// The compaction thread. Dropping this joins it.
pub(super) struct Compactor {
    thread: Option<JoinHandle<()>>,
    close: Box<dyn Fn() + Send + Sync>,
}

impl Drop for Compactor {
    fn drop(&mut self) {
        (self.close)();
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, the tables are still consistent.
            drop(thread.join());
        }
    }
}

impl Compactor {
    pub(super) fn start<F: Files + 'static>(store: &Arc<Store<F>>) -> Result<Self, StorageError> {
        let (own, closing) = (Arc::clone(store), Arc::clone(store));
        store.schedule.state.lock().has_thread = true;
        let close = move || {
            closing.schedule.state.lock().is_closing = true;
            closing.schedule.turned.notify_all();
        };
        let thread = std::thread::Builder::new().name("moim-compact".to_owned());
        match thread.spawn(move || {
            let _guard = PanicGuard(&own);
            own.compact_for_ever();
        }) {
            Ok(thread) => Ok(Self { thread: Some(thread), close: Box::new(close) }),
            Err(error) => Err(StorageError::Io(format!("start a thread: {error}"))),
        }
    }
}

/// Reports a panic of the compactor, so that writers do not wait for ever.
struct PanicGuard<'a, F: Files>(&'a Store<F>);

impl<F: Files> Drop for PanicGuard<'_, F> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.changing().fail(StorageError::Io("the compactor has died".to_owned()));
            self.0.schedule.with_pacer(Pacer::note_standstill);
            self.0.schedule.turned.notify_all();
        }
    }
}

impl<F: Files> Store<F> {
    /// Continues the current compaction, or starts the most urgent one. Returns the bytes processed, or `None` if there
    /// is nothing to do.
    pub(super) fn step(&self) -> Result<Option<u64>, StorageError> {
        let sampled_bytes = self.sample_next();
        let mut current = self.schedule.current.lock();
        if current.is_none() {
            *current = self.note_step(self.begin())?;
        }
        Ok(self
            .step_with(&mut current)?
            .into_iter()
            .chain(sampled_bytes)
            .reduce(u64::saturating_add))
    }

    fn step_with(&self, current: &mut Option<Compaction<F>>) -> Result<Option<u64>, StorageError> {
        let Some(compaction) = current else {
            self.schedule.with_pacer(Pacer::note_standstill);
            return Ok(None);
        };
        let before = compaction.done_bytes();
        self.schedule.with_pacer(|pacer| pacer.note_progress(0, compaction.work()));
        let step = self.advance(compaction);
        let bytes = compaction.done_bytes() - before;
        self.schedule.with_pacer(|pacer| pacer.note_progress(bytes, compaction.work()));
        let step = self.note_step(step);
        if !step.as_ref().is_ok_and(|step| !step.is_done) {
            self.abandon(current.take());
        }
        step.map(|step| Some(step.bytes))
    }

    /// Records a step's error for writers.
    fn note_step<O>(&self, outcome: Result<O, StorageError>) -> Result<O, StorageError> {
        match &outcome {
            Ok(_) => self.schedule.state.lock().full = None,
            Err(error) => {
                self.schedule.with_pacer(Pacer::note_standstill);
                self.counters.compaction_failures.fetch_add(1, Ordering::Relaxed);
                if matches!(error, StorageError::Full(_)) {
                    let mut state = self.schedule.state.lock();
                    state.full = Some(error.clone());
                    state.fulls += 1;
                } else {
                    self.changing().fail(error.clone());
                }
            }
        }
        self.schedule.turned.notify_all();
        outcome
    }

    /// Compacts all tables, which applies the rule to every entry.
    pub(super) fn compact_all(&self) -> Result<(), StorageError> {
        self.schedule.state.lock().takers += 1;
        let outcome = self.compact_each();
        self.schedule.state.lock().takers -= 1;
        self.schedule.turned.notify_all();
        outcome
    }

    fn compact_each(&self) -> Result<(), StorageError> {
        let mut current = self.schedule.current.lock();
        for family in Family::ALL {
            self.abandon(current.take());
            *current = self.note_step(self.begin_all(family))?;
            while let Some(bytes) = self.step_with(&mut current)? {
                self.pause_after(bytes);
            }
        }
        Ok(())
    }

    /// The most runs that a family has in level 0, without its extra runs.
    fn runs(&self) -> usize {
        let version = self.version();
        let runs = |family: Family| {
            version.of(family).runs().count().saturating_sub(self.extra_runs(family))
        };
        Family::ALL.into_iter().map(runs).max().unwrap_or(0)
    }

    /// Pauses after a step for as long as the throttle says.
    fn pause_after(&self, bytes: u64) {
        let Some(throttle) = self.schedule.throttle.get() else { return };
        let pause = throttle(bytes);
        let mut state = self.schedule.state.lock();
        if !pause.is_zero() && !state.pacer.is_urgent() && !state.is_closing {
            self.schedule.turned.wait_for(&mut state, pause);
        }
    }

    /// The compactor's main loop.
    fn compact_for_ever(&self) {
        loop {
            // Permanent failures are reported to writers.
            let is_stuck = self.changing().check().is_err();
            let mut state = self.schedule.state.lock();
            if state.is_closing {
                break;
            }
            if is_stuck {
                state.pacer.note_standstill();
            }
            if state.takers > 0 || is_stuck {
                self.schedule.turned.wait_for(&mut state, AGAIN_AFTER);
                continue;
            }
            drop(state);
            match self.step() {
                Ok(Some(bytes)) => self.pause_after(bytes),
                Ok(None) => self.idle(),
                Err(_) => {
                    let mut state = self.schedule.state.lock();
                    self.schedule.turned.wait_for(&mut state, AGAIN_AFTER);
                }
            }
        }
        self.abandon(self.schedule.current.lock().take());
    }

    /// Waits for work.
    fn idle(&self) {
        self.sweep();
        let mut state = self.schedule.state.lock();
        if std::mem::take(&mut state.is_wanted) || state.is_closing {
            return;
        }
        self.schedule.turned.wait_for(&mut state, IDLE_CHECK);
    }

    /// Charges a writer for the growth of the memory table, and delays it while it owes too much.
    /// Without a thread, the caller decides when compactions advance, so nothing is delayed.
    pub(super) fn pace(&self, grown_bytes: u64) {
        let mut state = self.schedule.state.lock();
        state.pacer.charge(grown_bytes);
        if !state.has_thread || !state.pacer.must_wait() {
            return;
        }
        // End the compactor's pause.
        self.schedule.turned.notify_all();
        for _ in 0..PACE_TICKS_MAX {
            if self.schedule.paid.wait_for(&mut state, TICK).timed_out() {
                self.count_tick();
            }
            if !state.pacer.must_wait() {
                break;
            }
        }
    }

    fn count_tick(&self) {
        let micros = u64::try_from(TICK.as_micros()).unwrap_or(u64::MAX);
        self.counters.stall_micros.fetch_add(micros, Ordering::Relaxed);
    }

    /// Waits until level 0 may take another run.
    pub(super) fn await_room(&self, run: &Run<'_>) -> Result<(), StorageError> {
        self.changing().check()?;
        if self.runs() < RUNS_MAX {
            return Ok(());
        }
        self.counters.stalled.fetch_add(1, Ordering::Relaxed);
        let outcome = self.await_compactions(run);
        self.counters.stalled.fetch_sub(1, Ordering::Relaxed);
        outcome
    }

    fn await_compactions(&self, run: &Run<'_>) -> Result<(), StorageError> {
        let fulls = self.schedule.state.lock().fulls;
        while self.runs() >= RUNS_MAX {
            if run.is_given_up() {
                return Err(StorageError::Full("flush: compactions lag behind".to_owned()));
            }
            self.changing().check()?;
            let mut state = self.schedule.state.lock();
            if let Some(full) = state.full.clone().filter(|_| state.fulls > fulls) {
                return Err(full);
            }
            if !state.has_thread {
                drop(state);
                self.step()?;
                continue;
            }
            let is_over = self.schedule.turned.wait_for(&mut state, TICK).timed_out();
            drop(state);
            if is_over {
                self.count_tick();
            }
        }
        Ok(())
    }
}
