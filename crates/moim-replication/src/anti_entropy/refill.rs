//! Chooses which partitions a refilling node fetches next, and from which peer. [`moim_state::completeness`] tracks which
//! partitions are missing.
//!
//! The first peer that supplies a partition sends its values, and the others add only their
//! differences. So each run waits for its best peer, unless that peer is down or keeps failing.

use moim_core::NodeId;
use moim_core::ring::Partition;
use moim_protocol::exchange::RUN_PARTITIONS;
use moim_protocol::keyspace;
use moim_state::completeness::{Completeness, Refill};
use moim_state::node_state::NodeState;

use super::schedule::is_remote;
use super::{AntiEntropy, Exchange, FILLS_MAX};

/// How long a peer is skipped after a refill from it has failed.
const RETRY_MS: u64 = 1_000;

/// After this many fruitless exchanges in a row, no run waits for a peer.
const SETBACKS_MAX: u8 = 3;

/// The drawbacks of a peer as the next source of a run, worst first. The lowest rank is the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The peer is receiving the run itself.
    lacks_data: bool,
    is_remote: bool,
    /// The peer has no interrupted scan of the run.
    begins_anew: bool,
}

/// Returns the rank of a peer for a run, or `None` if it has nothing more to supply there.
fn rank(refill: &Refill, peer: NodeId, run: u16, state: &NodeState) -> Option<Rank> {
    let placement = &state.placement;
    let is_shared = |at: &Partition| placement.shares(peer, at.get());
    let mut wanted = refill.wanted_from(peer, run).filter(is_shared).peekable();
    let first = *wanted.peek()?;
    let is_owner = |at| !placement.moves_to(peer, at);
    Some(Rank {
        lacks_data: state.gossip.is_refilling(peer) || !wanted.any(is_owner),
        is_remote: is_remote(peer, state),
        begins_anew: state.completeness.bulk.next_chunk(peer, first).is_none(),
    })
}

impl AntiEntropy {
    /// Returns the next run of partitions to refill and the peer to ask: the first unfilled run, and an owner that has
    /// not supplied it yet.
    ///
    /// Refill goes run by run instead of peer by peer, so that finished runs can serve clients while the rest is still
    /// filling. Several peers are used at a time, but for different runs, so that the same data is not fetched from both.
    pub(super) fn next_to_fill(&self, state: &NodeState) -> Option<(NodeId, (u16, u16))> {
        let lost =
            state.completeness.refill.as_ref().and_then(|refill| self.next_of(refill, state));
        lost.or_else(|| self.next_of(state.completeness.moving.as_ref()?, state))
    }

    fn next_of(&self, refill: &Refill, state: &NodeState) -> Option<(NodeId, (u16, u16))> {
        let count = state.placement.partition_count();
        let runs = count.div_ceil(RUN_PARTITIONS);
        let filled = self.exchanges.filled_now();
        let peers = || state.placement.co_owners().iter().copied().filter(|&it| state.can_ask(it));
        let may_ask = |&peer: &NodeId| {
            !self.exchanges.runs_with(peer)
                && !refill.is_paused(peer, state.now.mono_ms)
                && self.exchanges.beside(peer, state).filter(|it| it.fills()).count() < FILLS_MAX
        };
        let is_best = |peer, run| {
            rank(refill, peer, run, state).is_some_and(|own| {
                let rivals =
                    peers().filter(|&it| it != peer && self.exchanges.setbacks(it) < SETBACKS_MAX);
                rivals.filter_map(|it| rank(refill, it, run, state)).all(|other| own <= other)
            })
        };
        let next_run = |peer| {
            let mut order = (0..runs).map(|step| (refill.first_run_for(peer) + step) % runs);
            let run = order.find(|run| !filled.contains(run) && is_best(peer, *run))?;
            // Nodes that are filled together should not all choose the same source.
            let lot = moim_core::fingerprint(format!("{}{peer}{run}", state.own()).as_bytes());
            Some((run, lot, peer))
        };
        let (run, _, peer) = peers().filter(may_ask).filter_map(next_run).min()?;
        let first = run * RUN_PARTITIONS;
        Some((peer, (first, (first + (RUN_PARTITIONS - 1)).min(count - 1))))
    }

    /// Updates the refill state after a refill exchange has ended. Returns whether the peer has
    /// supplied all that it shares of the run.
    pub(super) fn fill_ended(peer: NodeId, exchange: &Exchange, state: &mut NodeState) -> bool {
        let until = state.now.mono_ms + RETRY_MS;
        let Some(last) = keyspace::partition(exchange.span.1) else { return true };
        let mut is_supplied = true;
        let Completeness { refill, moving, .. } = &mut state.completeness;
        for refill in [refill, moving].into_iter().flatten() {
            let is_shared = |at: Partition| state.placement.shares(peer, at.get());
            is_supplied &=
                refill.exchange_ended(peer, exchange.view.new_bytes, last, until, is_shared);
        }
        is_supplied
    }
}
