//! Gets the elements of large collections into memory.
//!
//! Wherever nodes send an object, a large collection travels as a stub. Usually the receiver needs nothing more: its
//! copy has seen the stub's writes, or the stub's delta applies to its copy. Otherwise the work waits here, in one queue
//! for each key. The node first loads the rows of its own copy. It then fetches what it lacks from the node that the stub
//! names, and runs the work as if the whole object had arrived late.
//!
//! A transfer can outlast the request that caused it. It is finished anyway, and its result is cached. The deltas that
//! have arrived meanwhile apply to that result in order, so a node catches up even while the key is being written.
//!
//! Work that needs elements from another data centre moves to a second queue of the key (`remote`).
//!
//! A fetch starts again after a restart of its receiver.
//!
//! | file | contents |
//! |---|---|
//! | `needs` | which work has to wait, and how it continues |
//! | `load` | reading this node's rows |
//! | `fetch`, `supply` | asking another node for chunks, and answering such requests |
//! | `stage` | writing the rows of a fetched collection |
//! | `build`, `mirror` | fetching and merging paged collections in bounded memory |
//! | `remote`, `side_volume` | fetching from another data centre while the key stays available |
//! | `convert` | turning rows into pages while the key stays available |
//! | `holds` | getting a collection into memory before a step writes it |
//! | `room` | the memory for transfers, and the order in which they start |
//! | `progress` | noticing transfers that get no further |

mod build;
mod convert;
mod fetch;
mod holds;
mod load;
mod mirror;
mod needs;
mod progress;
mod remote;
mod room;
mod side_volume;
mod stage;
mod supply;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::SlabMap;
use moim_core::object::paged::Miss;
use moim_core::object::{Collection, Header, Object};
use moim_protocol::api::{ReadId, ReplicaError};
use moim_protocol::message::{CatchUpMessage, OpId};
use moim_protocol::rule::Safeguard;
use moim_protocol::status::TransferView;
use moim_protocol::target::{Asker, Passage, Target};
use moim_state::node_state::{NodeState, Timer};

use super::{Replica, Work};
use fetch::{Fetch, Interrupted};
use holds::Holds;
use load::Load;
pub(super) use needs::Need;
use progress::Progress;
use remote::{Background, QueueId};
use room::{Reservation, Room};
use stage::LeftOverRows;

/// The interval at which transfers are checked for lost messages, in milliseconds.
const TICK_MS: u64 = 50;

/// The interval at which expired state is dropped while no transfer runs, in milliseconds.
const IDLE_TICK_MS: u64 = 500;

/// A read waits this many milliseconds for the log of a consistent group to update this node's copy.
const LOG_WAIT_MS: u64 = 2_000;

/// A job has at least this many milliseconds to take the result of a background computation.
const COMPUTED_MS: u64 = 1_000;

/// The transfers of large collections, and the work that waits for them.
#[derive(Debug, Default)]
pub(super) struct CollectionTransfers {
    keys: BTreeMap<QueueId, CatchUp>,
    /// The keys whose rows are being read.
    reads: SlabMap<ReadId, Bytes>,
    /// The states that other nodes are fetching, each with the time until which it is kept for them.
    lent: SlabMap<u128, (Collection, u64)>,
    /// The bytes of the messages that wait.
    waiting_bytes: u64,
    /// The part of them that is in remote queues.
    remote_bytes: u64,
    room: Room,
    holds: Holds,
    interrupted: Interrupted,
    progress: Progress,
    tick_mono_ms: Option<u64>,
    left_over: LeftOverRows,
    conversion: Option<Box<convert::Conversion>>,
}

#[derive(Debug)]
struct CatchUp {
    target: Target,
    jobs: VecDeque<Job>,
    /// The transfer for the first job, and the memory that it has reserved.
    transfer: Option<(Transfer, Reservation)>,
    /// Whether the jobs are being run, so that a new one only has to be queued.
    is_advancing: bool,
    /// Whether the rows of this node's copy could not be read.
    is_unreadable: bool,
    /// Whether a write has outdated a build, so that the next one must hold up the writes from its start.
    /// A remote queue uses a side volume instead.
    was_outdated: bool,
}

impl CatchUp {
    /// Records that the queue begins a fetch or has a backlog, if a step may be waiting for it.
    fn note_fetch(&self, state: &mut NodeState) {
        if self.is_awaited() {
            state.fetches.begin(&self.target, state.now.mono_ms);
        }
    }

    /// Whether a job delays the requests of other keys: a step's vote, or the repair for which an owner holds a step's keys.
    fn delays_group(&self) -> bool {
        self.jobs.iter().any(|job| match &job.waiter {
            Waiter::Atomic(..) => true,
            Waiter::Work(work) => {
                matches!(&**work, Work::Join { asker, .. } if asker.passage != Passage::Plain)
            }
            Waiter::Read(..) | Waiter::Load(_) => false,
        })
    }

    fn is_awaited(&self) -> bool {
        self.jobs.iter().any(|job| job.background.is_none())
    }
}

#[derive(Debug)]
enum Transfer {
    Load(Box<Load>),
    Fetch(Box<Fetch>),
    Staging(Collection),
    Build(Box<build::Build>),
}

#[derive(Debug)]
struct Job {
    need: Need,
    waiter: Waiter,
    /// The state to which a paused delta applies, with the pages that earlier tries have read.
    base: Option<Collection>,
    until_mono_ms: u64,
    arrived: Hlc,
    /// The version of the cluster record when it arrived.
    record: u64,
    bytes: u64,
    /// Set if the job is a write from another data centre that may outlive its request.
    background: Option<Background>,
}

/// The reason that a job leaves its queue.
enum Exit {
    Ended(JobResult),
    /// It belongs in the other queue of its key.
    Moved,
}

/// The work that continues when a job ends.
#[derive(Debug)]
pub(super) enum Waiter {
    Work(Box<Work>),
    /// The key at this position in the atomic write with this number.
    Atomic(u64, usize),
    /// A read of this node's coordinator, which has got a stub from this holder.
    Read(OpId, NodeId),
    /// A coordinator that will write the collection once it is in memory.
    Load(Asker),
}

/// The collection that a job has waited for, or `None` if it no longer needs one.
type JobResult = Result<Option<Collection>, ReplicaError>;

impl CollectionTransfers {
    /// When the oldest job arrived.
    pub(super) fn oldest(&self) -> Option<Hlc> {
        self.keys.values().filter_map(|it| it.jobs.iter().map(|job| job.arrived).min()).min()
    }

    /// Appends a job to a queue, and returns whether it is the first.
    fn push(&mut self, queue: &QueueId, target: &Target, job: Job, state: &mut NodeState) -> bool {
        self.waiting_bytes += job.bytes;
        if queue.is_remote {
            self.remote_bytes += job.bytes;
        }
        self.tick_within(TICK_MS, state);
        let catch_up = self.keys.entry(queue.clone()).or_insert_with(|| {
            state.store.pin(&target.data_key);
            CatchUp {
                target: target.clone(),
                jobs: VecDeque::new(),
                transfer: None,
                is_advancing: false,
                is_unreadable: false,
                was_outdated: false,
            }
        });
        catch_up.jobs.push_back(job);
        catch_up.jobs.len() == 1
    }

    /// Takes the first job of a queue.
    fn pop(&mut self, queue: &QueueId) -> Option<(Job, &mut CatchUp)> {
        let catch_up = self.keys.get_mut(queue)?;
        let job = catch_up.jobs.pop_front()?;
        self.waiting_bytes -= job.bytes;
        if queue.is_remote {
            self.remote_bytes -= job.bytes;
        }
        Some((job, catch_up))
    }

    fn first_job(&mut self, queue: &QueueId) -> Option<&mut Job> {
        self.keys.get_mut(queue)?.jobs.front_mut()
    }

    fn tick_within(&mut self, wait_ms: u64, state: &mut NodeState) {
        let at = state.now.mono_ms + wait_ms;
        if self.tick_mono_ms.is_none_or(|set| at < set) {
            self.tick_mono_ms = Some(at);
            state.timers.set(at, Timer::CatchUp);
        }
    }

    /// Lets the first job of a queue try again soon. The job outlasts a background computation, so that a retry of its
    /// write finds the result.
    fn defer(&mut self, queue: &QueueId, state: &mut NodeState) {
        if state.store.pages.pager.is_computing()
            && let Some(job) = self.first_job(queue)
        {
            job.until_mono_ms = job.until_mono_ms.max(state.now.mono_ms + COMPUTED_MS);
        }
        self.tick_within(1, state);
    }

    /// Starts a transfer whose memory has been reserved.
    fn begin(
        &mut self,
        queue: &QueueId,
        transfer: Transfer,
        memory: Reservation,
        state: &mut NodeState,
    ) {
        let key = &queue.key;
        let catch_up = self.keys.get_mut(queue).expect("a job has asked for the transfer");
        catch_up.transfer = Some((transfer, memory));
        self.make_room(key, state);
    }

    /// Evicts other collections than `key` from the cache to make room for the transfers.
    fn make_room(&self, key: &Bytes, state: &mut NodeState) {
        state.store.large.reserve(key, self.room.reserved_bytes() + self.interrupted.bytes());
    }

    fn transfer(&mut self, queue: &QueueId) -> Option<&mut Transfer> {
        self.keys.get_mut(queue)?.transfer.as_mut().map(|(transfer, _)| transfer)
    }

    fn end(&mut self, queue: &QueueId, state: &mut NodeState) -> Option<Transfer> {
        let key = &queue.key;
        let (transfer, memory) = self.keys.get_mut(queue)?.transfer.take()?;
        self.room.release(memory);
        if !queue.is_remote {
            state.store.pages.locked.remove(key);
        }
        self.make_room(key, state);
        // Another key may wait for the memory.
        self.tick_within(1, state);
        Some(transfer)
    }
}

/// Whether a state is fetched as pages. A node that only reads a collection fetches it into memory if it fits.
fn is_mirrored(target: &Target, stub: &Collection, is_read: bool, state: &NodeState) -> bool {
    if state.placement.is_consistent(target.namespace) {
        return exceeds_memory(stub, state);
    }
    let fits = stub.size().memory_bytes() <= state.options.cache_bytes / 4;
    state.belongs_in_pages(stub) && (!is_read || !fits || state.placement.owns(target))
}

/// Whether a collection of a consistent group is too large to be fetched into memory.
fn exceeds_memory(stub: &Collection, state: &NodeState) -> bool {
    stub.location().is_some_and(|it| it.is_paged)
        && stub.size().memory_bytes() > state.options.page_bytes_min()
}

/// Whether only the log of a consistent group may bring this state. An owner does not fetch a second copy of a very large key.
fn arrives_by_log(target: &Target, stub: &Collection, state: &NodeState) -> bool {
    state.placement.owns_group(target.place()) && exceeds_memory(stub, state)
}

fn encode(large: &Collection) -> Bytes {
    Object::Collection(large.clone()).encode()
}

fn stub_of(encoded: Bytes) -> Option<Collection> {
    Object::decode(encoded).ok()?.stub().cloned()
}

impl Replica {
    /// Handles a message about the elements of a large collection.
    pub fn on_catch_up(&mut self, from: NodeId, message: CatchUpMessage, state: &mut NodeState) {
        match message {
            CatchUpMessage::Load(op, request) => {
                self.on_load_request(state.asker(from, op, request.budget_ms), &request, state);
            }
            _ if state.halted.is_some() => {}
            CatchUpMessage::Release(op, namespace, key) => {
                self.on_release(op, (namespace, &key), state);
            }
            CatchUpMessage::Request(op, request) => {
                let asker = state.asker(from, op, state.options.exchange_answer_ms);
                self.on_chunk_request(asker, request, state);
            }
            CatchUpMessage::Chunk(op, chunk) => self.on_chunk(from, op, chunk, state),
        }
    }

    /// Describes the transfers of large collections, if there are any.
    pub fn collection_transfers(&self) -> Option<TransferView> {
        self.collection_transfers.progress.view()
    }

    /// Queues a job. `bytes` is the size of the message that it keeps in memory.
    pub(super) fn await_elements(
        &mut self,
        target: &Target,
        (need, waiter): (Need, Waiter),
        (until_mono_ms, bytes): (u64, usize),
        state: &mut NodeState,
    ) {
        let (arrived, record) = (state.clock.last(), state.placement.version());
        let bytes = (bytes + size_of::<Job>() + size_of::<Work>()) as u64;
        let job = Job {
            need,
            waiter,
            until_mono_ms,
            arrived,
            record,
            bytes,
            base: None,
            background: None,
        };
        if self.collection_transfers.waiting_bytes >= state.options.catch_up_waiting_bytes_max {
            return self.resume_job(target, job, Err(ReplicaError::Overloaded), state);
        }
        let queue = &QueueId::local(&target.data_key);
        if self.collection_transfers.push(queue, target, job, state) {
            self.continue_catch_up(queue, state);
        }
    }

    /// Runs the jobs of a queue as soon as its key's header is in memory, unless a transfer is in progress.
    fn continue_catch_up(&mut self, queue: &QueueId, state: &mut NodeState) {
        let is_idle = |it: &&CatchUp| it.transfer.is_none() && !it.is_advancing;
        if let Some(catch_up) = self.collection_transfers.keys.get(queue).filter(is_idle) {
            self.work(Work::CatchUp { target: catch_up.target.clone() }, state);
        }
    }

    /// Runs the jobs of a key whose header is in memory.
    pub(super) fn advance_catch_up(&mut self, key: &Bytes, state: &mut NodeState) {
        for queue in QueueId::both(key) {
            self.advance_queue(&queue, state);
        }
    }

    /// Runs the jobs of a queue until one has to wait.
    fn advance_queue(&mut self, queue: &QueueId, state: &mut NodeState) {
        let key = &queue.key;
        while let Some(catch_up) = self.collection_transfers.keys.get(queue)
            && catch_up.transfer.is_none()
            && !catch_up.is_advancing
        {
            if catch_up.jobs.is_empty() {
                let other = self.collection_transfers.keys.get(&queue.other());
                if !other.is_some_and(CatchUp::is_awaited) {
                    state.fetches.end(&catch_up.target);
                }
                self.collection_transfers.keys.remove(queue);
                return state.store.unpin(key);
            }
            // The header is gone if its partition has been dropped. The next tick reads it again.
            if !state.store.knows(key) {
                return;
            }
            let held = self.current_header(key, state);
            match self.try_job(queue, held.as_ref(), state) {
                Some(Exit::Ended(result)) => self.end_job(queue, result, state),
                Some(Exit::Moved) => self.move_job(queue, state),
                None => return,
            }
        }
    }

    /// The node that supplies the elements of a vote.
    fn voted_source(&self, job: &Job) -> Option<NodeId> {
        let Waiter::Atomic(number, _) = job.waiter else { return None };
        self.atomic_writes.source_of(number)
    }

    /// The node that has the elements for a job.
    fn source_of(&self, job: &Job, own: NodeId) -> NodeId {
        let location = if let Need::Incoming(stub) = &job.need { stub.location() } else { None };
        self.voted_source(job).unwrap_or_else(|| location.map_or(own, |it| it.node))
    }

    /// Returns how the first job leaves its queue, or starts the transfer that it needs.
    fn try_job(
        &mut self,
        queue: &QueueId,
        held: Option<&Header>,
        state: &mut NodeState,
    ) -> Option<Exit> {
        let key = &queue.key;
        let opened = self.open_own(key, held, state);
        if opened == Err(Miss::Later) {
            self.collection_transfers.defer(queue, state);
            return None;
        }
        let mut base = self.collection_transfers.first_job(queue)?.base.take();
        let catch_up = self.collection_transfers.keys.get(queue)?;
        let job = catch_up.jobs.front()?;
        let (is_read, own) = (matches!(job.waiter, Waiter::Read(..)), state.own());
        let wanted = if let Need::Incoming(stub) = &job.need { Some(stub.clone()) } else { None };
        let location = wanted.as_ref().and_then(Collection::location);
        let (voted_source, source) = (self.voted_source(job), self.source_of(job, own));
        let is_expired = job.until_mono_ms <= state.now.mono_ms;
        let own_stub = held.and_then(Header::stub);
        let loaded = own_stub.and_then(|it| state.store.large.find(it.digest()));
        let unloaded = own_stub.filter(|_| loaded.is_none());
        let is_unreadable = catch_up.is_unreadable || opened.is_err();
        // Comparing sums later takes less memory than keeping the pages of many late deltas.
        if is_expired && location.is_some_and(|it| it.is_paged) {
            return Some(Exit::Ended(Ok(None)));
        }
        // A later write needs this node's elements, even if the wanted state does not.
        let needs_own = matches!(job.waiter, Waiter::Load(_)) && unloaded.is_some();
        if let Some(stub) = wanted.as_ref().filter(|_| !needs_own) {
            let copy = if voted_source.is_none() { held } else { None };
            match state.store.large.merge_or_complete(key, copy, stub, &mut base) {
                Ok(Some(whole)) => return Some(Exit::Ended(Ok(Some(whole)))),
                Err(Miss::Later) => {
                    self.collection_transfers.first_job(queue)?.base = base;
                    self.collection_transfers.defer(queue, state);
                    return None;
                }
                Err(_) | Ok(None) => {}
            }
            if !is_read && held.is_some_and(|it| it.covers(&Header::Collection(stub.clone()))) {
                return Some(Exit::Ended(Ok(None)));
            }
            // Like any source, this node may supply a later state.
            let is_logged = is_read && arrives_by_log(&catch_up.target, stub, state);
            let may_supply = is_logged || (is_read && source == own);
            if may_supply && loaded.as_ref().is_some_and(|it| it.has_seen(stub)) {
                return Some(Exit::Ended(Ok(loaded)));
            } else if is_logged && source != own {
                let is_late = state.now.wall_ms >= job.arrived.millis() + LOG_WAIT_MS;
                return is_late.then_some(Exit::Ended(Err(ReplicaError::CatchUp)));
            }
        }
        let needs_load = unloaded.is_some() && !is_unreadable;
        let result = match (unloaded, wanted) {
            _ if is_expired => Ok(None),
            // Only the local queue loads rows. A read can do without them.
            _ if needs_load && queue.is_remote && !is_read => return Some(Exit::Moved),
            (Some(stub), _) if needs_load && !queue.is_remote => {
                self.begin_row_load(key, stub, state);
                return None;
            }
            (Some(_), _) if !is_read || source == own => Err(ReplicaError::Disk),
            (_, None) if let Need::Join(incoming) = &job.need => {
                self.begin_join(queue, held, &incoming.clone(), state)?
            }
            (_, None) => Ok(None),
            _ if !queue.is_remote && remote::is_remote(&catch_up.target, source, state) => {
                return Some(Exit::Moved);
            }
            (_, Some(stub)) => self.begin_any_fetch(queue, held, source, &stub, state)?,
        };
        Some(Exit::Ended(result))
    }

    /// Starts to fetch a stub that the node `named` has. Returns the job's result if it cannot wait.
    fn begin_any_fetch(
        &mut self,
        queue: &QueueId,
        held: Option<&Header>,
        named: NodeId,
        stub: &Collection,
        state: &mut NodeState,
    ) -> Option<JobResult> {
        let source = self.collection_transfers.next_source(queue, named, state)?;
        if source == state.own() || !state.can_supply(source) {
            return Some(Err(ReplicaError::CatchUp));
        }
        let catch_up = self.collection_transfers.keys.get(queue)?;
        let is_read = matches!(catch_up.jobs.front()?.waiter, Waiter::Read(..));
        if is_mirrored(&catch_up.target, stub, is_read, state) {
            return self.begin_mirror(queue, held, source, stub, state);
        }
        self.begin_fetch(queue, source, stub, state);
        None
    }

    /// Ends the first job of a queue, and runs the work that has waited for it.
    fn end_job(&mut self, queue: &QueueId, result: JobResult, state: &mut NodeState) {
        let Some((job, catch_up)) = self.collection_transfers.pop(queue) else { return };
        catch_up.is_advancing = true;
        // A backlog of changes holds up a step as a fetch does.
        if state.keeps(Safeguard::Backlogs) {
            catch_up.note_fetch(state);
        }
        let target = catch_up.target.clone();
        self.resume_job(&target, job, result, state);
        if let Some(catch_up) = self.collection_transfers.keys.get_mut(queue) {
            catch_up.is_advancing = false;
        }
    }

    /// Fails all jobs of a key whose header could not be read.
    pub(super) fn refuse_catch_up(
        &mut self,
        key: &Bytes,
        why: &ReplicaError,
        state: &mut NodeState,
    ) {
        let is_idle = |it: &&CatchUp| it.transfer.is_none() && !it.is_advancing;
        for queue in QueueId::both(key) {
            let Some(catch_up) = self.collection_transfers.keys.get(&queue).filter(is_idle) else {
                continue;
            };
            for _ in 0..catch_up.jobs.len() {
                self.end_job(&queue, Err(why.clone()), state);
            }
        }
        self.advance_catch_up(key, state);
    }

    /// Repeats lost requests, stages rows, and starts the transfers that have waited for memory.
    pub fn on_catch_up_tick(&mut self, state: &mut NodeState) {
        let now_ms = state.now.mono_ms;
        if self.collection_transfers.tick_mono_ms.take_if(|at| *at <= now_ms).is_none()
            || state.halted.is_some()
        {
            return;
        }
        self.collection_transfers.lent.retain(|_, (_, until_ms)| *until_ms > now_ms);
        self.collection_transfers.holds.release_expired(now_ms);
        self.collection_transfers.progress.forget_abandoned(now_ms);
        if self.collection_transfers.interrupted.drop_expired(now_ms) {
            self.collection_transfers.make_room(&Bytes::new(), state);
        }
        let mut keys: Vec<Bytes> =
            self.collection_transfers.keys.keys().map(|it| it.key.clone()).collect();
        keys.dedup();
        self.collection_transfers.room.reopen(&mut keys, now_ms);
        // A step must not wait for all the collections that a repair or a ring change has queued.
        keys.sort_by_cached_key(|key| {
            let catch_ups = &self.collection_transfers.keys;
            !QueueId::both(key).iter().filter_map(|it| catch_ups.get(it)).any(CatchUp::delays_group)
        });
        for queue in keys.iter().flat_map(QueueId::both) {
            if self.blocks_other_source(&queue, state) {
                self.interrupt_fetch(&queue, state);
                continue;
            }
            match self.collection_transfers.transfer(&queue) {
                Some(Transfer::Fetch(_)) => self.watch_fetch(&queue, state),
                Some(Transfer::Staging(_)) => self.stage(&queue, state),
                Some(Transfer::Build(_)) => self.advance_build(&queue, state),
                None if !self.loads.has(&queue.key) => self.continue_catch_up(&queue, state),
                Some(Transfer::Load(_)) | None => {}
            }
        }
        self.advance_conversion(state);
        let CollectionTransfers { keys, lent, room, holds, interrupted, progress, .. } =
            &self.collection_transfers;
        let is_empty = holds.is_empty() && interrupted.is_empty() && progress.is_empty();
        if !keys.is_empty() || !lent.is_empty() {
            self.collection_transfers.tick_within(TICK_MS, state);
        } else if !is_empty || room.has_tickets() {
            self.collection_transfers.tick_within(IDLE_TICK_MS, state);
        }
    }
}
