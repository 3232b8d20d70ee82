//! Numbers this node's publications, sends them to the nodes that want them, and adds up the counts of deliveries.

use std::collections::BTreeMap;

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::api::RequestId;
use moim_protocol::pubsub::{ChannelEvent, ChannelMessage, Publication};
use moim_state::turn::Turn;

use super::muting::{MUTE_MS, Mute};
use super::{Awaited, GivesUp, emit, send};

/// The publications of one turn travel together until they take this many bytes.
const BATCH_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Sender {
    /// The number of publications that have been sent.
    sent: u64,
    sent_mono_ms: u64,
    /// The publications that follow them.
    batch: Vec<Publication>,
    batch_bytes: usize,
    /// The publications whose clients wait, by number, with the deliveries counted so far.
    pending: BTreeMap<u64, (Awaited, u64)>,
    /// For each peer, the number of publications that it has received or knows to have missed.
    confirmed: VecMap<NodeId, u64>,
    mutes: VecMap<NodeId, Mute>,
}

impl Sender {
    /// The number of clients' requests in progress.
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn publish(
        &mut self,
        request: Option<RequestId>,
        publication: Publication,
        turn: &mut Turn,
    ) {
        if let Some(request) = request {
            let number = self.sent + self.batch.len() as u64;
            let listens = |peer| !self.mutes.get(&peer).is_some_and(|mute| mute.holds(turn));
            self.pending.insert(number, (Awaited::new(request, listens, turn), 0));
        }
        self.batch_bytes += publication.weight();
        self.batch.push(publication);
        if self.batch_bytes >= BATCH_BYTES {
            self.flush(turn);
        }
    }

    /// Sends the batch. Peers that are silent get it too, because their connection may recover.
    pub(super) fn flush(&mut self, turn: &mut Turn) {
        if self.batch.is_empty() {
            return;
        }
        let (run, first, publications) = (turn.run, self.sent, std::mem::take(&mut self.batch));
        self.sent += publications.len() as u64;
        (self.sent_mono_ms, self.batch_bytes) = (turn.now.mono_ms, 0);
        let message = ChannelMessage::Published { run, first, publications };
        for peer in turn.peers.connected() {
            match self.mutes.get_mut(&peer) {
                Some(mute) if mute.holds(turn) => {
                    mute.has_withheld = true;
                    continue;
                }
                Some(mute) if mute.has_withheld => self.resume(peer, first, turn),
                _ => {}
            }
            send(peer, message.clone(), turn);
        }
        send(turn.own(), message, turn);
    }

    /// Withholds messages from a peer until this time. Returns whether the request is the peer's latest.
    pub(super) fn mute(
        &mut self,
        peer: NodeId,
        serial: u64,
        until_mono_ms: u64,
        turn: &mut Turn,
    ) -> bool {
        // The clients of the batch wait for the peers that were listening.
        self.flush(turn);
        let mute = self.mutes.entry(peer).or_default();
        let is_latest = serial > mute.serial;
        if is_latest {
            let left_ms = until_mono_ms.saturating_sub(turn.now.mono_ms).min(MUTE_MS);
            mute.serial = serial;
            mute.until_mono_ms = turn.now.mono_ms + left_ms;
            mute.until_wall_ms = turn.now.wall_ms + left_ms;
        }
        is_latest
    }

    pub(super) fn unmute(&mut self, peer: NodeId, serial: u64, turn: &mut Turn) {
        if self.mute(peer, serial, 0, turn) {
            self.resume(peer, self.sent, turn);
        }
    }

    /// Tells a peer whose mute has ended that it gets the messages from the number `next` on.
    fn resume(&mut self, peer: NodeId, next: u64, turn: &mut Turn) {
        let Some(mute) = self.mutes.get_mut(&peer) else { return };
        // A wall clock that is set back must not revive the mute.
        mute.until_mono_ms = 0;
        let withheld_before = if std::mem::take(&mut mute.has_withheld) { next } else { 0 };
        let (serial, run) = (mute.serial, turn.run);
        send(peer, ChannelMessage::Resumed { serial, run, withheld_before }, turn);
    }

    pub(super) fn drop_unsent(&mut self) {
        (self.batch, self.batch_bytes) = (Vec::new(), 0);
    }

    pub(super) fn on_delivered(
        &mut self,
        from: NodeId,
        first: u64,
        counts: &[u64],
        turn: &mut Turn,
    ) {
        let end = first.saturating_add(counts.len() as u64);
        let confirmed = self.confirmed.entry(from).or_default();
        *confirmed = end.max(*confirmed);
        for (number, count) in (first..end).zip(counts) {
            let Some((awaited, sum)) = self.pending.get_mut(&number) else { continue };
            if awaited.hear(from) {
                *sum = sum.saturating_add(*count);
            }
            if awaited.is_complete() {
                emit(ChannelEvent::Published(awaited.request, *sum), turn);
                self.pending.remove(&number);
            }
        }
    }

    pub(super) fn stop_waiting(&mut self, gives_up: GivesUp<'_>, turn: &mut Turn) {
        let ended = self.pending.extract_if(.., |_, (awaited, _)| awaited.give_up(gives_up));
        for (_, (awaited, sum)) in ended {
            emit(ChannelEvent::Published(awaited.request, sum), turn);
        }
    }

    /// Sends the position to a peer that has connected. It may have restarted or missed messages.
    pub(super) fn greet(&mut self, peer: NodeId, turn: &mut Turn) {
        self.confirmed.remove(&peer);
        self.mutes.remove(&peer);
        if self.sent > 0 {
            self.send_position(peer, turn);
        }
    }

    /// Once publishing has paused, sends the position to the peers that have not confirmed it.
    /// While publishing goes on, the next message shows them a gap.
    pub(super) fn remind(&mut self, turn: &mut Turn) {
        self.confirmed.retain(|&peer, _| turn.peers.is_connected(peer));
        self.mutes.retain(|&peer, _| turn.peers.is_connected(peer));
        let quiet_ms = turn.now.mono_ms.saturating_sub(self.sent_mono_ms);
        if self.sent == 0 || quiet_ms < u64::from(turn.options.ping_interval_ms) {
            return;
        }
        for peer in turn.peers.connected() {
            let is_behind = self.confirmed.get(&peer).is_none_or(|&number| number < self.sent);
            let was_muted = self.mutes.get(&peer).is_some_and(|mute| mute.has_withheld);
            if is_behind && !was_muted && turn.peers.is_up(peer) {
                self.send_position(peer, turn);
            }
        }
    }

    fn send_position(&self, peer: NodeId, turn: &mut Turn) {
        let quiet_ms = turn.now.mono_ms.saturating_sub(self.sent_mono_ms);
        send(peer, ChannelMessage::Position { run: turn.run, next: self.sent, quiet_ms }, turn);
    }
}
