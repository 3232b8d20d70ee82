//! Writes a key that has changed since the transaction coordinator read it. The result follows the
//! rules for the two sides of a split.

use moim_commands::{Held, Keys, Kind, NewValue, Reply, Value};
use moim_core::clock::{Dot, Hlc};
use moim_core::object::{Diverged, Header, Increments, Stamp, Version};
use moim_protocol::options::Options;
use moim_protocol::rule::WideRule;

use super::{Change, KeyWrite, Seen};
use crate::locks::Host;

/// Returns the string of a counter that has been incremented.
pub(super) fn counter_of(header: &Header) -> Option<Version> {
    header.collection(0).filter(|it| it.has_counted())?.as_string()
}

impl KeyWrite {
    /// Whether the key still has the object that this write replaces, which proves that it lacks the write.
    pub(in crate::locks) fn is_missing_from(&self, keys: &Keys, current: Option<&Header>) -> bool {
        self.changed
            && self.seen.is_some()
            && current.and_then(Seen::of) == self.seen
            && !keys.is_changed(&self.key)
    }

    /// Writes the key of an available namespace, which now has the object `current`.
    pub(in crate::locks) fn merge(
        &self,
        keys: &mut Keys,
        current: Option<&Header>,
        begun: Hlc,
        host: &Host<'_>,
    ) -> Result<(), Reply> {
        let options = host.options;
        let (now, ran) = (current.and_then(Seen::of), self.time(begun));
        let is_edited = keys.is_changed(&self.key);
        if (now == self.seen && !is_edited) || !options.keeps(WideRule::Merge) {
            return self.apply(keys);
        }
        if let Some(evicted) = current.filter(|it| moim_protocol::limits::is_eviction(it)) {
            // The key stays evicted if the write needs its old value, or if a later write may have been evicted.
            let is_recent = evicted.written().millis() + options.max_clock_skew_ms >= ran.millis();
            let stays = (is_recent && host.eviction_end.is_none_or(|end| end >= ran))
                || matches!(self.change, Change::Collection(_, false));
            return if stays { Ok(()) } else { self.apply(keys) };
        }
        if now.is_some_and(|now| self.is_replaced_by(now.base, ran, options)) {
            return Ok(());
        }
        if self.independent {
            return self.apply(keys);
        }
        let is_last = !is_edited && now.is_none_or(|now| now.written <= ran);
        let read = self.seen.map_or(Hlc::ZERO, |it| it.written);
        self.merge_revision(keys, current, Diverged { read, ran }, is_last)
    }

    /// Whether `base` is an independent write that the transaction coordinator has not seen, and
    /// that is ordered after its step. An old deletion may be unseen only because some replicas
    /// have forgotten it.
    fn is_replaced_by(&self, base: Stamp, ran: Hlc, options: &Options) -> bool {
        let is_recent = base.written.millis() + options.max_clock_skew_ms >= ran.millis();
        let is_unseen = base.dot != Dot::LAST && self.seen.is_none_or(|seen| seen.base < base);
        is_unseen && (is_recent || (self.seen.is_some() && !self.independent))
    }

    /// Combines the write with other revisions of the same value. If they cannot be combined, the last one wins.
    fn merge_revision(
        &self,
        keys: &mut Keys,
        current: Option<&Header>,
        diverged: Diverged,
        is_last: bool,
    ) -> Result<(), Reply> {
        let continues = matches!(self.change, Change::Collection(_, false));
        let held =
            keys.stored_value(&self.key, if continues { 0 } else { diverged.ran.millis() })?;
        if let Some((value, increments)) = self.merged_string(&held, current, is_last) {
            self.store(keys, NewValue::String(value), Some(increments));
            return Ok(());
        }
        // A refresh never wins against a change of the value, whichever of them is this write.
        let is_last_change = !keys.is_changed(&self.key)
            && current.and_then(Header::changed).is_none_or(|it| it.written <= diverged.ran);
        match (&self.change, held) {
            (Change::String(value, increments), held)
                if value.is_unchanged(*increments)
                    && self.has_lost_value(&held, current, keys.now_ms()) => {}
            (Change::Staged(..), _) => return self.apply(keys),
            (Change::Collection(..), Held::Value(_)) if !is_last_change => {}
            (Change::Collection(patch, _), held) => {
                return self.store_patched(keys, held, patch, Some(diverged));
            }
            (Change::Delete, Held::Collection(mut contents))
                if !is_last_change && contents.kind() <= Kind::Stream =>
            {
                contents.remove_written_until(diverged.read);
                self.store(keys, NewValue::Collection(contents), None);
            }
            _ if !is_last_change => {}
            (Change::Delete, _) => self.store(keys, NewValue::Deleted, None),
            (Change::String(value, _), _) => {
                self.store(keys, NewValue::String(value.clone()), None);
            }
        }
        Ok(())
    }

    /// Whether another write has changed or deleted the string that this write has read.
    fn has_lost_value(&self, held: &Held, current: Option<&Header>, now_ms: u64) -> bool {
        let has_expired = self.seen.is_some_and(|it| (1..=now_ms).contains(&it.expires_ms));
        match (&self.change, held) {
            (Change::String(read, _), Held::Value(held)) => read.bytes != held.bytes,
            // The replica forgets an expired string, which the refresh must bring back.
            _ => current.is_some() || !has_expired,
        }
    }

    /// Returns the string that has both the changes in `held` and those of this write, if there is one.
    fn merged_string(
        &self,
        held: &Held,
        current: Option<&Header>,
        is_last: bool,
    ) -> Option<(Value, Increments)> {
        if let (Some((taken, created_ms)), Held::Value(held)) = (self.taken, held) {
            // If the counter has started again, another command has taken the same count.
            let is_same = current.and_then(counter_of)?.created_ms == created_ms;
            let taken = if is_same { taken } else { Increments::default() };
            let bytes = taken.applied_to(&held.bytes, &held.bytes)?;
            return Some((Value { bytes, implied_nonce: 0, ..held.clone() }, taken));
        }
        let Change::String(ref value, Some(mut increments)) = self.change else { return None };
        let read_ms = self.seen.filter(|_| !increments.from_zero).map_or(0, |it| it.expires_ms);
        increments.from_zero = *held == Held::Missing;
        let held = match held {
            Held::Value(held) => held.clone(),
            Held::Missing if increments.is_sum() => Value::new("0".into(), value.expires_ms),
            _ => return None,
        };
        let sets_deadline = value.expires_ms != read_ms && (is_last || held.expires_ms == read_ms);
        let expires_ms = if sets_deadline { value.expires_ms } else { held.expires_ms };
        let bytes = increments.applied_to(&held.bytes, &value.bytes)?;
        Some((Value { bytes, expires_ms, implied_nonce: 0, ..held }, increments))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use moim_commands::KeySet;
    use moim_core::NodeId;
    use moim_protocol::limits::tombstone;

    use super::*;
    use crate::locks::table;

    #[test]
    fn a_later_eviction_time_drops_a_write_only_if_its_step_ran_in_a_cache() {
        let [read, current] = [1_000, 2_000].map(|ms| Header::Lww(tombstone(Hlc::from_millis(ms))));
        let (key, value) = (Bytes::from("k"), NewValue::String(Value::new("v".into(), 0)));
        let write = KeyWrite::of(table::hidden_edit(key.clone(), value), Some(&read));
        let claimed = KeySet::default();
        for (end_ms, is_written) in [(None, false), (Some(5_000), false), (Some(3_000), true)] {
            let host = Host {
                table: &key,
                lacks_majority: false,
                has_earlier_waiters: false,
                claimed: &claimed,
                prepared: &claimed,
                is_first_owner: true,
                headers: None,
                eviction_end: end_ms.map(Hlc::from_millis),
                own: NodeId(1),
                options: &Options::default(),
            };
            let mut keys = Keys::default();
            keys.load(key.clone(), Held::Missing);
            keys.begin(4_000);
            write.merge(&mut keys, Some(&current), Hlc::from_millis(4_000), &host).unwrap();
            assert_eq!(keys.has_value(&key), is_written, "{end_ms:?}");
        }
    }
}
