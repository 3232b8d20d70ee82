//! Read-only views of a node's state, for the server's status pages, metrics and flow control.

use std::collections::BTreeMap;

use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::DiskRoom;
use moim_protocol::membership::Change;
use moim_protocol::namespace::Namespaces;
use moim_protocol::options::Options;
use moim_protocol::status::background::RateLimiterView;
use moim_protocol::status::{
    CopyCounts, ExchangeView, LevelView, NodeStats, Outage, PeerView, RepairView, ReplicationLag,
    RingChangeView, StabilityView, StalenessView, WriteRetryView,
};
use moim_replication::anti_entropy::tree_roots;
use moim_state::completeness::Refill;
use moim_state::peers::Peer;

use super::{Node, availability, redundancy};
use crate::ring_change::level_view;

impl Node {
    /// The owners of a key, in the order in which they lead its steps.
    pub fn leaders_of(&self, namespace: NamespaceId, key: &[u8]) -> Vec<NodeId> {
        let placement = &self.state.placement;
        placement
            .locate(namespace, key)
            .map_or_else(Vec::new, |it| placement.step_owners(&it).to_vec())
    }

    /// How much room the disk has, as last reported by the server.
    pub fn disk_room(&self) -> DiskRoom {
        self.state.disk_room
    }

    /// How close its disk is to having writes refused, in percent. It is 0 if a write with this timeout gains nothing by
    /// waiting, because the disk is full or has made no progress for that long.
    pub fn disk_backlog_percent(&self, timeout_ms: u32) -> u64 {
        self.state.disk_backlog_percent(timeout_ms)
    }

    /// The size of the largest object that its replica has written or loaded since the last call, in bytes.
    pub fn take_largest_object_bytes(&self) -> usize {
        self.state.store.take_largest_object_bytes()
    }

    /// Whether most nodes of its data centre do not answer, and some of them may only be busy. Requests fail at once
    /// meanwhile, so a client that has many of them does better to wait. This lasts one request timeout at most.
    pub fn is_majority_briefly_silent(&self) -> bool {
        self.state.peers.is_majority_briefly_silent()
    }

    /// The number of partitions that this node does not serve until a forced recovery, because so many of their owners
    /// have lost data that an acknowledged write may be gone.
    pub fn blocked_partitions(&self) -> u64 {
        self.state.blocked_partitions().len() as u64
    }

    /// The current namespace policies.
    pub fn namespaces(&self) -> &Namespaces {
        self.state.placement.namespaces()
    }

    /// The namespace policies from the configuration, without the changes made at run time.
    pub fn configured_namespaces(&self) -> &Namespaces {
        self.state.placement.configured()
    }

    /// The node's settings.
    pub fn options(&self) -> &Options {
        &self.state.options
    }

    /// This node's view of each peer.
    pub fn peers(&self) -> Vec<PeerView> {
        let view = |(node, peer): (NodeId, &Peer)| {
            let (tasks, hints) = self.replica.owed_to(node);
            let (state, since_mono_ms) = (peer.state(), peer.since_mono_ms);
            PeerView { info: peer.info.clone(), state, since_mono_ms, tasks, hints }
        };
        self.state.peers.iter().map(view).collect()
    }

    /// Whether a node is up, as seen from here. A peer may be silent for one request timeout and
    /// still count.
    pub fn is_up(&self, node: NodeId) -> bool {
        if node == self.state.own() {
            self.state.halted.is_none()
        } else {
            self.state.peers.is_up(node)
        }
    }

    /// The version of the peer protocol that a connected peer speaks.
    pub fn peer_protocol(&self, node: NodeId) -> Option<u16> {
        self.state.peers.get(node)?.connected_protocol()
    }

    /// Counts the live copies of all partitions, for each group of namespaces with the same owners.
    /// The first group includes namespace 0. There are no groups before the node is in a cluster.
    pub fn copy_counts(&self) -> Vec<CopyCounts> {
        self.copy_counts_without(&[])
    }

    /// Returns what [`Self::copy_counts`] would be if these nodes were down as well.
    pub fn copy_counts_without(&self, nodes: &[NodeId]) -> Vec<CopyCounts> {
        let is_live = redundancy::liveness(&self.state);
        redundancy::count(&self.state.placement, |owner, partition| {
            !nodes.contains(&owner) && is_live(owner, partition)
        })
    }

    /// The reason why this node cannot serve even though [`Self::readiness`] has no objection, if
    /// there is one.
    pub fn outage(&self) -> Option<Outage> {
        availability::outage(&self.state)
    }

    /// How far this node's timestamps are ahead of its clock, in milliseconds. They stay ahead
    /// after a clock that was too fast has been corrected, because timestamps never go back.
    pub fn timestamps_ahead_ms(&self) -> u64 {
        self.state.clock.last().millis().saturating_sub(self.state.now.wall_ms)
    }

    /// The oldest `limit` write retries, oldest first.
    pub fn write_retries(&self, limit: usize) -> Vec<WriteRetryView> {
        self.replica.write_retries(limit, &self.state)
    }

    /// The state of the rate limiter for background work.
    pub fn rate_limiter(&self) -> RateLimiterView {
        self.state.rate_limiter.view()
    }

    /// The results of the staleness checks.
    pub fn staleness(&self) -> StalenessView {
        self.coordinator.quorums().staleness()
    }

    /// Up to what time deletions, expired values and old vector clock pairs may be forgotten.
    pub fn stability_view(&self) -> StabilityView {
        self.stability.view(&self.state)
    }

    /// How far this node is behind each other data centre.
    pub fn replication_lags(&self) -> Vec<ReplicationLag> {
        self.lag.views(&self.state)
    }

    /// The running exchanges, and the repairs on demand that are running or finished recently.
    pub fn repairs(&self) -> (Vec<ExchangeView>, Vec<RepairView>) {
        self.anti_entropy.repairs()
    }

    /// The limit on concurrent repairs on demand, if it has been reached. No further repair starts
    /// then.
    pub fn repairs_exhausted(&self) -> Option<usize> {
        self.anti_entropy.repairs_exhausted()
    }

    /// The roots of this node's Merkle trees, except empty ones. They sum the values that expire
    /// after `horizon_ms` (Unix milliseconds) or never. Checkers use them, because owners with the
    /// same data have the same roots.
    pub fn tree_roots(&self, horizon_ms: u64) -> BTreeMap<Place, u64> {
        tree_roots(horizon_ms, &self.state)
    }

    /// The ring change in progress, if any.
    pub fn ring_change(&self) -> Option<RingChangeView> {
        self.ring_change.view(&self.state)
    }

    /// Whether this node may vote on ring changes. A node that has lost its disk soon recovers its
    /// vote from a majority of the others. Until then, no second disk should be replaced.
    pub fn has_vote(&self) -> bool {
        self.ring_change.has_vote(&self.state)
    }

    /// Whether this node counts in the majority of a fenced step. After a lost disk, that needs an
    /// answer from every co-owner.
    pub fn has_step_vote(&self) -> bool {
        !self.fence.has_lost_votes()
    }

    /// The feature level, and whether it can be raised.
    pub fn level_view(&self) -> LevelView {
        level_view(&self.state)
    }

    /// The ring changes that were requested on this node and have not begun.
    pub fn changes_asked(&self) -> &[Change] {
        self.ring_change.asked()
    }

    /// Whether this node has just started and is waiting for its peers to confirm that its data is
    /// current. This lasts at most a second.
    pub fn is_rejoining(&self) -> bool {
        self.state.completeness.is_rejoining()
    }

    /// Whether all peers have acknowledged that this node is stopping, after
    /// [`moim_protocol::Input::Stop`].
    pub fn is_drained(&self) -> bool {
        self.state.drain.is_complete()
    }

    /// The state of the consistent groups that this node owns.
    pub fn groups(&self) -> moim_protocol::consistent::GroupsView {
        self.consensus.view(&self.state)
    }

    /// The groups in which this node has found a different history during the last minute. Only the reports with numbers
    /// above `after` are returned.
    pub fn divergences(&self, after: u64) -> Vec<moim_protocol::consistent::Divergence> {
        self.consensus.divergences(after)
    }

    /// The time that [`moim_protocol::keyspace::reclaim`] should use to expire data on this node's disk, in
    /// Unix milliseconds. Most clocks have reached it. It is 0 while that is unknown.
    pub fn passed_ms(&self) -> u64 {
        self.state.reclaim_time_ms()
    }

    /// The node's counters and gauges.
    pub fn stats(&self) -> NodeStats {
        let store = &self.state.store;
        let refill = self.state.completeness.refill.as_ref().map(Refill::view);
        let mut stats = NodeStats {
            cache_bytes: store.bytes(),
            cache_objects: store.objects(),
            busy_per_mille: self.state.heat.usage.busy_per_mille.into(),
            lease_promises: self.leases.promises() as u64,
            open_votes: self.fence.open_votes() as u64,
            locked_slots: self.state.store.locks.count() as u64,
            oldest_lock_seconds: self.coordinator.wide().oldest_lock_ms(&self.state) / 1_000,
            shed_per_mille: u64::from(self.coordinator.quorums().shed_per_mille()),
            unsynced_bytes: store.unsynced_bytes(),
            operations: self.operations() as u64,
            settled_lag_ms: self.stability.lag_ms(&self.state),
            clock_correction_ms: self.correction().offset_ms.unsigned_abs(),
            tree_cells: store.trees().cells() as u64,
            tree_bytes: store.trees().bytes() as u64,
            unfilled_partitions: refill.map_or(0, |view| view.partitions - view.filled),
            ..self.state.stats
        };
        self.replica.count_owed(&mut stats, self.state.now.wall_ms);
        stats
    }

    /// The number of requests and other operations that are waiting for a reply.
    pub(super) fn operations(&self) -> usize {
        let held = self.held.as_ref().map_or(0, |held| held.requests());
        self.coordinator.load()
            + self.replica.load()
            + self.anti_entropy.load()
            + held
            + self.cuts.requests()
            + self.moments.requests()
    }
}
