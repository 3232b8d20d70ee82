//! How a forced recovery shows in the cluster record: which members vote, and which are excluded.
//!
//! The members that a recovery leaves out may still be running, and may go on deciding records of
//! their own. A recovery therefore raises the version so far that they can never catch up. In
//! decimal, a version has three parts:
//!
//! ```text
//! 1 4829 00000007
//! │ │    └ the changes since the last recovery, or since the founding
//! │ └ a number drawn by the last recovery, which tells it from another recovery of the same cluster
//! └ the number of recoveries
//! ```
//!
//! The ordinary rule that the higher version wins then excludes the lost members.

use moim_core::NodeId;
use moim_core::ring::without_dominance;

use super::ClusterRecord;

/// The versions that one lineage of records can use.
const LINEAGE_VERSIONS: u64 = 100_000_000;

/// The lineages that a recovery draws from.
const LINEAGES: u64 = 10_000;

/// Returns the number of forced recoveries that led to a version of the record.
pub fn recoveries(version: u64) -> u64 {
    version / LINEAGE_VERSIONS / LINEAGES
}

/// Returns the version of the record that a recovery makes of the one with version `before`.
pub fn recovered_version(before: u64, random: u64) -> u64 {
    ((recoveries(before) + 1) * LINEAGES + random % LINEAGES) * LINEAGE_VERSIONS
}

/// Whether two versions come from separate recoveries of one cluster. Neither side may exclude the
/// other, because both have been told to carry on.
pub fn are_recovered_apart(one: u64, other: u64) -> bool {
    recoveries(one) == recoveries(other) && one / LINEAGE_VERSIONS != other / LINEAGE_VERSIONS
}

impl ClusterRecord {
    /// Whether the ring in force is still the one from before a recovery.
    fn has_unrecovered_ring(&self) -> bool {
        recoveries(self.ring.version()) < recoveries(self.version)
    }

    /// Whether a recovery has left out this member. The record lists it until its partitions have
    /// moved, but it must not serve.
    #[inline]
    pub fn is_excluded(&self, node: NodeId) -> bool {
        self.gone.contains(&node) && self.has_unrecovered_ring()
    }

    /// Whether a node has no part in the cluster, because it is not a member or is excluded.
    pub fn is_outsider(&self, node: NodeId) -> bool {
        self.member(node).is_none() || self.is_excluded(node)
    }

    /// Returns the members that vote on the next version: those in the ring in force, except for
    /// excluded ones. No machine has half of the votes if there are three.
    pub fn voters(&self) -> Vec<NodeId> {
        let in_force = self.ring.members().iter();
        let mut voters: Vec<_> = in_force.clone().filter(|it| !self.is_excluded(it.node)).collect();
        // A register needs acceptors, even if the last survivor has been removed.
        if voters.is_empty() {
            voters.extend(in_force);
        }
        // The vote that raises a stored record must use the voters that its release has counted.
        if !self.level.is_retired() {
            voters = without_dominance(voters, |it| it.machine);
        }
        voters.into_iter().map(|it| it.node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovered_version_is_above_every_version_of_the_lineage_before() {
        for (before, random) in [(1, 0), (7, u64::MAX), (recovered_version(3, 9_999) + 5, 0)] {
            let version = recovered_version(before, random);
            assert!(version >= before - before % LINEAGE_VERSIONS + LINEAGE_VERSIONS);
            assert_eq!(recoveries(version), recoveries(before) + 1);
            assert!(!are_recovered_apart(before, version));
        }
    }

    #[test]
    fn only_separate_recoveries_are_apart() {
        let (one, other) = (recovered_version(4, 1), recovered_version(9, 2));
        assert!(are_recovered_apart(one, other) && are_recovered_apart(other + 3, one));
        assert!(!are_recovered_apart(one, one + 1_000));
        assert!(!are_recovered_apart(0, 9));
    }
}
