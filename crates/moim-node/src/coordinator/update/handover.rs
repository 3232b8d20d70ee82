//! A node that has started takes its keys back: those for which it comes first, and whose updates the next owners have
//! serialised meanwhile.
//!
//! As soon as it knows that its disk is not an old one it says so to its peers (*handover*). A peer answers (*handed
//! over*) when the updates of these keys that it had taken are done; new ones it has passed on since
//! ([`super::forward`]). Until all have answered, the node takes updates of its keys and begins none. So two nodes
//! never serialise one key because one of them starts, as long as they reach each other. Left out: peers that cannot be
//! reached, and what takes longer than half a request's time. That may overlap with what this node does. Nodes that are only
//! about to join are not asked: they have nothing to hand over.

use std::collections::{BTreeMap, BTreeSet};

use moim_core::NodeId;

use crate::coordinator::Coordinator;
use crate::message::{Message, OpId};
use crate::options::Mutation;
use crate::turn::Turn;

/// Who takes keys back from whom.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    stage: Stage,
    /// Peers that wait until this node has done what it had taken of their keys, and what to answer to.
    claims: BTreeMap<NodeId, OpId>,
    /// Peers that have refused the last that was forwarded to them, and not taken their keys back since.
    refusing: BTreeSet<NodeId>,
}

impl Handover {
    /// Whether a peer serialises no updates at present, for all that is known here.
    pub(in crate::coordinator) fn is_refused_by(&self, peer: NodeId) -> bool {
        self.refusing.contains(&peer)
    }

    /// A peer has taken what was forwarded to it, or refused.
    pub(in crate::coordinator) fn note_answer(&mut self, peer: NodeId, refused: bool) {
        if refused {
            self.refusing.insert(peer);
        } else {
            self.refusing.remove(&peer);
        }
    }
}

/// How far this node is with taking back its own.
#[derive(Debug, Default)]
enum Stage {
    /// It does not serve yet, or not know whether its disk is an old one.
    #[default]
    Starting,
    /// These have not handed theirs over yet.
    Awaits { op: OpId, peers: BTreeSet<NodeId>, until_mono_ms: u64 },
    /// It serialises updates.
    Done,
}

impl Coordinator {
    /// Takes keys back once this node serves, and begins the updates that have come meanwhile when nobody is waited for any
    /// more. Called when a turn begins.
    pub(crate) fn advance_handover(&mut self, turn: &mut Turn) {
        if matches!(self.handover.stage, Stage::Starting)
            && turn.adopted
            && !turn.copies.is_rejoining()
        {
            self.claim_keys(turn);
        }
        let Stage::Awaits { peers, until_mono_ms, .. } = &mut self.handover.stage else { return };
        peers.retain(|&peer| turn.peers.is_reachable(peer));
        if peers.is_empty() || *until_mono_ms <= turn.now.mono_ms {
            self.handover.stage = Stage::Done;
            self.updates.release();
        }
    }

    /// Other owners come first for some keys from now on. Who goes by an older ring answers when it does no more.
    pub(crate) fn claim_keys_again(&mut self, turn: &mut Turn) {
        if !matches!(self.handover.stage, Stage::Starting) {
            self.updates.hold();
            self.claim_keys(turn);
            self.advance_handover(turn);
        }
    }

    fn claim_keys(&mut self, turn: &mut Turn) {
        let op = turn.next_op();
        // Who has no record yet has taken nobody's keys, and would not answer before it has one.
        let mut peers = turn.peers.connected();
        peers.retain(|&peer| turn.peers.record_of(peer) > 0);
        if turn.options.mutation == Some(Mutation::SerialiseAtOnce) {
            peers.clear();
        }
        for &peer in &peers {
            turn.send_plain(peer, Message::Handover { op });
        }
        // Updates that wait here have the other half for themselves.
        let until_mono_ms = turn.now.mono_ms + u64::from(turn.options.request_timeout_ms / 2);
        let peers = peers.into_iter().collect();
        self.handover.stage = Stage::Awaits { op, peers, until_mono_ms };
    }

    /// A peer has done what it had taken of this node's keys.
    pub(crate) fn on_handed_over(&mut self, from: NodeId, id: OpId, turn: &mut Turn) {
        if let Stage::Awaits { op, peers, .. } = &mut self.handover.stage
            && *op == id
        {
            peers.remove(&from);
            self.advance_handover(turn);
        }
    }

    /// A peer has started and serialises updates: also those that it refused until now.
    pub(crate) fn on_handover(&mut self, from: NodeId, op: OpId) {
        self.handover.claims.insert(from, op);
        self.handover.refusing.remove(&from);
        self.ask_again(from);
    }

    /// Tells peers that take keys back when nothing of theirs is under way here. Called when a turn ends.
    pub(crate) fn hand_over_keys(&mut self, turn: &mut Turn) {
        let own = turn.own();
        debug_assert!(self.updates.gets_on(), "a change waits that nobody will go on with");
        let Self { handover, updates, .. } = self;
        let is_done = |peer: NodeId| !updates.has_any(|owners| comes_before(peer, own, owners));
        let claims = handover.claims.iter().filter(|&(&peer, _)| is_done(peer));
        let done: Vec<(NodeId, OpId)> = claims.map(|(&peer, &op)| (peer, op)).collect();
        for (peer, op) in done {
            self.handover.claims.remove(&peer);
            turn.send_plain(peer, Message::HandedOver { op });
        }
    }
}

/// Whether updates of a key with these owners are for `peer` to serialise rather than for `own`, if both can be reached.
fn comes_before(peer: NodeId, own: NodeId, owners: &[NodeId]) -> bool {
    owners.iter().take_while(|&&owner| owner != own).any(|&owner| owner == peer)
}
