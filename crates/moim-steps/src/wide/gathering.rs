//! Lets short pipelines share their steps. A step costs each group two syncs and a part, however few keys it has.
//!
//! - A short pipeline waits while earlier steps of such pipelines prepare their parts. On one server it waits for one step.
//!   With several servers that wait includes round trips, so it waits only if there are two.
//! - If pipelines follow each other closely, the finish of a step waits briefly for the next prepare. Both then share a step
//!   in each group.

use moim_protocol::api::Action;
use moim_state::node_state::{NodeState, Timer};

use super::parts::state::PartsPhase;
use super::queue::Gathering;
use super::state::Wide;
use super::step::{Protocol, Step};
use super::transaction::Phase;
use super::work::{Mode, Work};

/// A step or a pipeline with this many keys gains little from further keys.
const ENOUGH_KEYS: usize = 256;

/// Pipelines do not wait for a step that is older than this many milliseconds.
const STEP_MS_MAX: u64 = 250;

/// A finish waits at most this many milliseconds.
const FINISH_WAIT_MS: u64 = 2;

impl Work {
    fn is_pipeline(&self) -> bool {
        matches!(self.request.action, Action::Pipeline(_))
    }

    /// Whether the request is short, and has not competed for a key. Others could take that key meanwhile.
    pub(super) fn may_gather(&self, state: &NodeState) -> bool {
        self.mode() == Mode::Parts
            && self.keys.len() < ENOUGH_KEYS
            && self.conflicts == 0
            && !self.was_blocked
            && self.step_works_max == usize::MAX
            && (self.is_pipeline() || state.placement.has_one_server())
    }
}

impl Step {
    /// Whether short pipelines should wait for this step. They do not if it waits for a lock or a large collection.
    fn delays_pipelines(&self, state: &NodeState) -> bool {
        let ends_soon = match (&self.txn.phase, &self.protocol) {
            (Phase::Reading, Protocol::Parts { awaited, .. }) if !awaited.is_empty() => false,
            (Phase::Reading, _) => self.runs == 0,
            (Phase::Parts(parts), _) => {
                matches!(parts.phase, PartsPhase::Preparing | PartsPhase::Concluding)
            }
            _ => false,
        };
        ends_soon
            && self.named.len() < ENOUGH_KEYS
            && state.now.mono_ms < self.txn.started_mono_ms + STEP_MS_MAX
    }
}

impl Wide {
    /// Whether short pipelines wait for earlier steps.
    pub(super) fn is_gathering(&mut self, state: &NodeState) -> bool {
        let Gathering { running, .. } = &mut self.gathering;
        running.retain(|number| self.steps.contains_key(number));
        let delaying = running.iter().filter(|it| self.steps[it].delays_pipelines(state));
        delaying.count() >= if state.placement.has_one_server() { 1 } else { 2 }
    }

    /// Lets the finish of a committed step wait, if its pipelines have followed other pipelines.
    pub(super) fn note_commit(&mut self, step: &Step, state: &mut NodeState) {
        if !step.works.iter().all(Work::is_pipeline) {
            return;
        }
        let (it, number) = (&mut self.gathering, step.txn.number);
        let previous_ms = it.committed_mono_ms.replace(state.now.mono_ms);
        if previous_ms.is_some_and(|it| step.txn.started_mono_ms <= it + FINISH_WAIT_MS)
            && step.txn.slots.is_empty()
            && self.queue.blocked.is_empty()
        {
            if it.finishing.is_empty() {
                it.until_mono_ms = state.now.mono_ms + FINISH_WAIT_MS;
                state.timers.set(it.until_mono_ms, Timer::Updates);
            }
            it.finishing.push(number);
            it.running.retain(|it| *it != number);
        }
    }

    /// Sends the waiting finishes if their time is over.
    pub(super) fn watch_finishes(&mut self, state: &NodeState) {
        if self.gathering.until_mono_ms <= state.now.mono_ms || !self.queue.blocked.is_empty() {
            self.send_finishes();
        }
    }

    /// Sends the waiting finishes, because a prepare leaves or a request has met a lock.
    pub(crate) fn send_finishes(&mut self) {
        self.ready.extend(self.gathering.finishing.drain(..));
    }
}
