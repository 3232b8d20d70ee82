//! The steps, recoveries and waiting requests of this node.

use std::collections::{BTreeMap, BTreeSet};

use moim_core::NamespaceId;
use moim_core::maps::SlabMap;
use moim_core::ring::Slot;
use moim_protocol::consensus::RequestKey;
use moim_protocol::message::OpId;
use moim_protocol::route::Voting;
use moim_replication::quorums::{WideCall, WideEvent, WideReceiver};
use moim_state::locks::parts::PartId;
use moim_state::node_state::{NodeState, Timer};

use super::delegation::Delegations;
use super::parts::hot_keys::Contested;
use super::probes::Watches;
use super::queue::{Gathering, Queue};
use super::recovery::{Goal, Recovery};
use super::step::Step;
use super::transaction::Transaction;
use crate::delivery::Delivery;

/// The wide steps of this node.
#[derive(Debug, Default)]
pub struct Wide {
    pub(super) queue: Queue,
    /// The steps that this node coordinates and those that it recovers, by number.
    pub(super) steps: BTreeMap<u64, Box<Step>>,
    pub(super) recoveries: BTreeMap<u64, Recovery>,
    last_number: u64,
    /// The steps that may be able to continue.
    pub(super) ready: BTreeSet<u64>,
    /// The steps that continue in a later millisecond than this one.
    pub(super) paused: (Vec<u64>, u64),
    /// The calls that wait for elements or pages, each with its step and its deadline.
    pub(super) transfers: SlabMap<OpId, (u64, WideCall, u64)>,
    /// The steps that only have to remove their records, by home. That shares a step with the home's next lock, or a
    /// sync with the other removals of this tick.
    pub(super) forgetting: BTreeMap<(NamespaceId, Slot), u64>,
    /// The parts that are deleted at the next tick.
    pub(super) ended_parts: Vec<PartId>,
    pub(super) gathering: Gathering,
    pub(super) contested: Contested,
    pub(super) delegations: Delegations,
    pub(super) watches: Watches,
    /// Until this time, steps are expected to publish messages.
    pub(super) publishes_until_mono_ms: u64,
    pub(super) is_tick_set: bool,
}

impl Wide {
    /// Records the end of a transfer, if a step waits for it.
    pub(crate) fn note_transfer(&mut self, op: OpId, event: WideEvent, delivery: &mut Delivery) {
        if let Some((step, call, _)) = self.transfers.remove(&op) {
            delivery.quorums_mut().note_wide(WideReceiver::Step(step, call), event);
        }
    }

    /// Whether any request across slots waits or runs.
    pub(crate) fn is_busy(&self) -> bool {
        !self.steps.is_empty()
            || !self.recoveries.is_empty()
            || self.queue.len() > 0
            || !self.delegations.is_idle()
            || !self.ended_parts.is_empty()
    }

    /// Whether a request or a step has such a namespace and such voters.
    pub(crate) fn has_work_in(&self, is_such: impl Fn(NamespaceId, Voting) -> bool) -> bool {
        let Queue { new, blocked, waiting, gathered, failed, .. } = &self.queue;
        let delegated = self.delegations.sent.values().map(|it| &it.work);
        let mut works = new
            .iter()
            .chain(blocked)
            .chain(waiting.values())
            .chain(gathered)
            .chain(failed)
            .chain(delegated);
        let mut running =
            self.steps.values().map(|it| &it.txn).chain(self.recoveries.values().map(|it| &it.txn));
        works.any(|it| is_such(it.request.namespace, it.facts.voting()))
            || running.any(|it| is_such(it.terms.namespace, it.terms.voting))
    }

    /// Issues the id of a step or a receipt.
    pub(super) fn next_id(&mut self, state: &NodeState) -> RequestKey {
        self.last_number += 1;
        RequestKey { origin: (state.own(), state.run), number: self.last_number }
    }

    /// Removes the record that this node's last step has left in a slot.
    pub(super) fn forget_in(&mut self, namespace: NamespaceId, slot: Slot) {
        let Some(number) = self.forgetting.remove(&(namespace, slot)) else { return };
        let own = self.steps.get_mut(&number).map(|it| &mut it.txn);
        if let Some(txn) = own.or_else(|| Some(&mut self.recoveries.get_mut(&number)?.txn)) {
            txn.calls.extend(txn.delayed.drain(..));
            self.ready.insert(number);
        }
    }

    pub(super) fn send_delayed_calls(&mut self) {
        self.forgetting.clear();
        let own = self.steps.values_mut().map(|it| &mut it.txn);
        let recovered = self.recoveries.values_mut().map(|it| &mut it.txn);
        for txn in own.chain(recovered).filter(|it| !it.delayed.is_empty()) {
            txn.calls.extend(txn.delayed.drain(..));
            self.ready.insert(txn.number);
        }
    }

    pub(super) fn add_step(&mut self, step: Step) {
        self.ready.insert(step.txn.number);
        let replaced = self.steps.insert(step.txn.number, Box::new(step));
        assert!(replaced.is_none(), "the number of a step is never used again");
    }

    /// Continues a step in the next millisecond.
    pub(super) fn pause(&mut self, step: &Step, state: &mut NodeState) {
        self.paused.0.push(step.txn.number);
        self.paused.1 = state.now.mono_ms;
        state.timers.set(state.now.mono_ms + 1, Timer::Updates);
    }

    pub(super) fn add_recovery(&mut self, txn: Transaction, goal: Goal) {
        self.ready.insert(txn.number);
        let replaced = self.recoveries.insert(txn.number, Recovery { txn, goal });
        assert!(replaced.is_none(), "the number of a recovery is never used again");
    }

    /// The number of steps and recoveries that have more to do than to remove their records.
    pub(super) fn running(&self) -> usize {
        (self.steps.len() + self.recoveries.len()).saturating_sub(self.forgetting.len())
    }
}
