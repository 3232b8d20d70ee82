//! Sends the calls of a step or a recovery, and handles their answers.

use bytes::Bytes;
use moim_commands::KeySet;
use moim_core::clock::Hlc;
use moim_core::hidden::is_hidden;
use moim_core::object::{Collection, Header};
use moim_core::ring::Slot;
use moim_protocol::api::{Action, Failure, Outcome};
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_protocol::rule::WideRule;
use moim_protocol::stored::StoredObject;
use moim_replication::quorums::{Job, KeyRead, Origin, Quorums, WideCall, WideEvent};
use moim_state::locks::{Lock, LockReply, LockRequest, Values, Verb};
use moim_state::node_state::NodeState;

use super::requests::{Cx, Denial, denial_of, named_for_parts};
use super::state::Wide;
use super::step::{Key, Source, Step};
use super::transaction::{Phase, Transaction};
use super::work::Mode;
use crate::executor::use_majority;

impl Wide {
    pub(super) fn send_call(&mut self, step: &Step, call: WideCall, cx: &mut Cx<'_>) {
        let txn = &step.txn;
        let (slot, named, lock, verb) = match &call {
            WideCall::Read(read) => {
                return Self::read_for(step, read.key.clone(), txn.origin(&call), cx);
            }
            WideCall::Elements(_) | WideCall::Pages(..) => {
                return self.begin_transfer(step, call, cx.state);
            }
            WideCall::Lock(slot, keys) => {
                self.forget_in(txn.terms.namespace, *slot);
                // A slot finds the parts that lock the named keys. It also deletes or announces
                // those that have expired.
                let is_first = txn.slots[slot].grantor.is_none();
                (*slot, &keys[..], txn.lock_of(keys), Verb::Lock { is_first })
            }
            WideCall::Values(slot, keys) => {
                let read = keys.iter().filter_map(|key| Some(step.keys.get(key)?.complete)).min();
                let since = read.or(step.watched_since);
                (*slot, &keys[..], txn.lock.clone(), Verb::Read { since })
            }
            WideCall::Wait { key, .. } => {
                self.send_finishes();
                let keys = KeySet::of(std::slice::from_ref(key));
                let lock = Lock { keys, age_ms: u64::MAX, ..txn.lock.clone() };
                (Slot::of_key(key), named_for_parts(txn.terms, key, cx.state), lock, Verb::Wait)
            }
            _ => return txn.send_call(&call, step.mode() == Mode::LockFirst, cx),
        };
        txn.terms.send(slot, named, &LockRequest { lock, verb }, txn.origin(&call), cx);
    }

    fn read_for(step: &Step, key: Bytes, origin: Origin, cx: &mut Cx<'_>) {
        let admitted = match cx.state.halted.clone() {
            Some(reason) => Err(Failure::Stopped(reason)),
            None => cx.delivery.admit(
                &step.txn.terms.request(key, Action::Get),
                PAIR_BYTES_MAX,
                cx.state,
            ),
        };
        match admitted {
            Ok(mut admitted) => {
                if matches!(step.mode(), Mode::Parts | Mode::LockFirst) {
                    use_majority(&mut admitted, step.txn.terms.voting, cx.state);
                }
                admitted.counts_misses = step.txn.awaited == 1;
                // A joint read gets promises, which a step that writes would have to recall.
                let may_join = step.mode() == Mode::Optimistic
                    || !cx.state.has_leases(step.txn.terms.namespace);
                let begin = if may_join { Quorums::begin_joint_read } else { Quorums::begin_read };
                begin(cx.delivery.quorums_mut(), Job { origin, admitted }, cx.state);
            }
            Err(failure) => {
                cx.delivery.quorums_mut().finish(origin, Outcome::Failed(failure), cx.state);
            }
        }
    }
}

impl Step {
    pub(super) fn take_answer(&mut self, call: WideCall, event: WideEvent, state: &mut NodeState) {
        self.answered += 1;
        if !matches!(event, WideEvent::Ended(Outcome::Failed(_))) {
            self.progress_mono_ms = state.now.mono_ms;
        }
        match (call, event) {
            (WideCall::Lock(slot, keys), WideEvent::Ended(outcome)) => {
                match self.txn.take_grant(slot, LockReply::of(outcome), state) {
                    Ok(is_first) => {
                        self.has_first_owners &= is_first;
                        if state.keeps(WideRule::LockThenRead) {
                            self.unread.extend(keys);
                        }
                    }
                    Err(denial) => keys.iter().for_each(|key| self.deny(key, denial.clone())),
                }
            }
            (WideCall::Read(read), WideEvent::Read(stored)) => self.take_read(read, stored, state),
            (WideCall::Read(read), WideEvent::Ended(failed)) => {
                self.deny(&read.key, Denial::Failed(Box::new(failed)));
            }
            (WideCall::Values(slot, keys), WideEvent::Ended(outcome)) => {
                match LockReply::of(outcome) {
                    Ok(LockReply::Values(values)) => self.take_values(slot, &keys, values, state),
                    other => keys.iter().for_each(|key| self.deny(key, denial_of(other.clone()))),
                }
            }
            (WideCall::Wait { key, reads_again }, WideEvent::Ended(outcome)) => {
                match LockReply::of(outcome) {
                    Ok(_) => self.read(reads_again.then_some(key).into_iter().collect()),
                    Err(failed) => self.deny(&key, Denial::Failed(failed)),
                }
            }
            (WideCall::Elements(key), WideEvent::Fetched(whole)) => {
                self.take_elements(&key, whole.ok(), state);
            }
            (WideCall::Pages(key, names), WideEvent::Pages(rows)) => {
                self.take_pages(&key, names, rows, state);
            }
            (WideCall::Elements(key) | WideCall::Pages(key, _), _) => {
                self.deny(&key, Denial::Changed);
            }
            (call, event) => self.txn.take_answer(call, event, state),
        }
    }

    fn take_read(&mut self, read: KeyRead, stored: Option<StoredObject>, state: &mut NodeState) {
        if read.is_same {
            return;
        }
        let KeyRead { key, complete, is_locked, is_guarded, is_old, .. } = read;
        let digest = stored.as_ref().map(|it| it.header.digest());
        let is_same =
            self.keys.get(&key).map(|it| it.header.as_ref().map(Header::digest) == digest);
        if matches!(self.mode(), Mode::Optimistic | Mode::Parts)
            && !self.check_read(&key, is_same != Some(true), is_locked)
        {
            return;
        }
        // A replica without the lock acknowledges plain writes at once. Such a write must not precede the step's next locks
        // unseen, so the key is read again after them.
        if self.mode() == Mode::LockFirst
            && !is_guarded
            && !is_hidden(&key)
            && state.keeps(WideRule::LockThenRead)
        {
            self.unread.insert(key.clone());
        }
        if is_same != Some(true) {
            self.load(&key, stored, complete, Hlc::ZERO, state);
            if is_old && let Some(it) = self.keys.get_mut(&key) {
                it.source = Source::Old;
            }
        }
    }

    fn take_values(&mut self, slot: Slot, keys: &[Bytes], values: Values, state: &mut NodeState) {
        self.begun = self.begun.max(values.next_stamp);
        // The group has had no room for the other keys.
        let rest = keys.get(values.keys.len()..).unwrap_or_default();
        self.txn.calls.extend(
            rest.chunks(values.keys.len().max(1)).map(|keys| WideCall::Values(slot, keys.to_vec())),
        );
        for (key, value) in keys.iter().zip(values.keys) {
            let is_new = self.keys.get(key).is_none_or(|it| value.last_change > it.complete);
            let is_optimistic = self.mode() == Mode::Optimistic;
            if is_optimistic && !self.check_read(key, is_new, value.is_locked) {
                continue;
            }
            // The leader had not stored the pages of such a collection.
            let is_unstored = |it: &StoredObject| {
                it.header.large().and_then(Collection::location).is_some_and(|it| it.rows == 0)
            };
            match value.object.map(StoredObject::decode).transpose() {
                Ok(stored) if !(is_optimistic && stored.as_ref().is_some_and(is_unstored)) => {
                    self.load(key, stored, values.time, value.last_change, state);
                }
                _ => self.deny(key, Denial::Changed),
            }
        }
    }

    pub(super) fn load(
        &mut self,
        key: &Bytes,
        mut stored: Option<StoredObject>,
        complete: Hlc,
        last_change: Hlc,
        state: &mut NodeState,
    ) {
        if let Some(StoredObject { header: Header::Collection(large), .. }) = &mut stored
            && let Some(location) = large.location()
        {
            *large = large.to_stub(location);
        }
        let wall_ms = if self.is_consistent { 0 } else { state.now.wall_ms };
        self.kept_bytes -= self.keys.get(key).map_or(0, |it| it.bytes);
        self.window.note(stored.as_ref().map_or(0, |it| it.encoded.len()));
        let before = self.kept_bytes;
        let held = state.store.held(
            stored.as_ref(),
            wall_ms,
            &mut self.kept_bytes,
            state.options.kept_bytes_max_of(key),
        );
        let header = stored.map(|it| it.header);
        self.keys.insert(
            key.clone(),
            Key {
                header,
                held,
                bytes: self.kept_bytes - before,
                complete,
                last_change,
                elements: None,
                source: Source::Read,
            },
        );
        self.use_cached_elements(key, state);
    }
}

impl Transaction {
    /// Sends a call that needs no state of the step's programs.
    pub(super) fn send_call(&self, call: &WideCall, locks_first: bool, cx: &mut Cx<'_>) {
        let origin = self.origin(call);
        let (slot, lock, verb) = match call {
            WideCall::Part(slot, verb) => return self.send_part_request(*slot, verb, origin, cx),
            // A recovery locks keys only to adopt a part.
            WideCall::Lock(slot, keys) => (*slot, self.lock_of(keys), Verb::Inherit),
            WideCall::Home(verb) => (self.lock.home, self.lock.clone(), verb.clone()),
            WideCall::Finish(slot, _) => (*slot, self.lock.clone(), self.finish_of(*slot)),
            _ => unreachable!("a recovery reads no keys"),
        };
        let request = LockRequest { lock, verb };
        let mut terms = self.terms;
        // A level above a majority matters only for the clients' writes.
        let has_writes = request.writes().is_some_and(|it| !it.writes.is_empty());
        if locks_first && request.releases() && !has_writes {
            terms.r = Some(terms.voting.majority());
            terms.w = Some(terms.voting.majority());
        }
        terms.send(slot, &[], &request, origin, cx);
    }

    /// Handles the answer to a call of [`Self::send_call`].
    pub(super) fn take_answer(&mut self, call: WideCall, event: WideEvent, state: &NodeState) {
        match (call, event) {
            (WideCall::Part(anchor, verb), WideEvent::Ended(outcome)) => {
                self.take_part_reply(anchor, verb, outcome, state);
            }
            (WideCall::Lock(slot, _), WideEvent::Ended(outcome)) => {
                // The adoption checks all its slots when the phase ends.
                self.take_grant(slot, LockReply::of(outcome), state).ok();
            }
            (WideCall::Home(_), WideEvent::Ended(outcome)) => {
                if let Phase::AskingHome(_, reply) = &mut self.phase {
                    *reply = Some(LockReply::of(outcome));
                }
            }
            (WideCall::Finish(slot, failures), WideEvent::Ended(outcome)) => {
                self.take_finish(slot, failures, LockReply::of(outcome));
            }
            (call, event) => unreachable!("{call:?} does not return {event:?}"),
        }
    }
}
