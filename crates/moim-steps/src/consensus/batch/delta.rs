//! Returns the keys that have changed since a position in the log, with their values at one moment. A backup needs that to
//! turn pages from different moments into a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::object::{Header, Object};
use moim_core::sort::CompactSort as _;
use moim_protocol::api::{Failure, Outcome};
use moim_protocol::consensus::LoggedChange;
use moim_protocol::objects::{Delta, KeyState, Objects};

use super::keys::Key;
use super::{BYTES_MAX, Batch, KEYS_MAX};
use crate::consensus::log::Log;
use crate::consensus::shared::Context;

/// A delta takes no further entry once it has this many keys, or once its entries have this many bytes.
const CHANGED_KEYS_MAX: usize = 16_384;
const ENTRIES_BYTES_MAX: u64 = 32 << 20;

/// The size limit of a delta's values. The answer must fit into a frame.
const VALUES_BYTES_MAX: u64 = 40 << 20;

/// The values are copied several times on their way to the backup, so they may take only this part of a step's memory.
const VALUES_PART: u64 = 8;

/// The most digests in one delta. The backup gets the first part of each such collection at once.
const DIGESTS_MAX: usize = 16;

/// The approximate bytes that the encoding adds to each element of a collection.
const ELEMENT_BYTES: u64 = 16;

impl Batch {
    /// Returns `None` if the request has to wait for keys. An owner gets only the digests of large paged collections.
    pub(super) fn delta(
        &mut self,
        after: Option<Hlc>,
        is_for_owner: bool,
        log: &Log,
        cx: &mut Context<'_>,
    ) -> Option<Outcome> {
        let Some((keys, stopped_at)) = self.changed_keys(after.unwrap_or(self.time), log) else {
            return Some(Outcome::Failed(Failure::HistoryGone));
        };
        for key in &keys {
            self.want(key, cx);
            if self.awaited >= KEYS_MAX {
                return None;
            }
        }
        if self.awaited > 0 {
            return None;
        }
        let mut memory_bytes = cx.state.options.step_bytes_max;
        let values_bytes_max = VALUES_BYTES_MAX.min(memory_bytes / VALUES_PART);
        let mut room_bytes = values_bytes_max;
        let mut included = Vec::new();
        let digests = if is_for_owner {
            self.digests(&keys, cx.state.options.pages.turn_bytes)
        } else {
            BTreeMap::new()
        };
        for key in keys.iter().filter(|key| !digests.contains_key(*key)) {
            let large_bytes = self
                .keys
                .get(key)
                .and_then(Key::header)
                .and_then(Header::large)
                .map_or(0, |it| it.size().memory_bytes());
            let bytes = self.value_bytes(key).filter(|bytes| *bytes <= room_bytes);
            if let Some(bytes) = bytes.filter(|_| large_bytes <= memory_bytes) {
                (room_bytes, memory_bytes) = (room_bytes - bytes, memory_bytes - large_bytes);
                self.want_elements(key, cx.state);
                included.push(key.clone());
            }
        }
        if self.lacks_elements() {
            self.keep_elements(&included, cx.state);
            return None;
        }
        // An entry stores only the last state of a collection, so the batch must end after a digest.
        self.bytes +=
            values_bytes_max - room_bytes + if digests.is_empty() { 0 } else { BYTES_MAX };
        let state = |key: Bytes| {
            let fits = included.binary_search(&key).is_ok();
            let other = digests.get(&key).map_or(KeyState::Omitted, |&it| KeyState::Paged(it));
            let state = if fits { self.state_of(&key) } else { other };
            (key, state)
        };
        Some(Outcome::Objects(Box::new(Objects::Delta(Delta {
            keys: keys.into_iter().map(state).collect(),
            position: stopped_at.unwrap_or(self.time),
            has_more: stopped_at.is_some(),
        }))))
    }

    /// Returns the digests of the largest paged collections among these keys that take more memory than `bytes_min`.
    fn digests(&self, keys: &BTreeSet<Bytes>, bytes_min: u64) -> BTreeMap<Bytes, u128> {
        let large =
            keys.iter().filter_map(|key| Some((key, self.keys.get(key)?.header()?.large()?)));
        let paged =
            large.filter(|(_, it)| it.is_paged() || it.location().is_some_and(|it| it.is_paged));
        let mut paged: Vec<_> =
            paged.filter(|(_, it)| it.size().memory_bytes() > bytes_min).collect();
        paged.compact_sort_by_key(|(_, it)| std::cmp::Reverse(it.size().memory_bytes()));
        paged.into_iter().take(DIGESTS_MAX).map(|(key, it)| (key.clone(), it.digest())).collect()
    }

    /// Returns the keys that have changed since `after`, and the position at which a limit has ended the search. Returns
    /// `None` if the log does not reach back.
    fn changed_keys(&self, after: Hlc, log: &Log) -> Option<(BTreeSet<Bytes>, Option<Hlc>)> {
        let first = log.later_than(after).next();
        if after < first.map_or(self.base.time, |entry| entry.before) || after > self.time {
            return None;
        }
        let later = |change: &LoggedChange| {
            (change.stamp > after && !moim_core::hidden::is_unlisted(&change.key))
                .then(|| change.key.clone())
        };
        let (mut keys, mut bytes) = (BTreeSet::new(), 0);
        for entry in log.later_than(after) {
            if keys.len() >= CHANGED_KEYS_MAX || bytes >= ENTRIES_BYTES_MAX {
                return Some((keys, Some(entry.before)));
            }
            keys.extend(entry.changes.iter().filter_map(later));
            bytes += entry.memory_bytes();
        }
        keys.extend(self.changes.iter().filter_map(later));
        Some((keys, None))
    }

    /// The approximate size of a loaded key's encoding, or `None` if the batch does not hold its value.
    fn value_bytes(&self, key: &[u8]) -> Option<u64> {
        let slot = self.keys.get(key).filter(|slot| !slot.is_omitted())?;
        Some(slot.current.as_ref().map_or(0, |current| match &current.header {
            Header::Collection(it) if it.is_large() || slot.is_changed => {
                it.size().bytes + it.size().elements * ELEMENT_BYTES
            }
            _ => current.encoded.len() as u64,
        }))
    }

    fn state_of(&self, key: &[u8]) -> KeyState {
        let Some(current) = self.keys.get(key).and_then(|slot| slot.current.as_ref()) else {
            return KeyState::Deleted;
        };
        KeyState::Object(match &current.header {
            Header::Collection(it) if it.is_large() || current.encoded.is_empty() => {
                let encode = || Object::Collection(it.unloaded().whole().clone()).encode();
                let Ok(encoded) = moim_core::object::paged::attempt(encode) else {
                    return KeyState::Omitted;
                };
                encoded
            }
            _ => current.encoded.clone(),
        })
    }
}
