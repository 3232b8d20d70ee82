//! Collects the keys that change in the source, with one thread for each master.
//!
//! The threads never wait for the cluster. A master closes the connection of a replica or subscriber that falls
//! behind, so the keys that have not been copied yet go to disk instead.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;

use super::connection::Connection;
use super::source::Source;
use super::{Access, Databases, notifications, replication};
use crate::import::Import;
use crate::import::entry::id;
use crate::import::sorter::Sorter;
use crate::{Error, Interrupt, Progress, Result};

const START_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The changes that have not been copied yet.
pub(super) struct Changes {
    /// The ids of the keys.
    pub(super) keys: Sorter,
    /// Whether keys have changed that the source did not name, as by `FLUSHDB`.
    pub(super) needs_comparison: bool,
    pub(super) needs_libraries: bool,
    /// Whether there was a change that expiry cannot have caused.
    pub(super) has_writes: bool,
}

/// The state that the threads share.
pub(super) struct Shared {
    access: Access,
    databases: Databases,
    directory: PathBuf,
    pub(super) progress: Progress,
    /// Ends the threads.
    pub(super) stop: Interrupt,
    changes: Mutex<Changes>,
    failure: OnceLock<Error>,
}

/// The changes of one master.
pub(super) struct Feed {
    pub(super) master: String,
    /// It is set once no later change can be missed.
    is_replica: OnceLock<bool>,
    /// The offset in the replication stream up to which the changes have been collected.
    received: AtomicU64,
    /// The offset up to which they have been copied.
    copied: AtomicU64,
}

/// The feeds of all masters. Dropping it ends their threads.
pub(super) struct Feeds {
    shared: Arc<Shared>,
    feeds: Vec<Arc<Feed>>,
}

impl Changes {
    fn new(directory: &Path) -> Self {
        let keys = Sorter::new(directory);
        Self { keys, needs_comparison: false, needs_libraries: false, has_writes: false }
    }
}

impl Feeds {
    /// Returns when every later change will be collected.
    pub(super) fn start(import: &Import, source: &Source, databases: &Databases) -> Result<Self> {
        let shared = Arc::new(Shared {
            access: source.access.clone(),
            databases: databases.clone(),
            directory: import.state_directory.clone(),
            progress: import.job.progress.clone(),
            stop: Interrupt::default(),
            changes: Mutex::new(Changes::new(&import.state_directory)),
            failure: OnceLock::new(),
        });
        let mut all = Self { shared, feeds: Vec::new() };
        for master in source.masters() {
            let (received, copied) = (AtomicU64::new(0), AtomicU64::new(0));
            let feed = Arc::new(Feed { master, is_replica: OnceLock::new(), received, copied });
            all.feeds.push(Arc::clone(&feed));
            let shared = Arc::clone(&all.shared);
            let listen = move || {
                let Err(error) = replication::listen(&shared, &feed)
                    .and_then(|refusal| notifications::listen(&shared, &feed, &refusal));
                shared.failure.get_or_init(|| error);
            };
            let thread = std::thread::Builder::new().spawn(listen);
            thread.map_err(|error| Error::failed(format!("cannot start a thread: {error}")))?;
        }
        while all.iter().any(|feed| feed.is_replica.get().is_none()) {
            all.check()?;
            import.job.interrupt.sleep(START_POLL_INTERVAL)?;
        }
        Ok(all)
    }

    /// The feeds, in the order of their masters' addresses.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Feed> {
        self.feeds.iter().map(|feed| &**feed)
    }

    /// Takes the changes so far. Fails if a feed has ended.
    pub(super) fn take_changes(&self) -> Result<Changes> {
        self.check()?;
        let none = Changes::new(&self.shared.directory);
        Ok(std::mem::replace(&mut self.shared.changes.lock(), none))
    }

    fn check(&self) -> Result<()> {
        self.shared.failure.get().cloned().map_or(Ok(()), Err)
    }
}

impl Drop for Feeds {
    fn drop(&mut self) {
        self.shared.stop.raise();
    }
}

impl Shared {
    pub(super) fn connect(&self, feed: &Feed) -> Result<Connection> {
        Connection::open(&self.access, &feed.master, &self.stop)
    }

    /// Notes that a key has changed, unless its database is not imported.
    pub(super) fn add_key(&self, database: u32, key: &[u8], may_be_expiry: bool) -> Result<()> {
        let Some(namespace) = self.databases.namespace(database) else { return Ok(()) };
        let mut changes = self.changes.lock();
        changes.has_writes |= !may_be_expiry;
        changes.keys.push(id(&namespace, key))
    }

    /// Notes that any key may have changed.
    pub(super) fn add_all_keys(&self) {
        let mut changes = self.changes.lock();
        (changes.needs_comparison, changes.has_writes) = (true, true);
    }

    pub(super) fn add_libraries(&self) {
        self.changes.lock().needs_libraries = true;
    }
}

impl Feed {
    /// Announces that no later change can be missed. Returns false if that was announced before.
    pub(super) fn set_started(&self, is_replica: bool) -> bool {
        self.is_replica.set(is_replica).is_ok()
    }

    pub(super) fn is_replica(&self) -> bool {
        self.is_replica.get() == Some(&true)
    }

    pub(super) fn received(&self) -> u64 {
        self.received.load(Ordering::Acquire)
    }

    pub(super) fn set_received(&self, offset: u64) {
        self.received.store(offset, Ordering::Release);
    }

    pub(super) fn copied(&self) -> u64 {
        self.copied.load(Ordering::Acquire)
    }

    pub(super) fn set_copied(&self, offset: u64) {
        self.copied.store(offset, Ordering::Release);
    }
}
