//! Tracks the owners that had not stored an entry when it was finished. Those that fail get write retries.

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_protocol::message::fence::{RoundId, StepWrite};
use moim_state::node_state::{NodeState, Task};
use moim_state::owners::Owners;

use super::group::FencedGroup;

/// The owners that may still store a finished entry.
#[derive(Debug)]
pub(super) struct Stragglers {
    round: RoundId,
    pub(super) begun: Hlc,
    writes: Vec<StepWrite>,
    awaited: Owners,
    until_mono_ms: u64,
}

impl Stragglers {
    fn retry(&self, owner: NodeId, state: &mut NodeState) {
        for StepWrite { target, stored, .. } in &self.writes {
            if state.placement.owners_to_have(target).contains(&owner) {
                let write = (target.clone(), stored.clone(), self.begun);
                state.tasks.push_back(Task::RetryWrite(owner, Box::new(write)));
            }
        }
    }
}

impl FencedGroup {
    /// Records the owners that lack the entry which has just been finished.
    pub(super) fn add_stragglers(
        &mut self,
        begun: Hlc,
        writes: Vec<StepWrite>,
        awaited: Owners,
        failed: &Owners,
        state: &mut NodeState,
    ) {
        let until_mono_ms = state.now.mono_ms + u64::from(state.options.request_timeout_ms);
        let stragglers = Stragglers { round: self.finished, begun, writes, awaited, until_mono_ms };
        for &owner in failed {
            stragglers.retry(owner, state);
        }
        if !stragglers.awaited.is_empty() && !stragglers.writes.is_empty() {
            self.stragglers.push(stragglers);
        }
    }

    /// Handles an owner's answer about a finished entry.
    pub(super) fn note_straggler(
        &mut self,
        from: NodeId,
        round: RoundId,
        has_stored: bool,
        state: &mut NodeState,
    ) {
        let Ok(at) = self.stragglers.binary_search_by_key(&round, |it| it.round) else { return };
        let entry = &mut self.stragglers[at];
        if !has_stored && entry.awaited.contains(&from) {
            entry.retry(from, state);
        }
        entry.awaited.retain(|owner| *owner != from);
        if entry.awaited.is_empty() {
            self.stragglers.remove(at);
        }
    }

    pub(super) fn watch_stragglers(&mut self, state: &mut NodeState) {
        self.stragglers.retain(|entry| {
            let is_awaited = state.now.mono_ms < entry.until_mono_ms
                && entry.awaited.iter().any(|&owner| state.can_ask(owner));
            if !is_awaited {
                entry.awaited.iter().for_each(|&owner| entry.retry(owner, state));
            }
            is_awaited
        });
    }
}
