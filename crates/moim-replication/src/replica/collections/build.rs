//! Builds a state of a paged collection over many turns: by fetching it or by merging.
//!
//! A build that outgrows its memory is spilled as staged versions (see [`moim_state::pages`]). From then on the writes of its key
//! wait. Staged versions outlive a failed build, and the next one starts from them.
//!
//! A build of a remote queue never holds up writes. If they outdate it, it moves to a `side_volume`.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::object::paged::{Allowance, Mirror, Miss, PagedDraft, PagedVersion, Rebuild};
use moim_core::object::{Collection, Header};
use moim_protocol::api::ReplicaError;
use moim_protocol::keyspace;
use moim_state::node_state::NodeState;
use moim_state::pages::side_key;

use super::mirror::Mirroring;
use super::room::Reservation;
use super::side_volume::SideMerge;
use super::stage::is_disk_behind;
use super::{JobResult, QueueId, Transfer};
use crate::replica::Replica;

/// A build is spilled after the work of this many turns.
const UNSPILLED_TURNS: u64 = 2;

/// An outdated build of a remote queue goes on in memory for the work of this many turns, as long as
/// that is less than this part of the cache. A side volume costs a copy of the whole collection.
const OUTDATED_TURNS: u64 = 8;
const OUTDATED_CACHE_PART: u64 = 8;

/// Loading pages counts as work with this part of their memory.
const LOAD_PART: u64 = 4;

#[derive(Debug)]
pub(super) struct Build {
    pub(super) goal: Goal,
    /// The work since the last spill, in bytes.
    unspilled_bytes: u64,
    /// The name under which it is staged, if it is in a side volume.
    pub(super) side_key: Option<Bytes>,
}

#[derive(Debug)]
pub(super) enum Goal {
    Fetch(Mirroring),
    /// Joins the objects with these digests.
    Join(Rebuild, (Option<u128>, u128)),
    /// Fills a side volume with this node's copy.
    SideCopy(Rebuild),
    /// Joins this node's copy into a side volume that has the fetched state.
    SideMerge(Rebuild, SideMerge),
}

/// The state of a build after the work of one turn.
enum Stand {
    Working,
    /// It waits for a page from the disk.
    Deferred,
    /// A fetch has handled its last answer.
    Answered,
    Built(Collection),
}

impl Build {
    pub(super) fn new(goal: Goal, side_key: Option<Bytes>) -> Self {
        Self { goal, unspilled_bytes: 0, side_key }
    }

    fn draft(&mut self) -> &mut PagedDraft {
        match &mut self.goal {
            Goal::Fetch(it) => &mut it.mirror.draft,
            Goal::Join(it, _) | Goal::SideCopy(it) | Goal::SideMerge(it, _) => &mut it.draft,
        }
    }

    fn work(&mut self, turn_bytes: u64) -> Result<Stand, ReplicaError> {
        let (mut allowance, start_bytes) =
            (Allowance::deferring(u64::MAX), self.draft().work_bytes);
        loop {
            let stand = allowance.attempt(|| match &mut self.goal {
                Goal::Fetch(it) => {
                    if it.mirror.step() {
                        Stand::Working
                    } else {
                        Stand::Answered
                    }
                }
                Goal::Join(it, _) | Goal::SideCopy(it) | Goal::SideMerge(it, _) => {
                    it.step().map_or(Stand::Working, Stand::Built)
                }
            });
            let spent_bytes =
                self.draft().work_bytes - start_bytes + allowance.loaded_bytes / LOAD_PART;
            if spent_bytes >= turn_bytes || !matches!(stand, Ok(Stand::Working)) {
                self.unspilled_bytes += spent_bytes;
                return stand.or_else(|miss| {
                    if miss == Miss::Later { Ok(Stand::Deferred) } else { Err(ReplicaError::Disk) }
                });
            }
        }
    }

    /// Writes the draft and frees its memory. Returns false if a write of the key has outdated it.
    fn spill(&mut self, queue: &QueueId, state: &mut NodeState) -> Result<bool, ReplicaError> {
        let key = &queue.key;
        let name = &self.side_key.clone().unwrap_or_else(|| key.clone());
        let bytes = self.unspilled_bytes;
        if let Goal::Join(it, _) | Goal::SideCopy(it) | Goal::SideMerge(it, _) = &mut self.goal {
            it.unload_inputs();
        }
        let (draft, held, now_ms) = (self.draft(), state.store.peek_header(key), state.now.mono_ms);
        if draft.is_changed() {
            let own = held.as_ref().and_then(Header::large);
            let pages = &state.store.pages;
            if ![key, name].iter().any(|it| pages.can_follow(it, own, draft.base())) {
                return Ok(false);
            }
            state.check_room_for_pages(bytes)?;
            state.store.write_pages(|pages, writes| pages.spill(name, draft, now_ms, writes));
            if !queue.is_remote {
                state.store.pages.locked.insert(key.clone());
            }
        }
        if !state.store.large.has_room_for_pages() {
            draft.unload();
        }
        self.unspilled_bytes = 0;
        Ok(true)
    }

    /// Whether an outdated build of a remote queue may go on without a spill.
    fn fits_in_memory(&self, state: &NodeState) -> bool {
        self.unspilled_bytes < OUTDATED_TURNS * state.options.pages.turn_bytes
            && self.unspilled_bytes < state.options.cache_bytes / OUTDATED_CACHE_PART
    }
}

pub(super) fn start_for(
    key: &Bytes,
    held: Option<&Header>,
    wanted: &Collection,
    state: &mut NodeState,
) -> Option<PagedVersion> {
    let staged = state.store.pages.staged(key).cloned();
    if keyspace::place_of(key).is_some_and(|(it, ..)| state.placement.is_consistent(it.namespace)) {
        // Only the entries of a group may change its volumes.
        return Some(
            staged.map_or_else(|| state.store.create_local_volume(key), |it| it.unloaded()),
        );
    }
    staged
        .or_else(|| state.store.start_for(key, held.and_then(Header::large), wanted).ok())
        .map(|it| it.unloaded())
}

/// Each `begin` method returns the result of the key's first job if that job cannot wait for the build.
impl Replica {
    /// Starts to fetch the state of `stub`, if there is memory for it.
    pub(super) fn begin_mirror(
        &mut self,
        queue: &QueueId,
        held: Option<&Header>,
        source: NodeId,
        stub: &Collection,
        state: &mut NodeState,
    ) -> Option<JobResult> {
        let key = &queue.key;
        let was_outdated = self.collection_transfers.keys.get(queue)?.was_outdated;
        let side_start =
            if queue.is_remote { state.store.pages.staged(&side_key(key)).cloned() } else { None };
        let is_aside = side_start.is_some() || (queue.is_remote && was_outdated);
        let start = match &side_start {
            Some(staged) => Some(staged.unloaded()),
            None if is_aside => state.store.start_for(key, None, stub).ok(),
            None => start_for(key, held, stub, state),
        };
        let Some(start) = start else {
            return Some(Err(ReplicaError::Disk));
        };
        let own_bytes = held.and_then(Header::large).map_or(0, |own| own.size().memory_bytes());
        let (bytes, turn_bytes) =
            (stub.size().memory_bytes().saturating_sub(own_bytes), state.options.pages.turn_bytes);
        // A short catch-up must not wait for a refill, which can take minutes.
        let bytes = if bytes < turn_bytes.min(own_bytes) {
            0
        } else {
            bytes.min(UNSPILLED_TURNS * LOAD_PART * turn_bytes)
        };
        let (memory, catch_up) = (
            Reservation::for_fetch(bytes, state.options.cache_bytes, queue.is_remote),
            self.collection_transfers.keys.get(queue)?,
        );
        self.collection_transfers
            .room
            .reserve(key, memory, false, state.now.mono_ms)
            .then_some(())?;
        let own = held.and_then(Header::large).and_then(|it| state.store.large.find(it.digest()));
        catch_up.note_fetch(state);
        let goal = match own {
            Some(own) if is_aside && side_start.is_none() && own.shares_writer_with(stub) => {
                Goal::SideCopy(Rebuild::copy(start, &own.unloaded()))
            }
            own => {
                let mut mirroring = Mirroring::new(
                    source,
                    Mirror::new(start, stub),
                    own.filter(|it| !it.is_paged()),
                );
                mirroring.ask_next(&catch_up.target, state);
                Goal::Fetch(mirroring)
            }
        };
        if was_outdated && !queue.is_remote {
            state.store.pages.locked.insert(key.clone());
        }
        self.begin_build(queue, Build::new(goal, is_aside.then(|| side_key(key))), memory, state);
        None
    }

    /// Starts to join `incoming` into this node's copy, unless that now fits into one turn. Both have their elements at hand.
    pub(super) fn begin_join(
        &mut self,
        queue: &QueueId,
        held: Option<&Header>,
        incoming: &Header,
        state: &mut NodeState,
    ) -> Option<JobResult> {
        let key = &queue.key;
        let base = incoming.large().and_then(Collection::base_version);
        match state.join_paged(key, held, incoming) {
            Err(Miss::Later) => {
                self.collection_transfers.defer(queue, state);
                return None;
            }
            Err(_) if !base.is_some_and(PagedVersion::is_revoked) => {}
            _ => return Some(Ok(None)),
        }
        let is_staged =
            base.zip(state.store.pages.staged(key)).is_some_and(|(base, last)| base.is_same(last));
        let own = held
            .filter(|held| !incoming.covers(held))
            .map(|it| state.store.large.filled(it).unwrap_or_else(|| it.clone()));
        let (first, second) = match (&own, incoming) {
            (Some(own), _) if own.stub().is_some() => return Some(Ok(None)),
            (Some(Header::Collection(own)), _) if own.is_large() && !is_staged => {
                (own, Some(incoming))
            }
            (_, Header::Collection(new)) => (new, own.as_ref()),
            _ => return Some(Err(ReplicaError::CatchUp)),
        };
        let Some(start) = start_for(key, held, first, state) else {
            return Some(Err(ReplicaError::Disk));
        };
        let mut rebuild = second.into_iter().fold(Rebuild::copy(start, first), Rebuild::merging);
        rebuild.unload_inputs();
        state.store.pages.locked.insert(key.clone());
        let goal = Goal::Join(rebuild, (held.map(Header::digest), incoming.digest()));
        self.begin_build(queue, Build::new(goal, None), Reservation::NONE, state);
        None
    }

    pub(super) fn begin_build(
        &mut self,
        queue: &QueueId,
        build: Build,
        memory: Reservation,
        state: &mut NodeState,
    ) {
        let key = &queue.key;
        if !matches!(build.goal, Goal::Fetch(_)) {
            self.collection_transfers.tick_within(1, state);
        }
        self.collection_transfers.progress.note(key, queue.source(), 0, state.now.mono_ms);
        self.collection_transfers.begin(queue, Transfer::Build(Box::new(build)), memory, state);
        self.look_for_left_over_rows(state);
    }

    /// Does the work of one turn, if the disk keeps up.
    pub(super) fn advance_build(&mut self, queue: &QueueId, state: &mut NodeState) {
        match self.try_build(queue, state) {
            Ok(None) => {}
            Ok(Some(built)) => self.finish_build(queue, built, state),
            Err(why) => self.fail_transfer(queue, why, state),
        }
    }

    fn try_build(
        &mut self,
        queue: &QueueId,
        state: &mut NodeState,
    ) -> Result<Option<Collection>, ReplicaError> {
        let key = &queue.key;
        // The staged versions of a key belong to its local transfer, if it has one.
        let must_yield =
            queue.is_remote && self.collection_transfers.transfer(&QueueId::local(key)).is_some();
        let Some(catch_up) = self.collection_transfers.keys.get_mut(queue) else { return Ok(None) };
        let is_awaited = catch_up.is_awaited();
        let Some((Transfer::Build(build), _)) = &mut catch_up.transfer else { return Ok(None) };
        if build.draft().base().is_revoked()
            && state.placement.merges_across_centres(catch_up.target.namespace)
        {
            self.restart_build(queue, state);
            return Ok(None);
        }
        let is_aside = build.side_key.is_some();
        if queue.is_remote {
            let name = build.side_key.clone().unwrap_or_else(|| key.clone());
            state.store.pages.keep_staging(&name, build.draft().base(), state.now.mono_ms);
        }
        if let Goal::Fetch(it) = &mut build.goal
            && it.is_waiting()
        {
            return it.watch(&catch_up.target, is_awaited, state).map(|()| None);
        }
        let (now_ms, turn_bytes) = (state.now.mono_ms, state.options.pages.turn_bytes);
        let stand = if is_disk_behind(state) { Stand::Deferred } else { build.work(turn_bytes)? };
        let is_fetched = matches!((&stand, &build.goal), (Stand::Answered, Goal::Fetch(it)) if it.mirror.request().is_none());
        // The next job would otherwise have to repeat the work of one that has expired.
        let is_late =
            is_fetched && catch_up.jobs.front().is_some_and(|job| job.until_mono_ms <= now_ms);
        let is_full = build.unspilled_bytes >= UNSPILLED_TURNS * turn_bytes;
        let must_spill = match stand {
            Stand::Working | Stand::Answered => is_late || is_full,
            Stand::Built(_) => matches!(build.goal, Goal::SideCopy(_)),
            Stand::Deferred => false,
        };
        if must_spill {
            let is_spilled = (is_aside || !must_yield) && build.spill(queue, state)?;
            let stays_in_memory = queue.is_remote && !is_aside && build.fits_in_memory(state);
            if !is_spilled && !stays_in_memory {
                self.restart_build(queue, state);
                return Ok(None);
            }
        }
        let position = if let Goal::Fetch(it) = &build.goal {
            it.report_progress(
                &catch_up.target,
                self.collection_transfers.progress.furthest(key, queue.source()),
                state,
            );
            it.mirror.confirmed()
        } else {
            build.draft().work_bytes
        };
        self.collection_transfers.progress.note(key, queue.source(), position, now_ms);
        match (stand, &mut build.goal) {
            (Stand::Built(_), Goal::SideMerge(..)) if must_yield => {
                self.collection_transfers.tick_within(1, state);
            }
            (Stand::Built(built), _) => return Ok(Some(built)),
            (Stand::Answered, Goal::Fetch(it)) if is_fetched => return it.finish().map(Some),
            (Stand::Answered, Goal::Fetch(it)) => it.ask_next(&catch_up.target, state),
            _ => self.collection_transfers.tick_within(1, state),
        }
        Ok(None)
    }

    /// Drops a build that a write has outdated. Its job starts another one at the next tick.
    fn restart_build(&mut self, queue: &QueueId, state: &mut NodeState) {
        let transfers = &mut self.collection_transfers;
        if let Some(catch_up) = transfers.keys.get_mut(queue) {
            catch_up.was_outdated = true;
        }
        transfers.end(queue, state);
        transfers.progress.fail(&queue.key, queue.source(), state.now.mono_ms);
    }

    fn finish_build(&mut self, queue: &QueueId, built: Collection, state: &mut NodeState) {
        let key = &queue.key;
        let Some(Transfer::Build(build)) = self.collection_transfers.end(queue, state) else {
            return;
        };
        self.collection_transfers.progress.succeed(key, queue.source());
        match build.goal {
            Goal::Fetch(_) => {
                let whole = built.to_large(state.own());
                state.stats.collections_fetched += 1;
                if build.side_key.is_some() {
                    self.begin_side_merge(queue, whole, state);
                } else {
                    state.store.large.keep_unstored(key, &whole);
                    self.end_job(queue, Ok(Some(whole)), state);
                }
            }
            Goal::SideCopy(_) => {}
            Goal::SideMerge(_, merge) => {
                let whole = merge.finish(key, &built, state);
                self.end_side_job(queue, whole, state);
            }
            Goal::Join(_, inputs) => {
                state.store.keep_joined(key, inputs, built);
                self.end_job(queue, Ok(None), state);
            }
        }
        self.continue_catch_up(queue, state);
    }
}
