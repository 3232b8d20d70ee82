//! Delivers a committed part whose keys a ring change has put into several groups.
//!
//! A new wide step *adopts* the part. It locks the slots of the writes, and commits in the part's anchor. That commit also
//! finishes the part, so only one such step succeeds.

use moim_core::ring::Slot;
use moim_protocol::consensus::RequestKey;
use moim_state::locks::{CommitRecord, Lock, SlotWrites};
use moim_state::node_state::NodeState;

use crate::wide::recovery::{Goal, Recovery};
use crate::wide::requests::by_slot;
use crate::wide::state::Wide;
use crate::wide::transaction::{Phase, SentWrites, Transaction};

impl Wide {
    pub(super) fn adopt(
        &mut self,
        of: &Transaction,
        anchor: Slot,
        writes: SlotWrites,
        state: &NodeState,
    ) {
        let adopts = |it: &Recovery| it.adopted() == Some(of.lock.id) && it.txn.lock.home == anchor;
        if self.recoveries.values().any(adopts) {
            return;
        }
        let id = self.next_id(state);
        let lock = Lock { recoveries: of.lock.recoveries, ..Lock::new(id, anchor, 0, false) };
        let mut txn = Transaction::new(id.number, lock, of.terms, state);
        let keys =
            writes.writes.iter().map(|it| &it.key).chain(writes.awaited.iter().map(|it| &it.0));
        let mut slots = by_slot(keys.cloned().collect());
        slots.entry(anchor).or_default();
        txn.enter(Phase::Locking);
        txn.lock_slots(slots);
        self.add_recovery(txn, Goal::Adoption(of.lock.id, writes));
    }
}

impl Transaction {
    /// Commits an adoption that has asked for the locks of the part's keys.
    pub(in crate::wide) fn end_adopting(&mut self, of: RequestKey, part: SlotWrites) {
        if self.slots.values().any(|it| it.grantor.is_none()) {
            return self.begin_delivery(SentWrites::default());
        }
        self.commit_at_home(CommitRecord::new(part.writes, part.awaited), part.begun, Some(of));
    }
}
