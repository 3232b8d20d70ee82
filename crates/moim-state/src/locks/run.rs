//! The effect of each lock request on the keys of a step or a batch.

use bytes::Bytes;
use moim_commands::program::ProgramResult;
use moim_commands::{Held, KeySet, Keys, NewValue, Reply, Value};
use moim_core::hidden::{Hidden, Region};
use moim_core::object::Header;
use moim_core::ring::Slot;
use moim_protocol::api::Outcome;
use moim_protocol::options::Options;
use moim_protocol::rule::WideRule;

use super::parts::{PartHead, PartState, part_key};
use super::request::needs_key;
use super::{Lock, LockReply, LockRequest, SlotWrites, State, Table, Verb, hidden_edit, table};

/// Returns the object that a step has read for a key.
type Headers<'a> = &'a dyn Fn(&[u8]) -> Option<&'a Header>;

/// The step or batch in which a lock request runs.
pub struct Host<'a> {
    /// The key of the lock table, or of the part.
    pub table: &'a Bytes,
    /// Whether this is a merging step of a namespace whose steps are usually fenced.
    pub lacks_majority: bool,
    /// Whether keys have just been unlocked for requests that were waiting.
    pub has_earlier_waiters: bool,
    /// The keys that waiting requests need.
    pub claimed: &'a KeySet,
    /// The keys of the step that parts lock.
    pub prepared: &'a KeySet,
    pub is_first_owner: bool,
    /// A consistent namespace needs no headers, because nothing can change its locked keys.
    pub headers: Option<Headers<'a>>,
    /// If the namespace has stopped evicting, a time after its last eviction.
    pub eviction_end: Option<moim_core::clock::Hlc>,
    pub own: moim_core::NodeId,
    pub options: &'a Options,
}

impl Host<'_> {
    fn region(&self) -> Option<Region> {
        Region::of_key(self.table)
    }
}

impl LockRequest {
    /// Runs the request between [`Keys::begin`] and [`Keys::end`].
    pub fn run(&self, keys: &mut Keys, host: &Host<'_>) -> Outcome {
        // The caller discards the outcome of a run that was refused.
        self.reply(keys, host)
            .map_or(Outcome::Ran(ProgramResult::WatchedKeyChanged), |it| it.to_outcome())
    }

    #[expect(clippy::too_many_lines, reason = "one match lists the effects of all requests")]
    fn reply(&self, keys: &mut Keys, host: &Host<'_>) -> Result<LockReply, Reply> {
        let (table, id) = (Table::read(keys, host.table), self.lock.id);
        let is = |state| table.find(id, state).is_some();
        let enter =
            |keys: &mut Keys, state| table::store(keys, host.table, &self.lock.in_state(state));
        let keeps = |rule| host.options.keeps(rule);
        let meets_part = host.prepared.intersects(&self.lock.keys);
        match &self.verb {
            Verb::Wait
                if meets_part
                    || table.blocking(host.lacks_majority).any(|it| {
                        it.age_ms <= self.lock.age_ms && it.keys.intersects(&self.lock.keys)
                    }) =>
            {
                return Err(keys.wait_for_lock());
            }
            Verb::Wait | Verb::Read { .. } => {}
            _ if host.lacks_majority && !self.lock.is_merging && keeps(WideRule::Majority) => {
                return Ok(LockReply::NoMajority);
            }
            Verb::Lock { is_first } if is(State::Closed) || !(*is_first || is(State::Held)) => {
                return Ok(LockReply::Closed);
            }
            Verb::Inherit if is(State::Closed) => return Ok(LockReply::Closed),
            Verb::Inherit => {
                table::store(keys, host.table, &self.lock);
                return Ok(LockReply::Granted(host.own, host.is_first_owner));
            }
            Verb::Lock { .. } if meets_part && keeps(WideRule::LocksWait) => {
                return Err(keys.wait_for_lock());
            }
            Verb::Lock { .. } => return self.lock(&table, keys, host),
            Verb::Commit { .. }
                if (!is(State::Held) || is(State::Suspended)) && keeps(WideRule::Close) =>
            {
                return Ok(LockReply::Closed);
            }
            Verb::Commit { writes, record, adopts } => {
                if adopts.is_some_and(|id| {
                    !finish_part(&part_key(host.region(), self.lock.home, id), keys)
                }) {
                    return Ok(LockReply::Closed);
                }
                writes.write(keys, host)?;
                self.store_record(record, keys, host);
            }
            Verb::Finish { writes, is_forced: true } if !is(State::Held) => {
                // The lock may be on replicas that this step has not read. The newer entry replaces it.
                writes.write(keys, host)?;
                enter(keys, State::Closed);
            }
            Verb::Finish { writes, .. } => {
                if is(State::Held) || !keeps(WideRule::Grant) {
                    writes.write(keys, host)?;
                } else if self.lock.is_merging && keeps(WideRule::Redeliver) {
                    write_missing(writes.clone(), keys, host)?;
                }
                if !is(State::Committed) {
                    table::remove(keys, host.table, id);
                }
            }
            Verb::Close { .. } if let Some(it) = table.find(id, State::Committed) => {
                return self.record(it, keys, host);
            }
            Verb::Close { has_ended } => {
                if *has_ended || !keeps(WideRule::ClosedMark) {
                    table::remove(keys, host.table, id);
                } else if !is(State::Closed) {
                    enter(keys, State::Closed);
                }
                return Ok(LockReply::Closed);
            }
            Verb::Forget { has_key } => {
                if *has_key {
                    keys.apply(hidden_edit(self.record_key(host.region()), NewValue::Deleted));
                }
                table::remove(keys, host.table, id);
            }
            Verb::Suspend if is(State::Held) && !is(State::Suspended) => {
                enter(keys, State::Suspended);
            }
            Verb::Suspend => return Ok(LockReply::Closed),
        }
        Ok(LockReply::Done)
    }

    /// Replaces the step's lock in its home with the record, if there is one.
    fn store_record(&self, record: &Bytes, keys: &mut Keys, host: &Host<'_>) {
        debug_assert_eq!(
            Slot::of_key(host.table),
            self.lock.home,
            "a step commits only in its home"
        );
        if record.is_empty() || !host.options.keeps(WideRule::Record) {
            return table::remove(keys, host.table, self.lock.id);
        }
        let mut entry = self.lock.in_state(State::Committed);
        if needs_key(record) {
            keys.apply(hidden_edit(
                self.record_key(host.region()),
                NewValue::String(Value::new(record.clone(), 0)),
            ));
        } else {
            entry.record = record.clone();
        }
        table::store(keys, host.table, &entry);
    }

    fn record(&self, entry: &Lock, keys: &mut Keys, host: &Host<'_>) -> Result<LockReply, Reply> {
        if !entry.record.is_empty() {
            return Ok(LockReply::Record(entry.record.clone()));
        }
        let held = keys.stored_value(&self.record_key(host.region()), 0)?;
        Ok(LockReply::Record(if let Held::Value(it) = held { it.bytes } else { Bytes::new() }))
    }

    /// Locks keys. A step waits only for younger steps, so steps cannot deadlock.
    fn lock(&self, table: &Table, keys: &mut Keys, host: &Host<'_>) -> Result<LockReply, Reply> {
        let held = table.find(self.lock.id, State::Held);
        let mut lock = held.cloned().unwrap_or_else(|| self.lock.in_state(State::Held));
        lock.keys.add(&self.lock.keys);
        lock.add_names(std::slice::from_ref(&self.lock.names));
        let age = |it: &&Lock| (it.age_ms, it.id);
        // A request that needs several keys would starve if new steps could lock them in turn.
        let yields = held.is_none()
            && host.claimed.intersects(&lock.keys)
            && host.options.keeps(WideRule::Claims);
        let conflicts = |it: &&Lock| {
            it.keys.intersects(&lock.keys)
                || (yields && age(it) < age(&&lock) && it.keys.intersects(host.claimed))
        };
        let others = table.blocking(host.lacks_majority).filter(|it| it.id != lock.id);
        match others.filter(conflicts).min_by_key(age) {
            Some(holder) if age(&holder) < age(&&lock) && host.options.keeps(WideRule::WaitDie) => {
                Ok(LockReply::Busy(holder.id.origin.0, holder.keys.clone()))
            }
            None if !(host.has_earlier_waiters && host.options.keeps(WideRule::Turns)) => {
                debug_assert!(
                    table
                        .blocking(host.lacks_majority)
                        .all(|it| it.id == lock.id || !it.keys.intersects(&lock.keys)),
                    "a slot never grants a key that another step holds"
                );
                table::store(keys, host.table, &lock);
                Ok(LockReply::Granted(host.own, host.is_first_owner))
            }
            _ => Err(keys.wait_for_lock()),
        }
    }
}

/// Marks an open part as finished. Returns false if it is not open.
fn finish_part(key: &Bytes, keys: &mut Keys) -> bool {
    let Some((head, _)) = PartHead::read(keys, key).filter(|it| it.0.state.is_open()) else {
        return false;
    };
    head.in_state(PartState::Finished).store(keys, key, None);
    true
}

impl SlotWrites {
    /// Applies all writes, even after a refusal, so that one run finds all large collections that they need.
    pub fn write(&self, keys: &mut Keys, host: &Host<'_>) -> Result<(), Reply> {
        let mut result = Ok(());
        for write in &self.writes {
            debug_assert!(
                Slot::of_key(&write.key) == Slot::of_key(host.table)
                    || Hidden::Part.matches(host.table),
                "a slot receives only the writes of its own keys"
            );
            let applied = match host.headers {
                Some(header_of) => write.merge(keys, header_of(&write.key), self.begun, host),
                None => write.apply(keys),
            };
            result = result.and(applied);
        }
        result
    }
}

/// Applies the writes that are known to be missing. A lost disk may have had the only copy of them or of their lock.
fn write_missing(mut slot: SlotWrites, keys: &mut Keys, host: &Host<'_>) -> Result<(), Reply> {
    slot.writes.retain(|it| {
        it.is_missing_from(keys, host.headers.and_then(|header_of| header_of(&it.key)))
    });
    slot.write(keys, host)
}
