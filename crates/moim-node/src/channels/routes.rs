//! Chooses the way to a peer: its own link, or a *relay* if that link has failed.

use moim_core::NodeId;
use moim_protocol::pubsub::ChannelMessage;
use moim_protocol::status::PeerState;
use moim_state::node_state::Turn;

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
    pub(super) fn find(to: NodeId, turn: &Turn) -> Option<Self> {
        let relay = if turn.is_linked(to) { None } else { relay_to(to, turn) };
        (relay.is_some() || is_heard(to, turn)).then_some(Self { to, relay })
    }

    pub(super) fn send(self, message: ChannelMessage, turn: &mut Turn) {
        let Self { to, relay: Some(relay) } = self else { return send(self.to, message, turn) };
        let detour = ChannelMessage::Detour { from: turn.own(), to, message: Box::new(message) };
        send(relay, detour, turn);
    }
}

/// Whether a node's messages arrive on its own link. A slow disk does not change that.
pub(super) fn is_heard(node: NodeId, turn: &Turn) -> bool {
    node == turn.own() || (turn.peers.is_up(node) && turn.peers.state(node) != PeerState::Silent)
}

fn relay_to(node: NodeId, turn: &Turn) -> Option<NodeId> {
    if turn.is_lost_with_witness(node) {
        return None;
    }
    turn.record()?.member(node)?;
    // In a large cluster, only the co-owners report a lost member at once.
    let others = turn.peers.iter().map(|(peer, _)| peer).take_while(|_| !turn.peers.is_large());
    let mut peers = turn.placement.co_owners().iter().copied().chain(others);
    peers.find(|&peer| turn.is_linked(peer) && turn.are_linked(peer, node))
}
