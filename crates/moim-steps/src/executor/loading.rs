//! Steps that wait for large collections.
//!
//! A step that may change a large collection runs only when W owners have it in memory (`quorums/owner_loads`). A
//! request runs only if enough of its time is left for the write. So a slow load fails a request without any effect.
//! After a checked read, the owners' votes show that they have the collection (`checking`).

use moim_core::object::{Collection, Header};
use moim_protocol::api::{Intent, Outcome, ReplicaError};
use moim_protocol::mutations::Mutation;
use moim_protocol::program::Program;
use moim_replication::quorums::{Origin, Quorums, SLOW_MS};
use moim_state::admitted::{AdmittedRequest, unavailable};
use moim_state::node_state::NodeState;

use super::queues::Queues;
use super::step::Step;
use super::waiter::Waiter;

/// A request that may write a large collection needs this part of its timeout for the write.
const WRITE_TIME_PART: u64 = 3;

/// It never needs more than this many milliseconds.
const WRITE_MS_MAX: u64 = 2_000;

/// Loading and indexing a collection of this many elements may have made the turn's clock stale.
const SLOW_ELEMENTS: u64 = 10_000;

impl Waiter {
    /// The time after which too little of the request's timeout is left to run it on a large collection.
    pub(super) fn latest_start_mono_ms(&self) -> u64 {
        let AdmittedRequest { started_mono_ms, deadline_mono_ms, .. } = self.admitted;
        let timeout_ms = deadline_mono_ms.saturating_sub(started_mono_ms);
        let needed_ms_max = if self.may_write() { WRITE_MS_MAX } else { SLOW_MS };
        deadline_mono_ms - (timeout_ms / WRITE_TIME_PART).min(needed_ms_max)
    }

    /// Whether the request goes to the next owner if this node's fetch turns out to be slow.
    pub(super) fn may_pass_on(&self) -> bool {
        matches!(&self.origin, Origin::Fenced(ticket) if ticket.may_pass_on)
    }

    /// The failure of a request that has not run because of a load.
    pub(super) fn still_loading(&self, state: &NodeState) -> Outcome {
        let missing = std::iter::once((state.own(), ReplicaError::CatchUp));
        unavailable(Intent::Read, self.admitted.w, (self.admitted.needs_w(), 0), missing)
    }
}

impl Step {
    /// Records the collection at this position, if it is large and the step has its elements.
    pub(super) fn note_large(
        &mut self,
        at: usize,
        it: &Collection,
        was_indexed: bool,
        state: &NodeState,
    ) {
        if !it.is_large() || !it.has_elements() {
            return;
        }
        self.loads.large.insert(at);
        if !was_indexed && !it.is_paged() && it.size().elements >= SLOW_ELEMENTS {
            self.loads.stale_mono_ms = Some(state.now.mono_ms);
        }
    }

    /// Whether the step must wait for the next turn to learn how much time its requests have left.
    pub(super) fn has_stale_clock(&self, state: &NodeState) -> bool {
        self.loads.stale_mono_ms == Some(state.now.mono_ms)
    }

    /// The failure for a request whose write could outlast its deadline.
    pub(super) fn lack_of_time(&self, waiter: &Waiter, state: &NodeState) -> Option<Outcome> {
        // After an earlier attempt, no failure may say that nothing was written.
        if self.loaded_by_owners().next().is_none()
            || self.kind.superseded() > 0
            || !waiter.may_write()
        {
            return None;
        }
        let is_late = state.now.mono_ms > waiter.latest_start_mono_ms();
        (is_late && self.may_use_large(waiter)).then(|| waiter.still_loading(state))
    }

    /// The positions of the large collections that the owners have loaded, or must have open to vote.
    fn loaded_by_owners(&self) -> impl Iterator<Item = usize> {
        self.loads.asked.iter().map(|it| it.0).chain(self.loads.checked.keys().copied())
    }

    /// Whether a request may use a collection that the owners have loaded. A script need not name its keys.
    fn may_use_large(&self, waiter: &Waiter) -> bool {
        self.loaded_by_owners().any(|at| waiter.names(self.key_reads[at].target.key()))
            || waiter.programs().iter().any(Program::has_script)
    }

    pub(super) fn note_rejection(&mut self) {
        self.loads.has_rejected = true;
    }

    /// Lets the owners drop the collections that the step's requests have not changed.
    pub(super) fn release_unchanged(&self, state: &mut NodeState) {
        for &(at, _, op) in &self.loads.asked {
            let target = self.target_at(at);
            if !self.keys.is_changed(target.key()) && !self.loads.has_rejected {
                let admitted = AdmittedRequest { target, ..self.admitted.clone() };
                Quorums::release_owner_loads(op, &admitted, state);
            }
        }
    }

    pub(super) fn large_at(&self, at: usize) -> Option<&Collection> {
        self.step_key(self.target_at(at).key())?.held.as_ref().and_then(Header::large)
    }
}

impl Queues {
    /// Asks the owners to load this node's copy of a large collection whose elements the step is about to get. The read
    /// usually finds that state, so the step need not ask afterwards.
    pub(super) fn load_ahead(
        step: &mut Step,
        at: usize,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        if !step.loads.may_write {
            return;
        }
        let target = step.target_at(at);
        let held = state.store.peek_header(&target.data_key);
        let Some(own) = held.as_ref().and_then(Header::large) else { return };
        // An exclusive step keeps only the collections that it has reserved.
        let is_in_use = !step.memory.is_exclusive
            && state
                .store
                .large
                .find(own.digest())
                .is_some_and(|it| it.is_indexed() || it.is_paged());
        if (step.key_reads[at].is_reserved || is_in_use) && state.placement.owns(&target) {
            Self::load_at_owners(step, at, own, quorums, state);
        }
    }

    /// Asks the owners to load the large collections that the step has read. Returns whether the step must wait.
    pub(super) fn load_what_was_read(
        step: &mut Step,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) -> bool {
        if !step.loads.may_write {
            return false;
        }
        for at in step.loads.large.clone() {
            let Some(read) = step.large_at(at).filter(|it| it.has_elements()).cloned() else {
                continue;
            };
            Self::load_at_owners(step, at, &read, quorums, state);
        }
        step.is_waiting()
    }

    fn load_at_owners(
        step: &mut Step,
        at: usize,
        wanted: &Collection,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        let is_asked = step.loads.asked.iter().any(|it| (it.0, it.1) == (at, wanted.digest()));
        let is_checked = step.loads.checked.get(&at) == Some(&wanted.digest());
        if is_asked || is_checked || state.has_bug(Mutation::OwnersLoadLate) {
            return;
        }
        let admitted = AdmittedRequest { target: step.target_at(at), ..step.admitted.clone() };
        let expects_load =
            step.pending.front().is_none_or(|first| first.loads.times_set_aside == 0);
        let op = quorums.begin_owner_loads(
            step.key_id(at, false),
            admitted,
            wanted,
            expects_load,
            state,
        );
        step.awaited += 1;
        step.loads.asked.push((at, wanted.digest(), op));
    }
}
