//! Handles objects that one of the two replicas rejects during an exchange. The asking side decides whether the
//! exchange continues, and whether the partition still counts as compared.

use moim_core::ring::Partition;
use moim_protocol::api::ReplicaError;
use moim_protocol::rule::Safeguard;

use super::AntiEntropy;
use super::asking::Asking;
use super::objects::ObjectTransfer;

impl Asking<'_> {
    /// Records that this node has received a partition from a peer whose disk is full. That counts towards the refill,
    /// but does not make the two replicas equal.
    pub(super) fn has_taken(&mut self, partition: Partition) {
        if self.state.placement.shares(self.peer, partition.get()) {
            self.exchange.view.partitions_done += 1;
            let with = (self.peer, self.exchange.peer_filled);
            AntiEntropy::note_compared(with, partition, &self.exchange.terms, self.state);
        }
    }

    /// Records that the peer's disk is too full for an object that this node holds.
    pub(super) fn is_not_given(&mut self, task: u64) {
        self.exchange.peer_full = true;
        let fills = self.exchange.fills();
        if let Some(work) = self.exchange.work_of(task) {
            work.taken_only |= fills;
            work.partial |= !fills;
        }
    }

    /// Whether the exchange continues after a replica has rejected an object. A node with a full disk still accepts
    /// deletions, which free space. But it stops if it has no room for a partition that it is receiving, because it
    /// would be sent all the values in vain. The partitions that it already holds are no reason to stop: they travel in
    /// the same run as those of a rescue, for which there may be room.
    pub(super) fn goes_on_without(&self, transfer: &ObjectTransfer, why: &ReplicaError) -> bool {
        let state = &*self.state;
        match why {
            // One replica knows that the version is gone. The other will learn that another way.
            ReplicaError::Forgotten | ReplicaError::ClockSkew(_) => true,
            ReplicaError::DiskFull => {
                let partition = state.placement.partition_of(transfer.namespace, &transfer.key);
                let is_received = partition.is_some_and(|at| state.completeness.is_receiving(at));
                !(self.exchange.fills()
                    && transfer.is_here
                    && (is_received || !state.keeps(Safeguard::RescueContinues)))
            }
            _ => false,
        }
    }

    /// Skips a rejected object. Its partition does not count as equal, so the next exchange tries again.
    pub(super) fn skip(&mut self, task: u64, transfer: ObjectTransfer, why: &ReplicaError) {
        if *why == ReplicaError::DiskFull && !transfer.is_here {
            self.is_not_given(task);
        } else if self.exchange.bulk.is_empty() {
            self.exchange.leave_partial(task);
        } else if *why != ReplicaError::Forgotten
            && let Some(at) = self.state.placement.partition_of(transfer.namespace, &transfer.key)
        {
            self.state.completeness.bulk.reject(self.peer, at);
        }
        self.on_object(task, transfer, None);
    }
}
