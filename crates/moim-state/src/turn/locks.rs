//! The queries and messages of wide steps that several parts use.

use moim_core::NodeId;
use moim_core::object::{Collection, Location};
use moim_protocol::message::fence::FenceMessage;
use moim_protocol::message::wide::WideMessage;
use moim_protocol::target::Target;

use super::Turn;

impl Turn {
    pub fn send_wide(&mut self, to: NodeId, message: WideMessage) {
        self.send_fence(to, FenceMessage::Wide(message));
    }

    /// Whether this node's replica knows a lock on the key.
    #[inline]
    pub fn is_locked(&self, target: &Target) -> bool {
        self.store.locks.is_locked(target.namespace, target.key())
    }

    /// Whether neither this node nor any peer that it reaches can reach `node`.
    pub fn is_cut_off(&self, node: NodeId) -> bool {
        self.next_hop(node).is_none()
    }

    /// Returns `node` if this node reaches it, and otherwise a peer that does.
    pub fn next_hop(&self, node: NodeId) -> Option<NodeId> {
        let reaches =
            |&peer: &NodeId| self.is_linked(peer) && (peer == node || self.are_linked(peer, node));
        std::iter::once(node).chain(self.peers.iter().map(|(peer, _)| peer)).find(reaches)
    }

    /// Returns a stub that names a source which this node reaches. The leader of a consistent group may have answered
    /// through a relay, and the other owners store the same rows. The choice varies with `attempt`.
    pub fn with_reachable_source(
        &self,
        target: &Target,
        stub: Collection,
        attempt: u64,
    ) -> Collection {
        let is_lost = |it: &Location| {
            !self.is_linked(it.node) && self.placement.is_consistent(target.namespace)
        };
        let Some(location) = stub.location().filter(is_lost) else { return stub };
        let owners = self
            .placement
            .owners_of(target)
            .into_iter()
            .filter(|&it| it != self.own() && self.is_linked(it));
        let source =
            owners.min_by_key(|it| moim_core::fingerprint(&(it.0 ^ attempt).to_be_bytes()));
        stub.to_stub(Location { node: source.unwrap_or(location.node), ..location })
    }
}
