//! Drives compactions, either on a background thread or one step at a time when the caller asks.
//!
//! The thread pauses between steps as the caller's [`CompactionThrottle`] directs, unless so many runs have piled up
//! that writers would soon stall. A step that fails because the disk is full is retried. Any other error stops all
//! compactions and writes, and is returned to later writers.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::compact::Compaction;
use super::stale::Patrol;
use super::store::Store;
use crate::files::Files;
use crate::lsm::Run;
use crate::{CompactionThrottle, Family, StorageError};

/// Runs in level 0 at which writers wait: each of them may be asked for every key.
pub(super) const RUNS_MAX: usize = 14;

/// Runs in level 0 from which on compactions do not rest, and nothing else is compacted before them.
pub(super) const RUNS_URGENT: usize = 8;

/// Between two tries of a compaction that had no room.
const AGAIN_AFTER: Duration = Duration::from_secs(2);

/// Between two looks at a table for what has expired, while there is nothing else to do.
const PATROL_EVERY: Duration = Duration::from_millis(500);

/// The same while there is, in bytes that are gone through: it costs a part in thirty, and all of 500 tables are looked at within
/// a minute or two.
const PATROL_BYTES: u64 = 8 << 20;

/// What the waiting of writers is counted in.
const TICK: Duration = Duration::from_millis(1);

/// Who compacts, and how that fares.
pub(super) struct Schedule<F: Files> {
    /// Held through a step.
    current: Mutex<Option<Compaction<F>>>,
    state: Mutex<ScheduleState>,
    /// There is something to compact, less than before, or an end.
    turned: Condvar,
    throttle: OnceLock<CompactionThrottle>,
}

impl<F: Files> Default for Schedule<F> {
    fn default() -> Self {
        Self {
            current: Mutex::new(None),
            state: Mutex::default(),
            turned: Condvar::new(),
            throttle: OnceLock::new(),
        }
    }
}

#[derive(Debug, Default)]
struct ScheduleState {
    has_thread: bool,
    is_closing: bool,
    /// There is something new to compact, perhaps.
    is_wanted: bool,
    /// How many have everything compacted now: the thread keeps out of their way.
    takers: u32,
    /// Why the last step had no room, and how many had none.
    full: Option<StorageError>,
    fulls: u64,
}

impl<F: Files> Schedule<F> {
    /// The first throttle stays.
    pub(super) fn set_throttle(&self, throttle: CompactionThrottle) {
        drop(self.throttle.set(throttle));
    }

    /// There is something new to compact, perhaps.
    pub(super) fn want(&self) {
        self.state.lock().is_wanted = true;
        self.turned.notify_all();
    }
}

/// The thread that compacts. Dropping it waits for its end.
pub(super) struct Compactor {
    thread: Option<JoinHandle<()>>,
    close: Box<dyn Fn() + Send + Sync>,
}

impl Drop for Compactor {
    fn drop(&mut self) {
        (self.close)();
        if let Some(thread) = self.thread.take() {
            // If it died, the tables are as they were between two steps.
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

/// A compactor that dies would leave writers waiting for ever.
struct PanicGuard<'a, F: Files>(&'a Store<F>);

impl<F: Files> Drop for PanicGuard<'_, F> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.changing().fail(StorageError::Io("the compactor has died".to_owned()));
            self.0.schedule.turned.notify_all();
        }
    }
}

impl<F: Files> Store<F> {
    /// Goes on with what is being compacted, or begins what is most needed. Answers how many bytes it went through; `None` if
    /// there is nothing to do.
    pub(super) fn step(&self) -> Result<Option<u64>, StorageError> {
        let mut current = self.schedule.current.lock();
        if current.is_none() {
            *current = self.note_step(self.begin())?;
        }
        self.step_with(&mut current)
    }

    fn step_with(&self, current: &mut Option<Compaction<F>>) -> Result<Option<u64>, StorageError> {
        let Some(compaction) = current else { return Ok(None) };
        let step = self.note_step(self.advance(compaction));
        if !step.as_ref().is_ok_and(|step| !step.is_done) {
            self.abandon(current.take());
        }
        step.map(|step| Some(step.bytes))
    }

    /// Remembers what went wrong for those who write.
    fn note_step<O>(&self, outcome: Result<O, StorageError>) -> Result<O, StorageError> {
        match &outcome {
            Ok(_) => self.schedule.state.lock().full = None,
            Err(error) => {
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

    /// Compacts everything, and shows all entries to the rule.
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

    /// The most runs that a family has in level 0.
    fn runs(&self) -> usize {
        let version = self.version();
        Family::ALL.iter().map(|family| version.of(*family).runs().count()).max().unwrap_or(0)
    }

    /// Leaves disk and processor to others after a step, as long as the owner says.
    fn pause_after(&self, bytes: u64) {
        let Some(throttle) = self.schedule.throttle.get() else { return };
        let pause = throttle(bytes);
        if !pause.is_zero() && self.runs() < RUNS_URGENT {
            let mut state = self.schedule.state.lock();
            if !state.is_closing {
                self.schedule.turned.wait_for(&mut state, pause);
            }
        }
    }

    /// The compactor's life.
    fn compact_for_ever(&self) {
        let (mut patrol, mut since_patrol) = (Patrol::default(), 0);
        loop {
            // What cannot be mended by waiting is told to whoever writes.
            let is_stuck = self.changing().check().is_err();
            let mut state = self.schedule.state.lock();
            if state.is_closing {
                break;
            }
            if state.takers > 0 || is_stuck {
                self.schedule.turned.wait_for(&mut state, AGAIN_AFTER);
                continue;
            }
            drop(state);
            match self.step() {
                Ok(Some(bytes)) => {
                    since_patrol += bytes;
                    if since_patrol >= PATROL_BYTES {
                        since_patrol = 0;
                        self.patrol(&mut patrol);
                    }
                    self.pause_after(bytes);
                }
                Ok(None) => self.idle(&mut patrol),
                Err(_) => {
                    let mut state = self.schedule.state.lock();
                    self.schedule.turned.wait_for(&mut state, AGAIN_AFTER);
                }
            }
        }
        self.abandon(self.schedule.current.lock().take());
    }

    /// Waits for something to do, and looks for it.
    fn idle(&self, patrol: &mut Patrol) {
        self.sweep();
        let mut state = self.schedule.state.lock();
        if std::mem::take(&mut state.is_wanted) || state.is_closing {
            return;
        }
        let is_due = patrol.is_finding()
            || self.schedule.turned.wait_for(&mut state, PATROL_EVERY).timed_out();
        drop(state);
        if is_due {
            self.patrol(patrol);
        }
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
                let micros = u64::try_from(TICK.as_micros()).unwrap_or(u64::MAX);
                self.counters.stall_micros.fetch_add(micros, Ordering::Relaxed);
            }
        }
        Ok(())
    }
}
