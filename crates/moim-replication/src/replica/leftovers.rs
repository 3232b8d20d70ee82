//! Removes the trees that this node no longer owns, because they have moved or because their
//! namespace was deleted.
//!
//! A tree is removed at once unless it contains a hinted object (`handoff`). Hinted objects are
//! stored among the others, so such a tree stays until its hints are delivered. No tombstone is
//! forgotten meanwhile, because a hint holds back the low watermark. A node that may have the only
//! copy of some data removes nothing (`removal`).
//!
//! A node may crash before it has removed a tree. It therefore stores the version of the record for
//! which it has removed everything. If the record is newer at the next start, the node removes
//! every tree that it does not own.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::merkle::Place;
use moim_protocol::api::BatchId;
use moim_protocol::keyspace;
use moim_protocol::rule::Safeguard;
use moim_state::node_state::NodeState;
use moim_storage::{Family, Write};

use super::Replica;

/// One turn removes this many trees, because clients wait for the same disk.
const REMOVED_PER_TURN: usize = 512;

/// It removes more if the queue would take more turns than this, so that the removal keeps up with frequent flushes.
const TURNS_MAX: usize = 128;

/// The trees that are waiting to be removed.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    places: BTreeSet<Place>,
    /// Whether to remove trees when this turn ends. Removing them earlier would also hide the
    /// turn's later writes to them.
    is_due: bool,
    /// Whether the trees left by an earlier run have been added.
    is_complete: bool,
    /// The persisted version of the last record for which no leftovers remained.
    none_at: u64,
    /// The batch of the last removal. The next one waits for it, so that removals do not fill the disk's queue.
    awaited: Option<BatchId>,
}

impl Leftovers {
    /// Starts from the version that was stored on disk.
    pub(super) fn stored(none_at: u64) -> Self {
        Self { none_at, ..Self::default() }
    }
}

impl Replica {
    /// Queues trees that this node no longer owns. A queued tree that it owns again is removed now,
    /// because its contents are stale.
    pub(super) fn leave(&mut self, mut places: BTreeSet<Place>, state: &mut NodeState) {
        let is_back = |place: &Place| state.placement.owns_place(*place);
        let back: BTreeSet<_> =
            self.leftovers.places.extract_if(.., |place| is_back(place)).collect();
        // There may be many, so they are removed over several turns.
        state.store.retain_used(&mut places);
        self.leftovers.places.append(&mut places);
        self.remove(
            back.into_iter().filter(|&place| !self.hints.has_any_in(place)).collect(),
            state,
        );
        // Later writes go into another batch, so that the removal does not cover them.
        state.end_batch();
        self.leftovers.is_due = true;
    }

    /// Returns the copy unless it is left over. A leftover copy counts as missing, and the next
    /// write replaces it.
    pub(super) fn unless_left_over<T>(
        &self,
        copy: Option<T>,
        key: &Bytes,
        state: &mut NodeState,
    ) -> Option<T> {
        if copy.is_some() && self.is_left_over(key, state) {
            state.epochs.forget(key);
            return None;
        }
        copy
    }

    /// Whether a copy is here only because it has not been removed yet.
    fn is_left_over(&self, key: &Bytes, state: &NodeState) -> bool {
        let may_be_any = !self.leftovers.places.is_empty()
            || (!self.leftovers.is_complete && may_have_left(self.leftovers.none_at, state));
        // A removed node keeps its data, and supplies the large collections that it hands over.
        may_be_any
            && self.removal.is_none()
            && self.hints.is_read()
            && self.hints.record(key).is_none()
            && keyspace::place_of(key).is_some_and(|(place, ..)| !state.placement.owns_place(place))
    }

    /// Schedules a check for trees that can be removed. Called on every tick.
    pub fn look_at_leftovers(&mut self) {
        self.leftovers.is_due |= !self.leftovers.places.is_empty() || !self.leftovers.is_complete;
    }

    /// Removes queued trees if a check is scheduled. Called when a turn ends.
    pub fn drop_leftovers(&mut self, state: &mut NodeState) {
        let is_known = self.hints.is_read() && state.record().is_some();
        if self.leftovers.is_due && is_known && self.removal.is_none() {
            self.drop_next_leftovers(state);
        }
    }

    fn drop_next_leftovers(&mut self, state: &mut NodeState) {
        if self.leftovers.awaited > Some(state.durable()) {
            return;
        }
        self.leftovers.is_due = false;
        if !std::mem::replace(&mut self.leftovers.is_complete, true) {
            self.leftovers.places.extend(left_since(self.leftovers.none_at, state));
        }
        let hints = &self.hints;
        let count = REMOVED_PER_TURN.max(self.leftovers.places.len() / TURNS_MAX);
        let dropped = self.leftovers.places.extract_if(.., |&place| !hints.has_any_in(place));
        let dropped = dropped.take(count).collect();
        self.remove(dropped, state);
        let has_more = !self.leftovers.places.is_empty();
        self.leftovers.awaited = has_more.then(|| state.store.last_batch());
        self.note_none(state);
    }

    /// Stores the record's version if no tree is left, so that the next start need not search.
    fn note_none(&mut self, state: &mut NodeState) {
        let version = state.placement.version();
        if self.leftovers.places.is_empty() && version > self.leftovers.none_at.max(1) {
            self.leftovers.none_at = version;
            let value = Bytes::copy_from_slice(&version.to_be_bytes());
            let key = Bytes::from_static(keyspace::META_LEFTOVERS);
            state.store.write(Write::Put { family: Family::Meta, key, value });
        }
    }

    fn remove(&mut self, mut places: BTreeSet<Place>, state: &mut NodeState) {
        // A consistent group drops its keys together with its votes.
        places.retain(|place| !state.placement.is_consistent(place.namespace));
        if places.is_empty() || self.removal.is_some() {
            return;
        }
        let is_kept = places.iter().any(|&place| self.hints.has_any_in(place));
        assert!(!is_kept, "a tree with undelivered hints must not be removed");
        self.loads.outdate(|key| {
            keyspace::place_of(key).is_some_and(|(place, ..)| places.contains(&place))
        });
        for place in &places {
            if state.keeps(Safeguard::NewEpochs) {
                state.epochs.forget_partition(place.partition);
            }
        }
        state.store.drop_places(places);
    }
}

/// Whether an earlier run may have left trees, although it had none at this version of the record. A damaged disk can
/// bring back the object of a delivered hint.
fn may_have_left(version: u64, state: &NodeState) -> bool {
    state.placement.version() > version.max(1)
        || (version == 0 && state.completeness.refill.is_some())
}

/// Returns the trees that an earlier run may have left since `version` of the record.
/// Trees that look empty are included, because tombstones are not counted in them. A namespace that
/// is only missing from the configuration keeps its data.
fn left_since(version: u64, state: &NodeState) -> Vec<Place> {
    let Some(ring) = state.placement.ring() else { return Vec::new() };
    if !may_have_left(version, state) {
        return Vec::new();
    }
    let deleted = state.placement.deleted().filter(|&(_, since)| since > version);
    let namespaces: Vec<_> =
        state.placement.namespaces().every().chain(deleted.map(|(id, _)| id)).collect();
    let of = |partition| namespaces.iter().map(move |&namespace| Place { partition, namespace });
    let all = ring.partitions().all().flat_map(of);
    all.filter(|place| !state.placement.owns_place(*place)).collect()
}

#[cfg(test)]
mod tests {
    use moim_core::NamespaceId;
    use moim_core::ring::PartitionCount;

    use super::*;

    #[test]
    fn a_refill_looks_for_leftovers_under_the_first_record() {
        let state = &mut NodeState::first_of_three();
        assert!(!may_have_left(0, state));
        state.completeness.refill =
            moim_state::completeness::Refill::new(PartitionCount::DEFAULT.all());
        assert!(may_have_left(0, state));
    }

    #[test]
    fn a_removal_waits_until_the_previous_one_is_durable() {
        let (mut replica, state) = (Replica::new(1, 0), &mut NodeState::first_of_three());
        let partitions = PartitionCount::DEFAULT.all().take(3 * REMOVED_PER_TURN);
        replica.leftovers.places =
            partitions.map(|partition| Place { partition, namespace: NamespaceId(1) }).collect();
        for removals_left in [2, 1, 0] {
            for _ in 0..2 {
                replica.drop_next_leftovers(state);
                state.end_batch();
                assert_eq!(replica.leftovers.places.len(), removals_left * REMOVED_PER_TURN);
            }
            state.on_durable(state.store.last_batch());
        }
    }
}
