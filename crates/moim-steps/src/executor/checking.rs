//! The reads of a step that serves a whole group.
//!
//! Such a step latches every key that it reads. In a group of up to three owners it reads this
//! node's copy, and the other owners confirm the read when they vote. If they cannot, the step runs
//! again and reads those keys from a majority.
//!
//! An owner confirms a large collection only if it has that collection open. Its vote then also replaces the request to load
//! (`loading`). Collections in rows are always read from a majority, because an evicted one takes long to load again.

use moim_core::object::Header;
use moim_protocol::membership::FeatureLevel;
use moim_protocol::message::fence::CheckedRead;
use moim_protocol::rule::FenceRule;
use moim_replication::quorums::{Quorums, StepEvent};
use moim_state::admitted::AdmittedRequest;
use moim_state::fence_tasks::{FenceTask, OwnCopy};
use moim_state::node_state::{NodeState, Timer};
use moim_state::read_latches::Reason;

use super::budget::Budget;
use super::kind::{Phase, Reads, StepKind};
use super::queues::Queues;
use super::step::Step;

/// The keys that the owners confirm may take this many bytes. They share a message with the entry.
const KEY_BYTES_MAX: usize = 4 << 20;

/// A step that writes reads a key from a majority if it expires within this many milliseconds. The other owners would
/// probably refuse it.
const EXPIRING_MS: u64 = 20;

/// A step waits between one and two times this many milliseconds for this node's disk. Steps share the timers.
const LOAD_MS: u64 = 100;

impl Step {
    /// Uses this node's copy of a key, or has the key read from a majority if the owners cannot confirm such a copy.
    pub(super) fn take_own_copy(
        &mut self,
        at: usize,
        copy: Option<OwnCopy>,
        budget: &Budget,
        state: &mut NodeState,
    ) {
        if let Phase::Abandoned = self.phase() {
            return;
        }
        let copy = copy.and_then(|copy| self.with_elements(at, copy, state));
        let StepKind::Fenced(fenced) = &mut self.kind else { return };
        let step_key = &mut self.key_reads[at];
        let is_confirmable = |copy: &OwnCopy| {
            copy.stored.as_ref().is_none_or(|it| {
                let expires_soon = self.loads.may_write
                    && !self.admitted.sets.is_single()
                    && state.expires_within(&it.header, EXPIRING_MS);
                !expires_soon && !state.may_announce_expiry(&step_key.target, &it.header)
            })
        };
        let Some(OwnCopy { stored, batch }) = copy.filter(is_confirmable) else {
            step_key.needs_quorum = true;
            return self.memory.rereads.push(at);
        };
        let (target, header) = (&step_key.target, stored.as_ref().map(|it| &it.header));
        let is_live = stored.as_ref().is_some_and(|it| it.is_live(state.now.wall_ms));
        step_key.complete = state.seen_until(target, header);
        fenced.reveals = fenced.reveals.max(batch);
        fenced.reads.push(CheckedRead {
            key: target.shared_key(),
            digest: header.map(Header::digest),
            complete: (!is_live).then_some(step_key.complete),
        });
        self.loads.checked.extend(header.and_then(Header::large).map(|it| (at, it.digest())));
        state.stats.replica_requests += 1;
        if self.admitted.is_use {
            state.store.note_read(&target.data_key, state.uptime_ms());
            state.limits.note_use(target, is_live, 0);
        }
        self.note_own_part(at, state);
        self.load(at, stored, budget, state);
    }

    /// Opens a copy that is a large collection. Returns `None` if the step must read that collection from a majority.
    fn with_elements(
        &self,
        at: usize,
        mut copy: OwnCopy,
        state: &mut NodeState,
    ) -> Option<OwnCopy> {
        if let Some(stored) = &mut copy.stored
            && let Some(stub) = stored.header.large()
        {
            let AdmittedRequest { sets, centres, w, .. } = &self.admitted;
            // One vote shows that a majority has the collection open. Earlier versions vote without that.
            if sets.is_single()
                || !sets.majority_reaches(*w, centres)
                || state.feature_level() < FeatureLevel::SEVEN
            {
                return None;
            }
            let key = &self.key_reads[at].target.data_key;
            stored.header = Header::Collection(state.store.open_at_once(key, stub)?);
        }
        Some(copy)
    }
}

impl Queues {
    /// Reads a key from this node's replica, if the step may. Returns whether it does.
    pub(super) fn read_own_copy(
        &mut self,
        step: &mut Step,
        at: usize,
        state: &mut NodeState,
    ) -> bool {
        let Some(fenced) = step.kind.fenced_mut().filter(|it| it.reading != Reads::Majority) else {
            return false;
        };
        let step_key = &step.key_reads[at];
        let target = &step_key.target;
        fenced.key_bytes += target.data_key.len();
        if step_key.needs_quorum
            || fenced.key_bytes > KEY_BYTES_MAX
            || self.contested.has(target, state)
            || !state.completeness.serves(target.partition, target.namespace)
            || !state.placement.owns(target)
        {
            return false;
        }
        if state.keeps(FenceRule::LeaderMarks) {
            let owner = (fenced.group, Reason::Step(fenced.step));
            state.read_latches.add(owner, std::iter::once(target), state.now.mono_ms);
        }
        if let Some(copy) = state.cached_copy(target) {
            step.take_own_copy(at, Some(copy), &self.budget, state);
        } else {
            let (op, until_ms) =
                (state.next_op(), (state.now.mono_ms + LOAD_MS).next_multiple_of(LOAD_MS));
            if *fenced.loads_until_mono_ms.get_or_insert(until_ms) == until_ms
                && self.aside_timers.insert((until_ms, step.queue))
            {
                state.timers.set(until_ms, Timer::Updates);
            }
            state.queue_fence(FenceTask::Load(op, target.clone()));
            self.awaited.insert(op, step.key_id(at, false));
            step.awaited += 1;
        }
        true
    }

    /// Lets a step read its keys from a majority if this node's disk is too slow. Such a read has a deadline.
    pub(super) fn watch_own_loads(
        &mut self,
        step: &mut Step,
        quorums: &mut Quorums,
        state: &NodeState,
    ) {
        if step.phase().is_writing() {
            return;
        }
        let StepKind::Fenced(fenced) = &mut step.kind else { return };
        if fenced.loads_until_mono_ms.take_if(|it| *it <= state.now.mono_ms).is_some() {
            for (_, key_id) in self.awaited.remove_if(|_, key_id| key_id.step == step.number) {
                quorums.note_step(key_id, StepEvent::Own(None));
            }
        }
    }
}
