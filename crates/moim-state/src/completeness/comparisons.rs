//! Records, for each partition and peer, when anti-entropy last found the two replicas equal. `stability` uses these
//! records to decide what can be forgotten.

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::ring::Partition;
use smallvec::SmallVec;

/// The number of comparisons kept per peer and partition: the latest that counts, the next that will, and the newest.
const KEPT_MAX: usize = 3;

/// A comparison that found or made both replicas equal. Its times are from this node's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct EqualityRecord {
    since: Hlc,
    /// Slices that end at or before this time were not compared.
    horizon_ms: u64,
}

/// The records of comparisons. They are not persisted, so everything is compared again after a restart.
#[derive(Debug, Default)]
pub struct Comparisons {
    /// Indexed by partition, because all partitions are visited every second and each has few owners.
    by_partition: Vec<Vec<(NodeId, SmallVec<EqualityRecord, KEPT_MAX>)>>,
    passed_ms: u64,
}

impl Comparisons {
    /// Records that a comparison that began at `since` has finished, so both nodes have everything that either had
    /// then.
    pub fn note(&mut self, peer: NodeId, partition: Partition, since: Hlc, horizon_ms: u64) {
        let passed_ms = self.passed_ms;
        let at = usize::from(partition.get());
        if self.by_partition.len() <= at {
            self.by_partition.resize_with(at + 1, Vec::new);
        }
        let peers = &mut self.by_partition[at];
        let known = peers.iter().position(|&(of, _)| of == peer).unwrap_or_else(|| {
            peers.push((peer, SmallVec::new()));
            peers.len() - 1
        });
        let kept = &mut peers[known].1;
        let counting = kept.iter().rposition(|equal| equal.horizon_ms <= passed_ms);
        kept.drain(..counting.unwrap_or(0));
        if kept.len() == KEPT_MAX {
            kept.pop();
        }
        kept.push(EqualityRecord { since, horizon_ms });
        assert!(kept.len() <= KEPT_MAX, "too many comparisons are kept for one peer");
    }

    /// Whether a comparison that began at or after `since` has finished, with a peer for which `counts` holds.
    pub fn has_any_since(
        &self,
        partition: Partition,
        since: Hlc,
        counts: impl Fn(NodeId) -> bool,
    ) -> bool {
        let mut peers = self.by_partition.get(usize::from(partition.get())).into_iter().flatten();
        peers.any(|(peer, kept)| counts(*peer) && kept.iter().any(|equal| equal.since >= since))
    }

    /// Discards a partition's records, because its owners have changed.
    pub fn forget(&mut self, partition: Partition) {
        if let Some(peers) = self.by_partition.get_mut(usize::from(partition.get())) {
            peers.clear();
        }
    }

    /// Records that slices ending up to this time have passed on this node by more than the maximum clock skew.
    pub fn pass(&mut self, passed_ms: u64) {
        self.passed_ms = self.passed_ms.max(passed_ms);
    }

    /// Returns the start of the latest comparison that found or made this node equal with the peer. A comparison counts
    /// only once the slices that it skipped have passed. Until then, one node may hold a value in them that the other
    /// has deleted.
    pub fn equal_since(&self, peer: NodeId, partition: Partition) -> Option<Hlc> {
        self.equal_at(peer, partition, self.passed_ms)
    }

    /// The same if the slices up to `passed_ms` no longer matter.
    pub fn equal_at(&self, peer: NodeId, partition: Partition, passed_ms: u64) -> Option<Hlc> {
        let peers = self.by_partition.get(usize::from(partition.get()))?;
        let (_, kept) = peers.iter().find(|&&(of, _)| of == peer)?;
        let counting = kept.iter().filter(|equal| equal.horizon_ms <= passed_ms);
        counting.map(|equal| equal.since).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use moim_core::ring::PartitionCount;

    #[test]
    fn a_comparison_counts_once_its_skipped_slices_have_passed() {
        let partition = PartitionCount::DEFAULT.partition(1).expect("below 4096");
        let peer = NodeId(2);
        let mut comparisons = Comparisons::default();
        let since = |at_ms: u64| Some(Hlc::from_millis(at_ms));
        for at_ms in [10, 20, 30, 40] {
            comparisons.note(peer, partition, Hlc::from_millis(at_ms), at_ms + 5);
        }
        assert_eq!(comparisons.equal_since(peer, partition), None);
        comparisons.pass(26);
        assert_eq!(comparisons.equal_since(peer, partition), since(20));
        comparisons.note(peer, partition, Hlc::from_millis(50), 55);
        comparisons.pass(45);
        assert_eq!(comparisons.equal_since(peer, partition), since(40));
        assert_eq!(comparisons.equal_since(NodeId(3), partition), None);
    }
}
