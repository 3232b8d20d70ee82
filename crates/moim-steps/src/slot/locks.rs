//! The locks of wide steps, as the steps of one slot see them.
//!
//! A step reads the slot's lock table only if this node or a replica's reply knows of a lock. A request that meets a
//! lock is *parked* outside the queue, so that the slot goes on serving its other keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::{KeySet, Keys};
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_protocol::api::{Failure, Outcome};
use moim_protocol::rule::WideRule;
use moim_replication::quorums::{Origin, QueueId, Quorums};
use moim_state::admitted::AdmittedRequest;
use moim_state::locks::{self, Host, LockRequest, Table};
use moim_state::turn::Turn;

use super::step::Step;
use super::waiter::Waiter;
use super::{Slots, wake};
use crate::runner::{Edits, Run, Runner};

/// A step's state concerning locks.
#[derive(Debug, Default)]
pub(super) struct StepLocks {
    /// The key of the lock table, if the step reads it.
    pub(super) table: Option<Bytes>,
    /// Whether the step has a request that is not a lock request.
    pub(super) has_commands: bool,
    /// Whether a request of the slot is parked.
    has_parked: bool,
    /// The keys that the parked requests need.
    claimed: KeySet,
    has_released: bool,
    /// The keys that wide steps have overwritten, each with the time at which that write ranks.
    pub(super) overwritten: BTreeMap<Bytes, Hlc>,
    /// The keys for which wide steps have asked for wake-ups.
    pub(super) awaited: Vec<(Bytes, NodeId)>,
}

/// The requests of one slot that wait for locks, and the keys that they need.
#[derive(Debug, Default)]
pub(super) struct Parked {
    pub(super) waiters: Vec<Waiter>,
    /// When the first of them must get more time or fail.
    due_mono_ms: Option<u64>,
    claimed: KeySet,
}

impl StepLocks {
    pub(super) fn note_parked(&mut self, parked: &Parked) {
        self.has_parked = true;
        self.claimed.add(&parked.claimed);
    }
}

impl Step {
    /// Adds the lock table to the step's reads.
    pub(super) fn want_locks(&mut self) {
        if self.locks.table.is_none() {
            let key = locks::table_key(self.queue.1);
            self.want(&key);
            self.locks.table = Some(key);
        }
    }

    /// Whether this is a merging step of a namespace whose steps are usually fenced.
    fn lacks_majority(&self) -> bool {
        let usual = || AdmittedRequest { w: self.admitted.usual.1, ..self.admitted.clone() };
        self.fencing.is_none() && usual().has_fenced_steps()
    }

    /// Tells the commands which keys are locked.
    pub(super) fn show_locks(&mut self, turn: &Turn) {
        if let Some(key) = self.locks.table.as_ref().filter(|_| turn.keeps(WideRule::StepsWait)) {
            self.keys.set_locked(Table::read(&self.keys, key).locked(self.lacks_majority()));
        }
    }

    pub(super) fn run_lock_request(
        &mut self,
        request: &LockRequest,
        waiter: &mut Waiter,
        turn: &Turn,
    ) -> Run {
        let host = Host {
            table: &waiter.admitted.target.shared_key(),
            lacks_majority: self.lacks_majority(),
            has_earlier_waiters: self.locks.has_released && self.locks.has_parked,
            claimed: &self.locks.claimed,
            is_first_owner: turn.placement.is_first_of(self.admitted.target.partition),
            headers: Some(&|key| self.parts[*self.positions.get(key)?].held.as_ref()),
            eviction_end: turn.limits.ended.get(&self.queue.0).copied(),
            own: turn.own(),
            options: &turn.options,
        };
        let runner = Runner::for_locks(turn.now.wall_ms, Edits::Joined, true);
        let work = |keys: &mut Keys| request.run(keys, &host);
        let run =
            runner.run_with(work, &mut self.keys, (&mut waiter.wanted, turn.own(), &turn.options));
        if let Run::Done(_) = run {
            self.locks.has_released |= request.releases();
            self.show_locks(turn);
            self.fencing.iter_mut().for_each(|it| it.work_ns += self.keys.spent_ns());
            if let Some(slot) = request.writes() {
                // A command of this step may overwrite the key again, and must then rank at the present.
                let begun =
                    if self.locks.has_commands { Hlc::from_u64(u64::MAX) } else { slot.begun };
                let overwrites = slot.writes.iter().filter(|it| it.independent);
                self.locks
                    .overwritten
                    .extend(overwrites.map(|it| (it.key.clone(), it.time(begun))));
                self.locks.awaited.extend_from_slice(&slot.awaited);
            }
        }
        run
    }
}

impl Slots {
    /// Sets a request aside whose last run has met a lock.
    pub(super) fn park(
        &mut self,
        step: &mut Step,
        mut waiter: Waiter,
        quorums: &mut Quorums,
        turn: &mut Turn,
    ) {
        let claim =
            waiter.programs().first().map(|it| locks::claim_of(it, &step.keys)).unwrap_or_default();
        step.locks.has_parked = true;
        step.locks.claimed.add(&claim);
        let waited_ms = waiter.admitted.waited_ms(turn.now.mono_ms);
        if let Origin::Fenced(ticket) = &mut waiter.origin
            && ticket.is_patient
            && turn.needs_more_time(step.queue.0, step.queue.1, waited_ms)
        {
            ticket.needs_more_time = true;
            let timeout = Failure::Timeout { node: turn.own(), waited_ms };
            return self.answer_waiter(waiter, Outcome::Failed(timeout), quorums, turn);
        }
        let parked = self.parked.entry(step.queue).or_default();
        parked.claimed.add(&claim);
        let due_ms =
            waiter.admitted.deadline_mono_ms.min(turn.now.mono_ms + u64::from(turn.parked_ms()));
        parked.due_mono_ms = Some(parked.due_mono_ms.map_or(due_ms, |it| it.min(due_ms)));
        parked.waiters.push(waiter);
    }
}

impl Slots {
    /// Lets the parked requests of a slot run again if a step that has ended may have unlocked their keys.
    pub(super) fn unpark_after(&mut self, step: &Step, turn: &Turn) {
        if step.locks.has_released {
            self.unpark(step.queue, turn);
        }
    }

    pub(crate) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    /// Lets parked requests run again if they are due, or if another node has unlocked their slot.
    pub(crate) fn unpark_due(&mut self, quorums: &mut Quorums, turn: &Turn) {
        let due = self.parked.iter().filter(|(id, it)| {
            it.due_mono_ms <= Some(turn.now.mono_ms) || !turn.store.locks.has_locks(id.0, id.1)
        });
        for id in due.map(|(&id, _)| id).collect::<Vec<_>>() {
            self.unpark(id, turn);
            quorums.step_events().push_back(wake(id));
        }
    }

    fn unpark(&mut self, id: QueueId, turn: &Turn) {
        let Some(mut parked) = self.parked.remove(&id) else { return };
        parked.waiters.sort_by_cached_key(|waiter| locks::turn_of(waiter.programs()));
        let queue = self.queues.entry(id).or_default();
        queue.step.iter_mut().for_each(|step| step.locks.note_parked(&parked));
        for mut waiter in parked.waiters.into_iter().rev() {
            Quorums::follow_ring(&mut waiter.admitted, turn);
            queue.waiting.push_front(waiter);
        }
    }
}
