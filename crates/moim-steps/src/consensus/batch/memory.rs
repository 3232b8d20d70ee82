//! Loads the large collections that a command needs (see [`moim_state::wanted`]).
//!
//! To make room, a batch drops the elements of the collections that it has only read. If the collections that it has
//! changed are still in the way, it ends, and the command runs in the next batch.

use bytes::Bytes;
use moim_commands::{Keys, Refusal, Want};
use moim_core::object::Header;
use moim_state::node_state::NodeState;
use moim_state::wanted::{self, PREFETCHED_BYTES_MAX};

use super::Batch;
use super::keys::Key;
use crate::consensus::shared::Context;

/// The undeclared keys that a request carries into another batch may take this part of a program's keys and bytes.
const CARRIED_PART: u16 = 16;

impl Key {
    /// The memory that the key's large collection takes when it is loaded.
    pub(super) fn large_bytes(&self) -> u64 {
        self.header().and_then(Header::large).map_or(0, moim_core::object::Collection::memory_bytes)
    }

    /// The memory of the elements that the batch holds for the key. The stored and the current state share most of it.
    fn held_bytes(&self) -> u64 {
        let current = self.header().and_then(Header::large).filter(|it| it.has_elements());
        let states = self.elements.iter().chain(current);
        states.map(moim_core::object::Collection::memory_bytes).max().unwrap_or(0)
    }

    fn drop_elements(&mut self) {
        if !self.is_changed
            && self.elements.take().is_some()
            && let (Some(current), Some(stored)) = (&mut self.current, &self.stored)
        {
            current.header = stored.clone();
        }
    }
}

impl Batch {
    /// Limits the undeclared keys of a request that leaves the batch. After other clients' writes, its program may use different
    /// keys, so the old ones must leave room.
    pub(super) fn limit_undeclared(&mut self, state: &NodeState) {
        let mut room_bytes = state.options.kept_bytes_max() / u64::from(CARRIED_PART);
        self.wanted.undeclared.retain(|key| {
            let Some(slot) = self.keys.get(key).filter(|it| !it.is_omitted()) else { return false };
            let encoded_bytes = slot.current.as_ref().map_or(0, |it| it.encoded.len() as u64);
            let left_bytes = room_bytes.checked_sub(encoded_bytes + slot.large_bytes());
            room_bytes = left_bytes.unwrap_or(room_bytes);
            left_bytes.is_some()
        });
        self.wanted.undeclared.truncate(moim_commands::SMALL_KEYS_MAX / usize::from(CARRIED_PART));
    }

    /// Starts to load the collections that the last run on `keys` has lacked. That run's other values took `kept_bytes`.
    /// Returns the refusal if the collections can never fit.
    pub(super) fn load_wanted(
        &mut self,
        keys: &Keys,
        kept_bytes: u64,
        cx: &mut Context<'_>,
    ) -> Option<Refusal> {
        let limit_bytes = cx.state.options.step_bytes_max;
        let room_bytes = limit_bytes.saturating_sub(kept_bytes);
        let bytes_of = |key: &[u8]| self.keys.get(key).map_or(0, Key::large_bytes);
        let Some(needed) = self.wanted.next(keys, room_bytes, bytes_of) else {
            return Some(wanted::too_large(limit_bytes));
        };
        let is_needed = |key: &Bytes| needed.binary_search(key).is_ok();
        let bytes_after = |batch: &Self| {
            let bytes = |(key, slot): (&Bytes, &Key)| {
                if is_needed(key) { slot.large_bytes() } else { slot.held_bytes() }
            };
            batch.keys.iter().map(bytes).fold(0, u64::saturating_add)
        };
        if bytes_after(self) > room_bytes {
            let others = self.keys.iter_mut().filter(|(key, _)| !is_needed(key));
            others.for_each(|(_, slot)| slot.drop_elements());
        }
        let mut bytes = bytes_after(self);
        self.is_out_of_memory = bytes > room_bytes && self.has_run() && !self.is_local;
        if self.is_out_of_memory {
            return None;
        }
        let is_prefetched = |(key, slot): &(&Bytes, &Key)| {
            let is_cheap = slot.large_bytes() <= PREFETCHED_BYTES_MAX
                && bytes.saturating_add(slot.large_bytes()) <= room_bytes / 2;
            let is_chosen = is_cheap && !is_needed(key) && keys.lacks(key, Want::Elements);
            bytes += if is_chosen { slot.large_bytes() } else { 0 };
            is_chosen
        };
        let prefetched = self.keys.iter().filter(is_prefetched).map(|(key, _)| key.clone());
        for key in prefetched.collect::<Vec<_>>().iter().chain(&needed) {
            self.want_elements(key, cx.state);
        }
        None
    }
}
