//! Runs the disk reads of anti-entropy, for both sides of an exchange.
//!
//! A *job* lists summaries, and then fetches by key the objects that are to be sent. Only a few
//! jobs run at once, so that the disk's readers stay free for clients. A job pays the rate limiter
//! for the bytes that it has read. A peer's job also waits for the limiter, because that peer
//! cannot see the latency of this node's clients.
//!
//! An object may change or vanish between its listing and its fetch. The result is then the same as
//! if that key had been listed later.

use std::collections::VecDeque;

use bytes::Bytes;
use moim_core::maps::SlabMap;
use moim_core::sort::CompactSort as _;
use moim_protocol::api::{Effect, ListedPage, ReadId, ReplicaError};
use moim_protocol::status::background::Reason;
use moim_protocol::target::Asker;
use moim_state::node_state::{NOTHING, NodeState, Timer};
use moim_state::rate_limiter::Grant;
use moim_storage::Family;

use super::answer::AskedEntries;
use super::bulk_source::AskedBulk;
use super::{AntiEntropy, CHUNK_ENTRIES_MAX, TaskId};

/// The most jobs that read at once.
const RUNNING_MAX: usize = 4;

/// The most keys that one job fetches at once.
const LOADS_MAX: usize = 16;

/// The most questions of peers in one queue. Further ones are rejected.
const QUEUED_MAX: usize = 2_048;

/// The purpose of a job.
#[derive(Debug)]
pub(super) enum Purpose {
    /// A task of this node needs up to this many summaries in a range of keys.
    Summaries(TaskId, (Bytes, Bytes), usize),
    /// A task of this node sends the objects with these persisted keys.
    Objects(TaskId, Vec<Bytes>),
    /// A peer is comparing with this node.
    Entries(Asker, Box<AskedEntries>),
    /// A peer is refilling from this node.
    Bulk(Asker, Box<AskedBulk>),
}

impl Purpose {
    fn asker(&self) -> Option<Asker> {
        match self {
            Self::Entries(asker, _) | Self::Bulk(asker, _) => Some(*asker),
            Self::Summaries(..) | Self::Objects(..) => None,
        }
    }
}

/// The objects that a job has selected, by their persisted keys.
#[derive(Debug, Default)]
pub(super) struct Selection {
    pub(super) objects: Vec<(Bytes, Bytes)>,
    unfetched: VecDeque<Bytes>,
    /// The size of all selected keys and objects.
    pub(super) bytes: u64,
}

impl Selection {
    pub(super) fn add(&mut self, persisted: Bytes, object: Bytes) {
        self.bytes += (persisted.len() + object.len()) as u64;
        self.objects.push((persisted, object));
    }

    /// Adds an object of `bytes`. The job fetches it, unless its summary had it `whole`.
    pub(super) fn add_listed(&mut self, persisted: Bytes, bytes: u64, whole: Option<Bytes>) {
        if let Some(object) = whole {
            return self.add(persisted, object);
        }
        self.bytes += persisted.len() as u64 + bytes;
        self.unfetched.push_back(persisted);
    }
}

#[derive(Debug)]
struct Job {
    number: u64,
    purpose: Purpose,
    share: Reason,
    selection: Selection,
    /// The fetches in flight.
    loads: usize,
    read_bytes: u64,
}

/// The jobs that wait or run.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// This node's own jobs, the peers' repairs and the peers' refills. Each has its own pace.
    queues: [VecDeque<Job>; 3],
    running: SlabMap<u64, Job>,
    last_job: u64,
    /// The job of each listing.
    listings: SlabMap<ReadId, u64>,
    /// The job and the persisted key of each fetch.
    loads: SlabMap<ReadId, (u64, Bytes)>,
    /// When the queues are checked again.
    due_mono_ms: Option<u64>,
    /// The average size of the entries in the last page of whole objects.
    entry_bytes: Option<u64>,
}

impl Reads {
    /// Queues a job. [`AntiEntropy::start_reads`] starts it.
    pub(super) fn queue(&mut self, purpose: Purpose, share: Reason, state: &mut NodeState) {
        let asker = purpose.asker();
        let queue = match (asker, share) {
            (None, _) => &mut self.queues[0],
            (Some(_), Reason::Repair) => &mut self.queues[1],
            (Some(_), _) => &mut self.queues[2],
        };
        if let Some(asker) = asker
            && (queue.len() >= QUEUED_MAX || !state.may_list())
        {
            return reject(asker, ReplicaError::Overloaded, state);
        }
        self.last_job += 1;
        let number = self.last_job;
        let selection = Selection::default();
        queue.push_back(Job { number, purpose, share, selection, loads: 0, read_bytes: 0 });
    }

    /// Removes and returns the oldest job that may start.
    fn take_next(&mut self, state: &mut NodeState) -> Option<Job> {
        let mut order = [0, 1, 2];
        order.compact_sort_by_key(|&at| self.queues[at].front().map(|job| job.number));
        order.into_iter().find_map(|at| self.take_from(at, state))
    }

    fn take_from(&mut self, at: usize, state: &mut NodeState) -> Option<Job> {
        let mono_ms = state.now.mono_ms;
        let queue = &mut self.queues[at];
        let job = queue.front()?;
        let Some(asker) = job.purpose.asker() else { return queue.pop_front() };
        let Grant::Wait(wait_ms) = state.rate_limiter.check(mono_ms, job.share) else {
            return queue.pop_front();
        };
        let patience_ms = u64::from(state.options.exchange_answer_ms) / 2;
        let latest_ms = asker.until_mono_ms.saturating_sub(patience_ms);
        if mono_ms < latest_ms {
            let due_ms = latest_ms.min(mono_ms + u64::from(wait_ms));
            if self.due_mono_ms.is_none_or(|known_ms| due_ms < known_ms) {
                self.due_mono_ms = Some(due_ms);
                state.timers.set(due_ms, Timer::ExchangeRead(due_ms));
            }
            return None;
        }
        // The peer gets one answer in time, so that it makes progress at any rate.
        let job = queue.pop_front();
        queue.retain(|other| match other.purpose.asker() {
            Some(other) if other.node == asker.node => {
                reject(other, ReplicaError::Overloaded, state);
                false
            }
            _ => true,
        });
        job
    }
}

fn reject(asker: Asker, why: ReplicaError, state: &mut NodeState) {
    AntiEntropy::answer_exchange(asker, Err(why), NOTHING, state);
}

impl AntiEntropy {
    /// Starts queued jobs, up to the concurrency limit.
    pub(super) fn start_reads(&mut self, state: &mut NodeState) {
        while self.reads.running.len() < RUNNING_MAX
            && let Some(mut job) = self.reads.take_next(state)
        {
            let range = match &mut job.purpose {
                Purpose::Summaries(task, ..) | Purpose::Objects(task, _)
                    if !self.exchanges.runs(*task) =>
                {
                    continue;
                }
                Purpose::Entries(asker, _) | Purpose::Bulk(asker, _)
                    if asker.until_mono_ms <= state.now.mono_ms =>
                {
                    continue;
                }
                Purpose::Summaries(_, range, entries) => Some((range.clone(), *entries)),
                Purpose::Entries(_, asked) => Some((asked.range(), CHUNK_ENTRIES_MAX)),
                Purpose::Objects(_, keys) => {
                    job.selection.unfetched = std::mem::take(keys).into();
                    None
                }
                Purpose::Bulk(..) => None,
            };
            if let Some((range, entries)) = range {
                let id = state.list_summaries(range, entries);
                self.reads.listings.insert(id, job.number);
                self.reads.running.insert(job.number, job);
            } else {
                self.continue_job(job, state);
            }
        }
    }

    /// Checks the jobs that the rate limiter had deferred until this time.
    pub fn on_read_due(&mut self, due_mono_ms: u64, state: &mut NodeState) {
        self.reads.due_mono_ms.take_if(|known_ms| *known_ms == due_mono_ms);
        self.start_reads(state);
    }

    /// Handles a page from the disk, if anti-entropy requested it.
    pub fn on_listed(
        &mut self,
        id: ReadId,
        page: Result<ListedPage, String>,
        state: &mut NodeState,
    ) {
        let number = self.reads.listings.remove(&id);
        let Some(mut job) = number.and_then(|it| self.reads.running.remove(&it)) else { return };
        let Ok(page) = page else { return self.fail_job(&job, state) };
        job.read_bytes += page.read_bytes.max(bytes_of(&page));
        match &mut job.purpose {
            Purpose::Entries(_, asked) => asked.compare(page, &mut job.selection),
            Purpose::Bulk(_, asked) => {
                asked.select(page, &mut job.selection, &mut self.reads.entry_bytes, state);
            }
            &mut (Purpose::Summaries(task, ..) | Purpose::Objects(task, _)) => {
                state.rate_limiter.charge(state.now.mono_ms, job.share, job.read_bytes);
                self.advance_task(task, state, |it| it.on_own_summaries(task.number, page));
                return self.start_reads(state);
            }
        }
        self.continue_job(job, state);
        self.start_reads(state);
    }

    /// Whether anti-entropy has started this read of a key.
    pub fn awaits_load(&self, id: ReadId) -> bool {
        self.reads.loads.contains_key(&id)
    }

    /// Handles an object that was fetched by its key.
    pub fn on_loaded(
        &mut self,
        id: ReadId,
        found: Result<Option<Bytes>, String>,
        state: &mut NodeState,
    ) {
        state.stats.disk_reads_failed += u64::from(found.is_err());
        let Some((number, persisted)) = self.reads.loads.remove(&id) else { return };
        let Some(mut job) = self.reads.running.remove(&number) else { return };
        let Ok(found) = found else { return self.fail_job(&job, state) };
        job.loads -= 1;
        if let Some(object) = found {
            job.read_bytes += object.len() as u64;
            job.selection.objects.push((persisted, object));
        }
        self.continue_job(job, state);
        self.start_reads(state);
    }

    /// Starts the next reads of a job, or ends it if it needs none.
    fn continue_job(&mut self, mut job: Job, state: &mut NodeState) {
        while job.loads < LOADS_MAX
            && let Some(persisted) = job.selection.unfetched.pop_front()
        {
            let id = state.store.next_read();
            state.effects.push(Effect::Load(id, Family::Data, persisted.clone()));
            self.reads.loads.insert(id, (job.number, persisted));
            job.loads += 1;
        }
        if job.loads == 0 {
            let Purpose::Bulk(_, asked) = &mut job.purpose else { return self.end_job(job, state) };
            let next = asked.list(&job.selection, job.read_bytes, self.reads.entry_bytes, state);
            let Some(id) = next else { return self.end_job(job, state) };
            self.reads.listings.insert(id, job.number);
        }
        self.reads.running.insert(job.number, job);
    }

    fn end_job(&mut self, job: Job, state: &mut NodeState) {
        let objects = job.selection.objects;
        let (asker, answer) = match job.purpose {
            Purpose::Entries(asker, asked) => (asker, asked.answer(objects)),
            Purpose::Bulk(asker, asked) => (asker, asked.answer(objects)),
            // The task pays for these objects when it has sent them.
            Purpose::Summaries(task, ..) | Purpose::Objects(task, _) => {
                return self.advance_task(task, state, |asking| {
                    asking.queue_stored(task.number, false, objects);
                    asking.finish_unless_sending(task.number);
                });
            }
        };
        state.rate_limiter.charge(state.now.mono_ms, job.share, job.read_bytes);
        Self::answer_exchange(asker, Ok(answer), state.store.last_batch(), state);
    }

    fn fail_job(&mut self, job: &Job, state: &mut NodeState) {
        match job.purpose {
            Purpose::Entries(asker, _) | Purpose::Bulk(asker, _) => {
                reject(asker, ReplicaError::Disk, state);
            }
            Purpose::Summaries(task, ..) | Purpose::Objects(task, _) => {
                self.advance_task(task, state, |it| it.fail(task.number, "its disk failed", false));
            }
        }
        self.start_reads(state);
    }
}

/// Returns the size of a page's keys and values.
pub(super) fn bytes_of(page: &ListedPage) -> u64 {
    page.entries.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
}
