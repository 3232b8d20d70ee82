//! Lets one merging step run a pipeline of several slots, if the cluster has only one node.
//!
//! Such a cluster has no groups, and a wide step would store a lock for each slot. Instead, all such pipelines wait in one
//! queue, which *borrows* their slots for one step. It borrows only idle slots, so it never waits. A pipeline ends before the
//! first busy slot, and the router sends the rest again. If its first slot is busy, it moves to that slot's queue.

use std::collections::btree_map::Entry;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use moim_core::ring::Slot;
use moim_protocol::program::Program;
use moim_replication::quorums::{Lane, QueueId, Quorums};
use moim_state::turn::Turn;

use super::step::Step;
use super::waiter::{Task, Waiter};
use super::{SlotQueue, Slots, wake};

/// Beyond this many slots, the queue borrows only the first slot of each pipeline. One step takes fewer keys.
const SLOTS_MAX: usize = 2_048;

/// Whether this node is the only member of its cluster, and no ring change is running.
pub(crate) fn may_borrow(turn: &Turn) -> bool {
    turn.record().is_some_and(|it| it.members.len() == 1 && it.next.is_none())
}

/// The slot of a program, if it is not `own`.
fn other_slot(program: &Program, own: Slot) -> Option<Slot> {
    let slot = program.code.may_span.then(|| Slot::of_key(&program.keys[0]))?;
    (slot != own).then_some(slot)
}

/// The slot whose queue borrows the others.
fn borrower() -> Slot {
    Slot::of_key(b"")
}

/// The queue for a task whose first key belongs to the queue `own`.
pub(super) fn queue_for(own: QueueId, task: &Task, turn: &Turn) -> QueueId {
    match (own.1, task) {
        (Lane::Slot(slot), Task::Pipeline(programs))
            if may_borrow(turn) && programs.iter().any(|it| other_slot(it, slot).is_some()) =>
        {
            QueueId(own.0, Lane::Slot(borrower()))
        }
        _ => own,
    }
}

impl Slots {
    /// Borrows the slots of a queue's waiting pipelines for its next step.
    pub(super) fn borrow_slots(&mut self, id: QueueId, quorums: &mut Quorums, turn: &Turn) {
        if id.1 != Lane::Slot(borrower()) {
            return;
        }
        let Some(queue) = self.queues.get_mut(&id) else { return };
        let mut borrowed = BTreeSet::new();
        let mut staying = VecDeque::new();
        for waiter in std::mem::take(&mut queue.waiting) {
            let first = QueueId::of_slot(&waiter.admitted.target, turn);
            if first != id && !self.borrow_slot(first, &mut borrowed, turn) {
                self.queues.entry(first).or_default().waiting.push_back(waiter);
                quorums.step_events().push_back(wake(first));
                continue;
            }
            for slot in waiter.programs().iter().skip(1).filter_map(|it| other_slot(it, borrower()))
            {
                let lender = QueueId(id.0, Lane::Slot(slot));
                if borrowed.len() >= SLOTS_MAX || !self.borrow_slot(lender, &mut borrowed, turn) {
                    break;
                }
            }
            staying.push_back(waiter);
        }
        let queue = self.queues.entry(id).or_default();
        queue.waiting = staying;
        queue.borrowed = borrowed;
    }

    /// Adds a slot to `borrowed` if it is idle. Returns whether it is in that set.
    fn borrow_slot(&mut self, lender: QueueId, borrowed: &mut BTreeSet<Slot>, turn: &Turn) -> bool {
        let QueueId(namespace, Lane::Slot(slot)) = lender else { return false };
        if let Entry::Vacant(place) = self.queues.entry(lender)
            && may_borrow(turn)
            && !turn.store.locks.has_locks(namespace, slot)
        {
            place.insert(SlotQueue { is_lent: true, ..SlotQueue::default() });
            borrowed.insert(slot);
        }
        borrowed.contains(&slot)
    }

    /// Returns the slots that a queue has borrowed for its last step.
    pub(super) fn return_slots(&mut self, id: QueueId, quorums: &mut Quorums) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        for slot in std::mem::take(&mut queue.borrowed) {
            let lender = QueueId(id.0, Lane::Slot(slot));
            let queue = self.queues.remove(&lender).expect("a lent slot keeps its queue");
            if !queue.waiting.is_empty() {
                self.queues.insert(lender, SlotQueue { is_lent: false, ..queue });
                quorums.step_events().push_back(wake(lender));
            }
        }
    }
}

impl Step {
    pub(super) fn use_borrowed(&mut self, borrowed: BTreeSet<Slot>, turn: &Turn) {
        if !borrowed.is_empty() {
            // In a group without partitions, each program finds undeclared keys only in its own slot.
            self.keys.serve_group(turn.partitions_in_force(), Arc::new([]));
        }
        self.borrowed = borrowed;
    }

    /// Returns the requests to the queue if a ring change has begun, because the borrowed slots may get different owners.
    /// The step must not have written yet.
    pub(super) fn gives_up_borrowed(&mut self, turn: &Turn) -> bool {
        if self.borrowed.is_empty() || may_borrow(turn) {
            return false;
        }
        while let Some(mut waiter) = self.ran.pop() {
            waiter.results.clear();
            self.postponed.push_front(waiter);
        }
        true
    }

    /// Whether a step outside a group may use this key.
    pub(super) fn holds_slot_of(&self, key: &[u8]) -> bool {
        if self.borrowed.is_empty() {
            return self.keys.allows(key);
        }
        let slot = Slot::of_key(key);
        self.queue.1 == Lane::Slot(slot) || self.borrowed.contains(&slot)
    }

    /// Ends a pipeline before the first slot that the step does not hold.
    pub(super) fn cut_at_other_slot(&self, waiter: &mut Waiter) {
        if let (Lane::Slot(own), Task::Pipeline(programs)) = (self.queue.1, &mut waiter.task) {
            let is_held = |it: &&Program| {
                other_slot(it, own).is_none_or(|slot| self.borrowed.contains(&slot))
            };
            programs.truncate(1 + programs.iter().skip(1).take_while(is_held).count());
        }
    }
}
