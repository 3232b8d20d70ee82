//! The node's state, for the commands about the server and the cluster.

use std::ops::Deref;
use std::rc::Rc;

use moim_core::NodeId;
use moim_protocol::Input;
use moim_protocol::api::DiskRoom;
use moim_protocol::membership::MemberInfo;
use moim_protocol::pubsub::Subscriptions;
use moim_protocol::status::{MemberState, NodeStats, PeerState, PeerView};
use moim_router::{Host, LocalNode};
use moim_runtime::handle::{ChannelListener, NodeHandle};
use moim_runtime::latency::Reads;
use moim_script::ScriptRunner;

/// The disk counts as busy when its queue is this full, in percent.
pub(crate) const DISK_BUSY_PERCENT: u64 = 2;

/// All writes wait while the disk's queue is this full, in percent. The node refuses them at 100.
pub(crate) const DISK_FULL_PERCENT: u64 = 85;

/// The router's host, together with the node's view of its peers. Tests replace that view.
pub(crate) trait ServerHost: Host {
    fn handle(&self) -> &NodeHandle;

    fn peers(&self) -> Vec<PeerView> {
        self.handle().view(moim_protocol::NodeApi::peers)
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.handle().view(|own| own.is_up(node))
    }

    fn present(&self) -> Vec<NodeId> {
        self.handle().view(moim_protocol::NodeApi::present)
    }

    fn agreed(&self, node: NodeId) -> MemberState {
        self.handle().view(|own| own.member_state(node))
    }
}

impl ServerHost for NodeHandle {
    fn handle(&self) -> &NodeHandle {
        self
    }
}

/// The node of this thread. It also has the methods of [`LocalNode`].
pub(crate) struct ServerNode {
    host: Rc<dyn ServerHost>,
    node: LocalNode,
}

impl std::fmt::Debug for ServerNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ServerNode")
    }
}

impl Deref for ServerNode {
    type Target = LocalNode;

    fn deref(&self) -> &LocalNode {
        &self.node
    }
}

impl ServerNode {
    pub(crate) fn new(host: Rc<dyn ServerHost>) -> Self {
        Self { node: LocalNode::new(Rc::<dyn ServerHost>::clone(&host)), host }
    }

    /// The node, for changes of the cluster record.
    pub(crate) fn handle(&self) -> &NodeHandle {
        self.host.handle()
    }

    /// Peers as seen from here.
    pub(crate) fn peers(&self) -> Vec<PeerView> {
        self.host.peers()
    }

    /// Whether a node is up, as seen from here. A peer may be silent for one request timeout and still count.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.host.is_up(node)
    }

    /// Returns the nodes that are neither stopping nor agreed to be down. A node in the minority
    /// includes those that are down.
    pub(crate) fn present(&self) -> Vec<NodeId> {
        self.host.present()
    }

    /// Returns a node's state as the members agree on it.
    pub(crate) fn agreed(&self, node: NodeId) -> MemberState {
        self.host.agreed(node)
    }

    /// Hands a request of client-side caching to the next turn. The answer goes to the listener of pub/sub.
    pub(crate) fn submit_to_tracking(&self, request: moim_protocol::tracking::TrackingRequest) {
        self.handle().input(Input::Tracking(Box::new(request)));
    }

    /// The receiver of the events of pub/sub.
    pub(crate) fn channel_listener(&self) -> &ChannelListener {
        &self.handle().shared().channel_listener
    }

    /// Looks at the subscriptions of this node's clients.
    pub(crate) fn subscriptions<T>(&self, look: impl FnOnce(&Subscriptions) -> T) -> T {
        self.handle().view(|node| look(node.subscriptions()))
    }

    /// Changes the subscriptions of this node's clients.
    pub(crate) fn subscriptions_mut<T>(&self, change: impl FnOnce(&mut Subscriptions) -> T) -> T {
        change(self.handle().shared().node.borrow_mut().subscriptions_mut())
    }

    /// Records that a client connection had input.
    pub(crate) fn hear(&self) {
        self.handle().shared().inbox.hear();
    }

    /// The size of the largest object that the node has written or loaded since the last call, in bytes.
    pub(crate) fn take_largest_object_bytes(&self) -> usize {
        self.handle().view(moim_protocol::NodeApi::take_largest_object_bytes)
    }

    /// Whether requests would fail now for lack of peers that may only be busy.
    pub(crate) fn is_majority_briefly_silent(&self) -> bool {
        self.handle().view(moim_protocol::NodeApi::is_majority_briefly_silent)
    }

    /// Whether this node or a peer would leave its clients waiting now.
    pub(crate) fn is_stuck(&self, node: NodeId) -> bool {
        self.handle().view(|own| own.is_stuck(node))
    }

    /// Uses the engine for scripts of this thread.
    pub(crate) fn scripts<T>(&self, work: impl FnOnce(&ScriptRunner) -> T) -> T {
        work(self.handle().scripts())
    }

    /// Returns this node's identity.
    pub(crate) fn own(&self) -> MemberInfo {
        self.handle().view(|node| node.info().clone())
    }

    pub(crate) fn own_id(&self) -> NodeId {
        self.handle().view(|node| node.info().member.node)
    }

    /// The connected peers, once this node is in their cluster.
    pub(crate) fn callable_peers(&self) -> Vec<NodeId> {
        if self.borrow_record().is_none() {
            return Vec::new();
        }
        let connected =
            self.handle().peers().into_iter().filter(|peer| peer.state != PeerState::Unreachable);
        connected.map(|peer| peer.info.member.node).collect()
    }

    /// When the last successful backup began, in Unix seconds, or 0 if there was none.
    pub(crate) fn last_backup_s(&self) -> u64 {
        self.record(|record| record.map_or(0, |record| record.backups.last_ms / 1_000))
    }

    /// Returns the node's counters and gauges.
    pub(crate) fn stats(&self) -> NodeStats {
        self.handle().view(moim_protocol::NodeApi::stats)
    }

    /// Calls `look` with the read latencies.
    pub(crate) fn reads<T>(&self, look: impl FnOnce(&Reads) -> T) -> T {
        look(&self.handle().shared().stats.reads)
    }

    /// How much room the disk has.
    pub(crate) fn disk_room(&self) -> DiskRoom {
        self.handle().view(moim_protocol::NodeApi::disk_room)
    }

    /// The reason why the node cannot serve although it has started and has its data.
    pub(crate) fn outage(&self) -> Option<moim_protocol::status::Outage> {
        self.handle().view(moim_protocol::NodeApi::outage)
    }

    /// The live copies of a namespace's partitions, once there is a ring.
    pub(crate) fn copy_counts(&self, name: &str) -> Option<moim_protocol::status::CopyCounts> {
        let groups = self.handle().view(moim_protocol::NodeApi::copy_counts);
        groups.into_iter().find(|counts| counts.namespaces.iter().any(|known| known == name))
    }

    /// The version of the ring, 0 before there is one.
    pub(crate) fn ring_version(&self) -> u64 {
        self.record(|record| record.map_or(0, |record| record.ring.version()))
    }

    /// Whether all connected members have adopted this node's cluster record.
    pub(crate) fn is_record_everywhere(&self) -> bool {
        self.handle().view(moim_protocol::NodeApi::is_record_everywhere)
    }

    /// Returns this node and the peers that are up.
    pub(crate) fn reachable(&self) -> Vec<NodeId> {
        let heard = |peer: &PeerView| peer.state == PeerState::Up;
        let peers = self.peers();
        let peers = peers.iter().filter(|peer| heard(peer)).map(|peer| peer.info.member.node);
        std::iter::once(self.own().member.node).chain(peers).collect()
    }
}
