//! Lets a long pipeline or a bulk step commit in parts, although other clients keep changing some of its keys.
//!
//! The step locks only those keys before it reads. Each part takes over the locks of its keys when it is prepared. The locks
//! only prevent conflicts: the groups still check all reads, so a recovery may remove a lock at any time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_commands::Reply;
use moim_commands::program::Access;
use moim_core::ring::Slot;
use moim_protocol::api::{Action, Outcome};
use moim_protocol::outcome::outcome_of;
use moim_protocol::route::{Reason, Refusal, Route};
use moim_state::node_state::NodeState;

use crate::wide::requests::{SLOT_KEYS_MAX, by_slot};
use crate::wide::step::Step;
use crate::wide::work::{Mode, Work};

/// A pipeline of fewer programs may as well lock all its slots.
const PROGRAMS_MIN: usize = 4;

/// A pipeline that keeps losing different keys is divided by this number, down to [`SHORTENED_MIN`] programs.
const DIVISOR: usize = 4;
const SHORTENED_MIN: usize = 16;

/// A request locks its keys after this many conflicts.
pub(super) const CONFLICTS_MAX: u8 = 3;

/// A long pipeline locks all its keys after this many conflicts.
const PIPELINE_CONFLICTS_MAX: u8 = 7;

/// A read of more keys fails instead of locking them all. Their writers would wait for seconds.
const LOCKED_READ_KEYS_MAX: usize = 4_096;

/// For this many milliseconds, later requests for the key of such a conflict lock it at once.
const CONTESTED_MS: u64 = 1_000;

/// The most keys that are remembered as contested.
const CONTESTED_MAX: usize = 4_096;

impl Work {
    pub(super) fn is_long_pipeline(&self) -> bool {
        self.programs().len() >= PROGRAMS_MIN
    }

    /// The error for a large read whose conflicts would make it lock all its keys.
    pub(in crate::wide) fn refusal_to_lock(&self) -> Option<Outcome> {
        let would_lock = self.route == Route::Locks(Reason::Conflict)
            || (self.mode() == Mode::Parts && self.conflicts >= CONFLICTS_MAX);
        let is_large_read = self.keys.len() > LOCKED_READ_KEYS_MAX
            && matches!(self.programs(), [only] if only.access() == Access::Read);
        (would_lock && is_large_read).then(|| {
            outcome_of(moim_commands::Refusal::Other(Reply::error(format!(
                "TRYAGAIN other clients keep changing the keys of this read, and it has more than {LOCKED_READ_KEYS_MAX} keys; \
                 nothing was changed. Retry, or read fewer keys at once"
            ))))
        })
    }

    /// Changes to the route that locks all keys. If one slot has too many for that, the request keeps trying without locks.
    pub(in crate::wide) fn lock_all_keys(&mut self, state: &NodeState) {
        let slots = || by_slot(self.keys.iter().cloned().collect());
        if self.keys.len() > SLOT_KEYS_MAX && slots().values().any(|it| it.len() > SLOT_KEYS_MAX) {
            self.conflicts = 0;
        } else {
            self.reroute(Refusal::NeedsLocks(Reason::Conflict), state);
        }
    }

    /// Drops the last programs of a pipeline. The router sends them again.
    pub(in crate::wide) fn shorten(&mut self) {
        if let Action::Pipeline(programs) = &mut self.request.action {
            programs.truncate(SHORTENED_MIN.max(programs.len() / DIVISOR));
            let named: BTreeSet<_> = programs.iter().flat_map(|it| &it.keys).collect();
            self.keys.retain(|key| named.contains(key));
        }
    }
}

/// The keys that requests lock at once, by hash, each with the time at which that ends.
#[derive(Debug, Default)]
pub(in crate::wide) struct Contested(BTreeMap<u64, u64>);

impl Contested {
    /// Whether a request must lock all its keys, which have these hashes.
    pub(in crate::wide) fn needs_locks(&self, work: &Work, hashes: &[u64]) -> bool {
        if work.is_long_pipeline() {
            return work.conflicts >= PIPELINE_CONFLICTS_MAX;
        }
        work.conflicts >= CONFLICTS_MAX || (!work.facts.is_bulk && self.has_any(hashes))
    }

    pub(in crate::wide) fn has_key_of(&self, work: &Work) -> bool {
        !self.0.is_empty() && work.keys.iter().any(|key| self.0.contains_key(&work.key_hash(key)))
    }

    fn has_any(&self, hashes: &[u64]) -> bool {
        !self.0.is_empty() && hashes.iter().any(|hash| self.0.contains_key(hash))
    }

    pub(in crate::wide) fn expire(&mut self, state: &NodeState) {
        self.0.retain(|_, until_ms| state.now.mono_ms < *until_ms);
    }

    pub(in crate::wide) fn add(&mut self, hash: u64, state: &NodeState) {
        if self.0.len() < CONTESTED_MAX {
            self.0.insert(hash, state.now.mono_ms + CONTESTED_MS);
        }
    }

    /// Asks for the locks of the hot keys, if the step has not begun and commits in parts.
    pub(in crate::wide) fn lock_hot_keys(&self, step: &mut Step) {
        if step.mode() != Mode::Parts || step.rounds > 0 {
            return;
        }
        let mut hot = step.works.first().map_or_default(|it| it.hot_keys.clone());
        if let Some(work) = step.works.iter().find(|it| it.is_long_pipeline())
            && !self.0.is_empty()
        {
            let is_contested = |key: &&Bytes| self.has_any(&[work.key_hash(key)]);
            hot.extend(step.unlocked.iter().filter(is_contested).cloned());
        }
        if let Some(first) = hot.first() {
            step.txn.lock.home = Slot::of_key(first);
        }
        step.txn.lock_slots(by_slot(hot));
    }
}
