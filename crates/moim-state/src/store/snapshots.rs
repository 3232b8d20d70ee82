//! Keeps the versions of paged collections that a group's delta names, so that a backup can read exactly those.
//!
//! The answer reaches an owner no later than the entry after it. So the owner either has such a version, or is about to apply it.

use bytes::Bytes;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_core::object::{Collection, Header, Object};
use moim_protocol::consensus::Entry;
use moim_protocol::keyspace;
use moim_protocol::objects::{Delta, KeptState, KeyState, found};

use super::Store;

/// How long a version waits for the backup, in milliseconds.
const KEPT_MS: u64 = 10_000;

/// The versions by digest, each with the time at which it is released. `None` has not been applied yet.
#[derive(Debug, Default)]
pub(super) struct Snapshots(SlabMap<u128, (Option<Collection>, u64)>);

impl Store {
    /// Keeps the versions that a delta names. This node must own the group.
    pub fn keep_snapshots(&mut self, place: Place, delta: &Delta, mono_ms: u64) {
        for (key, state) in &delta.keys {
            if let KeyState::Paged(digest) = state {
                self.snapshots.0.entry(*digest).or_default().1 = mono_ms + KEPT_MS;
                self.take_snapshot(place, key);
            }
        }
    }

    /// Takes the awaited versions from an entry that has just been applied.
    pub fn take_snapshots(&mut self, place: Place, entry: &Entry) {
        if !self.snapshots.0.is_empty() {
            for (key, _) in &entry.collections {
                self.take_snapshot(place, key);
            }
        }
    }

    fn take_snapshot(&mut self, place: Place, key: &Bytes) {
        let key = keyspace::data_key(place.partition, place.namespace, key);
        if let Some(Header::Collection(stub)) = self.peek_header(&key)
            && let Some(&(None, until_ms)) = self.snapshots.0.get(&stub.digest())
            && let Ok(whole) = self.open(&key, &stub)
        {
            self.snapshots.0.insert(stub.digest(), (Some(whole.unloaded()), until_ms));
        }
    }

    pub fn snapshot(&self, digest: u128, wall_ms: u64) -> KeptState {
        match self.snapshots.0.get(&digest) {
            Some((Some(whole), _)) => {
                KeptState::Kept(found(&Object::Collection(whole.clone()), wall_ms))
            }
            Some((None, _)) => KeptState::Awaited,
            None => KeptState::Missing,
        }
    }

    pub(super) fn release_snapshots(&mut self, mono_ms: u64) {
        if !self.snapshots.0.is_empty() {
            self.snapshots.0.retain(|_, (_, until_ms)| *until_ms > mono_ms);
        }
    }
}
