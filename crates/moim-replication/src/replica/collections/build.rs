//! Builds a state of a paged collection over many turns: by fetching it or by merging.
//!
//! A build that outgrows its memory is spilled as staged versions (see [`moim_state::pages`]). From then on the writes of its key
//! wait. Staged versions outlive a failed build, and the next one starts from them.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::object::paged::{Allowance, Mirror, Miss, PagedDraft, PagedVersion, Rebuild};
use moim_core::object::{Collection, Header};
use moim_protocol::api::ReplicaError;
use moim_protocol::keyspace;
use moim_state::node_state::Turn;

use super::mirror::Mirroring;
use super::progress::Source;
use super::room::Reservation;
use super::stage::is_disk_behind;
use super::{JobResult, Transfer};
use crate::replica::Replica;

/// A build is spilled after the work of this many turns.
const UNSPILLED_TURNS: u64 = 2;

/// Loading pages counts as work with this part of their memory.
const LOAD_PART: u64 = 4;

#[derive(Debug)]
pub(super) struct Build {
    pub(super) goal: Goal,
    /// The work since the last spill, in bytes.
    unspilled_bytes: u64,
}

#[derive(Debug)]
pub(super) enum Goal {
    Fetch(Mirroring),
    /// Joins the objects with these digests.
    Join(Rebuild, (Option<u128>, u128)),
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
    fn draft(&mut self) -> &mut PagedDraft {
        match &mut self.goal {
            Goal::Fetch(it) => &mut it.mirror.draft,
            Goal::Join(it, _) => &mut it.draft,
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
                Goal::Join(it, _) => it.step().map_or(Stand::Working, Stand::Built),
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
    fn spill(&mut self, key: &Bytes, turn: &mut Turn) -> Result<bool, ReplicaError> {
        let bytes = std::mem::take(&mut self.unspilled_bytes);
        if let Goal::Join(it, _) = &mut self.goal {
            it.unload_inputs();
        }
        let (draft, held, now_ms) = (self.draft(), turn.store.peek_header(key), turn.now.mono_ms);
        if draft.is_changed() {
            if !turn.store.pages.can_follow(
                key,
                held.as_ref().and_then(Header::large),
                draft.base(),
            ) {
                return Ok(false);
            }
            turn.check_room_for_pages(bytes)?;
            turn.store.write_pages(|pages, writes| pages.spill(key, draft, now_ms, writes));
            turn.store.pages.locked.insert(key.clone());
        }
        if !turn.store.large.has_room_for_pages() {
            draft.unload();
        }
        Ok(true)
    }
}

pub(super) fn start_for(
    key: &Bytes,
    held: Option<&Header>,
    wanted: &Collection,
    turn: &mut Turn,
) -> Option<PagedVersion> {
    let staged = turn.store.pages.staged(key).cloned();
    if keyspace::place_of(key).is_some_and(|(it, ..)| turn.placement.is_consistent(it.namespace)) {
        // Only the entries of a group may change its volumes.
        return Some(
            staged.map_or_else(|| turn.store.create_local_volume(key), |it| it.unloaded()),
        );
    }
    staged
        .or_else(|| turn.store.start_for(key, held.and_then(Header::large), wanted).ok())
        .map(|it| it.unloaded())
}

/// Each `begin` method returns the result of the key's first job if that job cannot wait for the build.
impl Replica {
    /// Starts to fetch the state of `stub`, if there is memory for it.
    pub(super) fn begin_mirror(
        &mut self,
        key: &Bytes,
        held: Option<&Header>,
        source: NodeId,
        stub: &Collection,
        turn: &mut Turn,
    ) -> Option<JobResult> {
        let Some(start) = start_for(key, held, stub, turn) else {
            return Some(Err(ReplicaError::Disk));
        };
        let own_bytes = held.and_then(Header::large).map_or(0, |own| own.size().memory_bytes());
        let (bytes, turn_bytes) =
            (stub.size().memory_bytes().saturating_sub(own_bytes), turn.options.pages.turn_bytes);
        // A short catch-up must not wait for a refill, which can take minutes.
        let bytes = if bytes < turn_bytes.min(own_bytes) {
            0
        } else {
            bytes.min(UNSPILLED_TURNS * LOAD_PART * turn_bytes)
        };
        let (memory, catch_up) = (
            Reservation::for_fetch(bytes, turn.options.cache_bytes),
            self.collection_transfers.keys.get(key)?,
        );
        self.collection_transfers.room.reserve(key, memory, false, turn.now.mono_ms).then_some(())?;
        let own = held.and_then(Header::large).and_then(|it| turn.store.large.find(it.digest()));
        let mut mirroring =
            Mirroring::new(source, Mirror::new(start, stub), own.filter(|it| !it.is_paged()));
        mirroring.ask_next(&catch_up.target, turn);
        turn.store.pages.locked.extend(catch_up.was_outdated.then(|| key.clone()));
        self.begin_build(key, Goal::Fetch(mirroring), memory, turn);
        None
    }

    /// Starts to join `incoming` into this node's copy, unless that now fits into one turn. Both have their elements at hand.
    pub(super) fn begin_join(
        &mut self,
        key: &Bytes,
        held: Option<&Header>,
        incoming: &Header,
        turn: &mut Turn,
    ) -> Option<JobResult> {
        let base = incoming.large().and_then(Collection::base_version);
        match turn.join_paged(key, held, incoming) {
            Err(Miss::Later) => {
                self.collection_transfers.defer(key, turn);
                return None;
            }
            Err(_) if !base.is_some_and(PagedVersion::is_revoked) => {}
            _ => return Some(Ok(None)),
        }
        let is_staged =
            base.zip(turn.store.pages.staged(key)).is_some_and(|(base, last)| base.is_same(last));
        let own = held
            .filter(|held| !incoming.covers(held))
            .map(|it| turn.store.large.filled(it).unwrap_or_else(|| it.clone()));
        let (first, second) = match (&own, incoming) {
            (Some(own), _) if own.stub().is_some() => return Some(Ok(None)),
            (Some(Header::Collection(own)), _) if own.is_large() && !is_staged => {
                (own, Some(incoming))
            }
            (_, Header::Collection(new)) => (new, own.as_ref()),
            _ => return Some(Err(ReplicaError::CatchUp)),
        };
        let Some(start) = start_for(key, held, first, turn) else {
            return Some(Err(ReplicaError::Disk));
        };
        let mut rebuild = second.into_iter().fold(Rebuild::copy(start, first), Rebuild::merging);
        rebuild.unload_inputs();
        self.begin_build(
            key,
            Goal::Join(rebuild, (held.map(Header::digest), incoming.digest())),
            Reservation::NONE,
            turn,
        );
        None
    }

    fn begin_build(&mut self, key: &Bytes, goal: Goal, memory: Reservation, turn: &mut Turn) {
        if !matches!(goal, Goal::Fetch(_)) {
            turn.store.pages.locked.insert(key.clone());
            self.collection_transfers.tick_within(1, turn);
        }
        self.collection_transfers.progress.note(key, Source::Peer, 0, turn.now.mono_ms);
        self.collection_transfers.begin(
            key,
            Transfer::Build(Box::new(Build { goal, unspilled_bytes: 0 })),
            memory,
            turn,
        );
        self.look_for_left_over_rows(turn);
    }

    /// Does the work of one turn, if the disk keeps up.
    pub(super) fn advance_build(&mut self, key: &Bytes, turn: &mut Turn) {
        match self.try_build(key, turn) {
            Ok(None) => {}
            Ok(Some(built)) => self.finish_build(key, built, turn),
            Err(why) => self.fail_transfer(key, why, turn),
        }
    }

    fn try_build(
        &mut self,
        key: &Bytes,
        turn: &mut Turn,
    ) -> Result<Option<Collection>, ReplicaError> {
        let Some(catch_up) = self.collection_transfers.keys.get_mut(key) else { return Ok(None) };
        let Some((Transfer::Build(build), _)) = &mut catch_up.transfer else { return Ok(None) };
        if let Goal::Fetch(it) = &mut build.goal
            && it.is_waiting()
        {
            return it.watch(&catch_up.target, turn).map(|()| None);
        }
        let (now_ms, turn_bytes) = (turn.now.mono_ms, turn.options.pages.turn_bytes);
        let stand = if is_disk_behind(turn) { Stand::Deferred } else { build.work(turn_bytes)? };
        let is_fetched = matches!((&stand, &build.goal), (Stand::Answered, Goal::Fetch(it)) if it.mirror.request().is_none());
        // The next job would otherwise have to repeat the work of one that has expired.
        let is_late =
            is_fetched && catch_up.jobs.front().is_some_and(|job| job.until_mono_ms <= now_ms);
        let is_full = build.unspilled_bytes >= UNSPILLED_TURNS * turn_bytes;
        if matches!(stand, Stand::Working | Stand::Answered)
            && (is_late || is_full)
            && !build.spill(key, turn)?
        {
            catch_up.was_outdated = true;
            self.collection_transfers.end(key, turn);
            self.collection_transfers.progress.fail(key, Source::Peer, now_ms);
            return Ok(None);
        }
        let position = if let Goal::Fetch(it) = &build.goal {
            it.report_progress(&catch_up.target, self.collection_transfers.progress.furthest(key), turn);
            it.mirror.confirmed()
        } else {
            build.draft().work_bytes
        };
        self.collection_transfers.progress.note(key, Source::Peer, position, now_ms);
        match (stand, &mut build.goal) {
            (Stand::Built(built), _) => return Ok(Some(built)),
            (Stand::Answered, Goal::Fetch(it)) if is_fetched => return it.finish().map(Some),
            (Stand::Answered, Goal::Fetch(it)) => it.ask_next(&catch_up.target, turn),
            _ => self.collection_transfers.tick_within(1, turn),
        }
        Ok(None)
    }

    fn finish_build(&mut self, key: &Bytes, built: Collection, turn: &mut Turn) {
        let Some(Transfer::Build(build)) = self.collection_transfers.end(key, turn) else { return };
        self.collection_transfers.progress.succeed(key, Source::Peer);
        match build.goal {
            Goal::Fetch(_) => {
                let whole = built.to_large(turn.own());
                turn.stats.collections_fetched += 1;
                turn.store.large.keep_unstored(key, &whole);
                self.end_job(key, Ok(Some(whole)), turn);
            }
            Goal::Join(_, inputs) => {
                turn.store.keep_joined(key, inputs, built);
                self.end_job(key, Ok(None), turn);
            }
        }
        self.continue_catch_up(key, turn);
    }
}
