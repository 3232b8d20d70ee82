//! Partitions that lost all their copies when their owners were removed.
//!
//! A removed owner may return with the only copy. Its values can be taken back only while the new
//! owners remember every deletion since the loss, or a deleted value would come back (INV-7). The
//! cluster record therefore lists each loss for [`LOSS_WAIT_MS`]. For that time, the owners of a
//! listed partition forget no tombstone and accept versions of any age.

use std::collections::BTreeSet;

use moim_core::merkle::Place;
use moim_core::ring::{Copies, Partition, Ring};
use moim_core::{NamespaceId, NodeId};

use super::ClusterRecord;
use crate::namespace::Namespace;

/// How long the cluster waits for the only copy of a partition to return: a week, in milliseconds.
pub const LOSS_WAIT_MS: u64 = 7 * 24 * 60 * 60 * 1_000;

/// The most losses that a record lists. Beyond it the oldest are given up early.
pub const LOSSES_MAX: usize = 64;

/// The partitions that one removal left without a copy, in namespaces that have the same owners.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// When the removal ended, in Unix milliseconds.
    pub since_ms: u64,
    /// The removed nodes that owned the partitions.
    pub holders: BTreeSet<NodeId>,
    /// The namespaces.
    pub namespaces: BTreeSet<NamespaceId>,
    /// The partitions.
    pub partitions: BTreeSet<Partition>,
}

impl Loss {
    /// Whether the loss concerns this tree.
    pub fn covers(&self, place: Place) -> bool {
        self.partitions.contains(&place.partition) && self.namespaces.contains(&place.namespace)
    }
}

impl ClusterRecord {
    /// Whether the cluster waits for the only copy of a tree to return.
    #[inline]
    pub fn is_lost(&self, place: Place) -> bool {
        self.losses.iter().any(|loss| loss.covers(place))
    }

    /// Whether a removed node holds a copy that the cluster waits for.
    pub fn awaits_return_of(&self, node: NodeId) -> bool {
        self.losses.iter().any(|loss| loss.holders.contains(&node))
    }

    /// Returns when a partition last lost all its copies in some namespace, in Unix milliseconds.
    pub fn lost_since_ms(&self, partition: Partition) -> Option<u64> {
        let losses = self.losses.iter().filter(|loss| loss.partitions.contains(&partition));
        losses.map(|loss| loss.since_ms).max()
    }
}

/// What is left of a partition when some of its owners are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    /// Every write that was acknowledged at the namespace's level is on a remaining owner.
    None,
    /// A copy remains, but the missing owners may have acknowledged writes without it.
    Writes,
    /// No copy remains.
    Total,
}

impl Damage {
    /// Judges a partition of a namespace that has these `copies` in this ring.
    pub fn of(
        (ring, copies): (&Ring, &Copies),
        partition: Partition,
        policy: &Namespace,
        is_missing: impl Fn(NodeId) -> bool,
    ) -> Self {
        let owners = ring.holders_of(partition, copies);
        let (all, missing) = (owners.clone().count(), owners.filter(|&it| is_missing(it)).count());
        let voting = match copies {
            Copies::Within(centres) if policy.w.is_local() => centres.values().copied().min(),
            _ => None,
        };
        let all_voting = u8::try_from(all).unwrap_or(u8::MAX);
        let needed = policy.w.resolve(voting.map_or(all_voting, |it| it.min(all_voting)).max(1));
        if missing == all {
            Self::Total
        } else if missing >= usize::from(needed) {
            Self::Writes
        } else {
            Self::None
        }
    }
}
