//! The requests that a wide step sends, and their answers.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_commands::KeySet;
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::hidden::is_hidden;
use moim_core::object::{Collection, Header};
use moim_core::quorum::Level;
use moim_core::ring::Slot;
use moim_protocol::api::{Action, Failure, Outcome, Request};
use moim_protocol::consensus::RequestKey;
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_protocol::rule::WideRule;
use moim_protocol::stored::StoredObject;
use moim_replication::quorums::{Job, KeyRead, Origin, WideCall, WideEvent, WideReceiver};
use moim_state::locks::{Lock, LockReply, LockRequest, Values, Verb};
use moim_state::turn::Turn;

use super::Wide;
use super::queue::Mode;
use super::recovery::HOME_MS_MAX;
use super::step::{Denial, Key, Step, by_slot};
use crate::delivery::Delivery;
use crate::slot::use_majority;

/// The most keys in one read of a consistent group.
const READ_KEYS_MAX: usize = 64;

/// The namespace, levels and timeout of a step's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Terms {
    pub(super) namespace: NamespaceId,
    pub(super) r: Option<Level>,
    pub(super) w: Option<Level>,
    pub(super) timeout_ms: Option<u32>,
}

impl Terms {
    pub(super) fn request(self, key: Bytes, action: Action) -> Request {
        let Self { namespace, r, w, timeout_ms } = self;
        Request { namespace, key, action, r, w, timeout_ms }
    }
}

/// The keys that a wait must name. A step finds the parts of only those keys that it reads. The leader may have adopted
/// feature level 4 before this node.
fn named_for_parts<'key>(terms: Terms, key: &'key Bytes, turn: &Turn) -> &'key [Bytes] {
    if turn.placement.is_consistent(terms.namespace) { &[] } else { std::slice::from_ref(key) }
}

/// Returns the copy of a call that waits for the answer. The answer does not need the record, which can be large.
fn to_remember(call: &WideCall) -> WideCall {
    let mut call = call.clone();
    if let WideCall::Home(Verb::Commit { record, .. }) = &mut call {
        *record = Bytes::new();
    }
    call
}

impl Wide {
    pub(super) fn send_lock_request(
        terms: Terms,
        slot: Slot,
        named: &[Bytes],
        request: &LockRequest,
        origin: Origin,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        let program = Box::new(request.to_program(slot, named));
        delivery.coordinate(
            origin,
            terms.request(program.keys[0].clone(), Action::Run(program)),
            PAIR_BYTES_MAX,
            turn,
        );
    }

    /// Tells `receiver` when no step that began at or before `age_ms` holds any of `keys` in the slot of `key`, and no
    /// part locks `key`.
    pub(super) fn await_unlocked(
        terms: Terms,
        key: &Bytes,
        keys: KeySet,
        age_ms: u64,
        receiver: WideReceiver,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        let slot = Slot::of_key(key);
        let id = RequestKey { origin: (turn.own(), turn.run), number: 0 };
        let lock = Lock { keys, ..Lock::new(id, slot, age_ms, true) };
        let request = LockRequest { lock, verb: Verb::Wait };
        Self::send_lock_request(
            terms,
            slot,
            named_for_parts(terms, key, turn),
            &request,
            Origin::Wide(Box::new(receiver)),
            delivery,
            turn,
        );
    }

    pub(super) fn send_call(
        &mut self,
        step: &Step,
        call: WideCall,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        let origin = || Origin::Wide(Box::new(WideReceiver::Step(step.number, to_remember(&call))));
        let (mut lock, mut terms) = (step.lock.clone(), step.terms);
        let (slot, named, verb) = match &call {
            WideCall::Read(read) => {
                return Self::read_for(step, read.key.clone(), origin(), delivery, turn);
            }
            WideCall::Elements(_) | WideCall::Pages(..) => {
                return self.begin_transfer(step, call, turn);
            }
            WideCall::Part(anchor, verb) => {
                return step.send_part_request((*anchor, verb), origin(), delivery, turn);
            }
            WideCall::Lock(slot, keys) if step.parts.adopted.is_some() => {
                lock.keys = KeySet::of(keys);
                lock.add_names(keys);
                (*slot, &[][..], Verb::Inherit)
            }
            WideCall::Lock(slot, keys) => {
                self.forget_in(terms.namespace, *slot);
                lock.keys = KeySet::of(keys);
                lock.add_names(keys);
                // A slot finds the parts that lock the named keys. It also deletes or announces those that have expired.
                let named = &keys[..keys.len().min(moim_commands::KEYS_MAX - 1)];
                (*slot, named, Verb::Lock { is_first: step.slots[slot].grantor.is_none() })
            }
            WideCall::Values(slot, keys) => {
                let read = keys.iter().filter_map(|key| Some(step.keys.get(key)?.complete)).min();
                (*slot, &keys[..], Verb::Read { since: read.or(step.watched_since) })
            }
            WideCall::Wait { key, .. } => {
                (lock.keys, lock.age_ms) = (KeySet::of(std::slice::from_ref(key)), u64::MAX);
                (Slot::of_key(key), named_for_parts(terms, key, turn), Verb::Wait)
            }
            WideCall::Home(verb) => (lock.home, &[][..], verb.clone()),
            WideCall::Finish(slot, _) => (*slot, &[][..], step.finish_of(*slot)),
        };
        // A level above a majority matters only for the clients' writes.
        let request = LockRequest { lock, verb };
        if step.mode == Mode::LockFirst
            && request.releases()
            && request.writes().is_none_or(|it| it.writes.is_empty())
        {
            (terms.r, terms.w) = (Some(Level::Quorum), Some(Level::Quorum));
        }
        Self::send_lock_request(terms, slot, named, &request, origin(), delivery, turn);
    }

    fn read_for(step: &Step, key: Bytes, origin: Origin, delivery: &mut Delivery, turn: &mut Turn) {
        let admitted = match turn.halted.clone() {
            Some(reason) => Err(Failure::Stopped(reason)),
            None => delivery.admit(&step.terms.request(key, Action::Get), PAIR_BYTES_MAX, turn),
        };
        match admitted {
            Ok(mut admitted) => {
                if matches!(step.mode, Mode::Parts | Mode::LockFirst) {
                    use_majority(&mut admitted, turn);
                }
                admitted.counts_misses = step.awaited == 1;
                delivery.quorums_mut().begin_read(Job { origin, admitted }, turn);
            }
            Err(failure) => delivery.quorums_mut().finish(origin, Outcome::Failed(failure), turn),
        }
    }
}

/// The reason for a reply that is not the expected one.
pub(super) fn denial_of(reply: Result<LockReply, Box<Outcome>>) -> Denial {
    match reply {
        Ok(LockReply::Busy(coordinator, keys)) => Denial::Busy(coordinator, keys),
        Ok(LockReply::NoMajority) => Denial::NoMajority,
        Ok(_) => Denial::Changed,
        Err(failed) => Denial::Failed(failed),
    }
}

impl Step {
    /// Queues the reads of these keys.
    pub(super) fn read(&mut self, keys: BTreeSet<Bytes>) {
        for (slot, keys) in by_slot(keys) {
            if self.is_consistent {
                self.calls.extend(
                    keys.chunks(READ_KEYS_MAX).map(|keys| WideCall::Values(slot, keys.to_vec())),
                );
            } else {
                let grantor = self
                    .slots
                    .get(&slot)
                    .and_then(|it| it.grantor)
                    .filter(|_| self.mode == Mode::Merging);
                self.calls.extend(
                    keys.into_iter()
                        .map(|key| WideCall::Read(KeyRead { key, grantor, ..KeyRead::default() })),
                );
            }
        }
    }

    pub(super) fn drop_unsent_calls(&mut self) {
        for call in self.calls.drain(..) {
            if let WideCall::Lock(slot, _) = call
                && self.slots[&slot].grantor.is_none()
            {
                self.slots.remove(&slot);
            }
        }
    }

    pub(super) fn take_answer(&mut self, call: WideCall, event: WideEvent, turn: &mut Turn) {
        (self.awaited, self.answered) = (self.awaited - 1, self.answered + 1);
        if !matches!(event, WideEvent::Ended(Outcome::Failed(_))) {
            self.progress_mono_ms = turn.now.mono_ms;
        }
        match (call, event) {
            (WideCall::Lock(slot, keys), WideEvent::Ended(outcome)) => {
                self.take_grant(slot, keys, LockReply::of(outcome), turn);
            }
            (WideCall::Read(read), WideEvent::Read(stored)) => self.take_read(read, stored, turn),
            (WideCall::Read(read), WideEvent::Ended(failed)) => {
                self.deny(&read.key, Denial::Failed(Box::new(failed)));
            }
            (WideCall::Values(slot, keys), WideEvent::Ended(outcome)) => {
                match LockReply::of(outcome) {
                    Ok(LockReply::Values(values)) => self.take_values(slot, &keys, values, turn),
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
                self.take_elements(&key, whole.ok(), turn);
            }
            (WideCall::Pages(key, names), WideEvent::Pages(rows)) => {
                self.take_pages(&key, names, rows, turn);
            }
            (WideCall::Part(anchor, verb), WideEvent::Ended(outcome)) => {
                self.take_part_reply(anchor, verb, outcome, turn);
            }
            (WideCall::Home(_), WideEvent::Ended(outcome)) => {
                self.sent_writes.home_reply = Some(LockReply::of(outcome));
            }
            (WideCall::Finish(slot, failures), WideEvent::Ended(outcome)) => {
                self.take_finish(slot, failures, LockReply::of(outcome));
            }
            (WideCall::Elements(key) | WideCall::Pages(key, _), _) => {
                self.deny(&key, Denial::Changed);
            }
            (call, event) => unreachable!("{call:?} does not return {event:?}"),
        }
    }

    fn take_grant(
        &mut self,
        slot: Slot,
        keys: Vec<Bytes>,
        reply: Result<LockReply, Box<Outcome>>,
        turn: &Turn,
    ) {
        let locks = self.slots.entry(slot).or_default();
        // After that time, the home may have forgotten that the step was closed.
        let is_too_late = slot == self.lock.home
            && locks.grantor.is_none()
            && turn.now.mono_ms > self.started_mono_ms + HOME_MS_MAX;
        if let (Ok(LockReply::Granted(grantor, is_first)), false) = (&reply, is_too_late) {
            locks.grantor = Some(*grantor);
            self.has_first_owners &= is_first;
            return self
                .unread
                .extend(keys.into_iter().filter(|_| turn.keeps(WideRule::LockThenRead)));
        }
        let denial = locks.denial.insert(denial_of(reply)).clone();
        for key in &keys {
            self.deny(key, denial.clone());
        }
    }

    fn take_read(&mut self, read: KeyRead, stored: Option<StoredObject>, turn: &mut Turn) {
        let KeyRead { key, complete, is_locked, is_guarded, .. } = read;
        let digest = stored.as_ref().map(|it| it.header.digest());
        let is_same =
            self.keys.get(&key).map(|it| it.header.as_ref().map(Header::digest) == digest);
        if matches!(self.mode, Mode::Optimistic | Mode::Parts)
            && !self.check_read(&key, is_same != Some(true), is_locked)
        {
            return;
        }
        // A replica without the lock acknowledges plain writes at once. Such a write must not precede the step's next locks
        // unseen, so the key is read again after them.
        if self.mode == Mode::LockFirst
            && !is_guarded
            && !is_hidden(&key)
            && turn.keeps(WideRule::LockThenRead)
        {
            self.unread.insert(key.clone());
        }
        if is_same != Some(true) {
            self.load(&key, stored, complete, Hlc::ZERO, turn);
        }
    }

    fn take_values(&mut self, slot: Slot, keys: &[Bytes], values: Values, turn: &mut Turn) {
        self.begun = self.begun.max(values.next_stamp);
        // The group has had no room for the other keys.
        let rest = keys.get(values.keys.len()..).unwrap_or_default();
        self.calls.extend(
            rest.chunks(values.keys.len().max(1)).map(|keys| WideCall::Values(slot, keys.to_vec())),
        );
        for (key, value) in keys.iter().zip(values.keys) {
            let is_new = self.keys.get(key).is_none_or(|it| value.last_change > it.complete);
            let is_optimistic = self.mode == Mode::Optimistic;
            if is_optimistic && !self.check_read(key, is_new, value.is_locked) {
                continue;
            }
            // The leader had not stored the pages of such a collection.
            let is_unstored = |it: &StoredObject| {
                it.header.large().and_then(Collection::location).is_some_and(|it| it.rows == 0)
            };
            match value.object.map(StoredObject::decode).transpose() {
                Ok(stored) if !(is_optimistic && stored.as_ref().is_some_and(is_unstored)) => {
                    self.load(key, stored, values.time, value.last_change, turn);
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
        turn: &mut Turn,
    ) {
        if let Some(StoredObject { header: Header::Collection(large), .. }) = &mut stored
            && let Some(location) = large.location()
        {
            *large = large.to_stub(location);
        }
        let wall_ms = if self.is_consistent { 0 } else { turn.now.wall_ms };
        self.kept_bytes -= self.keys.get(key).map_or(0, |it| it.bytes);
        self.window.note(stored.as_ref().map_or(0, |it| it.encoded.len()));
        let before = self.kept_bytes;
        let held = turn.store.held(
            stored.as_ref(),
            wall_ms,
            &mut self.kept_bytes,
            turn.options.kept_bytes_max_of(key),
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
            },
        );
        self.use_cached_elements(key, turn);
    }
}
