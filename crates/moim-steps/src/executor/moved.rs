//! Passes on the requests of a step whose slot has moved away while the step was reading.
//!
//! In a `siblings` namespace only an owner can create a version, because the version's dot needs the
//! owner's copy. A ring change may take the slot from this node between a step's reads and its
//! writes. The step has written nothing at that point, so its requests can run again at an owner.

use moim_protocol::namespace::Conflict;
use moim_replication::quorums::{Quorums, Referral};
use moim_state::node_state::NodeState;

use super::queues::Queues;
use super::step::Step;
use super::waiter::Waiter;

impl Step {
    /// Whether the step has changes that only an owner can write, and this node is not one.
    pub(super) fn needs_owner(&self, state: &NodeState) -> bool {
        let admitted = &self.admitted;
        admitted.conflict == Conflict::Siblings
            && !admitted.sloppy
            && !admitted.owners.contains(&state.own())
            && admitted.owners.iter().any(|&owner| state.can_ask(owner))
            && self.keys.has_edits()
    }
}

impl Queues {
    /// Forwards the requests that have run, if only an owner can write their changes. Returns whether the step has ended.
    pub(super) fn pass_on_edits(
        &mut self,
        step: &mut Step,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) -> bool {
        if step.ran.iter().any(Waiter::has_gained_group) {
            while let Some(mut waiter) = step.ran.pop() {
                waiter.results.clear();
                step.postponed.push_front(waiter);
            }
            return true;
        }
        let needs_owner = step.needs_owner(state);
        if needs_owner {
            step.ran.drain(..).for_each(|waiter| self.pass_on(waiter, quorums, state));
        }
        needs_owner
    }

    /// Forwards a request to an owner of its slot. The results that it had here are discarded.
    pub(super) fn pass_on(&mut self, waiter: Waiter, quorums: &mut Quorums, state: &mut NodeState) {
        self.requests -= 1;
        let (job, request) = waiter.into_request();
        quorums.refer(Referral::Moved(job, request), state);
    }
}
