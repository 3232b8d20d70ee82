//! Performs one node's commits and reads outside its event loop. The node asks for them with effects, and gets the
//! results as inputs.
//!
//! A committer thread makes groups of batches durable, as [`Syncing`] specifies. Batches that arrive meanwhile form the
//! next group. A read that the engine can answer from memory is answered in the same pass of the loop, and other reads
//! later (`reads`). An engine that keeps everything in memory needs no threads.
//!
//! These rules always hold:
//!
//! - Batches reach the engine in the order of their ids.
//! - After a failure, nothing more is applied.
//! - A read sees every earlier batch that wrote the keys that it reads (`barrier`).
//!
//! The last rule has one exception: reads do not wait for a batch that does not fit on a full disk. That batch is not
//! acknowledged, and its values stay in the node's memory, where the node looks first.

mod background;
mod barrier;
mod committer;
mod compaction;
mod faults;
mod group;
mod injected_latency;
mod pages;
mod readers;
mod reads;
mod room;

#[cfg(test)]
mod tests;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use moim_protocol::Input;
use moim_protocol::api::pin::PinWork;
use moim_protocol::api::{BatchId, ReadId};
use moim_protocol::summary::SummaryRead;
use moim_storage::{Batch, Durability, Engine, Family};

use self::committer::{Committer, Observers};
pub use self::compaction::{CompactionLimiter, JUDGE_EVERY};
pub use self::faults::{Damage, Faults};
pub use self::injected_latency::InjectedLatency;
use self::readers::{ReadObserver, Readers};
use self::reads::{Load, Read, Reads};
pub use self::room::Room;
use crate::inbox::Inbox;
use crate::stats::DiskStats;

/// When writes are synced. A synced write survives a power loss, and not only a crash of the
/// process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syncing {
    /// Each group is synced before it counts as durable.
    EveryGroup,
    /// This often; a group counts once the operating system has it.
    Interval(Duration),
    /// When the operating system sees fit; a group counts once it has it.
    LeftToSystem,
}

/// Where a node's effects on its disk go.
pub struct Disk {
    engine: Arc<dyn Engine>,
    inbox: Rc<Inbox>,
    threads: Option<Threads>,
    room: Arc<Room>,
    faults: Arc<Faults>,
    stats: Arc<DiskStats>,
    injected_latency: Arc<InjectedLatency>,
    compaction: Arc<CompactionLimiter>,
}

/// The threads for an engine that may block.
struct Threads {
    committer: Committer,
    reads: Reads,
}

impl std::fmt::Debug for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Disk").field("threads", &self.threads.is_some()).finish_non_exhaustive()
    }
}

impl Disk {
    /// For an engine that never waits.
    pub fn inline(engine: Arc<dyn Engine>, inbox: Rc<Inbox>) -> Self {
        let room = Arc::new(Room::new(inbox.mailbox()));
        let (faults, stats, injected_latency) = (Arc::default(), Arc::default(), Arc::default());
        let compaction = Arc::default();
        Self { engine, inbox, threads: None, room, faults, stats, injected_latency, compaction }
    }

    /// Lets the commit log leave out the unchanged bytes of a string. The directory must be marked first.
    pub(crate) fn allow_patches(&self) {
        self.engine.allow_patches(moim_protocol::keyspace::PATCH_RULE);
    }

    /// Lets the commit log refer to the objects in a vote. The directory must be marked first.
    pub(crate) fn allow_excerpts(&self) {
        self.engine.allow_excerpts(moim_protocol::stored_vote::EXCERPT_RULE);
    }

    /// Lets new tables store summaries. The directory must be marked first.
    pub(crate) fn allow_summaries(&self) {
        self.engine.allow_summaries();
    }

    /// Starts the threads for an engine that may block. Dropping the disk commits the queued
    /// batches and ends the threads.
    pub fn threaded(
        engine: Arc<dyn Engine>,
        inbox: Rc<Inbox>,
        syncing: Syncing,
    ) -> std::io::Result<Self> {
        let stats = Arc::<DiskStats>::default();
        let room = Arc::new(Room::new(inbox.mailbox()));
        let faults = Arc::<Faults>::default();
        let injected_latency = Arc::<InjectedLatency>::default();
        let observer = ReadObserver {
            faults: Arc::clone(&faults),
            injected_latency: Arc::clone(&injected_latency),
        };
        let observers = Observers {
            room: Arc::clone(&room),
            faults: Arc::clone(&faults),
            stats: Arc::clone(&stats),
            injected_latency: Arc::clone(&injected_latency),
        };
        let threads = Threads {
            committer: Committer::start(Arc::clone(&engine), inbox.mailbox(), observers, syncing)?,
            reads: Reads::new(Readers::start(&engine, &inbox.mailbox(), &observer)?),
        };
        let (threads, compaction) = (Some(threads), Arc::default());
        Ok(Self { engine, inbox, threads, room, faults, stats, injected_latency, compaction })
    }

    /// Makes the engine's compactions yield to clients.
    pub fn throttle_compactions(&self) {
        let compaction = Arc::clone(&self.compaction);
        self.engine.throttle_compactions(Arc::new(move |bytes| compaction.pause(bytes)));
    }

    /// How fast compactions go; outlives the disk.
    pub fn compaction(&self) -> Arc<CompactionLimiter> {
        Arc::clone(&self.compaction)
    }

    /// Counters that outlive the disk.
    pub fn stats(&self) -> Arc<DiskStats> {
        Arc::clone(&self.stats)
    }

    /// Returns the record of the disk's faults, which outlives the disk.
    pub fn faults(&self) -> Arc<Faults> {
        Arc::clone(&self.faults)
    }

    /// How slow it is made to be; outlives the disk.
    pub fn injected_latency(&self) -> Arc<InjectedLatency> {
        Arc::clone(&self.injected_latency)
    }

    /// Returns the state of the disk's free space, which outlives the disk.
    pub fn room(&self) -> Arc<Room> {
        Arc::clone(&self.room)
    }

    /// Applies a batch after all earlier ones; answers [`Input::Durable`] or [`Input::DiskFailed`]. Takes effect with
    /// [`Self::flush`] at the latest.
    pub(crate) fn commit(&mut self, id: BatchId, batch: Batch) {
        match &mut self.threads {
            Some(threads) => {
                threads.reads.committed(id, &batch);
                threads.committer.turn.push((id, batch));
            }
            None => self.inbox.push(match self.engine.apply(&[batch], Durability::Synced) {
                Ok(()) => Input::Durable(id),
                Err(error) => Input::DiskFailed(error.to_string()),
            }),
        }
    }

    /// Reads one key; answers [`Input::Loaded`]. Begins with [`Self::flush`] at the latest.
    pub(crate) fn load(&mut self, id: ReadId, family: Family, key: Bytes) {
        self.read(Read::Load(Load { id, family, key }));
    }

    /// Reads a page of keys; answers [`Input::Listed`].
    pub(crate) fn list(
        &mut self,
        id: ReadId,
        family: Family,
        from: Bytes,
        to: Bytes,
        limit: usize,
    ) {
        self.read(Read::List { id, family, from, to, limit });
    }

    /// Reads a page of summaries; answers [`Input::Listed`].
    pub(crate) fn list_summaries(&mut self, id: ReadId, read: SummaryRead) {
        self.read(Read::Summaries(id, read));
    }

    /// Takes, reads or drops a pin.
    pub(crate) fn pin(&mut self, work: PinWork) {
        match (work, &mut self.threads) {
            (PinWork::Take(batch, view), Some(threads)) => threads.committer.pin(batch, view),
            (PinWork::Take(_, view), None) => view.fill(self.engine.pin()),
            (PinWork::Read(read), _) => self.read(Read::Pin(Box::new(read))),
            (PinWork::Drop(view), Some(_)) => {
                // If no thread can be started, the view is dropped here.
                drop(
                    std::thread::Builder::new().name("moim-unpin".into()).spawn(move || drop(view)),
                );
            }
            (PinWork::Drop(_), None) => {}
        }
    }

    /// Takes note of how many connections a turn had something of.
    pub(crate) fn turned(&mut self, connections: usize) {
        if let Some(threads) = &mut self.threads {
            threads.committer.turned(connections);
        }
    }

    /// Passes this turn's batches to the committer together, and starts the reads that no longer
    /// wait for a batch.
    pub(crate) fn flush(&mut self) {
        let Some(threads) = &mut self.threads else { return };
        threads.committer.flush();
        let applied = applied(&threads.committer, &self.room);
        threads.reads.make(applied, &*self.engine, &self.faults, &self.inbox);
    }

    /// A pass of the loop is over. Loads that need the disk go on with the first [`Self::flush`] of the next, which this sets off.
    pub(crate) fn end_pass(&mut self) {
        if let Some(threads) = &mut self.threads {
            threads.reads.end_pass(&self.inbox);
        }
    }

    fn read(&mut self, read: Read) {
        match &mut self.threads {
            Some(threads) => threads.reads.ask(read, applied(&threads.committer, &self.room)),
            None => self.inbox.push(read.run(&*self.engine, &self.faults)),
        }
    }
}

/// Returns the last batch that reads need not wait for. While a batch waits for disk space, reads
/// wait for none.
fn applied(committer: &Committer, room: &Room) -> BatchId {
    if room.is_stuck() { BatchId(u64::MAX) } else { committer.applied() }
}
