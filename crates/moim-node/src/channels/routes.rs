//! Chooses the way to a peer: its own link, or a *relay* if that link has failed.

use moim_core::NodeId;
use moim_protocol::pubsub::ChannelMessage;
use moim_protocol::status::PeerState;
use moim_state::node_state::NodeState;

use super::send;

/// The way to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) to: NodeId,
    pub(super) relay: Option<NodeId>,
}

impl Route {
    pub(super) fn direct(to: NodeId) -> Self {
        Self { to, relay: None }
    }

    /// Returns `None` if the node seems to be down, paused or cut off.
    pub(super) fn find(to: NodeId, state: &NodeState) -> Option<Self> {
        let relay = if state.is_linked(to) { None } else { relay_to(to, state) };
        (relay.is_some() || is_heard(to, state)).then_some(Self { to, relay })
    }

    pub(super) fn send(self, message: ChannelMessage, state: &mut NodeState) {
        let Self { to, relay: Some(relay) } = self else { return send(self.to, message, state) };
        let detour = ChannelMessage::Detour { from: state.own(), to, message: Box::new(message) };
        send(relay, detour, state);
    }
}

/// Whether a node's messages arrive on its own link. A slow disk does not change that.
pub(super) fn is_heard(node: NodeId, state: &NodeState) -> bool {
    node == state.own() || (state.peers.is_up(node) && state.peers.state(node) != PeerState::Silent)
}

fn relay_to(node: NodeId, state: &NodeState) -> Option<NodeId> {
    if state.is_lost_with_witness(node) {
        return None;
    }
    state.record()?.member(node)?;
    // In a large cluster, only the co-owners report a lost member at once.
    let others = state.peers.iter().map(|(peer, _)| peer).take_while(|_| !state.peers.is_large());
    let mut peers = state.placement.co_owners().iter().copied().chain(others);
    peers.find(|&peer| state.is_linked(peer) && state.are_linked(peer, node))
}
