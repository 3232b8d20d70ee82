//! Decides what a refill does when other owners have lost data too.
//!
//! An acknowledged write may have been only on those owners and on this node. The partition is then *blocked*: the node
//! has taken whatever the other owners still have, but does not serve it (INV-6). A forced recovery accepts the loss.
//!
//! If a lost disk had the only copy of a place, the node rejects requests for that place alone. The refill still ends, so
//! the node serves the partition in the other namespaces.

use std::collections::BTreeSet;

use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::exchange::RUN_PARTITIONS;
use moim_protocol::keyspace::RefillTerms;
use moim_protocol::namespace::Namespace;

use super::Completeness;
use crate::placement::Placement;

/// Returns the partitions that a refill can include. Salvaged data without another copy waits for a forced recovery.
pub(super) fn refillable(
    terms: RefillTerms,
    placement: &Placement,
) -> impl Iterator<Item = Partition> {
    placement
        .owned()
        .filter(move |&at| waits(terms) || terms.has_set_aside || placement.has_co_owner(at))
}

/// Whether only a forced recovery can end the refill of a salvaged partition, because a namespace has no other copy.
/// A joining owner does not count, because it gets its data from this node. Loaded scripts do not count either.
pub(super) fn needs_recovery(terms: RefillTerms, placement: &Placement, at: Partition) -> bool {
    // The removal of the other owners has accepted the loss of their copies, but not the damage to this one.
    let is_only_copy = |policy: &Namespace| {
        placement.other_owners(at, policy).iter().all(|&owner| placement.is_gone(owner))
    };
    waits(terms) && held_namespaces(placement, at).any(is_only_copy)
}

/// Whether salvaged data without another copy must wait for a forced recovery.
fn waits(terms: RefillTerms) -> bool {
    terms.is_salvaged && !terms.accepts_loss
}

/// Returns the namespaces that can have keys of a partition on this node.
fn held_namespaces(placement: &Placement, at: Partition) -> impl Iterator<Item = &Namespace> {
    placement.namespaces().all().filter(move |policy| {
        let home = policy.only_slot().zip(placement.ring());
        placement.is_in_force(at, policy)
            && home.is_none_or(|(slot, ring)| ring.partitions().of(slot) == at)
    })
}

impl Completeness {
    /// Whether this node has the acknowledged writes of a namespace in a partition.
    #[inline]
    pub fn serves(&self, partition: Partition, namespace: NamespaceId) -> bool {
        self.is_filled(partition) && !self.lost.contains(&Place { partition, namespace })
    }

    /// Records the places of a partition whose only copy was on a lost disk. A consistent group tracks its own loss.
    pub(super) fn note_lost(
        &mut self,
        terms: RefillTerms,
        partition: Partition,
        placement: &Placement,
    ) {
        if !terms.is_disk_lost || terms.accepts_loss {
            return;
        }
        for policy in held_namespaces(placement, partition) {
            // A cache may lose any key.
            if !policy.is_consistent()
                && !policy.evicts()
                && placement.other_owners(partition, policy).is_empty()
            {
                self.is_lost_changed |=
                    self.lost.insert(Place { partition, namespace: policy.id() });
            }
        }
    }

    /// Starts the refill of a disk whose record named no other owner, if the adopted record names
    /// one. Only the places that still have no other copy remain lost. Returns whether it has begun.
    pub(super) fn refill_from_later_owners(&mut self, placement: &Placement) -> bool {
        let has_other_copy = |at: Partition| {
            held_namespaces(placement, at).any(|it| !placement.other_owners(at, it).is_empty())
        };
        if !placement.owned().any(has_other_copy) {
            return false;
        }
        self.keep_lost(|_| false);
        self.begin_anew(placement)
    }

    /// Keeps only the lost places for which `is_kept` returns true.
    pub(crate) fn keep_lost(&mut self, is_kept: impl Fn(Place) -> bool) {
        let before = self.lost.len();
        self.lost.retain(|&place| is_kept(place));
        self.is_lost_changed |= self.lost.len() < before;
    }

    /// Returns the blocked partitions. An owner that only seemed to lack data, because it was starting, blocks none.
    pub(crate) fn blocked(&self, is_refilling: impl Fn(NodeId) -> bool) -> BTreeSet<Partition> {
        let mut blocked =
            self.refill.as_ref().map_or_default(|refill| refill.blocked(is_refilling));
        blocked.extend(self.lost.iter().map(|place| place.partition));
        blocked
    }

    /// Lets the running refill finish with the data that the other owners still have, and serves the lost places again.
    pub fn accept_loss(&mut self, placement: &Placement) {
        self.keep_lost(|_| false);
        if let Some(refill) = &mut self.refill {
            refill.accept_loss(placement);
        }
    }

    /// Whether this node has the acknowledged writes of all its partitions in one run of a refill.
    pub fn has_run_of(&self, partition: Partition) -> bool {
        let run = partition.get() / RUN_PARTITIONS;
        let is_in_run = |at: Partition| at.get() / RUN_PARTITIONS == run;
        !self.is_rejoining() && self.refill.as_ref().is_none_or(|it| !it.pending().any(is_in_run))
    }
}
