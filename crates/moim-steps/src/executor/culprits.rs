//! Keeps a key that cannot be read or written from failing the other requests of its step. A step serves a whole group, and
//! most of its requests have nothing to do with that key.

use std::collections::VecDeque;

use moim_core::hidden::is_hidden;
use moim_core::ring::Slot;
use moim_protocol::api::{Failure, Outcome};
use moim_protocol::program::Program;
use moim_state::node_state::NodeState;

use super::step::Step;
use super::waiter::Waiter;

/// How often a step runs before it gives up. Each repetition means that another node's write came
/// first.
const ATTEMPTS_MAX: u32 = 16;

impl Step {
    /// Returns the requests that a failure does not concern to the queue. The step must have had no effect.
    pub(super) fn spare_others(&mut self) {
        if self.culprits.is_empty() || !self.kind.is_fenced() {
            return;
        }
        let (mut keys, mut slots) = (Vec::new(), Vec::new());
        for step_key in self.culprits.iter().map(|&at| &self.key_reads[at]) {
            keys.push(step_key.target.key());
            // A lock table concerns every key of its slot.
            slots.extend(
                is_hidden(step_key.target.key()).then(|| Slot::of_key(step_key.target.key())),
            );
        }
        keys.sort_unstable();
        let is_culprit = |key: &[u8]| {
            keys.binary_search(&key).is_ok()
                || (!slots.is_empty() && slots.contains(&Slot::of_key(key)))
        };
        let names_culprit = |waiter: &Waiter| waiter.named_keys().any(is_culprit);
        let all: Vec<Waiter> = self.ran.drain(..).chain(self.pending.drain(..)).collect();
        // A key that no request names was found by a script, or by the patterns of `SORT`.
        let is_named = all.iter().any(names_culprit);
        let has_script = |waiter: &Waiter| waiter.programs().iter().any(Program::has_script);
        let is_found = all.iter().any(has_script);
        let (failing, mut spared): (VecDeque<_>, VecDeque<_>) =
            all.into_iter().partition(|waiter| {
                if is_named { names_culprit(waiter) } else { has_script(waiter) || !is_found }
            });
        for waiter in &mut spared {
            waiter.results.clear();
        }
        spared.append(&mut self.postponed);
        (self.pending, self.postponed) = (failing, spared);
    }

    /// The outcome for all requests of the step, if the step cannot continue.
    pub(super) fn failure(&mut self, state: &NodeState) -> Option<Outcome> {
        let halted = state.halted.as_ref().filter(|_| !self.phase().is_writing());
        let stopped = || Some(Outcome::Failed(Failure::Stopped(halted?.clone())));
        match self.failed.take().or_else(stopped) {
            // These errors promise that nothing was written, but a replica may hold the write of an
            // earlier attempt.
            Some(Outcome::Failed(Failure::Overloaded { .. } | Failure::Stopped(_)))
                if self.kind.superseded() > 0 =>
            {
                Some(self.outranked(state))
            }
            None if self.kind.superseded() >= ATTEMPTS_MAX => Some(self.outranked(state)),
            failed => failed,
        }
    }

    /// The outcome of a step that was superseded and does not run again.
    pub(super) fn outranked(&self, state: &NodeState) -> Outcome {
        let waited_ms = self.admitted.waited_ms(state.now.mono_ms);
        Outcome::Failed(Failure::Outranked { node: state.own(), waited_ms })
    }
}
