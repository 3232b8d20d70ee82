//! Lets a long pipeline commit in parts, although other clients keep changing some of its keys.
//!
//! The step locks only those keys before it reads. Each part takes over the locks of its keys when it is prepared. The locks
//! only prevent conflicts: the groups still check all reads, so a recovery may remove a lock at any time.

use std::collections::BTreeSet;

use moim_core::ring::Slot;
use moim_protocol::api::Action;
use moim_replication::quorums::WideCall;

use crate::wide::Wide;
use crate::wide::queue::{Mode, Work};
use crate::wide::step::{SlotLocks, Step, by_slot};

/// A pipeline of fewer programs may as well lock all its slots.
const PROGRAMS_MIN: usize = 4;

/// A pipeline that keeps losing different keys is divided by this number, down to [`SHORTENED_MIN`] programs.
const DIVISOR: usize = 4;
const SHORTENED_MIN: usize = 16;

impl Work {
    pub(in crate::wide) fn is_long_pipeline(&self) -> bool {
        self.programs().len() >= PROGRAMS_MIN
    }

    /// Drops the last programs of a pipeline. The router sends them again.
    pub(super) fn shorten(&mut self) {
        if let Action::Pipeline(programs) = &mut self.request.action {
            programs.truncate(SHORTENED_MIN.max(programs.len() / DIVISOR));
            let named: BTreeSet<_> = programs.iter().flat_map(|it| &it.keys).collect();
            self.keys.retain(|key| named.contains(key));
        }
    }
}

impl Wide {
    /// Asks for the locks of the contested keys, if the step has not begun and commits a long pipeline in parts.
    pub(in crate::wide) fn lock_hot_keys(&self, step: &mut Step) {
        if step.mode != Mode::Parts || step.rounds > 0 || self.contested.is_empty() {
            return;
        }
        let Some(work) = step.works.iter().find(|it| it.is_long_pipeline()) else { return };
        let hot = step.unlocked.iter().filter(|key| self.contested.has_any(&[work.key_hash(key)]));
        let hot: BTreeSet<_> = hot.cloned().collect();
        if let Some(first) = hot.first() {
            step.lock.home = Slot::of_key(first);
        }
        for (slot, keys) in by_slot(hot) {
            step.slots.insert(slot, SlotLocks::default());
            step.calls.push_back(WideCall::Lock(slot, keys));
        }
    }
}
