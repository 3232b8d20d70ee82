//! Handles objects that one of the two replicas rejects during an exchange. The asking side decides whether the
//! exchange continues, and whether the partition still counts as compared.

use moim_core::NodeId;
use moim_core::ring::Partition;
use moim_protocol::api::ReplicaError;
use moim_protocol::rule::Safeguard;
use moim_state::node_state::NodeState;

use super::AntiEntropy;
use super::entries::ObjectTransfer;

impl AntiEntropy {
    /// Records that this node has received a partition from a peer whose disk is full. That counts towards the refill,
    /// but does not make the two replicas equal.
    pub(super) fn has_taken(&mut self, peer: NodeId, partition: Partition, state: &mut NodeState) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        let with = (peer, exchange.peer_filled);
        let terms = exchange.terms;
        if state.placement.shares(peer, partition.get()) {
            self.progress(peer, |view| view.partitions_done += 1);
            Self::note_compared(with, partition, &terms, state);
        }
        self.go_on(peer, state);
    }

    /// Records that the peer's disk is too full for an object that this node holds.
    pub(super) fn is_not_given(&mut self, peer: NodeId) {
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        exchange.peer_full = true;
        let fills = exchange.fills();
        if let Some(work) = &mut exchange.work {
            work.taken_only |= fills;
            work.partial |= !fills;
        }
    }

    /// Whether the exchange continues after a replica has rejected an object. A node with a full disk still accepts
    /// deletions, which free space. But it stops if it has no room for a partition that it is receiving, because it
    /// would be sent all the values in vain. The partitions that it already holds are no reason to stop: they travel in
    /// the same run as those of a rescue, for which there may be room.
    pub(super) fn goes_on_without(
        &mut self,
        peer: NodeId,
        transfer: &ObjectTransfer,
        why: &ReplicaError,
        state: &NodeState,
    ) -> bool {
        match why {
            // One replica knows that the version is gone. The other will learn that another way.
            ReplicaError::Forgotten | ReplicaError::ClockSkew(_) => true,
            ReplicaError::DiskFull => {
                let fills = self.exchanges.get_mut(peer).is_some_and(|exchange| exchange.fills());
                let (namespace, key) = transfer.place();
                let partition = state.placement.partition_of(namespace, &key);
                let is_received = partition.is_some_and(|at| state.completeness.is_receiving(at));
                !(fills
                    && transfer.is_here
                    && (is_received || !state.keeps(Safeguard::RescueContinues)))
            }
            _ => false,
        }
    }

    /// Skips a rejected object. Its partition does not count as equal, so the next exchange tries again.
    pub(super) fn skip(
        &mut self,
        peer: NodeId,
        transfer: ObjectTransfer,
        why: &ReplicaError,
        state: &mut NodeState,
    ) {
        if *why == ReplicaError::DiskFull && !transfer.is_here {
            self.is_not_given(peer);
            return self.on_object(peer, transfer, None, state);
        }
        self.is_partial(peer);
        let (namespace, key) = transfer.place();
        let partition = state.placement.partition_of(namespace, &key);
        if let Some(partition) = partition
            && self.exchanges.get_mut(peer).is_some_and(|exchange| exchange.bulk.is_some())
            && *why != ReplicaError::Forgotten
        {
            state.completeness.bulk.reject(peer, partition);
        }
        self.on_object(peer, transfer, None, state);
    }
}
