//! Finds the faults of a disk that return no error: calls that hang, and files that vanish or are replaced.
//!
//! A node whose disk hangs closes its peer links, so the cluster treats it as down until the disk answers. A node
//! halts if its files are gone, or if a test write has hung for `node.disk_timeout_ms`.
//!
//! | file | contents |
//! |---|---|
//! | `calls` | the running calls and their ages |
//! | `engine` | the wrapper that registers the engine's calls |
//! | `files` | the test write, and the check that the engine's files are in place |
//! | `exit` | ending a process whose shutdown waits for the disk |

mod calls;
mod engine;
mod exit;
mod files;

use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::sleep;
use std::time::Duration;

use moim_protocol::Input;
use moim_runtime::config::{EngineKind, NodeConfig};
use moim_runtime::disk::Faults;
use moim_runtime::handle::NodeHandle;
use moim_runtime::links::Links;
use moim_runtime::metrics::Metric;
use moim_storage::{Engine, EngineStats, StorageError};
use parking_lot::Mutex;
use tracing::{error, info};

use self::calls::{Call, Calls, TICK};
use self::engine::WatchedEngine;
pub use self::exit::limit_shutdown;
pub(super) use self::exit::limit_shutdown_after_signal;
use self::files::{EngineFiles, TableCount};
use super::directory::Directory;
use super::error::ServerError;

/// A call hangs after this time, or after `node.request_timeout_ms` if that is longer.
const HANG_MIN: Duration = Duration::from_secs(5);

/// While test writes succeed, a call may take this many times longer. A busy disk needs long for a large sync.
const BUSY_FACTOR: u32 = 12;

/// The interval between checks of the files. An idle disk also gets a test write that often.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The engine adds and removes files all the time, so a file must be missing in this many checks in a row.
const MISSES_MIN: u32 = 3;

/// The state of one engine's disk.
#[derive(Debug, Default)]
pub(super) struct DiskWatch {
    calls: Calls,
    /// The engine's latest statistics, and the number of times that they were read.
    stats: Mutex<(EngineStats, u64)>,
    /// Whether a write has ended since the last probe.
    has_written: AtomicBool,
    /// The time since the last test write has ended.
    since_test_write: Mutex<Duration>,
    /// Whether the data directory's path may lead elsewhere.
    has_lost_files: AtomicBool,
    /// Describes the call that hangs.
    hang: Mutex<Option<String>>,
    /// The reason why the node must halt.
    failure: OnceLock<String>,
    /// A loss of files that needs a salvage.
    damage: Mutex<Option<String>>,
}

/// Wraps an engine, and starts two threads that watch its disk until the engine is closed.
pub(super) fn start(
    inner: Arc<dyn Engine>,
    node: &NodeConfig,
    directory: &Directory,
) -> Result<(Arc<dyn Engine>, Arc<DiskWatch>), ServerError> {
    let watch = Arc::<DiskWatch>::default();
    if node.engine == EngineKind::Memory {
        return Ok((inner, watch));
    }
    let files = Arc::new(EngineFiles::open(directory)?);
    let hang_after = HANG_MIN.max(Duration::from_millis(node.options.request_timeout_ms.into()));
    let halt_after = Duration::from_millis(node.disk_timeout_ms.into());
    let (shared, open) = (Arc::clone(&watch), Arc::downgrade(&files));
    spawn("moim-disk-watch", move || {
        while open.strong_count() > 0 {
            sleep(TICK);
            shared.tick(hang_after, halt_after);
        }
        shared.set_hang(None);
    })?;
    let (shared, open) = (Arc::clone(&watch), Arc::downgrade(&files));
    spawn("moim-disk-probe", move || shared.probe(&open))?;
    Ok((Arc::new(WatchedEngine { inner, watch: Arc::clone(&watch), files }), watch))
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), ServerError> {
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(work);
    thread.map(drop).map_err(|error| ServerError::System { what: "start a thread", error })
}

impl DiskWatch {
    /// The oldest call that waits for the disk. A write may wait for a compaction or for free space instead.
    fn oldest(&self) -> Option<(Call, Duration)> {
        let is_throttled = self.stats.lock().0.writes_stopped > 0;
        self.calls.oldest(|call| call != Call::Stats && !(call == Call::Write && is_throttled))
    }

    fn tick(&self, hang_after: Duration, halt_after: Duration) {
        self.calls.tick();
        *self.since_test_write.lock() += TICK;
        let answers =
            *self.since_test_write.lock() < hang_after && self.calls.age(Call::Read) < hang_after;
        let limit = if answers { hang_after * BUSY_FACTOR } else { hang_after };
        let hung = self.oldest().filter(|(_, age)| *age >= limit);
        let hang = hung.map(|(call, age)| {
            format!("the disk hangs: {} has waited for {} s", call.name(), age.as_secs())
        });
        if let Some(hang) = &hang
            && !halt_after.is_zero()
            && self.calls.age(Call::Probe) >= halt_after
        {
            self.failure.get_or_init(|| hang.clone());
        }
        self.set_hang(hang);
    }

    /// Halts the node because its files are gone.
    fn fail(&self, why: String) {
        self.has_lost_files.store(true, Ordering::Relaxed);
        self.failure.get_or_init(|| why);
    }

    pub(super) fn has_lost_files(&self) -> bool {
        self.has_lost_files.load(Ordering::Relaxed)
    }

    fn set_hang(&self, hang: Option<String>) {
        let was_hanging = std::mem::replace(&mut *self.hang.lock(), hang.clone()).is_some();
        match hang {
            Some(hang) if !was_hanging => {
                exit::HANGING_DISKS.fetch_add(1, Ordering::Relaxed);
                error!("{hang}; this node is not ready until the disk answers");
            }
            None if was_hanging => {
                exit::HANGING_DISKS.fetch_sub(1, Ordering::Relaxed);
                info!("the disk answers again");
            }
            _ => {}
        }
    }

    fn probe(&self, files: &Weak<EngineFiles>) {
        let mut misses = 0;
        let mut checked_version = 0;
        let mut count = TableCount::default();
        loop {
            sleep(PROBE_INTERVAL);
            let Some(files) = files.upgrade() else { return };
            let _call = self.calls.begin(Call::Probe);
            if let Err(why) = files.check() {
                return self.fail(why);
            }
            let is_slow = self.oldest().is_some_and(|(_, age)| age > TICK);
            if !self.has_written.swap(false, Ordering::Relaxed) || is_slow {
                files.test_write();
                *self.since_test_write.lock() = Duration::ZERO;
            }
            let (stats, version) = *self.stats.lock();
            if std::mem::replace(&mut checked_version, version) != version {
                let (log, tables) =
                    (files.missing_log(&stats), files.missing_tables(&stats, &mut count));
                misses = if log.is_some() || tables.is_some() { misses + 1 } else { 0 };
                match log {
                    Some(why) if misses >= MISSES_MIN => return self.fail(why),
                    None if misses == MISSES_MIN => *self.damage.lock() = tables,
                    _ => {}
                }
            }
        }
    }

    /// Passes the findings to the node. Ends with the runtime.
    pub(super) async fn report(
        self: Arc<Self>,
        handle: NodeHandle,
        links: Rc<Links>,
        faults: Arc<Faults>,
    ) {
        loop {
            tokio::time::sleep(TICK).await;
            if let Some(why) = self.failure.get() {
                return handle.input(Input::DiskFailed(why.clone()));
            }
            let damage = self.damage.lock().take();
            if let Some(what) = damage {
                faults.damaged(&StorageError::Corruption(what), false);
            }
            let hang = self.hang.lock().clone();
            links.suspend(hang.as_deref());
            handle.shared().disk_hang.replace(hang);
        }
    }

    pub(super) fn metric(&self) -> Metric {
        Metric::gauge(
            "moim_disk_wait_seconds",
            "Age of the oldest read, write or sync that the disk has not finished.",
            self.oldest().map_or(0.0, |(_, age)| age.as_secs_f64()),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_throttled_write_is_no_hang_and_only_a_test_write_halts_the_node() {
        let watch = DiskWatch::default();
        let tick = || {
            watch.tick(TICK, TICK);
            (watch.hang.lock().is_some(), watch.failure.get().is_some())
        };
        watch.stats.lock().0.writes_stopped = 1;
        let _write = watch.calls.begin(Call::Write);
        assert_eq!(tick(), (false, false));
        for call in [Call::Read, Call::Sync] {
            let running = watch.calls.begin(call);
            assert_eq!(tick(), (true, false));
            drop(running);
            assert_eq!(tick(), (false, false));
        }
        let _probe = watch.calls.begin(Call::Probe);
        assert_eq!(tick(), (true, true));
        assert!(!watch.has_lost_files(), "the next start must learn of unsynced writes");
    }

    #[test]
    fn a_long_sync_gets_more_time_while_test_writes_succeed() {
        let watch = DiskWatch::default();
        let _sync = watch.calls.begin(Call::Sync);
        for ticks in 1..=2 * BUSY_FACTOR {
            *watch.since_test_write.lock() = Duration::ZERO;
            watch.tick(2 * TICK, Duration::ZERO);
            assert_eq!(watch.hang.lock().is_some(), ticks == 2 * BUSY_FACTOR);
        }
    }
}
