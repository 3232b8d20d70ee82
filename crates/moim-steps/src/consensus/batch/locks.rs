//! The locks of wide steps, as a batch sees them.
//!
//! A batch loads a slot's lock table only if this node's index has it. A request that meets a lock is *parked* outside
//! the queue, so that the group goes on serving its other keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::{KeySet, Keys};
use moim_core::clock::Hlc;
use moim_core::hidden::Hidden;
use moim_core::object::{Header, Location, Object};
use moim_core::ring::Slot;
use moim_protocol::consensus::Answer;
use moim_protocol::consistent::STAMP_STEP;
use moim_protocol::rule::WideRule;
use moim_state::locks::{self, Host, KeyValue, LockRequest, Table, Values};
use moim_state::node_state::NodeState;

use super::Batch;
use super::keys::Key;
use crate::consensus::group::Group;
use crate::consensus::log::Log;
use crate::consensus::requests::Waiter;
use crate::consensus::shared::Context;
use crate::runner::{Edits, Run, Runner, Work};

/// The reply to a read of a wide step takes no further key once it has this many bytes.
const VALUES_BYTES: usize = 4 << 20;

/// A batch's state concerning locks.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub(in crate::consensus) struct BatchLocks {
    has_tables: bool,
    /// Whether the current request has met a lock.
    pub(super) is_met: bool,
    /// Whether an earlier batch has parked a request.
    pub(in crate::consensus) has_parked: bool,
    /// The keys that the parked requests need.
    pub(in crate::consensus) claimed: KeySet,
    has_released: bool,
    pub(super) parked: Vec<Waiter>,
}

impl BatchLocks {
    /// Records that the current request has met a lock in its run on `keys`.
    pub(super) fn note_met(&mut self, work: Work<'_>, keys: &Keys) {
        self.is_met = true;
        if let Work::Program(program) = work {
            self.claimed.add(&locks::claim_of(program, keys));
        }
    }
}

impl Batch {
    /// Starts to load the lock table of a key's slot, if there is one.
    #[inline]
    pub(super) fn want_locks(&mut self, key: &[u8], cx: &mut Context<'_>) {
        let index = &cx.state.store.locks;
        if Hidden::Locks.matches(key) {
            self.locks.has_tables = true;
        } else if !index.is_empty() && index.has_locks(self.place.namespace, Slot::of_key(key)) {
            self.want(&locks::table_key(None, Slot::of_key(key)), cx);
        }
    }

    /// The locked keys in the slot of a loaded key.
    #[inline]
    pub(super) fn locked_near(&self, key: &[u8], state: &NodeState) -> KeySet {
        if !self.locks.has_tables || !state.keeps(WideRule::StepsWait) {
            return KeySet::default();
        }
        let table = self.keys.get(&locks::table_key(None, Slot::of_key(key)));
        Table::of_header(table.and_then(Key::header)).locked(false)
    }

    /// Returns whether the current request must wait because this key is locked.
    pub(super) fn meets_lock(&mut self, key: &[u8], state: &NodeState) -> bool {
        self.locks.is_met = self.locked_near(key, state).contains(key);
        self.locks.is_met
    }

    pub(super) fn run_lock_request(
        &mut self,
        request: &LockRequest,
        table: &Bytes,
        keys: &mut Keys,
        may_defer: bool,
        cx: &mut Context<'_>,
    ) -> Run {
        let (state, has_waiters) =
            (&*cx.state, self.locks.has_parked || !self.locks.parked.is_empty());
        let host = Host {
            table,
            lacks_majority: false,
            has_earlier_waiters: self.locks.has_released && has_waiters,
            claimed: &self.locks.claimed,
            prepared: &KeySet::default(),
            is_first_owner: true,
            headers: None,
            eviction_end: None,
            own: state.own(),
            options: &state.options,
        };
        let runner = Runner { may_defer, ..Runner::new(self.now_ms(), Edits::Replacing) };
        let run =
            runner.run_unlimited(|keys| request.run(keys, &host), (keys, &mut self.wanted), state);
        if let Run::Done(_) = run {
            self.locks.has_released |= request.releases();
            if let Some(slot) = request.writes() {
                // The step's programs have used that time for expiry and for fencing numbers.
                self.clock =
                    self.clock.max(Hlc::from_u64(slot.begun.as_u64().next_multiple_of(STAMP_STEP)));
                cx.shared.wake_ups.note_keys(self.place.namespace, &slot.awaited, state);
            }
        }
        run
    }

    /// Returns the first of some loaded keys of one slot to a wide step.
    pub(super) fn values(
        &mut self,
        keys: &[Bytes],
        since: Option<Hlc>,
        log: &Log,
        state: &NodeState,
    ) -> Values {
        // A deletion leaves no trace outside the log.
        let logged =
            since.into_iter().flat_map(|since| log.later_than(since)).flat_map(|it| &it.changes);
        let changes: BTreeMap<&Bytes, Hlc> = logged
            .chain(&self.changes)
            .filter(|it| keys.contains(&it.key))
            .map(|it| (&it.key, it.stamp))
            .collect();
        let locked = keys.first().map_or_default(|key| self.locked_near(key, state));
        let (mut values, mut bytes) = (Vec::new(), 0);
        for key in keys {
            let Some(slot) =
                self.keys.get(key).filter(|it| bytes < VALUES_BYTES && !it.is_omitted())
            else {
                break;
            };
            let object = slot.encoded_for_peer(state);
            bytes += object.as_ref().map_or(0, Bytes::len);
            let deleted = || changes.get(key).copied().unwrap_or_else(|| log.start());
            let last_change = slot.header().map_or_else(deleted, Header::written);
            values.push(KeyValue { object, last_change, is_locked: locked.contains(key) });
        }
        self.bytes += bytes as u64 / 4;
        Values { time: self.time, next_stamp: self.next_stamp(state), keys: values }
    }
}

impl Key {
    /// The key's object. A stub names this node as its source.
    fn encoded_for_peer(&self, state: &NodeState) -> Option<Bytes> {
        let current = self.current.as_ref()?;
        let location = self.stored.as_ref().and_then(|it| it.large()?.location());
        Some(match (&current.header, location) {
            (Header::Collection(it), _) if self.is_changed => {
                Object::Collection(it.clone()).encode()
            }
            (Header::Collection(it), Some(location)) => {
                Object::Collection(it.to_stub(Location { node: state.own(), ..location })).encode()
            }
            _ => current.encoded.clone(),
        })
    }
}

impl Group {
    /// Takes the requests that a batch has parked. All parked requests run again if it has unlocked keys.
    pub(in crate::consensus) fn take_parked(&mut self, batch: &mut Batch, cx: &mut Context<'_>) {
        self.parked.append(&mut batch.locks.parked);
        self.claimed = std::mem::take(&mut batch.locks.claimed);
        if batch.locks.has_released {
            self.unpark(cx);
        } else if !self.parked.is_empty() {
            cx.tick(self.place);
        }
    }

    /// Lets the parked requests run again, because their time may be over.
    pub(in crate::consensus) fn watch_parked(&mut self, cx: &mut Context<'_>) {
        if !self.parked.is_empty() {
            self.keep_ballot_alive(cx);
            self.unpark(cx);
        }
    }

    fn unpark(&mut self, cx: &mut Context<'_>) {
        self.claimed = KeySet::default();
        self.parked.sort_by_cached_key(|waiter| locks::turn_of(waiter.action()?.programs()));
        while let Some(waiter) = self.parked.pop() {
            if self.lead.is_some() {
                self.queue.push_front(waiter);
            } else {
                waiter.refuse(Answer::Refused, cx.state);
            }
        }
        cx.shared.wake(self.place);
    }
}
