//! Keeps a key that cannot be read or written from failing the other requests of its step. A step serves a whole group, and
//! most of its requests have nothing to do with that key.

use std::collections::VecDeque;

use moim_core::hidden::is_hidden;
use moim_core::ring::Slot;
use moim_protocol::program::Program;

use super::step::Step;
use super::waiter::Waiter;

impl Step {
    /// Returns the requests that a failure does not concern to the queue. The step must have had no effect.
    pub(super) fn spare_others(&mut self) {
        if self.culprits.is_empty() || self.checking.is_none() {
            return;
        }
        let (mut keys, mut slots) = (Vec::new(), Vec::new());
        for part in self.culprits.iter().map(|&at| &self.parts[at]) {
            keys.push(part.target.key());
            // A lock table concerns every key of its slot.
            slots.extend(is_hidden(part.target.key()).then(|| Slot::of_key(part.target.key())));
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
}
