//! Retries the requests of a step that a group has refused.
//!
//! A request that keeps losing its keys locks them first, so that it cannot starve. The other requests of its step try again
//! in smaller steps.
//!
//! Locking all slots is the last resort of a long pipeline. It first moves to the coordinator of
//! all competing pipelines. It then locks its hot keys (`hot_keys`), and then gets shorter.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::KeySet;
use moim_core::NodeId;
use moim_core::ring::Slot;
use moim_state::locks::parts::PartReply;
use moim_state::turn::Turn;

use super::bulk::awaits_its_turn;
use crate::delivery::Delivery;
use crate::wide::Wide;
use crate::wide::queue::Work;
use crate::wide::step::{Denial, Step};

/// A request locks its keys after this many conflicts.
const CONFLICTS_MAX: u8 = 3;

/// A long pipeline locks its hot keys after the first number of conflicts, and all its keys after the second.
const HOT_CONFLICTS: u8 = 2;
const PIPELINE_CONFLICTS_MAX: u8 = 7;

/// The requests of a refused step are divided among at least this many steps.
const DIVISOR: usize = 4;

/// For this many milliseconds, later requests for the key of such a conflict lock it at once.
const CONTESTED_MS: u64 = 1_000;

/// The most keys that are remembered as contested.
const CONTESTED_MAX: usize = 4_096;

/// The keys that requests lock at once, by hash, each with the time at which that ends.
#[derive(Debug, Default)]
pub(in crate::wide) struct Contested(BTreeMap<u64, u64>);

impl Contested {
    /// Whether a request must lock all its keys, which have these hashes.
    pub(in crate::wide) fn needs_locks(&self, work: &Work, hashes: &[u64]) -> bool {
        if work.is_long_pipeline() {
            return work.conflicts >= PIPELINE_CONFLICTS_MAX;
        }
        work.conflicts >= CONFLICTS_MAX || (!work.is_bulk && self.has_any(hashes))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has_any(&self, hashes: &[u64]) -> bool {
        !self.0.is_empty() && hashes.iter().any(|hash| self.0.contains_key(hash))
    }

    pub(in crate::wide) fn expire(&mut self, turn: &Turn) {
        self.0.retain(|_, until_ms| turn.now.mono_ms < *until_ms);
    }

    fn add(&mut self, hash: u64, turn: &Turn) {
        if self.0.len() < CONTESTED_MAX {
            self.0.insert(hash, turn.now.mono_ms + CONTESTED_MS);
        }
    }
}

impl Wide {
    pub(super) fn retry_refused(
        &mut self,
        step: &mut Step,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        let mut conflicts = BTreeMap::<Bytes, Option<NodeId>>::new();
        let mut can_retry = true;
        for part in step.parts.by_anchor.values() {
            match &part.reply {
                Some(PartReply::Conflicts(keys)) => conflicts.extend(keys.iter().cloned()),
                Some(PartReply::Prepared) => {}
                _ => can_retry = false,
            }
        }
        // A busy node can miss a timeout, which leaves an abort record. Locking each slot would
        // make that node much busier.
        let has = |reply| step.parts.by_anchor.values().any(|it| it.reply.as_ref() == Some(&reply));
        let is_unfit = has(PartReply::Unfit);
        if step.is_bulk() && !can_retry && !is_unfit && !has(PartReply::NoMajority) {
            let work = step.works.remove(0);
            return self.queue_work(Work { conflicts: work.conflicts + 1, ..work }, delivery, turn);
        }
        // A lock delays only the reply to a plain write, so such writes could change a hot key in every step.
        let was_locked = |key: &Bytes| step.slots.contains_key(&Slot::of_key(key));
        if !can_retry || conflicts.iter().any(|(key, holder)| holder.is_none() && was_locked(key)) {
            if is_unfit {
                step.works.iter().for_each(|it| self.contested.add(it.key_hash(&it.keys[0]), turn));
            }
            return self.lock_instead(step, delivery, turn);
        }
        let named = |work: &Work| work.keys.iter().find_map(|key| conflicts.get_key_value(key));
        // Any script may have found a key that no request names.
        let is_named = step.works.iter().any(|work| named(work).is_some());
        let step_works_max = step.works.len().div_ceil(DIVISOR);
        for mut work in std::mem::take(&mut step.works) {
            let conflict = if is_named { named(&work) } else { conflicts.first_key_value() };
            let Some((key, &holder)) = conflict else {
                self.queue_work(Work { step_works_max, ..work }, delivery, turn);
                continue;
            };
            work.conflicts += match holder {
                Some(_) if awaits_its_turn(&work, turn) => 0,
                // The router must still have time to divide the command.
                Some(_) if work.is_too_large_to_lock => CONFLICTS_MAX,
                _ => 1,
            };
            if work.is_long_pipeline() {
                self.avoid_conflicts(&mut work, &conflicts, turn);
            }
            if let Some(holder) = holder {
                let busy = Denial::Busy(holder, KeySet::of(std::slice::from_ref(key)));
                self.on_denied(work, key, busy, delivery, turn);
                continue;
            }
            turn.stats.wide_conflicts += 1;
            if work.conflicts >= CONFLICTS_MAX {
                self.contested.add(work.key_hash(if is_named { key } else { &work.keys[0] }), turn);
            }
            self.queue_work(work, delivery, turn);
        }
    }

    /// Improves the chances of a long pipeline's next step.
    fn avoid_conflicts(
        &mut self,
        work: &mut Work,
        conflicts: &BTreeMap<Bytes, Option<NodeId>>,
        turn: &Turn,
    ) {
        self.delegations.note_competition(work, turn);
        if work.conflicts >= HOT_CONFLICTS {
            for (key, _) in conflicts.iter().filter(|(_, holder)| holder.is_none()) {
                self.contested.add(work.key_hash(key), turn);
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
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        for work in std::mem::take(&mut step.works) {
            self.queue_work(Work { mode: work.locking, ..work }, delivery, turn);
        }
    }
}
