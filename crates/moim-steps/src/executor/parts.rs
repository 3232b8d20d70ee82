//! The requests about the parts of wide steps, and the keys that those parts lock ([`moim_state::locks::parts`]).
//!
//! A key that is locked at any point of a step stays locked until the step ends. A request about a part never waits for a lock.

use bytes::Bytes;
use moim_commands::{Keys, NewValue};
use moim_core::NodeId;
use moim_core::ring::Slot;
use moim_protocol::rule::WideRule;
use moim_state::locks;
use moim_state::locks::parts::{
    Conditions, Expected, PartHead, PartReply, PartRequest, PartState, PartVerb,
};
use moim_state::locks::{SlotWrites, hidden_edit};
use moim_state::node_state::{NodeState, expires_between};

use super::step::Step;
use super::waiter::Waiter;
use crate::runner::Run;

/// The most conflicts that one reply names.
const CONFLICTS_MAX: usize = 64;

impl Step {
    pub(super) fn run_part_request(
        &mut self,
        PartRequest { head, verb }: &PartRequest,
        waiter: &mut Waiter,
        state: &NodeState,
    ) -> Run {
        let key = waiter.admitted.target.shared_key();
        let reply = match (verb, PartHead::read(&self.keys, &key)) {
            _ if self.lacks_majority(state) => PartReply::NoMajority,
            (_, Some((stored, _))) if stored.state == PartState::Finished => PartReply::Finished,
            (_, Some((stored, _))) if stored.state == PartState::AbortRecord => PartReply::Absent,
            (PartVerb::Finish, Some((stored, writes))) => {
                return self.finish_part(&stored, writes, waiter, state);
            }
            (PartVerb::Abort, Some(_)) => {
                self.locks.has_released_part = true;
                self.edit_part(|keys| keys.apply(hidden_edit(key, NewValue::Deleted)), state);
                PartReply::Absent
            }
            (PartVerb::Suspend, Some((stored, writes))) if stored.state == PartState::Prepared => {
                self.locks.has_released_part = true;
                let suspended = PartHead { state: PartState::Suspended, ..stored };
                self.edit_part(|keys| suspended.store(keys, &key, Some(writes)), state);
                PartReply::Prepared
            }
            (_, Some((_, writes))) => PartReply::prepared(&writes),
            // An earlier request of this step has written a key. A blind part has no conflict with it in the next step.
            (PartVerb::Prepare(conditions), None)
                if self.has_results
                    && conditions.expected.iter().all(|&it| it == Expected::Unread)
                    && head.keys.iter().any(|key| self.keys.is_edited(key)) =>
            {
                return Run::Deferred;
            }
            (PartVerb::Prepare(conditions), None) => {
                self.prepare_part(&key, head.clone(), Conditions::clone(conditions), state)
            }
            (PartVerb::Confirm(conditions), None) => {
                self.locks.awaited.extend_from_slice(&conditions.writes.awaited);
                self.objection(head, conditions, false, state).unwrap_or(PartReply::Prepared)
            }
            (PartVerb::Ask { records_abort: true }, None) if state.keeps(WideRule::AbortRecord) => {
                self.edit_part(
                    |keys| head.in_state(PartState::AbortRecord).store(keys, &key, None),
                    state,
                );
                PartReply::Absent
            }
            (_, None) => PartReply::Absent,
        };
        Run::Done(reply.to_outcome())
    }

    fn edit_part(&mut self, edit: impl FnOnce(&mut Keys), state: &NodeState) {
        self.keys.begin(state.now.wall_ms);
        edit(&mut self.keys);
        self.keys.end().expect("an unchecked write cannot be refused");
    }

    fn prepare_part(
        &mut self,
        key: &Bytes,
        head: PartHead,
        mut conditions: Conditions,
        state: &NodeState,
    ) -> PartReply {
        // The next owners of a key would not get a part that is anchored in another partition.
        let is_first_owner = state.has_first_lane(&self.admitted);
        if self.admitted.sets.is_moving() || (conditions.needs_first_owner && !is_first_owner) {
            return PartReply::Unfit;
        }
        // The client gets its reply before the writes, so they must be possible.
        let mut replaced = conditions.writes.writes.iter().filter_map(|it| self.held(&it.key));
        if !replaced.all(|it| state.is_plausible(it.written())) {
            return PartReply::Unfit;
        }
        if let Some(objection) = self.objection(&head, &conditions, true, state) {
            return objection;
        }
        for (write, expected) in conditions.writes.writes.iter_mut().zip(conditions.expected) {
            if expected == Expected::Unread {
                write.replace(self.held(&write.key), state.now.wall_ms);
            }
        }
        head.keys.iter().for_each(|key| self.locks.prepared.insert(key));
        self.show_prepared(state);
        let head = PartHead { state: PartState::Prepared, ..head };
        let tables = self.lock_tables();
        let reply = PartReply::prepared(&conditions.writes);
        let store = |keys: &mut Keys| {
            head.store(keys, key, Some(conditions.writes));
            // The part replaces the locks of its step's hot keys.
            for table in &tables {
                locks::remove(keys, table, head.id);
            }
        };
        self.edit_part(store, state);
        reply
    }

    /// The reply if the transaction coordinator's run is not valid here. `locks` says whether the
    /// part would lock its keys.
    fn objection(
        &self,
        head: &PartHead,
        conditions: &Conditions,
        locks: bool,
        state: &NodeState,
    ) -> Option<PartReply> {
        // A request that claims a key may be waiting for an earlier part of this step in the same slot.
        let has_begun_in = |key: &[u8]| {
            let mut open = state.store.locks.parts.open();
            open.any(|it| it.head.id == head.id && it.slots.contains(&Slot::of_key(key)))
        };
        let mut conflicts: Vec<(Bytes, Option<NodeId>)> = Vec::new();
        for (key, &expected) in head.keys.iter().zip(&conditions.expected) {
            let Some(step_key) = self.step_key(key).filter(|_| self.kind.is_fenced()) else {
                return Some(PartReply::Unfit);
            };
            let (held, is_read) = (step_key.held.as_ref(), expected != Expected::Unread);
            let has_changed =
                self.keys.is_edited(key) || (is_read && Expected::of(held) != expected);
            // A read may have reported the expiry already, and the step could bring the key back.
            let has_expired = is_read
                && locks
                && held.is_some_and(|it| expires_between(it, conditions.ran_ms, state.now.wall_ms));
            let is_locked = self.keys.is_locked(key);
            if is_locked && !self.is_locked_only_by(head.id, key) {
                let holder = self.holder_of(key, state).unwrap_or(head.id.origin.0);
                conflicts.push((key.clone(), Some(holder)));
            } else if (has_changed && state.keeps(WideRule::Unchanged))
                || (has_expired && state.keeps(WideRule::Unexpired))
                || (locks && !is_locked && self.is_claimed(key) && !has_begun_in(key))
            {
                conflicts.push((key.clone(), None));
            }
            if conflicts.len() == CONFLICTS_MAX {
                break;
            }
        }
        (!conflicts.is_empty()).then_some(PartReply::Conflicts(conflicts))
    }

    fn finish_part(
        &mut self,
        head: &PartHead,
        writes: SlotWrites,
        waiter: &mut Waiter,
        state: &NodeState,
    ) -> Run {
        let known = self.key_reads.len();
        for key in &head.keys {
            self.want(key, state);
        }
        // Another recovery may have named the keys in this step, and let this one run meanwhile.
        let read = if state.keeps(WideRule::KeysRead) { self.asked } else { known };
        if self.key_reads.len() > read {
            return Run::Load(Vec::new());
        }
        if !head.keys.iter().all(|key| self.positions.contains_key(key)) {
            return Run::Done(PartReply::Divided(writes).to_outcome());
        }
        let run = self.run_as_host(waiter, state, |keys, host| {
            // The runner discards the edits and the outcome of a run that was refused.
            if writes.write(keys, host).is_ok() && host.options.keeps(WideRule::Remember) {
                head.in_state(PartState::Finished).store(keys, host.table, None);
            } else {
                keys.apply(hidden_edit(host.table.clone(), NewValue::Deleted));
            }
            PartReply::Finished.to_outcome()
        });
        if let Run::Done(_) = run {
            self.locks.has_released_part = true;
            self.note_delivered(&writes);
        }
        run
    }
}
