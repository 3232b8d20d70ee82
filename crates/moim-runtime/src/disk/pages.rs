//! Reads the pages of collections for the node, during its turns.
//!
//! A page that the engine or the operating system has in memory is returned at once. A fast disk is read directly too,
//! because running a command again would cost more. Those reads may take half of the time, in short bursts. Any other page
//! is read by another thread, and the node runs its work again later.
//!
//! The deferred reads of one command run one after the other. Some reads are never deferred, and
//! wait for the disk within a turn: opening a collection, making a step's write, a short merge,
//! supplying a transfer, deleting garbage, and copying up to 16 MiB for a client.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use moim_core::maps::SlabMap;
use moim_core::object::paged::{Background, Miss, PageSource};
use moim_storage::{Cached, Engine, Family};
use parking_lot::Mutex;

use super::background::JobQueue;
use super::{Disk, Faults, InjectedLatency};

/// After a read that took longer, the disk counts as slow until a read is faster.
const FAST_READ: Duration = Duration::from_millis(2);

/// The longest burst of direct reads.
const BURST: Duration = Duration::from_millis(10);

/// The most reads that other threads run at once.
const DEFERRED_READS_MAX: usize = 16;

/// How long the result of such a read waits for the node.
const KEPT_FOR: Duration = Duration::from_secs(1);

type PageRead = Result<Option<Bytes>, Miss>;

#[derive(Clone, Debug)]
struct DiskPages {
    /// A collection that outlives its node must not keep the engine open.
    engine: Weak<dyn Engine>,
    faults: Arc<Faults>,
    injected_latency: Arc<InjectedLatency>,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    is_slow: bool,
    /// Each direct read moves this time on by twice its duration.
    busy_until: Instant,
    /// The deferred reads. One that has ended has its result and its time.
    deferred: SlabMap<Bytes, Option<(PageRead, Instant)>>,
}

impl Disk {
    /// Returns the source from which the node reads pages.
    pub fn pages(&self) -> Arc<dyn PageSource> {
        let state = State { is_slow: false, busy_until: Instant::now(), deferred: SlabMap::new() };
        Arc::new(DiskPages {
            engine: Arc::downgrade(&self.engine),
            faults: self.faults(),
            injected_latency: self.injected_latency(),
            state: Arc::new(Mutex::new(state)),
        })
    }
}

impl DiskPages {
    fn read_from_disk(&self, key: &Bytes) -> PageRead {
        let began = Instant::now();
        self.injected_latency.before_read();
        let read = self.engine.upgrade().ok_or(Miss::Unreadable)?.get(Family::Data, key);
        self.state.lock().is_slow = began.elapsed() > FAST_READ;
        read.inspect_err(|error| self.faults.read(error)).or(Err(Miss::Unreadable))
    }

    /// Returns the result of a deferred read, or defers one. Returns `None` if the caller should read the page itself.
    fn defer(&self, key: &Bytes, now: Instant) -> Option<PageRead> {
        let mut state = self.state.lock();
        state
            .deferred
            .retain(|_, read| read.as_ref().is_none_or(|(_, ended)| now < *ended + KEPT_FOR));
        match state.deferred.get(key) {
            Some(Some(_)) => return state.deferred.remove(key).flatten().map(|(read, _)| read),
            None if !state.is_slow && state.busy_until < now + BURST => return None,
            None if state.deferred.values().filter(|read| read.is_none()).count()
                < DEFERRED_READS_MAX =>
            {
                let (runtime, pages, key) =
                    (tokio::runtime::Handle::try_current().ok()?, self.clone(), key.clone());
                state.deferred.insert(key.clone(), None);
                drop(state);
                runtime.spawn_blocking(move || {
                    let read = pages.read_from_disk(&key);
                    pages.state.lock().deferred.insert(key, Some((read, Instant::now())));
                });
            }
            Some(None) | None => {}
        }
        Some(Err(Miss::Later))
    }
}

impl PageSource for DiskPages {
    fn background(&self) -> Option<Arc<dyn Background>> {
        Some(Arc::new(JobQueue::default()))
    }

    fn read(&self, key: &Bytes, may_defer: bool) -> PageRead {
        if let Ok(Cached::Known(row)) =
            self.engine.upgrade().ok_or(Miss::Unreadable)?.get_cached(Family::Data, key)
        {
            return Ok(row);
        }
        if !may_defer {
            return self.read_from_disk(key);
        }
        let now = Instant::now();
        self.defer(key, now).unwrap_or_else(|| {
            let read = self.read_from_disk(key);
            let mut state = self.state.lock();
            state.busy_until = state.busy_until.max(now) + 2 * now.elapsed();
            read
        })
    }
}
