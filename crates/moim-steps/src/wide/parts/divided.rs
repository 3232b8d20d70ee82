//! Delivers a committed part whose keys a ring change has put into several groups.
//!
//! A new wide step *adopts* the part. It locks the slots of the writes, and commits in the part's anchor. That commit also
//! finishes the part, so only one such step succeeds.

use moim_core::ring::Slot;
use moim_replication::quorums::WideCall;
use moim_state::locks::{CommitRecord, Lock, SlotWrites};
use moim_state::turn::Turn;

use crate::delivery::Delivery;
use crate::wide::Wide;
use crate::wide::step::{Phase, SlotLocks, Step, by_slot};

impl Wide {
    pub(super) fn adopt(&mut self, of: &Step, anchor: Slot, writes: SlotWrites, turn: &Turn) {
        let adopts = |it: &Step| it.parts.adopted.as_ref().is_some_and(|it| it.0 == of.lock.id);
        if self.steps.values().any(|it| adopts(it) && it.lock.home == anchor) {
            return;
        }
        let id = self.next_id(turn);
        let lock = Lock { recoveries: of.lock.recoveries, ..Lock::new(id, anchor, 0, false) };
        let mut step = Step::new(id.number, lock, of.terms, turn);
        let keys =
            writes.writes.iter().map(|it| &it.key).chain(writes.awaited.iter().map(|it| &it.0));
        let mut slots = by_slot(keys.cloned().collect());
        slots.entry(anchor).or_default();
        for (slot, keys) in slots {
            step.slots.insert(slot, SlotLocks::default());
            step.calls.push_back(WideCall::Lock(slot, keys));
        }
        step.phase = Phase::Adopting;
        step.parts.adopted = Some((of.lock.id, writes));
        self.add_step(step);
    }

    /// Commits a step that has asked for the locks of the part that it adopts.
    pub(in crate::wide) fn end_adopting(
        &mut self,
        step: &mut Step,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        if step.slots.values().any(|it| it.grantor.is_none()) {
            return self.cancel(step, delivery, turn);
        }
        let (_, adopted) = step.parts.adopted.as_mut().expect("the step adopts a part");
        let SlotWrites { begun, writes, awaited } = std::mem::take(adopted);
        step.commit_at_home(CommitRecord::new(writes, awaited), begun);
    }
}
