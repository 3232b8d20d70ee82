//! Passes competing requests to one coordinator, so that they share its steps instead of waiting
//! for each other.
//!
//! The client's node is the coordinator by default. If it loses a key to a node of a lower rank, it
//! remembers that key for a while, and *delegates* the requests that name it. That is only a hint:
//! locks keep any two coordinators apart.
//!
//! A delegated request stores its outcome in a *receipt*, which its step locks and writes like any
//! other key. If the coordinator is lost, the client's node runs the request itself, and finds the
//! receipt if it has run already.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::NodeId;
use moim_protocol::message::OpId;
use moim_protocol::message::fence::ClockReading;
use moim_protocol::message::wide::WideMessage;
use moim_protocol::route::Voting;
use moim_protocol::rule::WideRule;
use moim_state::node_state::NodeState;

use super::work::{Sender, Work};

/// How long a node remembers the coordinator of a key, in milliseconds.
const HINT_MS: u64 = 30_000;

/// The most keys whose coordinators a node remembers.
const HINTS_MAX: usize = 4_096;

/// The interval at which a coordinator is asked whether it still has a request, in milliseconds.
pub(super) const POLL_MS: u64 = 200;

/// The requests that this node has delegated or accepted.
#[derive(Debug, Default)]
pub(super) struct Delegations {
    /// The coordinator of each contended key by its hash, with the time at which the hint ends.
    pub(super) hints: BTreeMap<u64, (NodeId, u64)>,
    pub(super) sent: BTreeMap<OpId, Sent>,
    /// The requests of other nodes, each with the latest deadline that its node has sent.
    pub(super) accepted: BTreeMap<(NodeId, OpId), u64>,
}

#[derive(Debug)]
pub(super) struct Sent {
    pub(super) work: Work,
    pub(super) coordinator: NodeId,
    pub(super) poll_mono_ms: u64,
}

/// Orders the coordinators of a namespace. Each namespace has its own order, which spreads the
/// load.
fn rank(node: NodeId, work: &Work) -> u64 {
    moim_core::fingerprint(&(node.0 ^ u64::from(work.request.namespace.0)).to_be_bytes())
}

/// The deadline of a request on the clock of its coordinator.
pub(super) fn deadline_at(coordinator: NodeId, work: &Work, state: &NodeState) -> ClockReading {
    let (heard, clock_ms) = state.clock_of(coordinator);
    ClockReading {
        mono_ms: (clock_ms + work.deadline_mono_ms).saturating_sub(state.now.mono_ms),
        ..heard
    }
}

impl Delegations {
    pub(super) fn is_idle(&self) -> bool {
        self.sent.is_empty()
    }

    /// Records that another coordinator uses a key that this request needs.
    pub(super) fn note_rival(
        &mut self,
        work: &Work,
        key: &Bytes,
        rival: NodeId,
        state: &NodeState,
    ) {
        let best = self.coordinator_of(work, state).unwrap_or_else(|| state.own());
        if rank(rival, work) >= rank(best, work) || !state.keeps(WideRule::Delegate) {
            return;
        }
        if self.hints.len() >= HINTS_MAX {
            self.hints.clear();
        }
        // Later requests are recognised only by the keys that they name.
        let key = if work.keys.contains(key) { key } else { &work.keys[0] };
        self.hints.insert(work.key_hash(key), (rival, state.now.mono_ms + HINT_MS));
    }

    /// Gives the keys of a long pipeline's conflict to the nearby node of the lowest rank. A refusal seldom names the rival,
    /// but the rival chooses the same node.
    pub(super) fn note_competition<'key>(
        &mut self,
        work: &Work,
        keys: impl ExactSizeIterator<Item = &'key Bytes>,
        state: &NodeState,
    ) {
        let best = self.coordinator_of(work, state).unwrap_or_else(|| state.own());
        let members = state.placement.other_members().into_iter();
        let near = members.filter(|&it| state.is_linked(it) && state.is_near(it));
        let Some(coordinator) = near.min_by_key(|&it| rank(it, work)) else { return };
        if rank(coordinator, work) >= rank(best, work) || !state.keeps(WideRule::Delegate) {
            return;
        }
        if self.hints.len() + keys.len() > HINTS_MAX {
            self.hints.clear();
        }
        let hint = (coordinator, state.now.mono_ms + HINT_MS);
        self.hints.extend(keys.take(HINTS_MAX).map(|key| (work.key_hash(key), hint)));
    }

    pub(super) fn coordinator_of(&self, work: &Work, state: &NodeState) -> Option<NodeId> {
        let keys = work.keys.iter().take_while(|_| !self.hints.is_empty());
        let hints = keys.filter_map(|key| self.hints.get(&work.key_hash(key)));
        let usable = hints.filter(|&&(node, until_ms)| {
            state.now.mono_ms < until_ms
                && state.is_linked(node)
                && (work.facts.voting() != Voting::Regional || state.is_near(node))
        });
        usable.map(|&(node, _)| node).min_by_key(|&node| rank(node, work))
    }

    pub(super) fn on_poll(
        &mut self,
        from: NodeId,
        op: OpId,
        deadline: ClockReading,
        state: &mut NodeState,
    ) {
        match self.accepted.get_mut(&(from, op)) {
            Some(until_ms) if deadline.run == state.run => *until_ms = deadline.mono_ms,
            _ => state.send_wide(from, WideMessage::Unknown(op)),
        }
    }

    /// The time up to which this node may move the deadline of a request.
    pub(super) fn latest_deadline(&self, work: &Work) -> u64 {
        match work.sender {
            Sender::Client(_) => u64::MAX,
            Sender::Node(node, op) => self.accepted.get(&(node, op)).copied().unwrap_or(0),
        }
    }

    pub(super) fn answer(
        &mut self,
        to: NodeId,
        op: OpId,
        answer: WideMessage,
        state: &mut NodeState,
    ) {
        self.accepted.remove(&(to, op));
        state.send_wide(to, answer);
    }
}
