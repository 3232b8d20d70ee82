//! What this node knows of its own copies, partition by partition: whether any may be missing, since when others hold
//! the same, and how far they are complete and stable.
//!
//! Comparing brings it about (`anti_entropy`), and `stability` draws its conclusions; whoever answers for a copy asks here.
//!
//! | file | what |
//! |---|---|
//! | `comparisons` | who was equal since when |
//! | `progress` | how far a partition is complete, and stable |
//! | `refill` | what is missing after a disk was lost |
//! | `rejoin` | a node that starts: is its disk an old one? |

mod comparisons;
mod progress;
mod refill;
mod rejoin;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::ring::Partition;

pub(crate) use comparisons::Comparisons;
pub(crate) use progress::{Progress, Track};
pub(crate) use refill::Refill;
pub(crate) use rejoin::RejoinCheck;

use crate::keyspace;
use crate::placement::Placement;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    pub(crate) comparisons: Comparisons,
    pub(crate) progress: BTreeMap<Partition, Progress>,
    /// What is missing after a disk was lost; `None` when nothing is.
    pub(crate) refill: Option<Refill>,
    /// What has to be compared before all that moves to this node is here; `None` when nothing moves to it.
    pub(crate) moving: Option<Refill>,
    /// Who is to say whether this node's disk is an old one; `None` when all have.
    pub(crate) rejoin_check: Option<RejoinCheck>,
}

impl Copies {
    /// Whether this node has just started and waits for what the others remember of it.
    pub(crate) fn is_rejoining(&self) -> bool {
        self.rejoin_check.is_some()
    }

    /// Whether this node has what was acknowledged of a partition.
    pub(crate) fn is_filled(&self, partition: Partition) -> bool {
        !self.is_rejoining() && !self.lacks(partition)
    }

    /// Whether this node has everything that was acknowledged of the partitions that it owns by the ring in force, as far as it
    /// knows: others may rely on having compared with it.
    pub(crate) fn has_all(&self) -> bool {
        self.refill.is_none() && !self.is_rejoining()
    }

    /// A partition was compared with one of its other owners, and what that one held is here.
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

    /// Other nodes own things from now on.
    pub(crate) fn ring_changed(&mut self, placement: &Placement) {
        self.moving = Refill::of_move(placement);
        if let Some(refill) = &mut self.refill {
            let owned: BTreeSet<_> = placement.owned().collect();
            refill.keep(|partition| owned.contains(&partition));
        }
    }

    fn lacks(&self, partition: Partition) -> bool {
        self.refill.as_ref().is_some_and(|refill| refill.lacks(partition))
    }

    /// Up to when this node holds everything of a partition.
    pub(crate) fn complete_until(&self, partition: Partition) -> Hlc {
        self.progress.get(&partition).map_or(Hlc::ZERO, |progress| progress.complete)
    }

    /// Up to when nothing that was replaced in this partition can come back (see `stability`).
    pub(crate) fn stable_until(&self, partition: Partition) -> Hlc {
        self.progress.get(&partition).map_or(Hlc::ZERO, |progress| progress.stable)
    }

    /// Begins as far as this node was complete when its disk was written, where it lacks nothing.
    pub(crate) fn resume(&mut self, stored: Option<&Bytes>, placement: &Placement) {
        debug_assert!(self.progress.is_empty(), "what the disk kept is older than what is known");
        let Some(Ok((namespaces, reached))) = stored.map(keyspace::decode_complete) else { return };
        if namespaces != placement.fingerprint() {
            return;
        }
        let held = reached.into_iter().filter(|&(at, _)| !self.lacks(at));
        self.progress = held.map(|(at, until)| (at, Progress::complete_up_to(until))).collect();
    }

    /// The disk was lost, all of it or what was written last: everything that this node owns is to be filled. Returns whether
    /// anybody else holds any of it.
    pub(crate) fn begin_refill(&mut self, placement: &Placement) -> bool {
        let is_shared = |&partition: &Partition| placement.owners_in_any(partition).len() > 1;
        self.refill = Refill::new(placement.owned().filter(is_shared));
        self.refill.is_some()
    }

    /// The disk turned out to be an old copy: what was known of the copies on it says nothing any more.
    pub(crate) fn begin_anew(&mut self, placement: &Placement) -> bool {
        (self.comparisons, self.progress) = (Comparisons::default(), BTreeMap::new());
        self.begin_refill(placement)
    }
}
