//! Collects the names of the keys that change in Moim, and shows how far the target is behind.
//!
//! A thread listens to the invalidations of `CLIENT TRACKING … BCAST`. It never waits for the target, because Moim
//! disconnects a slow listener. The names go to disk instead.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::reader::rejected;
use crate::export::Request;
use crate::import::live::connection::{Connection, Reply};
use crate::import::sorter::Sorter;
use crate::{Error, Interrupt, Progress, Result};

/// How often the listener checks its connection and shows the lag.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// A server that owes a reply for this long counts as failed.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The words of a command.
pub(super) type Command = Vec<Vec<u8>>;

pub(super) fn command(words: &[&[u8]]) -> Command {
    words.iter().map(|word| word.to_vec()).collect()
}

/// The changes that the export has not taken yet.
pub(super) struct Changes {
    /// The names of the keys. An invalidation names no namespace.
    pub(super) keys: Sorter,
    /// Whether any key may have changed without an invalidation.
    pub(super) has_gap: bool,
    /// When the first of these changes arrived.
    since: Option<Instant>,
}

struct Shared {
    directory: PathBuf,
    changes: Mutex<Changes>,
    /// When the first change arrived that the export has taken and not yet copied.
    copying_since: Mutex<Option<Instant>>,
    failure: OnceLock<Error>,
    /// Ends the reads of the connections to Moim.
    stop: Interrupt,
}

/// Dropping it ends the listener's thread.
pub(super) struct Feed {
    shared: Arc<Shared>,
    commands: Sender<Vec<Command>>,
    answered: Receiver<()>,
}

impl Feed {
    /// Returns when every later change will be collected. The first changes have a gap.
    pub(super) fn start(
        connection: Connection,
        stop: Interrupt,
        request: &Request,
        directory: &Path,
        progress: Progress,
    ) -> Result<Self> {
        let changes =
            Changes { keys: Sorter::new(directory), has_gap: true, since: Some(Instant::now()) };
        let shared = Arc::new(Shared {
            directory: directory.to_owned(),
            changes: Mutex::new(changes),
            copying_since: Mutex::default(),
            failure: OnceLock::new(),
            stop,
        });
        // The target expires keys by itself.
        let mut tracking = command(&[
            b"CLIENT",
            b"TRACKING",
            b"ON",
            b"BCAST",
            b"PREFIX",
            &request.prefix,
            b"OWNEXPIRY",
        ]);
        let mut listener = Listener { connection, shared: Arc::clone(&shared), progress };
        if let Some(name) = &request.namespace {
            listener.run(&[command(&[b"SELECT", name.as_bytes()])])?;
            tracking.push(b"ONEDB".to_vec());
        }
        listener.run(&[command(&[b"HELLO", b"3"]), tracking])?;
        let ((commands, asked), (answer, answered)) = (mpsc::channel(), mpsc::channel());
        let listen = move || {
            let Err(error) = listener.listen(&asked, &answer);
            listener.shared.failure.get_or_init(|| error);
            listener.shared.stop.raise();
        };
        let thread = std::thread::Builder::new().spawn(listen);
        thread.map_err(|error| Error::failed(format!("cannot start a thread: {error}")))?;
        Ok(Self { shared, commands, answered })
    }

    /// Takes the changes so far. They count as lag until [`Self::set_copied`].
    pub(super) fn take_changes(&self) -> Result<Changes> {
        self.check()?;
        let none =
            Changes { keys: Sorter::new(&self.shared.directory), has_gap: false, since: None };
        let mut copying_since = self.shared.copying_since.lock();
        let changes = std::mem::replace(&mut *self.shared.changes.lock(), none);
        *copying_since = copying_since.or(changes.since);
        Ok(changes)
    }

    pub(super) fn set_copied(&self) {
        *self.shared.copying_since.lock() = None;
    }

    /// Runs commands on the listener's connection. Returns when the invalidations from before their replies are collected.
    pub(super) fn run(&self, commands: Vec<Command>) -> Result<()> {
        if self.commands.send(commands).is_ok() && self.answered.recv().is_ok() {
            return Ok(());
        }
        self.check()?;
        Err(Error::failed("the thread that listens to Moim has ended"))
    }

    /// The flag that is raised when the listener ends.
    pub(super) fn stop(&self) -> &Interrupt {
        &self.shared.stop
    }

    /// Fails if the listener has failed.
    pub(super) fn check(&self) -> Result<()> {
        self.shared.failure.get().cloned().map_or(Ok(()), Err)
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.shared.stop.raise();
    }
}

struct Listener {
    connection: Connection,
    shared: Arc<Shared>,
    progress: Progress,
}

impl Listener {
    fn listen(
        &mut self,
        asked: &Receiver<Vec<Command>>,
        answer: &Sender<()>,
    ) -> Result<Infallible> {
        let (ping, mut pinged) = ([command(&[b"PING"])], Instant::now());
        loop {
            if let Ok(commands) = asked.try_recv() {
                // The server holds invalidations back until it has sent the replies to reads.
                self.run(&commands)?;
                self.run(&ping)?;
                answer.send(()).unwrap_or_default();
            }
            if pinged.elapsed() >= PING_INTERVAL {
                self.run(&ping)?;
                self.show_lag();
                pinged = Instant::now();
            }
            self.receive()?;
        }
    }

    fn run(&mut self, commands: &[Command]) -> Result<()> {
        for words in commands {
            self.connection.queue(&words.iter().map(Vec::as_slice).collect::<Vec<_>>());
        }
        self.connection.flush()?;
        for _ in commands {
            let began = Instant::now();
            while !self.receive()? {
                if began.elapsed() > REPLY_TIMEOUT {
                    return Err(Error::unavailable(format!("{} does not answer", self.connection)));
                }
            }
        }
        Ok(())
    }

    /// Waits a moment for the next message. Returns whether it was the reply to a command.
    fn receive(&mut self) -> Result<bool> {
        if !self.connection.poll()? {
            return Ok(false);
        }
        let reply = self.connection.receive()?;
        match (&reply, reply.items()) {
            (Reply::Error(error), _) => Err(rejected(&self.connection, error)),
            (_, [kind, keys]) if kind.bytes() == b"invalidate" => {
                let mut changes = self.shared.changes.lock();
                changes.since.get_or_insert_with(Instant::now);
                changes.has_gap |= *keys == Reply::Null;
                keys.items().iter().try_for_each(|key| changes.keys.push(key.bytes().to_vec()))?;
                Ok(false)
            }
            _ => Ok(true),
        }
    }

    fn show_lag(&self) {
        let copying_since = *self.shared.copying_since.lock();
        let since = copying_since.or_else(|| self.shared.changes.lock().since);
        let lag_ms = since.map_or(0, |it| it.elapsed().as_millis());
        self.progress.set_status(Some(format!("{lag_ms} ms behind Moim")));
    }
}
