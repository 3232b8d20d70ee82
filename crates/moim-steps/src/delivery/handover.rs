//! Hands the serialisation of updates back to a node that has restarted. While it was down, the
//! next owners serialised the keys for which it is the first owner.
//!
//! Once the node knows that its data is current, it sends its peers a *handover* message. From then
//! on, each peer forwards new updates of those keys to it ([`super::forward`]). The peer replies
//! *handed over* when it has finished the updates that it had already accepted. Until all peers
//! have replied, the node queues updates but starts none. A restart therefore never makes two
//! connected nodes serialise the same key.
//!
//! The node does not wait for unreachable peers, and it waits at most half a request timeout.
//! Slots on such peers may overlap with its own. Nodes that have not joined yet are not asked,
//! because they have nothing to hand over.

use moim_core::NodeId;
use moim_core::maps::{VecMap, VecSet};
use moim_protocol::message::{Message, OpId};
use moim_protocol::mutations::Mutation;
use moim_state::node_state::NodeState;

use super::Delivery;

/// The state of handovers to this node and from it.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    stage: Stage,
    /// The peers that are waiting for this node to finish the updates of their keys, each with the
    /// id to reply with.
    claims: VecMap<NodeId, OpId>,
    /// The peers that rejected the last forwarded request and have not sent a handover since.
    refusing: VecSet<NodeId>,
}

impl Handover {
    /// Whether a peer is currently known to reject updates.
    pub(super) fn is_refused_by(&self, peer: NodeId) -> bool {
        self.refusing.contains(&peer)
    }

    /// Records whether a peer accepted or rejected a forwarded request.
    pub(super) fn note_answer(&mut self, peer: NodeId, refused: bool) {
        if refused {
            self.refusing.insert(peer);
        } else {
            self.refusing.remove(&peer);
        }
    }
}

/// This node's progress in taking back its keys.
#[derive(Debug, Default)]
enum Stage {
    /// The node is not serving yet, or does not know yet whether its data is current.
    #[default]
    Starting,
    /// These peers have not handed over yet.
    Awaits { op: OpId, peers: VecSet<NodeId>, until_mono_ms: u64 },
    /// The node serialises updates.
    Done,
}

impl Delivery {
    /// Sends the handover once this node is serving, and releases the queued updates when no peer
    /// is pending. Called at the start of each turn.
    pub(crate) fn advance_handover(&mut self, state: &mut NodeState) {
        if matches!(self.handover.stage, Stage::Starting)
            && state.adopted
            && !state.completeness.is_rejoining()
        {
            self.claim_keys(state.peers.connected(), state);
        }
        let Stage::Awaits { peers, until_mono_ms, .. } = &mut self.handover.stage else { return };
        peers.retain(|&peer| state.peers.is_reachable(peer));
        if peers.is_empty() || *until_mono_ms <= state.now.mono_ms {
            self.handover.stage = Stage::Done;
            self.queues.release(&mut self.quorums);
        }
    }

    /// Repeats the handover after a ring change, which changes the first owner of some keys. A peer
    /// with an older ring replies once it has adopted the new one.
    ///
    /// A large cluster asks only the co-owners, if `former` has those of the previous record.
    pub fn claim_keys_again(&mut self, former: Option<&[NodeId]>, state: &mut NodeState) {
        if !matches!(self.handover.stage, Stage::Starting) {
            self.queues.hold();
            let mut peers = state.peers.connected();
            if let Some(former) = former.filter(|_| state.peers.is_large()) {
                peers.retain(|it| former.contains(it) || state.placement.co_owners().contains(it));
            }
            self.claim_keys(peers, state);
            self.advance_handover(state);
        }
    }

    fn claim_keys(&mut self, mut peers: Vec<NodeId>, state: &mut NodeState) {
        let op = state.next_op();
        // A peer without a record has accepted no updates, and would not reply until it has one.
        peers.retain(|&peer| state.peers.record_of(peer) > 0);
        if state.has_bug(Mutation::SerialiseAtOnce) {
            peers.clear();
        }
        for &peer in &peers {
            state.send_plain(peer, Message::Handover { op });
        }
        // Leave the other half of the timeout for the updates that are queued here.
        let until_mono_ms = state.now.mono_ms + u64::from(state.options.request_timeout_ms / 2);
        let peers = peers.into_iter().collect();
        self.handover.stage = Stage::Awaits { op, peers, until_mono_ms };
    }

    /// Makes the clients that wait for keys on this node ask again, because some groups have another leader.
    pub fn renew_wake_ups(&mut self, state: &mut NodeState) {
        self.queues.wake_all(state);
    }

    /// Records that a peer has finished its updates of this node's keys.
    pub fn on_handed_over(&mut self, from: NodeId, id: OpId, state: &mut NodeState) {
        if let Stage::Awaits { op, peers, .. } = &mut self.handover.stage
            && *op == id
        {
            peers.remove(&from);
            self.advance_handover(state);
        }
    }

    /// Handles a peer's handover: the peer now accepts updates, including those that it rejected
    /// before.
    pub fn on_handover(&mut self, from: NodeId, op: OpId) {
        self.handover.claims.insert(from, op);
        self.handover.refusing.remove(&from);
        self.ask_again(from);
    }

    /// Replies to the handovers of peers whose keys have no more updates on this node. Called at
    /// the end of each turn.
    pub fn hand_over_keys(&mut self, state: &mut NodeState) {
        let own = state.own();
        debug_assert!(self.queues.gets_on(), "a queue is stuck");
        let Self { handover, queues, .. } = self;
        let is_done = |peer: NodeId| !queues.has_any(|owners| comes_before(peer, own, owners));
        let claims = handover.claims.iter().filter(|&(&peer, _)| is_done(peer));
        let done: Vec<(NodeId, OpId)> = claims.map(|(&peer, &op)| (peer, op)).collect();
        for (peer, op) in done {
            self.handover.claims.remove(&peer);
            state.send_plain(peer, Message::HandedOver { op });
        }
    }
}

/// Whether `peer` precedes `own` among these owners, and therefore serialises the key if both are
/// reachable.
fn comes_before(peer: NodeId, own: NodeId, owners: &[NodeId]) -> bool {
    owners.iter().take_while(|&&owner| owner != own).any(|&owner| owner == peer)
}
