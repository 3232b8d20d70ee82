//! Tracks the state of this node's replicas, per partition: whether data may be missing, when other owners were last
//! known to have the same data, and up to what time the partition is complete and stable.
//!
//! `anti_entropy` supplies the facts, and `stability` draws conclusions from them. Code that serves a replica's data
//! checks here whether it may.
//!
//! | file | contents |
//! |---|---|
//! | `comparisons` | when each peer was last found equal |
//! | `full_disks` | which comparisons a ring change can skip while disks are full |
//! | `inherited` | the completeness of the owners that filled a partition |
//! | `losses` | partitions that other owners have lost too |
//! | `progress` | up to what time a partition is complete and stable |
//! | `refill` | which partitions are missing after a disk was lost |
//! | `rejoin` | the check at startup for an outdated disk |

mod comparisons;
mod full_disks;
mod inherited;
mod losses;
mod progress;
mod refill;
mod rejoin;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::ring::Partition;

pub(crate) use comparisons::Comparisons;
use inherited::Inherited;
pub(crate) use losses::RefillTerms;
pub(crate) use progress::{Progress, Track};
pub(crate) use refill::Refill;
pub(crate) use rejoin::RejoinCheck;

use crate::keyspace;
use crate::placement::Placement;

/// The state of this node's replicas. See the module's documentation.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    pub(crate) comparisons: Comparisons,
    pub(crate) progress: BTreeMap<Partition, Progress>,
    pub(crate) inherited: Inherited,
    /// The partitions that are missing after a disk was lost, or `None` if there are none.
    pub(crate) refill: Option<Refill>,
    /// The comparisons needed before this node has all partitions that are moving to it, or `None` if none are moving.
    pub(crate) moving: Option<Refill>,
    /// The peers that have yet to confirm that this node's disk is current, or `None` once the check is over.
    pub(crate) rejoin_check: Option<RejoinCheck>,
}

impl Copies {
    /// Whether this node has just started and is waiting for its peers to confirm that its disk is current.
    pub(crate) fn is_rejoining(&self) -> bool {
        self.rejoin_check.is_some()
    }

    /// Whether this node has the acknowledged writes of a partition.
    pub(crate) fn is_filled(&self, partition: Partition) -> bool {
        !self.is_rejoining() && !self.lacks(partition)
    }

    /// Whether, as far as it knows, this node has the acknowledged writes of all partitions that it owns in the current
    /// ring. If so, peers can rely on a comparison with it.
    pub(crate) fn has_all(&self) -> bool {
        self.refill.is_none() && !self.is_rejoining()
    }

    /// Records that this node has received another owner's data for a partition.
    pub(crate) fn compared(
        &mut self,
        with: (NodeId, bool),
        partition: Partition,
        placement: &Placement,
    ) {
        for refill in [&mut self.refill, &mut self.moving].into_iter().flatten() {
            refill.compared(with, partition, placement);
        }
    }

    /// Updates the refill state after ownership has changed.
    pub(crate) fn ring_changed(&mut self, placement: &Placement) {
        self.moving = Refill::of_move(placement);
        self.inherited.keep(|partition| placement.is_owner_of_any(partition));
        if let Some(refill) = &mut self.refill {
            let owned: BTreeSet<_> = refill.terms.partitions(placement).collect();
            refill.keep(|partition| owned.contains(&partition));
            refill.block_unshared(placement);
        }
    }

    /// Whether a refill or a ring change has yet to bring a partition's data to this node.
    pub(crate) fn is_receiving(&self, partition: Partition) -> bool {
        self.lacks(partition)
            || self.moving.as_ref().is_some_and(|moving| moving.receives(partition))
    }

    fn lacks(&self, partition: Partition) -> bool {
        self.refill.as_ref().is_some_and(|refill| refill.lacks(partition))
    }

    /// Returns the time up to which this node has all writes of a partition.
    pub(crate) fn complete_until(&self, partition: Partition) -> Hlc {
        self.progress.get(&partition).map_or(Hlc::ZERO, |progress| progress.complete)
    }

    /// Records how far an owner that is filling a partition of this node is complete.
    pub(crate) fn note_source(&mut self, partition: Partition, complete: Hlc) {
        if self.is_receiving(partition) {
            self.inherited.note(partition, complete);
        }
    }

    /// Like [`Self::complete_until`], but includes the completeness of the owners that filled the partition. New writes
    /// may rely on it. Incoming versions are not rejected because of it, since it is not persisted.
    pub(crate) fn seen_until(&self, partition: Partition) -> Hlc {
        if self.is_receiving(partition) {
            return Hlc::ZERO;
        }
        self.complete_until(partition).max(self.inherited.of(partition))
    }

    /// Returns the time up to which replaced versions in a partition cannot come back (see `stability`).
    pub(crate) fn stable_until(&self, partition: Partition) -> Hlc {
        self.progress.get(&partition).map_or(Hlc::ZERO, |progress| progress.stable)
    }

    /// Restores from disk how far each partition was complete, except for partitions that need a refill.
    pub(crate) fn resume(&mut self, stored: Option<&Bytes>, placement: &Placement) {
        debug_assert!(
            self.progress.is_empty(),
            "persisted progress would overwrite newer progress"
        );
        let Some(Ok((namespaces, reached))) = stored.map(keyspace::decode_complete) else { return };
        if namespaces != placement.fingerprint() {
            return;
        }
        let held = reached.into_iter().filter(|&(at, _)| !self.lacks(at));
        self.progress = held.map(|(at, until)| (at, Progress::complete_up_to(until))).collect();
    }

    /// Starts refilling every partition that this node owns, because its disk has lost some or all of its data. Returns
    /// whether any other node has data to refill from.
    pub(crate) fn begin_refill(&mut self, placement: &Placement) -> bool {
        let terms = self.refill.as_ref().map(|refill| refill.terms).unwrap_or_default();
        self.refill = Refill::new(terms.partitions(placement));
        if let Some(refill) = &mut self.refill {
            refill.terms = terms;
            refill.block_unshared(placement);
        }
        self.refill.is_some()
    }

    /// Discards all knowledge about this node's replicas and starts a refill, because the disk turned out to be an old
    /// copy.
    pub(crate) fn begin_anew(&mut self, placement: &Placement) -> bool {
        (self.comparisons, self.progress) = (Comparisons::default(), BTreeMap::new());
        self.inherited = Inherited::default();
        self.begin_refill(placement)
    }
}
