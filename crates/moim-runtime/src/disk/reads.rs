//! Schedules reads. A read waits until the batches that it must see are applied. It is then answered from memory if
//! possible, and otherwise by a reader thread. The keys that one turn asks for are looked up together.
//!
//! Looking up a key that is on disk makes Linux start reading it. If the loop is busy, that read has usually finished
//! by its next pass. So the key is looked up once more before a reader is woken, which makes a read from disk a sixth
//! cheaper.
//!
//! One pass loads about [`PASS_BYTES`] itself, and gets as much from the readers. The node can therefore drop or send those
//! values before more arrive, and serves other clients in between.

use bytes::Bytes;
use moim_protocol::Input;
use moim_protocol::api::{BatchId, ListedPage, ReadId};
use moim_protocol::summary::SummaryRead;
use moim_storage::{Batch, Cached, Engine, Family, PageLimit, StorageError};

use super::Faults;
use super::barrier::Barrier;
use super::readers::Readers;
use crate::buffer_pool;
use crate::inbox::Inbox;

/// The size limit of one page of a listing. It keeps a partition of large values from filling the memory.
const LIST_BYTES_MAX: usize = 4 << 20;

/// The number of keys that the engine looks up together. Their waits overlap, and the lookup data
/// of the last key stays in the CPU cache while the other keys' blocks are read.
const LOADS_TOGETHER: usize = 32;

/// See the module's documentation.
pub(super) const PASS_BYTES: usize = moim_storage::COPIED_BYTES_MAX;

/// One read.
#[derive(Debug)]
pub(super) enum Read {
    Load(Load),
    List { id: ReadId, family: Family, from: Bytes, to: Bytes, limit: usize },
    Summaries(ReadId, SummaryRead),
    Pin(Box<moim_protocol::api::pin::PinRead>),
}

/// A read of one key.
#[derive(Clone, Debug)]
pub(super) struct Load {
    pub(super) id: ReadId,
    pub(super) family: Family,
    pub(super) key: Bytes,
}

/// See the module's documentation.
pub(super) struct Reads {
    readers: Readers,
    barrier: Barrier,
    /// Reads that wait until a batch is applied.
    held: Vec<(BatchId, Read)>,
    /// The key reads that wait for the end of the turn.
    loads: Vec<Load>,
    /// The key reads of this pass that need the disk.
    on_disk: Vec<Load>,
    /// The same of the pass before.
    again: Vec<Load>,
    /// The bytes that this pass has loaded.
    loaded_bytes: usize,
}

impl Reads {
    pub(super) fn new(readers: Readers) -> Self {
        let (barrier, held, loads, on_disk, again) = Default::default();
        Self { readers, barrier, held, loads, on_disk, again, loaded_bytes: 0 }
    }

    /// Records a batch that was submitted to the disk.
    pub(super) fn committed(&mut self, id: BatchId, batch: &Batch) {
        self.barrier.committed(id, batch);
    }

    /// Queues a read. `applied` is the last applied batch.
    pub(super) fn ask(&mut self, read: Read, applied: BatchId) {
        match self.barrier.awaited(&read, applied) {
            Some(after) => self.held.push((after, read)),
            None => begin(read, &mut self.loads, &self.readers),
        }
    }

    /// Runs all reads that need no batch after `applied`.
    pub(super) fn make(
        &mut self,
        applied: BatchId,
        engine: &dyn Engine,
        faults: &Faults,
        inbox: &Inbox,
    ) {
        for (_, read) in self.held.extract_if(.., |(after, _)| *after <= applied) {
            begin(read, &mut self.loads, &self.readers);
        }
        let for_reader = |load| self.readers.push(Read::Load(load));
        let bytes = &mut self.loaded_bytes;
        look_for(&mut self.again, bytes, engine, faults, inbox, for_reader);
        look_for(&mut self.loads, bytes, engine, faults, inbox, |load| self.on_disk.push(load));
    }

    /// A pass of the loop is over. To tell the node which reads wait for the disk sets off the next.
    pub(super) fn end_pass(&mut self, inbox: &Inbox) {
        for load in self.on_disk.drain(..) {
            inbox.push(Input::Reading(load.id));
            self.again.push(load);
        }
        self.readers.end_pass();
        self.loaded_bytes = 0;
        if !self.loads.is_empty() || !self.again.is_empty() {
            inbox.request_pass();
        }
    }

    #[cfg(test)]
    pub(super) fn are_readers_idle(&self) -> bool {
        self.readers.are_idle()
    }
}

/// Starts a read that no longer waits for a batch.
fn begin(read: Read, loads: &mut Vec<Load>, readers: &Readers) {
    match read {
        Read::Load(load) => loads.push(load),
        list @ (Read::List { .. } | Read::Summaries(..) | Read::Pin(_)) => readers.push(list),
    }
}

/// Answers those of `loads` that memory can, and hands the others on. Those beyond [`PASS_BYTES`] stay in `loads`.
fn look_for(
    loads: &mut Vec<Load>,
    loaded_bytes: &mut usize,
    engine: &dyn Engine,
    faults: &Faults,
    inbox: &Inbox,
    mut needs_disk: impl FnMut(Load),
) {
    let mut done = 0;
    let by_family = loads.chunk_by(|one, next| one.family == next.family);
    for loads in by_family.flat_map(|loads| loads.chunks(LOADS_TOGETHER)) {
        if *loaded_bytes >= PASS_BYTES {
            break;
        }
        let keys: Vec<_> = loads.iter().map(|load| &load.key[..]).collect();
        let found = engine.get_many_cached(loads[0].family, &keys, buffer_pool::copy);
        for (load, found) in loads.iter().zip(found) {
            if *loaded_bytes >= PASS_BYTES {
                break;
            }
            done += 1;
            match found {
                Ok(Cached::Known(value)) => {
                    *loaded_bytes += value.as_ref().map_or(0, Bytes::len);
                    inbox.push(Input::Loaded(load.id, Ok(value)));
                }
                Ok(Cached::NeedsDisk) => needs_disk(load.clone()),
                Err(error) => inbox.push(Input::Loaded(load.id, Err(told(&error, faults)))),
            }
        }
    }
    loads.drain(..done);
}

/// Records a failed read, and returns the error message.
fn told(error: &StorageError, faults: &Faults) -> String {
    faults.read(error);
    error.to_string()
}

impl Read {
    /// May block.
    pub(super) fn run(&self, engine: &dyn Engine, faults: &Faults) -> Input {
        let told = |error: StorageError| told(&error, faults);
        match self {
            Self::Load(Load { id, family, key }) => {
                Input::Loaded(*id, engine.get(*family, key).map_err(told))
            }
            Self::Pin(read) => read.run(),
            Self::Summaries(id, read) => Input::Listed(*id, read.run(engine).map_err(told)),
            Self::List { id, family, from, to, limit } => {
                Input::Listed(*id, page(engine, *family, from, to, *limit).map_err(told))
            }
        }
    }
}

fn page(
    engine: &dyn Engine,
    family: Family,
    from: &[u8],
    to: &[u8],
    limit: usize,
) -> Result<ListedPage, StorageError> {
    let limit = PageLimit { entries_max: limit, bytes_max: LIST_BYTES_MAX };
    engine.scan(family, from..to, limit).map(ListedPage::from)
}
