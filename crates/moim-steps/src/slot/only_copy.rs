//! Locks and parts in a cluster of one server, where each key has one copy.
//!
//! The owner's index knows every lock of its keys. No new lock appears during a step, because a request that locks a key needs
//! that key's slot (`borrowing`). So the step asks the index when it starts to read a key.

use moim_protocol::namespace::Conflict;
use moim_replication::quorums::{Lane, QueueId, Quorums, StepPart};
use moim_state::admitted::AdmittedRequest;
use moim_state::turn::Turn;

use super::step::Step;
use super::waiter::Waiter;
use super::{Slots, wake};

/// The node with the only copy of a step's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnlyCopy {
    Here,
    /// The owner has rejected the step's requests.
    Elsewhere,
}

impl OnlyCopy {
    pub(super) fn of(admitted: &AdmittedRequest, turn: &Turn) -> Option<Self> {
        (turn.placement.has_one_server() && !admitted.is_fenced).then(|| {
            if admitted.owners.first() == Some(&turn.own()) { Self::Here } else { Self::Elsewhere }
        })
    }
}

impl Waiter {
    /// Whether the request was meant for this node's only copy, and a ring change has given its steps to another queue.
    pub(super) fn has_outlived_only_copy(&self, turn: &Turn) -> bool {
        let admitted = &self.admitted;
        self.only_copy.is_some()
            && !self.origin.is_deadline()
            && admitted.conflict == Conflict::Lww
            && (admitted.has_fenced_steps()
                || (self.only_copy == Some(OnlyCopy::Here)
                    && admitted
                        .owners
                        .first()
                        .is_some_and(|&it| it != turn.own() && turn.can_ask(it))))
    }
}

impl Step {
    /// Whether the step must also read the keys that it only overwrites, to find their locks.
    pub(super) fn may_meet_unread_locks(&self, turn: &Turn) -> bool {
        match self.only_copy {
            Some(OnlyCopy::Here) if self.queue.1 == Lane::Borrower => !turn.store.locks.is_empty(),
            Some(OnlyCopy::Here) => !turn.store.locks.parts.is_empty(),
            other => other.is_some(),
        }
    }

    /// Records the locks that the replicas have reported with a read.
    pub(super) fn note_reported_locks(&mut self, read: StepPart, turn: &Turn) {
        if !read.is_locked || self.only_copy == Some(OnlyCopy::Here) {
            return;
        }
        self.want_locks(self.slot_of(self.parts[read.at].target.key()), turn);
        // A replica tells only a fenced step whether the lock is a part.
        if read.is_prepared || self.only_copy.is_some() {
            self.note_prepared(read.at);
        }
    }
}

impl Slots {
    /// Takes a key of a part from the cache, if the replica would return it at once. Returns whether it does.
    pub(super) fn read_only_copy(&self, step: &mut Step, at: usize, turn: &mut Turn) -> bool {
        let target = &step.parts[at].target;
        if step.loan.is_none()
            || step.locks.has_commands
            || !turn.copies.serves(target.partition, target.namespace)
            || !turn.placement.owns(target)
        {
            return false;
        }
        let Some(copy) = turn.cached_copy(target) else { return false };
        let header = copy.stored.as_ref().map(|it| &it.header);
        if turn.holds_back(copy.batch)
            || header.is_some_and(|it| it.large().is_some() || turn.may_announce_expiry(target, it))
        {
            return false;
        }
        step.parts[at].complete = turn.seen_until(target, header);
        turn.stats.replica_requests += 1;
        step.load(at, copy.stored, &self.budget, turn);
        true
    }

    /// Lets the parked requests of other queues run again, if a step that has ended may have unlocked their keys.
    pub(super) fn unpark_other_queues(&mut self, step: &Step, quorums: &mut Quorums, turn: &Turn) {
        if step.only_copy.is_none() || self.parked.is_empty() {
            return;
        }
        let QueueId(namespace, lane) = step.queue;
        let due = match lane {
            Lane::Slot(slot) if step.reads_locks_of(step.admitted.target.key()) => {
                vec![(QueueId(namespace, Lane::Borrower), slot)]
            }
            _ if step.locks.has_released_part => {
                self.parked.keys().copied().filter(|(id, _)| id.0 == namespace).collect()
            }
            _ => Vec::new(),
        };
        for (id, slot) in due {
            self.unpark(id, slot, turn);
            quorums.step_events().push_back(wake(id));
        }
    }
}
