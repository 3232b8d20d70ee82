//! Keeps this node subscribed to all nodes, and reports when it may have missed a change.

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::status::MemberState;
use moim_protocol::tracking::{Notice, TrackingEvent, TrackingMessage};
use moim_state::node_state::NodeState;

use super::{RENEWAL_MS, emit, is_linked, patience_ms, send};

#[derive(Debug)]
pub(super) struct Subscriber {
    /// If false, the subscription ends in place of its next renewal.
    pub(super) is_wanted: bool,
    sources: VecMap<NodeId, Source>,
    /// The server's requests that wait for the first message of each stream.
    waiting: Vec<u64>,
    started_mono_ms: u64,
    renewed_mono_ms: u64,
    record_version: u64,
}

/// A node whose stream is arriving.
#[derive(Debug)]
struct Source {
    /// The stream and the number of the next message.
    expected: (u64, u64),
    heard_mono_ms: u64,
}

impl Subscriber {
    pub(super) fn start(state: &mut NodeState) -> Self {
        send_to(|_| true, &TrackingMessage::Subscribe, state);
        Self {
            is_wanted: true,
            sources: VecMap::new(),
            waiting: Vec::new(),
            started_mono_ms: state.now.mono_ms,
            renewed_mono_ms: state.now.mono_ms,
            record_version: state.placement.version(),
        }
    }

    pub(super) fn want(&mut self, request: u64, state: &mut NodeState) {
        self.is_wanted = true;
        self.waiting.push(request);
        self.check_record(state);
        self.confirm(state);
    }

    /// Answers the waiting requests once the streams have begun. The wait only spares new clients a dropped cache.
    fn confirm(&mut self, state: &mut NodeState) {
        let is_late = state.now.mono_ms > self.started_mono_ms + patience_ms(state);
        let is_complete = || {
            self.sources.contains_key(&state.own())
                && !self.unheard(state).any(|it| state.peers.is_up(it))
        };
        if !self.waiting.is_empty() && (is_late || is_complete()) {
            for request in self.waiting.drain(..) {
                emit(TrackingEvent::Subscribed(request), state);
            }
        }
    }

    /// The peers without a stream.
    fn unheard(&self, state: &NodeState) -> impl Iterator<Item = NodeId> {
        state.peers.iter().map(|(peer, _)| peer).filter(|peer| !self.sources.contains_key(peer))
    }

    pub(super) fn on_notices(
        &mut self,
        from: NodeId,
        stream: u64,
        number: u64,
        notices: Vec<Notice>,
        state: &mut NodeState,
    ) {
        if !notices.is_empty() {
            emit(TrackingEvent::Notices(notices), state);
        }
        let source =
            Source { expected: (stream, number.wrapping_add(1)), heard_mono_ms: state.now.mono_ms };
        if self.sources.insert(from, source).is_none_or(|it| it.expected != (stream, number)) {
            emit(TrackingEvent::Missed, state);
        }
        self.confirm(state);
    }

    /// A new record can change what reads return without a write, for example by deleting a namespace.
    fn check_record(&mut self, state: &mut NodeState) {
        let version = state.placement.version();
        if std::mem::replace(&mut self.record_version, version) != version {
            emit(TrackingEvent::Missed, state);
        }
    }

    /// Returns whether the subscription continues.
    pub(super) fn on_tick(&mut self, state: &mut NodeState) -> bool {
        let now_ms = state.now.mono_ms;
        let is_due = now_ms >= self.renewed_mono_ms + RENEWAL_MS;
        if is_due && !self.is_wanted {
            send_to(|_| true, &TrackingMessage::Unsubscribe, state);
            return false;
        }
        let before = self.sources.len();
        self.sources.retain(|&node, it| {
            is_linked(node, state) && now_ms <= it.heard_mono_ms + patience_ms(state)
        });
        // A member that only other nodes reach still takes writes, and serves the programs that this node forwards.
        let is_running =
            |peer| matches!(state.gossip.state(peer), MemberState::Alive | MemberState::Suspect);
        if self.sources.len() < before || (is_due && self.unheard(state).any(is_running)) {
            emit(TrackingEvent::Missed, state);
        }
        self.check_record(state);
        send_to(
            |node| is_due || !self.sources.contains_key(&node),
            &TrackingMessage::Subscribe,
            state,
        );
        if is_due {
            self.renewed_mono_ms = now_ms;
        }
        self.confirm(state);
        true
    }
}

fn send_to(is_chosen: impl Fn(NodeId) -> bool, message: &TrackingMessage, state: &mut NodeState) {
    for node in state.peers.connected().into_iter().chain([state.own()]).filter(|&it| is_chosen(it))
    {
        send(node, message.clone(), state);
    }
}
