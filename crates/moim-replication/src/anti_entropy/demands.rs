//! Repairs on demand. Each runs one exchange with every other owner, and retries those that fail.

use std::collections::VecDeque;

use moim_core::NodeId;
use moim_core::maps::{VecMap, VecSet};
use moim_protocol::exchange::Repair;
use moim_protocol::status::{ExchangeReason, ExchangeView, RepairView};
use moim_state::node_state::NodeState;

use super::AntiEntropy;

/// The most repairs on demand that are remembered, including finished ones. It also limits how many can run at once.
const REPAIRS_KEPT_MAX: usize = 16;

/// A repair on demand.
#[derive(Debug)]
struct Demand {
    /// The peers that remain to be compared with.
    waiting: VecSet<NodeId>,
    view: RepairView,
}

/// The running and recently finished repairs, oldest first.
#[derive(Debug, Default)]
pub(super) struct Demands(VecDeque<Demand>);

impl Demands {
    /// Adds a repair. If the list is full, drops the oldest finished one first.
    fn remember(&mut self, demand: Demand) {
        if self.0.len() >= REPAIRS_KEPT_MAX {
            let ended = self.0.iter().position(|demand| demand.view.ended_mono_ms.is_some());
            if let Some(oldest) = ended {
                self.0.remove(oldest);
            }
        }
        self.0.push_back(demand);
        assert!(self.0.len() <= REPAIRS_KEPT_MAX, "too many repairs are running");
    }

    /// Returns the next repair that waits for this peer. One that keeps failing does not hold up the others.
    pub(super) fn next_for(&self, peer: NodeId) -> Option<&RepairView> {
        let waiting = self.0.iter().filter(|demand| demand.waiting.contains(&peer));
        waiting.map(|demand| &demand.view).min_by_key(|view| view.attempts_failed)
    }

    /// Stops waiting for nodes that are no longer among `peers`.
    pub(super) fn wait_only_for(&mut self, peers: &[NodeId], mono_ms: u64) {
        for Demand { waiting, view } in &mut self.0 {
            let before = waiting.len();
            waiting.retain(|peer| peers.contains(peer));
            view.peers -= (before - waiting.len()) as u64;
            if waiting.is_empty() && view.ended_mono_ms.is_none() {
                view.ended_mono_ms = Some(mono_ms);
                view.partitions = view.partitions_done;
            }
        }
    }

    /// Records the end of an exchange of the repair with this id.
    pub(super) fn end(&mut self, id: u64, done: &ExchangeView, failed: Option<&str>, mono_ms: u64) {
        let Some(demand) = self.0.iter_mut().find(|demand| demand.view.id == id) else { return };
        let view = &mut demand.view;
        view.keys += done.keys;
        view.bytes += done.bytes;
        view.new_bytes += done.new_bytes;
        if let Some(why) = failed {
            view.attempts_failed += 1;
            view.last_failure = Some((done.peer, why.to_owned()));
            return;
        }
        demand.waiting.remove(&done.peer);
        view.peers_done += 1;
        view.partitions_done += done.partitions;
        let peers = view.peers_done + demand.waiting.len() as u64;
        debug_assert_eq!(peers, view.peers, "a peer is neither done nor pending");
        if demand.waiting.is_empty() {
            view.ended_mono_ms = Some(mono_ms);
        }
    }
}

impl AntiEntropy {
    /// Returns the limit on concurrent repairs if it has been reached, in which case no further repair starts.
    pub fn repairs_exhausted(&self) -> Option<usize> {
        let runs = |demand: &&Demand| demand.view.ended_mono_ms.is_none();
        let running = self.demands.0.iter().filter(runs).count();
        (running >= REPAIRS_KEPT_MAX).then_some(REPAIRS_KEPT_MAX)
    }

    /// Starts a repair that compares all data, or one partition or namespace, with every other owner. The caller should
    /// check `repairs_exhausted` first.
    pub fn on_repair(&mut self, repair: Repair, state: &mut NodeState) {
        if self.repairs_exhausted().is_some() {
            return;
        }
        let shared = |peer: NodeId| match repair.partition {
            Some(partition) => usize::from(state.placement.shares(peer, partition.get())),
            None => (0..state.placement.partition_count())
                .filter(|&at| state.placement.shares(peer, at))
                .count(),
        };
        let peers = state.placement.co_owners().iter().map(|&peer| (peer, shared(peer) as u64));
        let waiting: VecMap<_, _> = peers.filter(|&(_, partitions)| partitions > 0).collect();
        let view = RepairView {
            id: self.exchanges.draw(),
            repair,
            began_mono_ms: state.now.mono_ms,
            ended_mono_ms: waiting.is_empty().then_some(state.now.mono_ms),
            peers: waiting.len() as u64,
            peers_done: 0,
            partitions: waiting.values().sum(),
            partitions_done: 0,
            keys: 0,
            bytes: 0,
            new_bytes: 0,
            attempts_failed: 0,
            last_failure: None,
        };
        self.demands.remember(Demand { waiting: waiting.keys().copied().collect(), view });
        self.start_due(state);
    }

    /// Returns the running exchanges, and the running and recently finished repairs on demand.
    pub fn repairs(&self) -> (Vec<ExchangeView>, Vec<RepairView>) {
        let exchanges = self.exchanges.views();
        let demands = self.demands.0.iter().map(|demand| {
            let reason = ExchangeReason::Demand(demand.view.id);
            let mut view = demand.view.clone();
            for running in exchanges.iter().filter(|exchange| exchange.reason == reason) {
                view.keys += running.keys;
                view.bytes += running.bytes;
                view.new_bytes += running.new_bytes;
                view.partitions_done += running.partitions_done;
            }
            view
        });
        let demands = demands.collect();
        (exchanges, demands)
    }
}
