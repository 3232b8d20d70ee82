//! Chooses which partitions a refilling node fetches next, and from which peer. [`moim_state::completeness`] tracks which
//! partitions are missing.

use moim_core::NodeId;
use moim_core::ring::Partition;
use moim_protocol::exchange::RUN_PARTITIONS;
use moim_protocol::keyspace;
use moim_protocol::status::ExchangeReason;
use moim_state::completeness::{Completeness, Refill};
use moim_state::node_state::NodeState;

use super::{AntiEntropy, Exchange};

/// How long a peer is skipped after a refill from it has failed.
const RETRY_MS: u64 = 1_000;

impl AntiEntropy {
    /// Returns the next run of partitions to refill and the peer to ask: the first unfilled run, and an owner that has
    /// not supplied it yet.
    ///
    /// Refill goes run by run instead of peer by peer, so that finished runs can serve clients while the rest is still
    /// filling. Two peers are used at a time, but for different runs, so that the same data is not fetched from both.
    pub(super) fn next_to_fill(&self, state: &NodeState) -> Option<(NodeId, (u16, u16))> {
        let lost =
            state.completeness.refill.as_ref().and_then(|refill| self.next_of(refill, state));
        lost.or_else(|| self.next_of(state.completeness.moving.as_ref()?, state))
    }

    fn next_of(&self, refill: &Refill, state: &NodeState) -> Option<(NodeId, (u16, u16))> {
        let count = state.placement.partition_count();
        let may_ask = |&peer: &NodeId| {
            !self.exchanges.runs_with(peer)
                && state.can_ask(peer)
                && !refill.is_paused(peer, state.now.mono_ms)
        };
        let peers = state.placement.co_owners().iter().copied().filter(may_ask);
        let next = peers.filter_map(|peer| Some((self.next_to_take(refill, peer, state)?, peer)));
        let (partition, peer) = next.min()?;
        let first = partition - partition % RUN_PARTITIONS;
        let run = (first, (first + (RUN_PARTITIONS - 1)).min(count - 1));
        debug_assert!(partition <= run.1, "a missing partition is outside the ring");
        Some((peer, run))
    }

    /// Returns the next partition to fetch from a peer, skipping runs that are being fetched already.
    fn next_to_take(&self, refill: &Refill, peer: NodeId, state: &NodeState) -> Option<u16> {
        let filled = self.exchanges.filled_now();
        let is_free = |partition: Partition| {
            !filled.contains(&(partition.get() / RUN_PARTITIONS))
                && state.placement.shares(peer, partition.get())
        };
        refill.next_from(peer, is_free).map(Partition::get)
    }

    /// Updates the refill state after a refill exchange has ended.
    pub(super) fn fill_ended(peer: NodeId, exchange: &Exchange, state: &mut NodeState) {
        let (first, last) = exchange.span;
        let run = keyspace::partition(first).zip(keyspace::partition(last));
        let until = state.now.mono_ms + RETRY_MS;
        let Some((first, last)) = run else { return };
        let Completeness { refill, moving, .. } = &mut state.completeness;
        for refill in [refill, moving].into_iter().flatten() {
            let is_shared = |at: Partition| state.placement.shares(peer, at.get());
            refill.exchange_ended(peer, exchange.view.new_bytes, first..=last, until, is_shared);
        }
    }
}

impl Exchange {
    /// Whether the exchange is refilling this node.
    pub(super) fn fills(&self) -> bool {
        self.reason == ExchangeReason::Fill
    }
}
