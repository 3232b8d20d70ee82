//! Retries the requests of a step that a group has refused.
//!
//! A request that keeps losing its keys locks them first, so that it cannot starve. The other requests of its step try again
//! in smaller steps.
//!
//! A short pipeline returns to the router after one conflict (`returning`). Locking all slots is the last resort of a long pipeline. It first moves to the coordinator of
//! all competing pipelines. It then locks its hot keys (`hot_keys`), and then gets shorter.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::KeySet;
use moim_core::NodeId;
use moim_core::ring::Slot;
use moim_protocol::route::{Reason, Refusal};
use moim_state::locks::parts::PartReply;
use moim_state::node_state::NodeState;

use super::hot_keys::CONFLICTS_MAX;
use crate::wide::requests::{Cx, Denial};
use crate::wide::state::Wide;
use crate::wide::step::Step;
use crate::wide::work::Work;

/// A long pipeline locks its hot keys after this many conflicts.
const HOT_CONFLICTS: u8 = 2;

/// The requests of a refused step are divided among at least this many steps.
const DIVISOR: usize = 4;

/// A bulk step waits this many default timeouts for other commands on its keys.
const TURN_TIMEOUTS: u64 = 3;

impl Wide {
    pub(super) fn retry_refused(&mut self, step: &mut Step, cx: &mut Cx<'_>) {
        let mut conflicts = BTreeMap::<Bytes, Option<NodeId>>::new();
        let mut can_retry = true;
        let parts = &step.txn.parts().by_anchor;
        for part in parts.values() {
            match &part.reply {
                Some(PartReply::Conflicts(keys)) => conflicts.extend(keys.iter().cloned()),
                Some(PartReply::Prepared) => {}
                _ => can_retry = false,
            }
        }
        // A busy node can miss a timeout, which leaves an abort record. Locking each slot would
        // make that node much busier.
        let has = |reply| parts.values().any(|it| it.reply.as_ref() == Some(&reply));
        let is_unfit = has(PartReply::Unfit);
        if step.is_bulk() && !can_retry && !is_unfit && !has(PartReply::NoMajority) {
            let work = step.works.remove(0);
            return self.queue_work(Work { conflicts: work.conflicts + 1, ..work }, cx);
        }
        // A lock delays only the reply to a plain write, so such writes could change a hot key in every step.
        let was_locked = |key: &Bytes| step.txn.slots.contains_key(&Slot::of_key(key));
        if !can_retry || conflicts.iter().any(|(key, holder)| holder.is_none() && was_locked(key)) {
            if is_unfit {
                step.works
                    .iter()
                    .for_each(|it| self.contested.add(it.key_hash(&it.keys[0]), cx.state));
            }
            let reason = if can_retry { Reason::Conflict } else { Reason::Owners };
            return self.lock_instead(step, reason, cx);
        }
        let named = |work: &Work| work.keys.iter().find_map(|key| conflicts.get_key_value(key));
        // Any script may have found a key that no request names.
        let is_named = step.works.iter().any(|work| named(work).is_some());
        let is_blind = step.is_blind();
        let step_works_max = step.works.len().div_ceil(DIVISOR);
        for mut work in std::mem::take(&mut step.works) {
            let conflict = if is_named { named(&work) } else { conflicts.first_key_value() };
            let Some((key, &holder)) = conflict else {
                self.queue_work(Work { step_works_max, ..work }, cx);
                continue;
            };
            if work.is_short_pipeline() {
                for key in work.keys.iter().filter(|&key| conflicts.contains_key(key)) {
                    self.contested.add(work.key_hash(key), cx.state);
                }
                cx.state.stats.wide_conflicts += 1;
                self.return_work(work, cx);
                continue;
            }
            work.conflicts += match holder {
                Some(_) if awaits_its_turn(&work, cx.state) => 0,
                _ => 1,
            };
            if work.is_long_pipeline() {
                self.avoid_conflicts(&mut work, &conflicts, cx.state);
            }
            if work.facts.is_bulk && !is_blind {
                work.hot_keys.extend(conflicts.keys().cloned());
            }
            if let Some(holder) = holder {
                let busy = Denial::Busy(holder, KeySet::of(std::slice::from_ref(key)));
                self.on_denied(work, key, busy, cx);
                continue;
            }
            cx.state.stats.wide_conflicts += 1;
            if work.conflicts >= CONFLICTS_MAX {
                self.contested
                    .add(work.key_hash(if is_named { key } else { &work.keys[0] }), cx.state);
            }
            self.queue_work(work, cx);
        }
    }

    /// Improves the chances of a long pipeline's next step.
    fn avoid_conflicts(
        &mut self,
        work: &mut Work,
        conflicts: &BTreeMap<Bytes, Option<NodeId>>,
        state: &NodeState,
    ) {
        self.delegations.note_competition(work, conflicts.keys(), state);
        if work.conflicts >= HOT_CONFLICTS {
            for (key, _) in conflicts.iter().filter(|(_, holder)| holder.is_none()) {
                self.contested.add(work.key_hash(key), state);
            }
        }
        if work.conflicts >= CONFLICTS_MAX {
            work.shorten();
        }
    }

    /// Lets the requests of a step start again, and lock their slots.
    pub(in crate::wide) fn lock_instead(
        &mut self,
        step: &mut Step,
        reason: Reason,
        cx: &mut Cx<'_>,
    ) {
        for work in std::mem::take(&mut step.works) {
            self.queue_refused(work, Refusal::NeedsLocks(reason), cx);
        }
    }
}

/// Whether a bulk step that has met a lock waits for it, without counting a conflict. Locking all its slots would take longer.
fn awaits_its_turn(work: &Work, state: &NodeState) -> bool {
    let wait_ms = TURN_TIMEOUTS * u64::from(state.options.request_timeout_ms);
    work.facts.is_bulk && state.now.mono_ms < work.started_mono_ms + wait_ms
}
