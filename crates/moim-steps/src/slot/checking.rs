//! The reads of a step that serves a whole group.
//!
//! Such a step marks every key that it reads. In a group of up to three owners it reads this node's copy, and the other
//! owners confirm the read when they vote. If they cannot, the step runs again and reads those keys from a majority. Large
//! collections always take that path, because their owners must load them first.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_protocol::api::BatchId;
use moim_protocol::message::OpId;
use moim_protocol::message::fence::{Check, CheckedRead, Pass, StepId, StepWrite};
use moim_protocol::rule::FenceRule;
use moim_protocol::scope::{GroupId, Scope};
use moim_protocol::target::Target;
use moim_replication::quorums::{Quorums, StepEvent};
use moim_state::admitted::AdmittedRequest;
use moim_state::fence_tasks::{FenceTask, OwnCopy};
use moim_state::marks::Reason;
use moim_state::turn::{NOTHING, Timer, Turn};

use super::step::Step;
use super::{Budget, Slots};

/// The keys that the owners confirm may take this many bytes. They share a message with the entry.
const KEY_BYTES_MAX: usize = 4 << 20;

/// Steps read a key from a majority for this many milliseconds after an owner could not confirm it. A key under constant
/// plain writes would otherwise make every step of its group run twice.
const CONTESTED_MS: u64 = 100;

/// A step that writes reads a key from a majority if it expires within this many milliseconds. The other owners would
/// probably refuse it.
const EXPIRING_MS: u64 = 20;

/// A step waits between one and two times this many milliseconds for this node's disk. Steps share the timers.
const LOAD_MS: u64 = 100;

/// The most keys that are remembered as contested.
const CONTESTED_MAX: usize = 4_096;

/// The state of a step that marks its keys.
#[derive(Debug)]
pub(super) struct Checking {
    group: GroupId,
    pub(super) scope: Scope,
    step: StepId,
    pub(super) uses_own_copies: bool,
    /// How often the owners have refused the step.
    refusals: u8,
    reads: Vec<CheckedRead>,
    key_bytes: usize,
    /// The last batch that has written one of the copies in `reads`.
    pub(super) reveals: BatchId,
    /// When the first program ran, in Unix milliseconds.
    ran_wall_ms: Option<u64>,
    /// The pass of its quorum reads, if it has made any.
    pass: Option<Arc<Pass>>,
    /// Whether the leader has the step, and will therefore end its marks.
    is_proposed: bool,
    pub(super) proposed_mono_ms: u64,
    /// When the step stops waiting for the keys that it reads from this node's disk.
    loads_until_mono_ms: Option<u64>,
}

/// The keys that an owner could not confirm lately, by hash, each with the time until which it counts as contested.
#[derive(Debug, Default)]
pub(super) struct Contested(BTreeMap<(NamespaceId, u32), u64>);

impl Contested {
    fn has(&self, target: &Target, turn: &Turn) -> bool {
        self.0
            .get(&(target.namespace, target.hash()))
            .is_some_and(|&until_ms| turn.now.mono_ms < until_ms)
    }

    fn add<'key>(&mut self, targets: impl Iterator<Item = &'key Target>, turn: &Turn) {
        self.0.retain(|_, until_ms| turn.now.mono_ms < *until_ms);
        let new = targets.take(CONTESTED_MAX.saturating_sub(self.0.len()));
        self.0.extend(new.map(|it| ((it.namespace, it.hash()), turn.now.mono_ms + CONTESTED_MS)));
    }
}

impl Checking {
    pub(super) fn new(
        group: GroupId,
        step: StepId,
        admitted: &AdmittedRequest,
        turn: &Turn,
    ) -> Box<Self> {
        let AdmittedRequest { target, sets, centres, r, .. } = admitted;
        Box::new(Self {
            group,
            scope: turn.placement.scope_of(target.place()),
            step,
            uses_own_copies: sets.is_single()
                || (sets.are_few()
                    && sets.majority_reaches(*r, centres)
                    && !turn.is_full(turn.own())
                    && !turn.has_slow_commit()),
            refusals: 0,
            reads: Vec::new(),
            key_bytes: 0,
            reveals: NOTHING,
            ran_wall_ms: None,
            pass: None,
            is_proposed: false,
            proposed_mono_ms: 0,
            loads_until_mono_ms: None,
        })
    }

    /// The pass for a quorum read of the step.
    pub(super) fn pass(&mut self) -> Arc<Pass> {
        Arc::clone(self.pass.get_or_insert_with(|| Arc::new(Pass::Step(self.group, self.step))))
    }

    pub(super) fn has_remote_marks(&self) -> bool {
        self.pass.is_some()
    }

    pub(super) fn note_run(&mut self, turn: &Turn) {
        self.ran_wall_ms.get_or_insert(turn.now.wall_ms);
    }

    /// Returns the reads for the step's proposal.
    ///
    /// The reply must wait until the entry is stored if two votes do not make it durable and visible. A vote lacks the
    /// elements of a large collection. Plain requests find a lock only in a stored table. Full disks cannot settle a vote.
    /// After an early reply, the next round waits for the leader's disk, so that disk must be fast.
    pub(super) fn propose(
        &mut self,
        writes: &[StepWrite],
        admitted: &AdmittedRequest,
        turn: &Turn,
    ) -> Check {
        (self.is_proposed, self.proposed_mono_ms) = (true, turn.now.mono_ms);
        let is_ordinary = |write: &StepWrite| {
            write.stored.header.large().is_none()
                && !moim_core::hidden::Hidden::Locks.matches(write.target.key())
        };
        Check {
            step: self.step.number,
            ran_wall_ms: self.ran_wall_ms.unwrap_or(turn.now.wall_ms),
            reads: std::mem::take(&mut self.reads),
            replies_early: admitted.sets.are_few()
                && admitted.sets.majority_reaches(admitted.w, &admitted.centres)
                && writes.iter().all(is_ordinary)
                && !turn.has_slow_commit()
                && !turn.has_full_disk(admitted.owners.iter().copied()),
        }
    }

    /// Prepares the step to run again. Its marks stay, so this node's copies are still the same.
    fn refuse(&mut self) {
        self.refusals += 1;
        self.uses_own_copies &= self.refusals < 2;
        (self.key_bytes, self.ran_wall_ms, self.is_proposed) = (0, None, false);
    }
}

impl Step {
    /// Ends the marks of a step that the leader has never seen.
    pub(super) fn abandon(&mut self, turn: &mut Turn) {
        if let Some(checking) = self.checking.take().filter(|it| !it.is_proposed) {
            turn.queue_fence(FenceTask::Abandoned(checking.group, checking.step));
        }
    }

    /// Uses this node's copy of a key, or has the key read from a majority if the owners cannot confirm such a copy.
    pub(super) fn take_own_copy(
        &mut self,
        at: usize,
        copy: Option<OwnCopy>,
        budget: &Budget,
        turn: &mut Turn,
    ) {
        let Some(checking) = &mut self.checking else { return };
        let part = &mut self.parts[at];
        let is_confirmable = |copy: &OwnCopy| {
            copy.stored.as_ref().is_none_or(|it| {
                it.header.large().is_none()
                    && !turn.may_announce_expiry(&part.target, &it.header)
                    && !(self.loads.may_write && turn.expires_within(&it.header, EXPIRING_MS))
            })
        };
        let Some(OwnCopy { stored, batch }) = copy.filter(is_confirmable) else {
            part.needs_quorum = true;
            return self.memory.rereads.push(at);
        };
        let (target, header) = (&part.target, stored.as_ref().map(|it| &it.header));
        let is_live = stored.as_ref().is_some_and(|it| it.is_live(turn.now.wall_ms));
        part.complete = turn.seen_until(target, header);
        checking.reveals = checking.reveals.max(batch);
        checking.reads.push(CheckedRead {
            key: target.shared_key(),
            digest: header.map(moim_core::object::Header::digest),
            complete: (!is_live).then_some(part.complete),
        });
        turn.stats.replica_requests += 1;
        if self.admitted.is_use {
            turn.store.note_read(&target.data_key, turn.uptime_ms());
            turn.limits.note_use(target, is_live, 0);
        }
        self.load(at, stored, budget, turn);
    }
}

impl Slots {
    /// Reads a key from this node's replica, if the step may. Returns whether it does.
    pub(super) fn read_own_copy(&mut self, step: &mut Step, at: usize, turn: &mut Turn) -> bool {
        let Some(checking) = step.checking.as_mut().filter(|it| it.uses_own_copies) else {
            return false;
        };
        let part = &step.parts[at];
        let target = &part.target;
        checking.key_bytes += target.data_key.len();
        if part.needs_quorum
            || checking.key_bytes > KEY_BYTES_MAX
            || self.contested.has(target, turn)
            || !turn.copies.serves(target.partition, target.namespace)
            || !turn.placement.owns(target)
        {
            return false;
        }
        if turn.keeps(FenceRule::LeaderMarks) {
            let owner = (checking.group, Reason::Step(checking.step));
            turn.marks.add(owner, std::iter::once(target), turn.now.mono_ms);
        }
        if let Some(copy) = turn.cached_copy(target) {
            step.take_own_copy(at, Some(copy), &self.budget, turn);
        } else {
            let (op, until_ms) =
                (turn.next_op(), (turn.now.mono_ms + LOAD_MS).next_multiple_of(LOAD_MS));
            if *checking.loads_until_mono_ms.get_or_insert(until_ms) == until_ms
                && self.aside_timers.insert((until_ms, step.queue))
            {
                turn.timers.set(until_ms, Timer::Updates);
            }
            turn.queue_fence(FenceTask::Load(op, target.clone()));
            self.awaited.insert(op, step.part_at(at, false));
            step.awaited += 1;
        }
        true
    }

    /// Lets a step read its keys from a majority if this node's disk is too slow. Such a read has a deadline.
    pub(super) fn watch_own_loads(&mut self, step: &mut Step, quorums: &mut Quorums, turn: &Turn) {
        let Some(checking) = step.checking.as_mut().filter(|it| !it.is_proposed) else { return };
        if checking.loads_until_mono_ms.take_if(|it| *it <= turn.now.mono_ms).is_some() {
            for (_, part) in self.awaited.extract_if(.., |_, part| part.step == step.number) {
                quorums.note_step(part, StepEvent::Own(None));
            }
        }
    }

    /// Continues a step whose key the replica has read from disk.
    pub fn on_loaded(&mut self, op: OpId, copy: Option<OwnCopy>, quorums: &mut Quorums) {
        if let Some(part) = self.awaited.remove(&op) {
            quorums.note_step(part, StepEvent::Own(copy));
        }
    }

    /// Starts a step again, because no other owner has this node's copies of these keys.
    pub(super) fn run_again(&mut self, step: &mut Step, keys: &[Bytes], turn: &Turn) {
        let parts = keys.iter().filter_map(|key| step.part(key));
        self.contested.add(parts.map(|part| &part.target), turn);
        step.checking.iter_mut().for_each(|checking| checking.refuse());
        step.ran.iter_mut().for_each(|waiter| waiter.results.clear());
        step.restart(turn);
        for key in keys {
            step.want(key, turn);
            if let Some(&at) = step.positions.get(key) {
                step.parts[at].needs_quorum = true;
            }
        }
    }
}
