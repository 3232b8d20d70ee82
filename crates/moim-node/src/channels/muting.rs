//! Keeps messages away from a node of a large cluster that has no subscribers.
//!
//! Such a node answers a message by *muting* its publisher for a few seconds. Before the node takes a subscription, it ends
//! all mutes and waits for the publishers to confirm that. If a publisher does not answer, the node waits until its mute has
//! run out. So no message is ever withheld from a subscriber.

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::api::RequestId;
use moim_protocol::pubsub::{ChannelEvent, ChannelMessage, Subscriptions};
use moim_state::node_state::NodeState;

use super::{emit, send};

/// How long a mute lasts, in milliseconds. It is also the longest wait of a new subscriber.
pub(super) const MUTE_MS: u64 = 3_000;

/// This node waits this many milliseconds longer, because the publisher's clock may be slower.
const DRIFT_MS: u64 = MUTE_MS / 50;

/// A node mutes no publisher for this many milliseconds after it last had or expected a subscriber.
const LINGER_MS: u64 = 10_000;

/// The mutes that this node has asked for.
#[derive(Debug, Default)]
pub(super) struct Mutes {
    /// For each publisher, the serial of its last mute and the time by which that has certainly ended.
    asked: VecMap<NodeId, (u64, u64)>,
    /// Counts this node's requests, so that a publisher can ignore one that arrives out of order.
    serial: u64,
    listens_until_mono_ms: u64,
    /// The requests that wait until all mutes have ended.
    waiting: Vec<RequestId>,
}

impl Mutes {
    /// Mutes a publisher whose message has arrived, if this node has no use for messages.
    pub(super) fn on_published(
        &mut self,
        from: NodeId,
        all: &Subscriptions,
        state: &mut NodeState,
    ) {
        let now_ms = state.now.mono_ms;
        let is_unwanted = state.peers.is_large()
            && all.subscribers() == 0
            && self.waiting.is_empty()
            && now_ms >= self.listens_until_mono_ms
            && from != state.own()
            && state.adopted;
        // The last mute may still be on its way.
        let is_recent = |&(_, until_ms): &(u64, u64)| now_ms + MUTE_MS < until_ms;
        if !is_unwanted || self.asked.get(&from).is_some_and(is_recent) {
            return;
        }
        let (clock, mono_ms) = state.clock_of(from);
        self.serial += 1;
        self.asked.insert(from, (self.serial, now_ms + MUTE_MS + DRIFT_MS));
        let (serial, run, until_mono_ms) = (self.serial, clock.run, mono_ms + MUTE_MS);
        send(from, ChannelMessage::Mute { serial, run, until_mono_ms }, state);
    }

    /// Ends all mutes. The request is answered when every publisher sends again.
    pub(super) fn listen(&mut self, request: RequestId, state: &mut NodeState) {
        if self.waiting.is_empty() {
            self.unmute_all(state);
        }
        self.waiting.push(request);
    }

    /// Makes all publishers send to this node for a while, even if it has no subscribers.
    pub(super) fn keep_listening(&mut self, state: &mut NodeState) {
        if self.listens_until_mono_ms <= state.now.mono_ms {
            self.unmute_all(state);
        }
        self.listens_until_mono_ms = state.now.mono_ms + LINGER_MS;
    }

    fn unmute_all(&mut self, state: &mut NodeState) {
        self.serial += 1;
        // A publisher reports the messages that it has withheld as a gap when it connects again.
        self.asked.retain(|&peer, _| state.peers.is_connected(peer));
        for &peer in self.asked.keys() {
            send(peer, ChannelMessage::Unmute { serial: self.serial }, state);
        }
    }

    pub(super) fn on_resumed(&mut self, from: NodeId, serial: u64) {
        if self.asked.get(&from).is_some_and(|&(muted, _)| muted < serial) {
            self.asked.remove(&from);
        }
    }

    pub(super) fn forget_ended(&mut self, state: &NodeState) {
        self.asked.retain(|_, (_, until_ms)| state.now.mono_ms < *until_ms);
    }

    /// Answers the waiting requests if no mute is left, and tells the server whether it may add subscriptions.
    pub(super) fn advance(&mut self, all: &mut Subscriptions, state: &mut NodeState) {
        if all.subscribers() > 0 || !self.waiting.is_empty() {
            self.listens_until_mono_ms = state.now.mono_ms + LINGER_MS;
        }
        all.set_muted(!self.asked.is_empty());
        if self.asked.is_empty() {
            for request in self.waiting.drain(..) {
                emit(ChannelEvent::Listening(request), state);
            }
        }
    }
}

/// A publisher's record of one peer's last request.
#[derive(Debug, Default)]
pub(super) struct Mute {
    pub(super) serial: u64,
    pub(super) until_mono_ms: u64,
    /// The monotonic clock stands still while a machine is suspended, so the wall clock ends a mute too.
    pub(super) until_wall_ms: u64,
    /// Whether the peer has yet to hear that messages were withheld.
    pub(super) has_withheld: bool,
}

impl Mute {
    pub(super) fn holds(&self, state: &NodeState) -> bool {
        state.now.mono_ms < self.until_mono_ms && state.now.wall_ms < self.until_wall_ms
    }
}
