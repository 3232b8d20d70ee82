//! Takes the requests of a step from their queue, and finds the keys that they need.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::program::Access;
use moim_core::ring::Slot;
use moim_protocol::message::fence::StepId;
use moim_protocol::namespace::Conflict;
use moim_protocol::program::Program;
use moim_replication::quorums::{Lane, Origin, QueueId, Quorums};
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;

use super::budget::Share;
use super::kind::{Fenced, Merging, Phase, StepKind};
use super::queues::{Aside, StepQueue};
use super::step::Step;
use super::waiter::{Task, Waiter};

/// A step takes no further request once it has this many keys or requests. It also reads at most so many keys at once.
pub(super) const STEP_KEYS: usize = 1_024;

/// A step of a group may take that many again for each this many milliseconds that the last round has taken.
const KEYS_MS: u64 = 4;

/// A step takes no further request once its values probably have this many bytes. It would postpone that request after
/// reading its keys, and each following step would read them again.
const READ_BYTES: u64 = 8 << 20;

impl Step {
    /// Takes requests from the front of a queue, which must not be empty. Those that need a collection which is being
    /// loaded join the step that waits for it.
    pub(super) fn take(
        id: QueueId,
        (number, serial): (u32, u64),
        queue: &mut StepQueue,
        share: Share,
        state: &NodeState,
    ) -> Self {
        let StepQueue { waiting, aside, syncing, round_ms, value_bytes, .. } = queue;
        let first = waiting.front().expect("a step starts with a request");
        let kind = match &first.origin {
            Origin::Fenced(ticket) => {
                let id = StepId { ballot: ticket.ballot, number: serial };
                StepKind::Fenced(Fenced::new(ticket.group, id, &first.admitted, state))
            }
            _ => StepKind::Merging(Merging::default()),
        };
        let mut step = Self::new(id, number, first.admitted.clone(), kind, share, state);
        step.memory.is_exclusive = !first.wanted.is_empty() || first.needs_all_memory;
        // A full disk rejects a whole step that adds data. The other requests of a group must still be able to free space.
        let is_of_group = step.kind.is_fenced();
        let is_alone =
            step.memory.is_exclusive || (is_of_group && Quorums::lacks_room(&step.admitted, state));
        // A group has one step for each round, so its steps grow with the time that a round takes.
        let keys_max = STEP_KEYS * usize::try_from(*round_ms / KEYS_MS + 1).unwrap_or(1);
        step.until_mono_ms = state.now.mono_ms + *round_ms / 2;
        let requests_max = if is_alone { 1 } else { keys_max };
        let fitting_keys = usize::try_from(READ_BYTES / (*value_bytes).max(1)).unwrap_or(keys_max);
        let keys_max = keys_max.min(fitting_keys.max(2));
        // A command that is rejected for lack of room must not make a lock request fail.
        let terms = |it: &Waiter| {
            let is_spared = it.is_lock_request() && state.is_any_full();
            // The reads of a single voter must not wait for the sync of other keys.
            let syncs = is_of_group && it.admitted.sets.is_single() && it.may_write();
            let AdmittedRequest { r, w, voting, placing, .. } = it.admitted;
            (r, w, voting, placing.wider_levels, it.ballot(), is_spared, syncs)
        };
        let first_terms = terms(first);
        let mut skipped = Vec::new();
        let expected = waiting.len().min(requests_max);
        step.pending.reserve_exact(expected);
        step.ran.reserve_exact(expected);
        step.key_reads.reserve(expected);
        while step.pending.len() < requests_max
            && step.key_reads.len() < keys_max
            && skipped.len() < if is_of_group { STEP_KEYS } else { 1 }
            && let Some(waiter) = waiting.pop_front_if(|it| !it.is_late && !it.has_gained_group())
        {
            if terms(&waiter) != first_terms {
                skipped.push(waiter);
                continue;
            }
            let Some(waiter) = Aside::add(aside, waiter) else { continue };
            let Some(waiter) = wait_for_sync(syncing, waiter) else { continue };
            let deadline = &mut step.admitted.deadline_mono_ms;
            *deadline = waiter.admitted.deadline_mono_ms.max(*deadline);
            step.add(waiter, state);
        }
        skipped.into_iter().rev().for_each(|waiter| waiting.push_front(waiter));
        step.memory.has_several = step.pending.len() > 1;
        if let Lane::Slot(slot) = id.1
            && state.store.locks.has_locks(id.0, slot)
        {
            step.want_locks(slot, state);
        }
        step
    }

    /// Starts the step again with the same requests. They keep their results until they run again.
    pub(super) fn restart(&mut self, state: &NodeState) {
        self.enter(Phase::Running);
        let fresh = Self::new(
            self.queue,
            self.number,
            self.admitted.clone(),
            std::mem::replace(&mut self.kind, StepKind::Merging(Merging::default())),
            self.memory.share.another(),
            state,
        );
        let old = std::mem::replace(self, fresh);
        self.memory.has_several = old.memory.has_several;
        old.ran.into_iter().for_each(|waiter| self.add(waiter, state));
        if let Some(key) = self.kind.written().map(|written| written.key.clone()) {
            self.want(&key, state);
        }
    }

    fn add(&mut self, mut waiter: Waiter, state: &NodeState) {
        self.cut_at_other_slot(&mut waiter);
        if let Task::Update(_) = waiter.task {
            self.want(&waiter.admitted.target.shared_key(), state);
        }
        let needs_reads = self.kind.is_fenced()
            || self.admitted.conflict != Conflict::Lww
            || self.keys.events_need_reads();
        self.expiries.removes_fields |= waiter.origin.is_deadline();
        for program in waiter.task.programs() {
            self.expiries.removes_fields |= program.access() != Access::Read;
            if needs_reads || program.access() != Access::Overwrite {
                for key in &program.keys {
                    self.want(key, state);
                }
            }
        }
        waiter.wanted.keys().for_each(|key| self.want(key, state));
        self.loads.may_write |= waiter.may_write();
        match waiter.task {
            Task::Part(..) => self.locks.has_parts = true,
            Task::Lock(..) => self.want_locks(self.slot_of(waiter.admitted.target.key()), state),
            _ => self.locks.has_commands = true,
        }
        self.pending.push_back(waiter);
    }

    /// Ends a pipeline in a slot's queue before its first other slot. The router sends the rest again.
    fn cut_at_other_slot(&self, waiter: &mut Waiter) {
        if let (Lane::Slot(own), Task::Pipeline(programs)) = (self.queue.1, &mut waiter.task) {
            let is_inside = |it: &&Program| !it.code.may_span || Slot::of_key(&it.keys[0]) == own;
            let later = programs.iter().skip(1).take_while(is_inside).count();
            programs.truncate(1 + later);
        }
    }
}

impl Aside {
    /// Adds a request to the step that waits for one of its keys. Returns the request if there is no such step.
    pub(super) fn add(all: &mut [Self], waiter: Waiter) -> Option<Waiter> {
        let Some(aside) =
            all.iter_mut().find(|aside| aside.key.as_ref().is_some_and(|key| waiter.names(key)))
        else {
            return Some(waiter);
        };
        aside.until_mono_ms = aside.until_mono_ms.min(waiter.latest_start_mono_ms());
        aside.step.pending.push_back(waiter);
        None
    }
}

/// Lets a request wait for a collection that is being synced. Returns the request if it names none.
fn wait_for_sync(syncing: &mut BTreeMap<Bytes, Vec<Waiter>>, mut waiter: Waiter) -> Option<Waiter> {
    if syncing.is_empty() || waiter.loads.has_awaited_sync {
        return Some(waiter);
    }
    let key = waiter.named_keys().find(|&key| syncing.contains_key(key));
    let Some(waiting) = key.and_then(|key| syncing.get_mut(key)) else { return Some(waiter) };
    waiter.loads.has_awaited_sync = true;
    waiting.push(waiter);
    None
}
