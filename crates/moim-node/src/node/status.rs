//! What a node shows of itself. Reading changes nothing.

use std::collections::BTreeMap;

use moim_core::NodeId;
use moim_core::merkle::Place;

use super::Node;
use crate::anti_entropy::tree_roots;
use crate::api::DiskRoom;
use crate::copies::Refill;
use crate::membership::Change;
use crate::namespace::Namespaces;
use crate::options::Options;
use crate::peers::Peer;
use crate::rate_limiter::RateLimiterView;
use crate::ring_change::level_view;
use crate::status::{
    ExchangeView, LevelView, NodeStats, PeerView, RepairView, RingChangeView, StabilityView,
    StalenessView, WriteRetryView,
};

impl Node {
    /// How much room its disk has, as it was told last.
    pub fn disk_room(&self) -> DiskRoom {
        self.turn.disk_room
    }

    /// How close its disk is to having writes refused, in percent. It is 0 if a write with this timeout gains nothing by
    /// waiting, because the disk is full or has made no progress for that long.
    pub fn disk_backlog_percent(&self, timeout_ms: u32) -> u64 {
        self.turn.disk_backlog_percent(timeout_ms)
    }

    /// The size of the largest object that its replica has written or loaded since the last call, in bytes.
    pub fn take_largest_object_bytes(&self) -> usize {
        self.turn.store.take_largest_object_bytes()
    }

    /// Whether most nodes of its data centre do not answer, and some of them may only be busy. Requests fail at once
    /// meanwhile, so a client that has many of them does better to wait. This lasts one request timeout at most.
    pub fn is_majority_briefly_silent(&self) -> bool {
        self.turn.peers.is_majority_briefly_silent()
    }

    /// Policies.
    pub fn namespaces(&self) -> &Namespaces {
        self.turn.placement.namespaces()
    }

    /// Policies as the configuration has them, whatever has changed while the cluster served.
    pub fn configured_namespaces(&self) -> &Namespaces {
        self.turn.placement.configured()
    }

    /// Limits.
    pub fn options(&self) -> &Options {
        &self.turn.options
    }

    /// Peers as seen from here.
    pub fn peers(&self) -> Vec<PeerView> {
        let view = |(node, peer): (NodeId, &Peer)| {
            let (tasks, hints) = self.replica.owed_to(node);
            let (state, since_mono_ms) = (peer.state(), peer.since_mono_ms);
            PeerView { info: peer.info.clone(), state, since_mono_ms, tasks, hints }
        };
        self.turn.peers.iter().map(view).collect()
    }

    /// Write retries: the first `limit`, oldest first.
    pub fn write_retries(&self, limit: usize) -> Vec<WriteRetryView> {
        self.replica.write_retries(limit)
    }

    /// How background work yields to clients.
    pub fn rate_limiter(&self) -> RateLimiterView {
        self.turn.rate_limiter.view()
    }

    /// How stale reads were.
    pub fn staleness(&self) -> StalenessView {
        self.coordinator.staleness()
    }

    /// How far deletions, expired values and old pairs of clocks may be forgotten.
    pub fn stability_view(&self) -> StabilityView {
        self.stability.view(&self.turn)
    }

    /// Exchanges that run, and repairs on demand, running or not long ended.
    pub fn repairs(&self) -> (Vec<ExchangeView>, Vec<RepairView>) {
        self.anti_entropy.repairs()
    }

    /// The limit of repairs on demand, if as many run: another one is not begun.
    pub fn repairs_exhausted(&self) -> Option<usize> {
        self.anti_entropy.repairs_exhausted()
    }

    /// The roots of all trees that this node owns, less those that are empty: the sums of what expires after
    /// `horizon_ms` (Unix milliseconds) or never. For checkers: owners that hold the same have the same.
    pub fn tree_roots(&self, horizon_ms: u64) -> BTreeMap<Place, u64> {
        tree_roots(horizon_ms, &self.turn)
    }

    /// The change of the ring that is under way, if one is.
    pub fn ring_change(&self) -> Option<RingChangeView> {
        self.ring_change.view(&self.turn)
    }

    /// Whether this node has a vote on changes of the ring. One that has lost its disk gets it back soon, from a majority of the
    /// others: until then no second disk should go.
    pub fn has_vote(&self) -> bool {
        self.ring_change.has_vote(&self.turn)
    }

    /// The feature level, and whether it can be raised.
    pub fn level_view(&self) -> LevelView {
        level_view(&self.turn)
    }

    /// Changes of the ring that were asked of this node and have not begun.
    pub fn changes_asked(&self) -> &[Change] {
        self.ring_change.asked()
    }

    /// Whether this node has just started and waits for what the others remember of it: for a second at the most.
    pub fn is_rejoining(&self) -> bool {
        self.turn.copies.is_rejoining()
    }

    /// Whether all peers have heard that this node stops, after [`crate::Input::Stop`].
    pub fn is_drained(&self) -> bool {
        self.turn.drain.is_complete()
    }

    /// The time by which [`crate::keyspace::reclaim`] is to judge what is on this node's disk, in Unix milliseconds: that of most
    /// clocks, and 0 while it is not known.
    pub fn passed_ms(&self) -> u64 {
        self.turn.passed_ms()
    }

    /// Counters and levels.
    pub fn stats(&self) -> NodeStats {
        let store = &self.turn.store;
        let refill = self.turn.copies.refill.as_ref().map(Refill::view);
        let mut stats = NodeStats {
            cache_bytes: store.bytes(),
            cache_objects: store.objects(),
            shed_per_mille: u64::from(self.coordinator.shed_per_mille()),
            unsynced_bytes: store.unsynced_bytes(),
            operations: self.operations() as u64,
            settled_lag_ms: self.stability_view().lag_ms,
            tree_cells: store.trees().cells() as u64,
            tree_bytes: store.trees().bytes() as u64,
            unfilled_partitions: refill.map_or(0, |view| view.partitions - view.filled),
            ..self.turn.stats
        };
        self.replica.count_owed(&mut stats, self.turn.now.wall_ms);
        stats
    }

    /// Requests in progress, and what else waits for an answer.
    pub(super) fn operations(&self) -> usize {
        self.coordinator.load() + self.replica.load() + self.anti_entropy.load()
    }
}
