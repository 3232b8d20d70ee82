//! Keeps this node subscribed to all nodes, and reports when it may have missed a change.

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::status::MemberState;
use moim_protocol::tracking::{Notice, TrackingEvent, TrackingMessage};
use moim_state::node_state::Turn;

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
    pub(super) fn start(turn: &mut Turn) -> Self {
        send_to(|_| true, &TrackingMessage::Subscribe, turn);
        Self {
            is_wanted: true,
            sources: VecMap::new(),
            waiting: Vec::new(),
            started_mono_ms: turn.now.mono_ms,
            renewed_mono_ms: turn.now.mono_ms,
            record_version: turn.placement.version(),
        }
    }

    pub(super) fn want(&mut self, request: u64, turn: &mut Turn) {
        self.is_wanted = true;
        self.waiting.push(request);
        self.check_record(turn);
        self.confirm(turn);
    }

    /// Answers the waiting requests once the streams have begun. The wait only spares new clients a dropped cache.
    fn confirm(&mut self, turn: &mut Turn) {
        let is_late = turn.now.mono_ms > self.started_mono_ms + patience_ms(turn);
        let is_complete = || {
            self.sources.contains_key(&turn.own())
                && !self.unheard(turn).any(|it| turn.peers.is_up(it))
        };
        if !self.waiting.is_empty() && (is_late || is_complete()) {
            for request in self.waiting.drain(..) {
                emit(TrackingEvent::Subscribed(request), turn);
            }
        }
    }

    /// The peers without a stream.
    fn unheard(&self, turn: &Turn) -> impl Iterator<Item = NodeId> {
        turn.peers.iter().map(|(peer, _)| peer).filter(|peer| !self.sources.contains_key(peer))
    }

    pub(super) fn on_notices(
        &mut self,
        from: NodeId,
        stream: u64,
        number: u64,
        notices: Vec<Notice>,
        turn: &mut Turn,
    ) {
        if !notices.is_empty() {
            emit(TrackingEvent::Notices(notices), turn);
        }
        let source =
            Source { expected: (stream, number.wrapping_add(1)), heard_mono_ms: turn.now.mono_ms };
        if self.sources.insert(from, source).is_none_or(|it| it.expected != (stream, number)) {
            emit(TrackingEvent::Missed, turn);
        }
        self.confirm(turn);
    }

    /// A new record can change what reads return without a write, for example by deleting a namespace.
    fn check_record(&mut self, turn: &mut Turn) {
        let version = turn.placement.version();
        if std::mem::replace(&mut self.record_version, version) != version {
            emit(TrackingEvent::Missed, turn);
        }
    }

    /// Returns whether the subscription continues.
    pub(super) fn on_tick(&mut self, turn: &mut Turn) -> bool {
        let now_ms = turn.now.mono_ms;
        let is_due = now_ms >= self.renewed_mono_ms + RENEWAL_MS;
        if is_due && !self.is_wanted {
            send_to(|_| true, &TrackingMessage::Unsubscribe, turn);
            return false;
        }
        let before = self.sources.len();
        self.sources.retain(|&node, it| {
            is_linked(node, turn) && now_ms <= it.heard_mono_ms + patience_ms(turn)
        });
        // A member that only other nodes reach still takes writes, and serves the programs that this node forwards.
        let is_running =
            |peer| matches!(turn.gossip.state(peer), MemberState::Alive | MemberState::Suspect);
        if self.sources.len() < before || (is_due && self.unheard(turn).any(is_running)) {
            emit(TrackingEvent::Missed, turn);
        }
        self.check_record(turn);
        send_to(
            |node| is_due || !self.sources.contains_key(&node),
            &TrackingMessage::Subscribe,
            turn,
        );
        if is_due {
            self.renewed_mono_ms = now_ms;
        }
        self.confirm(turn);
        true
    }
}

fn send_to(is_chosen: impl Fn(NodeId) -> bool, message: &TrackingMessage, turn: &mut Turn) {
    for node in turn.peers.connected().into_iter().chain([turn.own()]).filter(|&it| is_chosen(it)) {
        send(node, message.clone(), turn);
    }
}
