//! Lets one merging step serve several slots, if the cluster has only one server.
//!
//! Each key of such a cluster has one owner, so no step is fenced. Pipelines across slots and the requests about parts wait in
//! one queue, which *borrows* their slots for each of its steps. A busy slot first runs one step of its own, so neither
//! queue starves. A namespace has only one borrower, so loans cannot deadlock.

use std::collections::BTreeSet;
use std::sync::Arc;

use moim_core::merkle::Place;
use moim_core::ring::Slot;
use moim_protocol::program::Program;
use moim_protocol::rule::WideRule;
use moim_replication::quorums::{Lane, QueueId, Quorums};
use moim_state::locks::parts::{PartId, PartRequest};
use moim_state::turn::Turn;

use super::step::Step;
use super::waiter::{Task, Waiter};
use super::{SlotQueue, Slots, wake};

/// A loan with this many slots covers no further request. One step takes no more keys.
const SLOTS_MAX: usize = 1_024;

/// The borrower does not wait for a step that has waited for pages for this many milliseconds.
const STALLED_MS: u64 = 50;

/// The slots that the borrower has asked for.
#[derive(Clone, Debug, Default)]
pub(super) struct Loan {
    slots: Arc<BTreeSet<Slot>>,
    /// The number of those slots that are still busy.
    awaited: usize,
    /// The version of the cluster record in which this node owned the slots.
    record: u64,
    /// The parts whose keys are guarded until the loan ends.
    guarded: Vec<PartId>,
}

/// The state of a slot that the borrower has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lending {
    AfterNextStep,
    AfterThisStep,
    Lent,
}

/// Whether the cluster has one server, and no ring change is running.
pub(crate) fn may_borrow(turn: &Turn) -> bool {
    turn.placement.has_one_server() && turn.record().is_some_and(|it| it.next.is_none())
}

fn is_outside(program: &Program, slot: Slot) -> bool {
    program.code.may_span && Slot::of_key(&program.keys[0]) != slot
}

/// The queue for a task whose first key belongs to the queue `own`.
pub(super) fn queue_for(own: QueueId, task: &Task, turn: &Turn) -> QueueId {
    let needs_loan = match (own.1, task) {
        _ if !may_borrow(turn) => false,
        (Lane::Slot(slot), Task::Pipeline(all)) => all.iter().any(|it| is_outside(it, slot)),
        (Lane::Slot(_), Task::Program(program)) => PartRequest::is_in(program),
        _ => false,
    };
    if needs_loan { QueueId(own.0, Lane::Borrower) } else { own }
}

impl Waiter {
    /// The part that the request is about.
    fn part_id(&self) -> Option<PartId> {
        let program = self.programs().first().filter(|it| PartRequest::is_in(it))?;
        Some((self.admitted.target.namespace, program.keys[0].clone()))
    }

    /// The slots that the request needs, with repeats. A recovery names only a part, and not its keys.
    fn slots(&self, turn: &Turn) -> Vec<Slot> {
        let part = self.part_id().filter(|_| self.programs()[0].keys.len() == 1);
        let part = part.and_then(|id| turn.store.locks.parts.get(&id));
        let unnamed = part.into_iter().flat_map(|it| &it.head.keys).map(|key| &key[..]);
        self.named_keys().chain(unnamed).map(Slot::of_key).collect()
    }
}

impl Loan {
    pub(super) fn covers(&self, waiter: &Waiter, turn: &Turn) -> bool {
        self.record == turn.placement.version()
            && waiter.slots(turn).iter().all(|slot| self.slots.contains(slot))
    }
}

impl Slots {
    /// Whether a queue without a running step may start the next one. If not, it is woken later.
    pub(super) fn settle_loans(&mut self, id: QueueId, quorums: &mut Quorums, turn: &Turn) -> bool {
        if id.1 == Lane::Borrower && self.queues.get(&id).is_some_and(|it| it.loan.is_none()) {
            self.borrow_slots(id, quorums, turn);
        }
        let Some(queue) = self.queues.get_mut(&id) else { return false };
        match queue.lending {
            None => return queue.loan.as_ref().is_none_or(|it| it.awaited == 0),
            Some(Lending::Lent) => return false,
            Some(Lending::AfterNextStep) if queue.waiting.front().is_some_and(|it| !it.is_late) => {
                queue.lending = Some(Lending::AfterThisStep);
                return true;
            }
            Some(_) => queue.lending = Some(Lending::Lent),
        }
        let borrower = QueueId(id.0, Lane::Borrower);
        let loan = self.queues.get_mut(&borrower).and_then(|it| it.loan.as_mut());
        loan.expect("a loan lasts until its slots are returned").awaited -= 1;
        quorums.step_events().push_back(wake(borrower));
        false
    }

    /// Asks for the slots of the first waiting requests. A request that needs a stalled slot, or a slot of another node, moves
    /// to its first slot's queue.
    fn borrow_slots(&mut self, id: QueueId, quorums: &mut Quorums, turn: &Turn) {
        let is_own = |&slot: &Slot| {
            let partition = turn.partitions_in_force().of(slot);
            turn.placement.owns_place(Place { partition, namespace: id.0 })
        };
        let mut waiting = std::mem::take(&mut self.queues.entry(id).or_default().waiting);
        let (mut slots, mut covered) = (BTreeSet::new(), 0);
        while let Some(waiter) = waiting.get(covered).filter(|_| slots.len() < SLOTS_MAX) {
            let needed = waiter.slots(turn);
            let is_stalled = |&slot: &Slot| {
                let lender = self.queues.get(&QueueId(id.0, Lane::Slot(slot)));
                lender.and_then(|it| it.step.as_ref()).is_some_and(|it| it.is_stalled(turn))
            };
            if may_borrow(turn) && needed.iter().all(is_own) && !needed.iter().any(is_stalled) {
                slots.extend(needed);
                covered += 1;
            } else {
                let own = QueueId::of_slot(&waiter.admitted.target, turn);
                self.queues.entry(own).or_default().waiting.extend(waiting.remove(covered));
                quorums.step_events().push_back(wake(own));
            }
        }
        let mut awaited = 0;
        for &slot in &slots {
            let lender = QueueId(id.0, Lane::Slot(slot));
            let queue = self.queues.entry(lender).or_default();
            queue.lending = Some(if queue.step.is_some() {
                Lending::AfterThisStep
            } else if queue.waiting.is_empty() {
                Lending::Lent
            } else {
                quorums.step_events().push_back(wake(lender));
                Lending::AfterNextStep
            });
            awaited += usize::from(queue.lending != Some(Lending::Lent));
        }
        let (slots, record) = (Arc::new(slots), turn.placement.version());
        let queue = self.queues.entry(id).or_default();
        queue.waiting = waiting;
        queue.loan = Some(Box::new(Loan { slots, awaited, record, guarded: Vec::new() }));
    }

    /// Lets the borrower start again without this queue's slot, if it waits for a step that has stalled.
    pub(super) fn cancel_stalled_loan(
        &mut self,
        id: QueueId,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) {
        let queue = &self.queues[&id];
        if queue.lending.is_some() && queue.step.as_ref().is_some_and(|it| it.is_stalled(turn)) {
            let borrower = QueueId(id.0, Lane::Borrower);
            self.return_slots(borrower, quorums, turn);
            quorums.step_events().push_back(wake(borrower));
        }
    }

    /// Ends a queue's loan, if it has one. The queue must have no running step.
    pub(super) fn return_slots(&mut self, id: QueueId, quorums: &mut Quorums, turn: &mut Turn) {
        if id.1 != Lane::Borrower {
            return;
        }
        let Some(loan) = self.queues.get_mut(&id).and_then(|it| it.loan.take()) else { return };
        for part in &loan.guarded {
            turn.store.locks.parts.end_vote(part, true);
        }
        for &slot in &*loan.slots {
            let lender = QueueId(id.0, Lane::Slot(slot));
            let queue = self.queues.remove(&lender).expect("a lent slot keeps its queue");
            if queue.step.is_some() || !queue.waiting.is_empty() || !queue.aside.is_empty() {
                self.queues.insert(lender, SlotQueue { lending: None, ..queue });
                quorums.step_events().push_back(wake(lender));
            }
        }
    }
}

impl Step {
    fn is_stalled(&self, turn: &Turn) -> bool {
        self.loads.deferred_mono_ms.is_some_and(|it| it + STALLED_MS <= turn.now.mono_ms)
    }

    pub(super) fn use_loan(&mut self, loan: Option<Box<Loan>>, turn: &Turn) {
        self.loan = loan;
        if self.loan.is_some() {
            // In a group without partitions, each program finds undeclared keys only in its own slot.
            self.keys.serve_group(turn.partitions_in_force(), Arc::new([]));
        }
    }

    /// Makes plain requests for the keys of the step's parts wait. A write must not be acknowledged between the check of its
    /// key and the lock.
    pub(super) fn guard_parts(&self, queue: &mut SlotQueue, turn: &mut Turn) {
        let Some(loan) = &mut queue.loan else { return };
        for waiter in &self.pending {
            if let Some(id) = waiter.part_id().filter(|_| turn.keeps(WideRule::VotesGuard)) {
                turn.store.locks.parts.note_only_vote(&id, &waiter.programs()[0].keys[1..]);
                loan.guarded.push(id);
            }
        }
    }

    /// Returns the requests to the queue if the cluster record has changed, so that the borrowed slots or the only copy
    /// may have other owners. The step must not have written yet.
    pub(super) fn gives_up_slots(&mut self, turn: &Turn) -> bool {
        if self.loan.as_ref().is_none_or(|it| it.record == turn.placement.version())
            && !self.ran.iter().any(|it| it.has_outlived_only_copy(turn))
        {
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
        match &self.loan {
            Some(loan) => loan.slots.contains(&Slot::of_key(key)),
            None => self.keys.allows(key),
        }
    }

    /// Ends a pipeline in a slot's own queue before its first other slot. The router sends the rest again.
    pub(super) fn cut_at_other_slot(&self, waiter: &mut Waiter) {
        if let (Lane::Slot(own), Task::Pipeline(programs)) = (self.queue.1, &mut waiter.task) {
            let later = programs.iter().skip(1).take_while(|it| !is_outside(it, own)).count();
            programs.truncate(1 + later);
        }
    }
}
