//! Spreads the slots of a failed node over two successors.
//!
//! The founders get partitions in a fixed rotation, so all partitions that a node leads have the same second owner. That
//! owner would lead twice as many after a failure. In a large cluster, half of the partitions therefore prefer their third
//! owner to their second. No data moves.

use moim_core::NodeId;
use moim_core::ring::{Copies, Partition};

use super::ClusterRecord;
use crate::membership::SMALL_CLUSTER_NODES_MAX;

impl ClusterRecord {
    /// Turns the start of a partition's preference list into the order in which its owners lead.
    pub fn order_successors(&self, partition: Partition, copies: &Copies, owners: &mut [NodeId]) {
        if self.ring.members().len() > SMALL_CLUSTER_NODES_MAX
            && matches!(copies, Copies::Anywhere(3..))
            && owners.len() >= 3
            && moim_core::fingerprint(&partition.get().to_be_bytes()) & 1 == 1
        {
            owners.swap(1, 2);
        }
    }
}
