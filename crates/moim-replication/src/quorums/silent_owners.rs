//! Finds out whether a read may have returned a superseded write, when an owner has not answered.
//!
//! Suppose that A has stored a write, B holds a later version, and C is silent. If C has the write too, a read may have
//! returned it, and it must keep its timestamp. If C has had the later version all along, the write must get a new one.
//! So the coordinator needs an answer from C, or proof that C has taken no part:
//!
//! - If C is draining, it gets no new requests, but still answers this one.
//! - If a peer reaches C, the write goes there through that peer (`node_state/detours`).
//! - If no node has heard from C since the write got its timestamp, C has returned it to no reader. The same holds if a step
//!   has missed the write.
//! - Otherwise the write waits for C. At its deadline it fails with an unknown outcome, and keeps its timestamp. The write
//!   also fails if C has restarted, and no longer knows whether it has had the write.

use moim_core::NodeId;
use moim_protocol::api::{Intent, ReplicaError};
use moim_protocol::membership::FeatureLevel;
use moim_protocol::message::OpId;
use moim_protocol::rule::Safeguard;
use moim_protocol::status::PeerState;
use moim_state::node_state::NodeState;

use super::Origin;
use super::votes::Vote;
use super::write::{REPEAT_BYTES_PER_MS, WriteOp};

/// The coordinator's knowledge of the reads that may have returned a write with its current timestamp.
#[derive(Debug)]
pub(super) struct Exposure {
    /// When the write got that timestamp.
    stamped_mono_ms: u64,
    /// Whether a step has missed the write, which proves that no read has returned it.
    pub(super) is_missed: bool,
    /// An owner whose connection has closed before it answered.
    pub(super) disconnected: Option<NodeId>,
    /// The owners that have stored the write in earlier rounds. One that has restarted no longer knows that.
    pub(super) holders: Vec<NodeId>,
}

impl Exposure {
    pub(super) fn since(stamped_mono_ms: u64) -> Self {
        Self { stamped_mono_ms, is_missed: false, disconnected: None, holders: Vec::new() }
    }
}

impl WriteOp {
    /// Whether the write must not be restamped yet, because a silent owner may have returned it to a reader.
    pub(super) fn depends_on_silent_owner(&self, state: &NodeState) -> bool {
        let has_forgotten = |owner| {
            matches!(self.votes.of_owner(owner), Some(Vote::Failed(ReplicaError::NotReady)))
        };
        self.may_be_exposed(state)
            && !self.votes.standing().outranked
            && (self.votes.silent().any(|owner| self.may_have_served(owner, state))
                || self.exposure.disconnected.is_some_and(has_forgotten))
    }

    /// Whether an owner may have had the write before its connection closed.
    pub(super) fn may_be_forgotten_by(&self, owner: NodeId, state: &NodeState) -> bool {
        self.exposure.disconnected == Some(owner) && self.may_be_exposed(state)
    }

    /// Remembers the owners that have stored the write, before a round with the same timestamp discards their votes.
    pub(super) fn keep_holders(&mut self, state: &NodeState) {
        if self.is_independent() && state.keeps(Safeguard::EarlierHolders) {
            let has_stored = |&owner: &NodeId| self.votes.of_owner(owner) == Some(&Vote::Stored);
            self.exposure.holders.extend(self.admitted.owners.iter().copied().filter(has_stored));
        }
    }

    fn may_be_exposed(&self, state: &NodeState) -> bool {
        self.intent == Intent::Write
            && !matches!(self.origin, Some(Origin::Step(_)))
            && !self.exposure.is_missed
            && state.keeps(Safeguard::SilentOwners)
    }

    fn may_have_served(&self, owner: NodeId, state: &NodeState) -> bool {
        if is_draining(owner, state) && self.votes.of_owner(owner) == Some(&Vote::Waiting) {
            return true;
        }
        let has_lost = |node| state.has_lost_since(node, owner, self.exposure.stamped_mono_ms);
        !(has_lost(state.own())
            && self.observers(state).all(has_lost)
            && self.observers(state).any(|peer| state.is_witness(peer)))
    }

    /// The peers that soon report the loss of an owner. In a large cluster, only the other owners do.
    fn observers(&self, state: &NodeState) -> impl Iterator<Item = NodeId> {
        let (admitted, peers) = (&self.admitted, &state.peers);
        peers.iter().map(|(peer, _)| peer).filter(move |&peer| {
            state.is_linked(peer)
                // A joining node without a record reports nothing.
                && peers.record_of(peer) > 0
                && (!peers.is_large() || admitted.owners.contains(&peer))
                && (!admitted.placing.is_narrow || state.is_near(peer))
        })
    }

    /// Sends the write to each awaited owner that is draining or behind a failed link, unless it may still be on its way.
    pub(super) fn ask_silent_owners(&mut self, id: OpId, state: &mut NodeState) {
        let now_ms = state.now.mono_ms;
        if now_ms < self.repeats.next_detour_mono_ms || !state.keeps(Safeguard::Detours) {
            return;
        }
        for owner in self.votes.awaited().collect::<Vec<_>>() {
            let reaches = |&peer: &NodeId| state.is_witness(peer) && state.are_linked(peer, owner);
            let via = self.observers(state).find(reaches);
            if is_draining(owner, state) {
                self.send_again(id, owner, state);
            } else if let Some(via) = via
                && !state.is_linked(owner)
                && state.feature_level() >= FeatureLevel::SEVEN
            {
                state.send(via, self.reveals(state), state.detour(owner, self.message(id, state)));
            } else {
                continue;
            }
            self.repeats.next_detour_mono_ms = now_ms
                + u64::from(state.options.silence_ms)
                + (self.stored.encoded.len() / REPEAT_BYTES_PER_MS) as u64;
        }
    }
}

/// Whether a node has announced its stop, and still answers.
fn is_draining(node: NodeId, state: &NodeState) -> bool {
    state.peers.is_leaving(node) && state.peers.state(node) == PeerState::Up
}
