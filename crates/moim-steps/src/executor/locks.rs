//! The locks of wide steps, as the steps of a queue see them.
//!
//! A step reads a slot's lock table only if this node or a replica's reply knows of a lock. A request that meets a
//! lock is *parked* outside the queue, so that the queue goes on serving its other keys.

use bytes::Bytes;
use moim_commands::{KeySet, Keys};
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::hidden::Hidden;
use moim_core::ring::Slot;
use moim_protocol::api::{Failure, Outcome};
use moim_protocol::consensus::RequestKey;
use moim_protocol::rule::WideRule;
use moim_replication::quorums::{Origin, QueueId, Quorums, StepKeyId};
use moim_state::locks;
use moim_state::locks::{Host, LockRequest, SlotWrites, Table};
use moim_state::node_state::NodeState;

use super::kind::StepKind;
use super::queues::{Queues, wake};
use super::step::{SlotLocks, Step, StepLocks};
use super::waiter::Waiter;
use crate::runner::{Edits, Run, Runner};

impl StepLocks {
    fn note_parked(&mut self, slot: Slot, claimed: &KeySet) {
        let locks = self.slots.entry(slot).or_default();
        locks.has_parked = true;
        locks.claimed.add(claimed);
    }
}

impl Step {
    /// Adds a slot's lock table to the step's reads.
    pub(super) fn want_locks(&mut self, slot: Slot, state: &NodeState) {
        let table = &mut self.locks.slots.entry(slot).or_default().table;
        if table.is_none() {
            let key = table.insert(state.table_key(self.admitted.voting, slot)).clone();
            self.want(&key, state);
        }
    }

    /// Adds the tables and parts in which this node knows a lock, for the keys from position `first`.
    pub(super) fn want_known_locks(&mut self, first: usize, state: &NodeState) {
        if !self.kind.is_fenced() || state.store.locks.is_empty() {
            return;
        }
        for at in first..self.key_reads.len() {
            self.want_parts(at, first, state);
            let slot = self.slot_of(self.key_reads[at].target.key());
            if state.store.locks.has_locks(self.queue.0, slot) {
                self.want_locks(slot, state);
            }
        }
    }

    /// Records the locks that the replicas have reported with a read.
    pub(super) fn note_reported_locks(&mut self, read: StepKeyId, state: &NodeState) {
        if !read.is_locked {
            return;
        }
        self.want_locks(self.slot_of(self.key_reads[read.at].target.key()), state);
        if read.is_prepared {
            self.note_prepared(read.at);
        }
    }

    /// Whether the step reads the lock table of a key's slot.
    pub(super) fn reads_locks_of(&self, key: &[u8]) -> bool {
        let slots = &self.locks.slots;
        !slots.is_empty() && slots.get(&self.slot_of(key)).is_some_and(|it| it.table.is_some())
    }

    /// Whether this is a merging step of a namespace that also has fenced ones, in any region.
    pub(super) fn lacks_majority(&self, state: &NodeState) -> bool {
        let placement = &state.placement;
        !self.kind.is_fenced()
            && (self.admitted.has_fenced_steps()
                || self.admitted.replication().has_fenced_steps()
                || placement
                    .policy(self.queue.0)
                    .is_some_and(|it| placement.has_regional_groups(it)))
    }

    /// Tells the commands which keys are locked.
    pub(super) fn show_locks(&mut self, state: &NodeState) {
        self.show_prepared(state);
        let slots: Vec<Slot> = self.locks.slots.keys().copied().collect();
        for slot in slots {
            self.show_locks_in(slot, state);
        }
    }

    pub(super) fn show_prepared(&mut self, state: &NodeState) {
        if !self.locks.prepared.is_empty() && state.keeps(WideRule::StepsWait) {
            self.keys.set_locked(self.locks.prepared.clone());
        }
    }

    /// The transaction coordinator of the step that has locked a key, if this node knows it.
    pub(super) fn holder_of(&self, key: &[u8], state: &NodeState) -> Option<NodeId> {
        if let Some((_, part)) =
            state.parts_locking_for(self.queue.0, key, self.admitted.voting).next()
        {
            return Some(part.head.id.origin.0);
        }
        let table = self.table_of(key);
        table.blocking(false).find(|it| it.keys.contains(key)).map(|it| it.id.origin.0)
    }

    /// Whether a locked key has no other lock than this wide step's entry in the table.
    pub(super) fn is_locked_only_by(&self, id: RequestKey, key: &[u8]) -> bool {
        let table = self.table_of(key);
        !self.locks.prepared.contains(key)
            && table.blocking(false).all(|it| it.id == id || !it.keys.contains(key))
    }

    /// The lock table of a key's slot. It is empty if the step has not read it.
    fn table_of(&self, key: &[u8]) -> Table {
        let table = self.locks.slots.get(&Slot::of_key(key)).and_then(|it| it.table.as_ref());
        table.map_or_default(|it| Table::read(&self.keys, it))
    }

    /// The keys of the lock tables that the step has read.
    pub(super) fn lock_tables(&self) -> Vec<Bytes> {
        self.locks.slots.values().filter_map(|it| it.table.clone()).collect()
    }

    /// Whether a parked request needs a key.
    pub(super) fn is_claimed(&self, key: &[u8]) -> bool {
        self.locks.slots.get(&Slot::of_key(key)).is_some_and(|it| it.claimed.contains(key))
    }

    fn show_locks_in(&mut self, slot: Slot, state: &NodeState) {
        let table = self.locks.slots.get(&slot).and_then(|it| it.table.as_ref());
        if let Some(key) = table.filter(|_| state.keeps(WideRule::StepsWait)) {
            let locked = Table::read(&self.keys, key).locked(self.lacks_majority(state));
            self.keys.set_locked_in(slot, locked);
        }
    }

    /// The slot whose lock a request's last run has met.
    fn locked_slot(&self, waiter: &Waiter) -> Slot {
        let named = waiter
            .named_keys()
            .find(|key| self.keys.is_locked(key))
            .filter(|_| !waiter.is_lock_request());
        let found = self.keys.locked_slot().filter(|_| self.kind.is_fenced());
        found.unwrap_or_else(|| self.slot_of(named.unwrap_or_else(|| waiter.admitted.target.key())))
    }

    pub(super) fn run_lock_request(
        &mut self,
        request: &LockRequest,
        waiter: &mut Waiter,
        state: &NodeState,
    ) -> Run {
        let run = self.run_as_host(waiter, state, |keys, host| request.run(keys, host));
        if let Run::Done(_) = run {
            let slot = self.slot_of(waiter.admitted.target.key());
            self.locks.slots.entry(slot).or_default().has_released |= request.releases();
            self.show_locks_in(slot, state);
            if let Some(writes) = request.writes() {
                self.note_delivered(writes);
            }
        }
        run
    }

    /// Runs the request of a wide step on this step's keys.
    pub(super) fn run_as_host(
        &mut self,
        waiter: &mut Waiter,
        state: &NodeState,
        run: impl FnOnce(&mut Keys, &Host<'_>) -> Outcome,
    ) -> Run {
        let none = SlotLocks::default();
        let locks =
            self.locks.slots.get(&self.slot_of(waiter.admitted.target.key())).unwrap_or(&none);
        let host = Host {
            table: &waiter.admitted.target.shared_key(),
            lacks_majority: self.lacks_majority(state),
            has_earlier_waiters: locks.has_released && locks.has_parked,
            claimed: &locks.claimed,
            prepared: &self.locks.prepared,
            is_first_owner: state.has_first_lane(&waiter.admitted),
            headers: Some(&|key| self.key_reads[*self.positions.get(key)?].held.as_ref()),
            eviction_end: state.limits.ended.get(&self.queue.0).copied(),
            own: state.own(),
            options: &state.options,
        };
        let runner = Runner::new(state.now.wall_ms, Edits::Joined);
        let work = |keys: &mut Keys| run(keys, &host);
        runner.run_unlimited(work, (&mut self.keys, &mut waiter.wanted), state)
    }

    /// Records the writes of a wide step that the last run has applied.
    pub(super) fn note_delivered(&mut self, writes: &SlotWrites) {
        if let StepKind::Fenced(fenced) = &mut self.kind {
            fenced.work_ns += self.keys.spent_ns();
        }
        // A command of this step may overwrite the key again, and must then rank at the present.
        let begun = if self.locks.has_commands { Hlc::from_u64(u64::MAX) } else { writes.begun };
        let overwrites = writes.writes.iter().filter(|it| it.independent);
        self.locks.overwritten.extend(overwrites.map(|it| (it.key.clone(), it.time(begun))));
        self.locks.awaited.extend_from_slice(&writes.awaited);
    }

    /// Locks the key at position `at` if this node holds a part that locks it. The keys before `first` have been checked.
    ///
    /// A fenced step reads that part too, which tells the other owners that it knows the lock.
    pub(super) fn want_parts(&mut self, at: usize, first: usize, state: &NodeState) {
        let key = self.key_reads[at].target.key();
        for ((_, name), part) in state.parts_locking_for(self.queue.0, key, self.admitted.voting) {
            self.note_prepared(at);
            let position = self.key_reads.len();
            self.want(name, state);
            // A repair has brought the part during this step, so the owners must not confirm the earlier keys.
            let is_earlier = |key| self.positions.get(key).is_some_and(|&it| it < first);
            if position < self.key_reads.len() && first > 0 && part.head.keys.iter().any(is_earlier)
            {
                self.key_reads[position].needs_quorum = true;
            }
        }
    }

    /// Locks the keys of this node's copy of a part. The owners take its checked read as proof that the step knows those locks.
    pub(super) fn note_own_part(&mut self, at: usize, state: &NodeState) {
        let target = &self.key_reads[at].target;
        if Hidden::Part.matches(target.key())
            && state.keeps(WideRule::LateParts)
            && let Some(part) = state.store.locks.parts.get(&(self.queue.0, target.shared_key()))
            && part.locks_keys()
        {
            part.head.keys.iter().for_each(|key| self.locks.prepared.insert(key));
        }
    }

    /// Records that a part locks the key at this position. A merging step ignores that.
    pub(super) fn note_prepared(&mut self, at: usize) {
        if self.kind.is_fenced() {
            self.locks.prepared.insert(self.key_reads[at].target.key());
        }
    }
}

impl Queues {
    /// Sets a request aside whose last run has met a lock.
    pub(super) fn park(
        &mut self,
        step: &mut Step,
        mut waiter: Waiter,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        let claim = waiter.programs().first().map_or_default(|it| locks::claim_of(it, &step.keys));
        let slot = step.locked_slot(&waiter);
        step.locks.note_parked(slot, &claim);
        let waited_ms = waiter.admitted.waited_ms(state.now.mono_ms);
        if let Origin::Fenced(ticket) = &mut waiter.origin
            && ticket.is_patient
            && state.needs_more_time(step.queue.0, slot, waited_ms)
        {
            ticket.needs_more_time = true;
            let timeout = Failure::Timeout { node: state.own(), waited_ms };
            return self.answer_waiter(waiter, Outcome::Failed(timeout), quorums, state);
        }
        let parked = self.parked.entry((step.queue, slot)).or_default();
        parked.claimed.add(&claim);
        let due_ms =
            waiter.admitted.deadline_mono_ms.min(state.now.mono_ms + u64::from(state.parked_ms()));
        parked.due_mono_ms = Some(parked.due_mono_ms.map_or(due_ms, |it| it.min(due_ms)));
        parked.waiters.push(waiter);
    }

    /// Tells a step which keys the parked requests of its queue need.
    pub(super) fn show_parked(&self, step: &mut Step) {
        let first = (step.queue, Slot::new(0).expect("there is a slot"));
        for (&(_, slot), parked) in
            self.parked.range(first..).take_while(|((id, _), _)| *id == step.queue)
        {
            step.locks.note_parked(slot, &parked.claimed);
        }
    }

    /// Lets parked requests run again if a step that has ended may have unlocked their keys.
    pub(super) fn unpark_after(&mut self, step: &Step, state: &NodeState) {
        let may_be_free = |it: &SlotLocks| it.has_released || step.locks.has_released_part;
        for (&slot, _) in step.locks.slots.iter().filter(|(_, it)| may_be_free(it)) {
            self.unpark(step.queue, slot, state);
        }
    }

    pub(crate) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    /// Lets parked requests run again if they are due, or if another node has unlocked their slot.
    pub(crate) fn unpark_due(&mut self, quorums: &mut Quorums, state: &NodeState) {
        let due = self.parked.iter().filter(|((id, slot), it)| {
            it.due_mono_ms <= Some(state.now.mono_ms) || !state.store.locks.has_locks(id.0, *slot)
        });
        for (id, slot) in due.map(|(&key, _)| key).collect::<Vec<_>>() {
            self.unpark(id, slot, state);
            quorums.step_events().push_back(wake(id));
        }
    }

    pub(super) fn unpark(&mut self, id: QueueId, slot: Slot, state: &NodeState) {
        let Some(mut parked) = self.parked.remove(&(id, slot)) else { return };
        parked.waiters.sort_by_cached_key(|waiter| locks::turn_of(waiter.programs()));
        let queue = self.by_id.entry(id).or_default();
        queue.step.iter_mut().for_each(|step| step.locks.note_parked(slot, &parked.claimed));
        for mut waiter in parked.waiters.into_iter().rev() {
            Quorums::follow_ring(&mut waiter.admitted, state);
            queue.waiting.push_front(waiter);
        }
    }
}
