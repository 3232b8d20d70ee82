//! What is left here of trees that this node does not own any more, because others do or because their namespace was deleted. It goes at once, but where something in them is kept for their
//! owners (`handoff`): that shares its copy with the rest, so the rest waits until it has been handed over. Nothing that could come
//! back because of it is forgotten meanwhile: what is kept for owners holds everybody's low watermark.
//!
//! A node may crash before it has removed something. So it notes by which version of the cluster record it had removed everything, and
//! one that starts removes whatever it does not own since then.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::merkle::Place;
use moim_storage::{Family, Write};

use super::Replica;
use crate::keyspace;
use crate::turn::Turn;

/// Trees that are removed at once: clients wait for the same disk.
const REMOVED_PER_TURN: usize = 512;

/// Trees to be removed.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    places: BTreeSet<Place>,
    /// Whether to look at them when this turn ends: what a turn writes after something was removed would look as old as that.
    is_due: bool,
    /// Whether the trees of an earlier run have been looked through.
    is_complete: bool,
    /// The version of the record by which nothing was left over, as the disk has it.
    none_at: u64,
}

impl Leftovers {
    /// Nothing is known but what the disk kept.
    pub(super) fn stored(none_at: u64) -> Self {
        Self { none_at, ..Self::default() }
    }
}

impl Replica {
    /// These trees are with others from now on. What was left of others that are this node's again is not what their owners hold.
    pub(super) fn leave(&mut self, mut places: BTreeSet<Place>, turn: &mut Turn) {
        let is_back = |place: &Place| turn.placement.owns_place(*place);
        let back: BTreeSet<_> =
            self.leftovers.places.extract_if(.., |place| is_back(place)).collect();
        // They may be many, and clients wait.
        self.leftovers.places.append(&mut places);
        self.remove(
            back.into_iter().filter(|&place| !self.hints.has_any_in(place)).collect(),
            turn,
        );
        // What is written from now on belongs to a later batch, and is not taken for what was removed.
        turn.end_batch();
        self.leftovers.is_due = true;
    }

    /// A copy, unless it is left over: that does not count, and whatever is written takes its place.
    pub(super) fn unless_left_over<T>(
        &mut self,
        copy: Option<T>,
        key: &Bytes,
        turn: &Turn,
    ) -> Option<T> {
        if copy.is_some() && self.is_left_over(key, turn) {
            self.epochs.forget(key);
            return None;
        }
        copy
    }

    /// Whether a copy is here only because it has not been removed yet.
    fn is_left_over(&self, key: &Bytes, turn: &Turn) -> bool {
        let may_be_any = !self.leftovers.places.is_empty()
            || (!self.leftovers.is_complete
                && turn.placement.version() > self.leftovers.none_at.max(1));
        may_be_any
            && self.hints.is_read()
            && self.hints.record(key).is_none()
            && keyspace::place_of(key).is_some_and(|(place, ..)| !turn.placement.owns_place(place))
    }

    /// It is time to look whether something is not needed any more.
    pub(crate) fn look_at_leftovers(&mut self) {
        self.leftovers.is_due |= !self.leftovers.places.is_empty() || !self.leftovers.is_complete;
    }

    /// Removes what is not needed any more, if it is time. Called when a turn ends.
    pub(crate) fn drop_leftovers(&mut self, turn: &mut Turn) {
        if !self.leftovers.is_due || !self.hints.is_read() || turn.record().is_none() {
            return;
        }
        self.leftovers.is_due = false;
        if !std::mem::replace(&mut self.leftovers.is_complete, true) {
            self.leftovers.places.extend(left_since(self.leftovers.none_at, turn));
        }
        let hints = &self.hints;
        let dropped = self.leftovers.places.extract_if(.., |&place| !hints.has_any_in(place));
        let dropped = dropped.take(REMOVED_PER_TURN).collect();
        self.remove(dropped, turn);
        self.note_none(turn);
    }

    /// Notes that nothing is left over, if that is so: the next start need not look for it.
    fn note_none(&mut self, turn: &mut Turn) {
        let version = turn.placement.version();
        if self.leftovers.places.is_empty() && version > self.leftovers.none_at.max(1) {
            self.leftovers.none_at = version;
            let value = Bytes::copy_from_slice(&version.to_be_bytes());
            let key = Bytes::from_static(keyspace::META_LEFTOVERS);
            turn.store.write(Write::Put { family: Family::Meta, key, value });
        }
    }

    fn remove(&mut self, places: BTreeSet<Place>, turn: &mut Turn) {
        if places.is_empty() {
            return;
        }
        let is_kept = places.iter().any(|&place| self.hints.has_any_in(place));
        assert!(!is_kept, "what is kept for owners goes when they have it");
        self.loads.outdate(|key| {
            keyspace::place_of(key).is_some_and(|(place, ..)| places.contains(&place))
        });
        for place in &places {
            self.epochs.forget_partition(place.partition);
        }
        turn.store.drop_places(places);
    }
}

/// Trees that an earlier run may not have removed, if the record has changed since a `version` by which nothing was left: they do not
/// tell, for deletions are not counted in them. What is in a namespace that the configuration does not define any more stays.
fn left_since(version: u64, turn: &Turn) -> Vec<Place> {
    let is_later = turn.placement.version() > version.max(1);
    let Some(ring) = turn.placement.ring().filter(|_| is_later) else { return Vec::new() };
    let deleted = turn.placement.deleted().filter(|&(_, since)| since > version);
    let namespaces: Vec<_> =
        turn.placement.namespaces().every().chain(deleted.map(|(id, _)| id)).collect();
    let of = |partition| namespaces.iter().map(move |&namespace| Place { partition, namespace });
    let all = ring.partitions().all().flat_map(of);
    all.filter(|place| !turn.placement.owns_place(*place)).collect()
}
