//! Fetches a large collection from the node that its stub names, one chunk at a time.
//!
//! A fetch that fails keeps its elements, and the next fetch of the key continues with them. If the source has the same
//! state, it continues at the next rank. Otherwise it starts at the first rank, and the source sends only the hashes of
//! the elements that have arrived.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::maps::SlabMap;
use moim_core::object::{Assembly, Collection, PageResult};
use moim_protocol::api::ReplicaError;
use moim_protocol::message::{CatchUpMessage, ChunkRequest, ElementChunk, Message, OpId};
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::Safeguard;
use moim_protocol::status::PeerState;
use moim_protocol::target::Target;
use moim_state::node_state::NodeState;

use super::build::Goal;
use super::room::Reservation;
use super::{CatchUp, Job, QueueId, Transfer, encode, stub_of};
use crate::replica::Replica;

/// How long a node waits for one chunk, in milliseconds. The source may first have to load the collection.
const CHUNK_MS: u64 = 60_000;

/// The same while the source is unreachable.
const UNREACHABLE_MS: u64 = 2_000;

/// The interval at which a request is repeated, in milliseconds.
const REPEAT_MS: u64 = 500;

/// A background fetch from another data centre waits this many times longer, and doubles its
/// interval. On a slow link a chunk takes seconds, and each repeat would send it once more.
const PATIENCE: u64 = 10;

/// How long the elements of a failed fetch wait for the next one, in milliseconds.
const INTERRUPTED_MS: u64 = 120_000;

/// A collection that is being fetched.
#[derive(Debug)]
pub(super) struct Fetch {
    source: NodeId,
    assembly: Assembly,
    /// The state that the assembly has started from.
    start: Option<Collection>,
    /// The state of an earlier attempt, as long as the next chunk may consist of its elements.
    earlier: Option<Collection>,
    /// The rank from which this attempt last went back to the first chunk.
    rewound_rank: usize,
    /// Whether the current chunk is requested with all its elements.
    wants_all: bool,
    request: Request,
}

/// The current request of a fetch.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) op: OpId,
    /// When it was first sent, and when last.
    first_mono_ms: u64,
    last_mono_ms: u64,
}

impl Request {
    pub(super) fn new(state: &mut NodeState) -> Self {
        Self {
            op: state.next_op(),
            first_mono_ms: state.now.mono_ms,
            last_mono_ms: state.now.mono_ms,
        }
    }

    /// Returns whether the caller must send it again now. Fails if the source has been silent for too long.
    pub(super) fn is_due(
        &mut self,
        source: NodeId,
        is_awaited: bool,
        state: &NodeState,
    ) -> Result<bool, ReplicaError> {
        let now_ms = state.now.mono_ms;
        let is_patient = !is_awaited && !state.is_near(source);
        let limit_ms = match state.peers.state(source) {
            PeerState::Up => CHUNK_MS,
            PeerState::Silent | PeerState::Skipped if is_patient => PATIENCE * UNREACHABLE_MS,
            _ => UNREACHABLE_MS,
        };
        if now_ms >= self.first_mono_ms + limit_ms {
            return Err(ReplicaError::CatchUp);
        }
        let waited_ms = self.last_mono_ms - self.first_mono_ms;
        let interval_ms = if is_patient { PATIENCE * REPEAT_MS + waited_ms } else { REPEAT_MS };
        let is_due = now_ms >= self.last_mono_ms + interval_ms;
        if is_due {
            self.last_mono_ms = now_ms;
        }
        Ok(is_due)
    }
}

/// The fetches that have failed, each with the time at which it is dropped.
#[derive(Debug, Default)]
pub(super) struct Interrupted(SlabMap<Bytes, (Box<Fetch>, u64)>);

impl Interrupted {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The approximate memory of the elements that have arrived.
    pub(super) fn bytes(&self) -> u64 {
        self.0.values().map(|(fetch, _)| fetch.added_memory_bytes()).sum()
    }

    /// Keeps a fetch. Older ones are dropped while all of them take more than half of the cache.
    fn keep(&mut self, key: &Bytes, fetch: Box<Fetch>, state: &NodeState) {
        let bytes = fetch.added_memory_bytes();
        while self.bytes() + bytes > state.options.cache_bytes / 2
            && let Some((oldest, _)) = self.0.iter().min_by_key(|(_, (_, until_ms))| *until_ms)
        {
            self.0.remove(&oldest.clone());
        }
        self.0.insert(key.clone(), (fetch, state.now.mono_ms + INTERRUPTED_MS));
    }

    /// Returns whether any fetch was dropped.
    pub(super) fn drop_expired(&mut self, now_ms: u64) -> bool {
        self.0.remove_if(|_, (_, until_ms)| *until_ms <= now_ms).count() > 0
    }
}

impl Fetch {
    fn new(source: NodeId, stub: &Collection, start: Option<Collection>) -> Self {
        Self {
            source,
            assembly: Assembly::new(stub, start.as_ref()),
            start,
            earlier: None,
            rewound_rank: 0,
            wants_all: false,
            request: Request { op: OpId(0), first_mono_ms: 0, last_mono_ms: 0 },
        }
    }

    fn added_memory_bytes(&self) -> u64 {
        let size = self.assembly.stub().size();
        self.assembly.added_bytes().saturating_mul(size.memory_bytes() / size.bytes.max(1))
    }

    /// Prepares the next attempt of a fetch that has failed.
    fn resume(&mut self, source: NodeId, stub: &Collection) {
        (self.source, self.rewound_rank, self.wants_all) = (source, 0, false);
        if stub.digest() != self.assembly.stub().digest() {
            self.rewind(stub);
        }
    }

    /// Goes back to the first chunk, and keeps the elements that have arrived.
    fn rewind(&mut self, stub: &Collection) {
        self.earlier.get_or_insert_with(|| self.assembly.stub().clone());
        self.assembly.retarget(stub);
        self.wants_all = false;
    }

    fn ask_next(&mut self, target: &Target, state: &mut NodeState) {
        self.request = Request::new(state);
        self.ask(target, state);
    }

    fn ask(&self, target: &Target, state: &mut NodeState) {
        let known = self.earlier.as_ref().or(self.start.as_ref());
        let request = ChunkRequest {
            namespace: target.namespace,
            key: target.shared_key(),
            wanted: encode(self.assembly.stub()),
            known: known.filter(|_| !self.wants_all).map(encode),
            from: self.assembly.next_rank() as u64,
            spans: None,
        };
        let message = CatchUpMessage::Request(self.request.op, request);
        state.send_plain(self.source, Message::CatchUp(Box::new(message)));
    }

    /// Handles the source's answer that it no longer has the state. It supplies its current one from the first chunk on.
    /// Returns whether the fetch continues, which it does if it has come further since the last such answer.
    fn follow_source(&mut self) -> bool {
        let rank = self.assembly.next_rank();
        let is_further = rank > std::mem::replace(&mut self.rewound_rank, rank);
        if is_further {
            self.rewind(&self.assembly.stub().clone());
        }
        is_further
    }

    fn add(&mut self, chunk: ElementChunk) -> Option<PageResult> {
        let (supplied, wanted) = (stub_of(chunk.stub)?, self.assembly.stub());
        if supplied.digest() != wanted.digest() {
            (self.assembly.next_rank() == 0 && supplied.has_seen(wanted)).then_some(())?;
            self.assembly.retarget(&supplied);
        }
        let result = self.assembly.add_page(chunk.elements).ok()?;
        let had_all = std::mem::replace(&mut self.wants_all, result == PageResult::Unaccounted);
        self.earlier.take_if(|_| self.wants_all);
        (!(had_all && self.wants_all)).then_some(result)
    }
}

impl Replica {
    /// Starts to fetch the elements of `stub`, if there is memory for them.
    pub(super) fn begin_fetch(
        &mut self,
        queue: &QueueId,
        source: NodeId,
        stub: &Collection,
        state: &mut NodeState,
    ) {
        let key = &queue.key;
        let start = state.store.large.latest(key).filter(Collection::is_resident);
        let shared_bytes = start.as_ref().map_or(0, |start| start.size().memory_bytes());
        let memory = Reservation::for_fetch(
            stub.size().memory_bytes().saturating_sub(shared_bytes),
            state.options.cache_bytes,
            queue.is_remote,
        );
        let Some(catch_up) = self.collection_transfers.keys.get(queue) else { return };
        if !self.collection_transfers.room.reserve(key, memory, false, state.now.mono_ms) {
            return;
        }
        let is_ahead =
            |it: &Fetch| start.as_ref().is_none_or(|own| !own.has_seen(it.assembly.stub()));
        let mut fetch = match self.collection_transfers.interrupted.0.remove(key) {
            Some((mut fetch, _)) if is_ahead(&fetch) => {
                fetch.resume(source, stub);
                fetch
            }
            _ => Box::new(Fetch::new(source, stub, start)),
        };
        catch_up.note_fetch(state);
        fetch.ask_next(&catch_up.target, state);
        self.collection_transfers.progress.note(key, queue.source(), 0, state.now.mono_ms);
        self.collection_transfers.begin(queue, Transfer::Fetch(fetch), memory, state);
        self.look_for_left_over_rows(state);
    }

    fn fetch_of(&mut self, queue: &QueueId) -> Option<(&mut Fetch, &Target)> {
        let catch_up = self.collection_transfers.keys.get_mut(queue)?;
        let Some((Transfer::Fetch(fetch), _)) = &mut catch_up.transfer else { return None };
        Some((fetch, &catch_up.target))
    }

    /// Whether the source of a local fetch is unreachable, while a later job does not need it.
    pub(super) fn blocks_other_source(&self, queue: &QueueId, state: &NodeState) -> bool {
        let Some(catch_up) = self.collection_transfers.keys.get(queue) else { return false };
        let source = match &catch_up.transfer {
            Some((Transfer::Fetch(fetch), _)) => Some(fetch.source),
            Some((Transfer::Build(build), _)) if let Goal::Fetch(it) = &build.goal => {
                it.awaited_source()
            }
            _ => None,
        };
        // A new leader first asks for a vote without a source, which counts as this node.
        let is_held_up = |job: &Job| {
            let other = self.source_of(job, state.own());
            let is_takeover = self.voted_source(job) == Some(state.own());
            job.until_mono_ms > state.now.mono_ms
                && (is_takeover || (other != state.own() && state.can_supply(other)))
        };
        !queue.is_remote
            && source.is_some_and(|it| !state.can_supply(it))
            && catch_up.jobs.iter().skip(1).any(is_held_up)
            && state.keeps(Safeguard::LostSources)
    }

    /// Repeats a request that may have been lost, or gives up.
    pub(super) fn watch_fetch(&mut self, queue: &QueueId, state: &mut NodeState) {
        let is_awaited = self.collection_transfers.keys.get(queue).is_some_and(CatchUp::is_awaited);
        let Some((fetch, target)) = self.fetch_of(queue) else { return };
        match fetch.request.is_due(fetch.source, is_awaited, state) {
            Ok(true) => fetch.ask(target, state),
            Ok(false) => {}
            Err(_) => self.interrupt_fetch(queue, state),
        }
    }

    /// Fails a fetch, and keeps its elements for the next one.
    pub(super) fn interrupt_fetch(&mut self, queue: &QueueId, state: &mut NodeState) {
        let key = &queue.key;
        if let Some(Transfer::Fetch(fetch)) = self.collection_transfers.end(queue, state)
            && fetch.assembly.added_bytes() > 0
        {
            self.collection_transfers.interrupted.keep(key, fetch, state);
            self.collection_transfers.make_room(key, state);
        }
        self.fail_transfer(queue, ReplicaError::CatchUp, state);
    }

    pub(super) fn fail_transfer(
        &mut self,
        queue: &QueueId,
        why: ReplicaError,
        state: &mut NodeState,
    ) {
        let key = &queue.key;
        self.collection_transfers.end(queue, state);
        self.collection_transfers.progress.fail(key, queue.source(), state.now.mono_ms);
        if queue.is_remote {
            self.fail_remote_fetch(queue, &why, state);
        } else {
            self.end_job(queue, Err(why), state);
        }
        self.continue_catch_up(queue, state);
    }

    /// Handles the answer to a request for a chunk.
    pub(super) fn on_chunk(
        &mut self,
        from: NodeId,
        op: OpId,
        chunk: Option<ElementChunk>,
        state: &mut NodeState,
    ) {
        let asked = self.collection_transfers.keys.iter().find(|(_, it)| {
            matches!(&it.transfer, Some((Transfer::Fetch(it), _)) if (it.source, it.request.op) == (from, op))
        });
        let Some(queue) = &asked.map(|(queue, _)| queue.clone()) else {
            return self.on_spans(from, op, chunk, state);
        };
        let key = &queue.key;
        let Some((fetch, target)) = self.fetch_of(queue) else { return };
        let Some(chunk) = chunk else {
            if fetch.follow_source() {
                return fetch.ask_next(target, state);
            }
            return self.interrupt_fetch(queue, state);
        };
        let stops_early = state.has_bug(Mutation::ChunksUnaccounted);
        match fetch.add(chunk) {
            None => return self.fail_transfer(queue, ReplicaError::CatchUp, state),
            Some(PageResult::More) if stops_early => {}
            Some(PageResult::More | PageResult::Unaccounted) => {
                fetch.ask_next(target, state);
                let rank = fetch.assembly.next_rank() as u64;
                return self.collection_transfers.progress.note(
                    key,
                    queue.source(),
                    rank,
                    state.now.mono_ms,
                );
            }
            Some(PageResult::Complete) => {}
        }
        let Some(Transfer::Fetch(fetch)) = self.collection_transfers.end(queue, state) else {
            return;
        };
        let added_bytes = fetch.assembly.added_bytes();
        let Some(whole) = state.store.large.finish(fetch.assembly) else {
            return self.fail_transfer(queue, ReplicaError::CatchUp, state);
        };
        state.stats.collections_fetched += 1;
        self.collection_transfers.progress.succeed(key, queue.source());
        self.take_fetched(queue, whole, added_bytes, state);
    }
}
