//! A recovery ends a step whose programs have run elsewhere. It has no requests, and reads no keys.

use moim_core::merkle::Place;
use moim_core::ring::Slot;
use moim_protocol::api::Effect;
use moim_protocol::consensus::RequestKey;
use moim_protocol::membership::recoveries;
use moim_state::locks::{CommitRecord, Lock, LockReply, SlotWrites, State, Verb};
use moim_state::node_state::NodeState;

use super::transaction::{SlotLocks, Transaction};

#[derive(Debug)]
pub(super) struct Recovery {
    pub(super) txn: Transaction,
    pub(super) goal: Goal,
}

#[derive(Debug)]
pub(super) enum Goal {
    /// Asks the home of a step, and then delivers its record or unlocks its keys.
    Locks,
    /// Asks the groups of a step, and then finishes or aborts its parts.
    Parts {
        /// Whether the parts may be deleted when none is open.
        may_forget: bool,
        /// Whether the parts are suspended if the outcome stays unknown.
        may_suspend: bool,
    },
    /// Delivers these writes of this step's part, under new locks (`parts/divided`).
    Adoption(RequestKey, SlotWrites),
}

impl Recovery {
    /// The step whose part this recovery adopts.
    pub(super) fn adopted(&self) -> Option<RequestKey> {
        if let Goal::Adoption(id, _) = self.goal { Some(id) } else { None }
    }
}

/// The warning about the keys of a lock whose step may have committed.
pub(super) fn lost_outcome(namespace: &str, slot: Slot, lock: &Lock) -> String {
    format!(
        "the outcome of a command across slots was lost, so these keys may lack its writes; check them: \
         namespace {namespace}, slot {}: {}",
        slot.get(),
        lock.names.escape_ascii()
    )
}

impl Transaction {
    /// Whether a slot may have lost its owners since the step began.
    pub(super) fn may_have_lost(&self, slot: Slot, state: &NodeState) -> bool {
        let place = Place {
            partition: state.partitions_in_force().of(slot),
            namespace: self.terms.namespace,
        };
        state
            .record()
            .is_some_and(|it| recoveries(it.version) > self.lock.recoveries || it.is_lost(place))
    }

    /// Lists the keys of a step that is cancelled although lost owners may have had its commit record.
    fn warn_if_record_is_lost(&self, state: &mut NodeState) {
        let Some(policy) = state.placement.policy(self.terms.namespace) else { return };
        if !self.may_have_lost(self.lock.home, state) {
            return;
        }
        for (_, slot, _, table) in
            state.store.locks.tables().filter(|it| self.slots.contains_key(&it.1))
        {
            if let Some(lock) = table.find(self.lock.id, State::Held) {
                state.effects.push(Effect::Warning(lost_outcome(&policy.name, slot, lock)));
            }
        }
    }

    /// Continues a recovery with the answer of the home.
    pub(super) fn end_closing(&mut self, state: &mut NodeState) {
        let (mut sent, reply) = self.take_home_reply();
        match reply {
            Ok(LockReply::Closed) => self.warn_if_record_is_lost(state),
            Ok(LockReply::Record(encoded))
                if let Ok(record) = CommitRecord::decode(encoded.clone()) =>
            {
                self.slots.extend(record.0.keys().map(|&slot| (slot, SlotLocks::default())));
                sent.record = record;
                sent.forget = Some(Verb::Forget { has_key: true });
            }
            _ => self.slots.clear(),
        }
        state.stats.wide_recoveries += u64::from(!self.slots.is_empty());
        self.begin_delivery(sent);
    }
}
