//! Numbers this node's publications, sends them to the nodes that want them, and adds up the counts of deliveries.

use std::collections::BTreeMap;

use moim_commands::program::Channel;
use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::api::RequestId;
use moim_protocol::pubsub::{Batch, ChannelEvent, ChannelMessage, Publication, Topic};
use moim_state::node_state::NodeState;

use super::backlog::Backlog;
use super::muting::{MUTE_MS, Mute};
use super::receipts::Receipts;
use super::remote_census::RemoteCensuses;
use super::routes::Route;
use super::{Awaited, GivesUp, census, emit, send};

/// The publications of one turn travel together until they take this many bytes.
const BATCH_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Sender {
    /// The number of publications that have been sent.
    sent: u64,
    sent_mono_ms: u64,
    /// The publications whose clients wait, by number, with the deliveries counted so far.
    pending: BTreeMap<u64, (Awaited, u64, Channel)>,
    /// For each peer, the number of publications that it has received or knows to have missed.
    confirmed: VecMap<NodeId, u64>,
    mutes: VecMap<NodeId, Mute>,
    /// For each peer that has a route, that route and the first publication that a new route must repeat.
    routes: VecMap<NodeId, (Route, u64)>,
    backlog: Backlog,
    receipts: Receipts,
}

impl Sender {
    /// The number of clients' requests in progress.
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Whether a peer has said that it has no subscribers.
    pub(super) fn is_muted_by(&self, peer: NodeId, state: &NodeState) -> bool {
        self.mutes.get(&peer).is_some_and(|mute| mute.holds(state))
    }

    pub(super) fn publish(
        &mut self,
        request: Option<RequestId>,
        publication: Publication,
        remote: &RemoteCensuses,
        state: &mut NodeState,
    ) {
        if let Some(request) = request {
            let listens = |peer| !self.is_muted_by(peer, state);
            let channel =
                Channel { is_sharded: publication.is_sharded, name: publication.channel.clone() };
            let mut awaited = Awaited::new(request, listens, state);
            let mut sum = 0_u64;
            awaited.nodes.retain(|&node| {
                let known = remote.of(node, state).and_then(|it| it.deliveries(&channel));
                sum = sum.saturating_add(known.unwrap_or(0));
                known.is_none()
            });
            self.pending.insert(state.outbox.position(), (awaited, sum, channel));
        }
        state.outbox.publish([publication]);
    }

    /// Sends the items of the outbox.
    pub(super) fn flush(&mut self, state: &mut NodeState) {
        if state.outbox.is_empty() {
            return;
        }
        let (items, mut after) = state.outbox.take(state.now.mono_ms);
        if state.halted.is_some() {
            return;
        }
        if self.sent == 0 {
            self.find_routes(state);
        }
        if !self.mutes.is_empty() {
            self.receipts.note(&items, state);
        }
        let mut unsent = items.into_iter();
        while !unsent.as_slice().is_empty() {
            let mut bytes = 0;
            let last = unsent.as_slice().iter().position(|item| {
                bytes += item.weight();
                bytes >= BATCH_BYTES
            });
            let items = unsent.by_ref().take(last.map_or(usize::MAX, |at| at + 1)).collect();
            let after = std::mem::take(&mut after);
            self.send_batch(Batch { run: state.run, first: self.sent, after, items }, state);
        }
    }

    /// Peers that are silent get the batch too, because their connection may recover. A relay
    /// only adds a second copy, so the messages of a connection never have a gap.
    fn send_batch(&mut self, batch: Batch, state: &mut NodeState) {
        let first = batch.first;
        let message = batch.to_message();
        (self.sent, self.sent_mono_ms) = (batch.end(), state.now.mono_ms);
        self.backlog.push(batch);
        for peer in state.peers.connected() {
            match self.mutes.get_mut(&peer) {
                Some(mute) if mute.holds(state) => {
                    mute.has_withheld = true;
                    continue;
                }
                Some(mute) if mute.has_withheld => self.resume(peer, first, state),
                _ => {}
            }
            send(peer, message.clone(), state);
        }
        for (peer, (route, unconfirmed)) in &mut self.routes {
            if self.mutes.get(peer).is_some_and(|mute| mute.holds(state)) {
                *unconfirmed = self.sent;
            } else if route.relay.is_some() {
                route.send(message.clone(), state);
            }
        }
        send(state.own(), message, state);
    }

    /// Follows the links that have failed or recovered, and stops waiting for the peers without a route.
    pub(super) fn reroute(&mut self, state: &mut NodeState) {
        if self.sent == 0 && state.outbox.is_empty() {
            return;
        }
        self.find_routes(state);
        let (own, routes) = (state.own(), std::mem::take(&mut self.routes));
        self.stop_waiting(&|node, _| node != own && !routes.contains_key(&node), state);
        self.backlog.trim(routes.values().map(|&(_, first)| first).min().unwrap_or(self.sent));
        self.routes = routes;
    }

    fn find_routes(&mut self, state: &mut NodeState) {
        let former = std::mem::take(&mut self.routes);
        let routes: Vec<_> =
            state.peers.iter().filter_map(|(to, _)| Route::find(to, state)).collect();
        for route in routes {
            let known = former.get(&route.to);
            self.routes.insert(route.to, (route, known.map_or(self.sent, |&(_, first)| first)));
            if route.relay.is_some() && known.is_none_or(|&(old, _)| old != route) {
                self.resend(route, state);
            }
        }
    }

    /// Begins a new route with the publications that its peer has not confirmed, and the position.
    fn resend(&self, route: Route, state: &mut NodeState) {
        if let Some(&(_, first)) = self.routes.get(&route.to) {
            for batch in self.backlog.since(first) {
                route.send(batch.to_message(), state);
            }
        }
        if self.sent > 0 {
            self.send_position(route, state);
        }
    }

    /// Withholds messages from a peer until this time. Returns whether the request is the peer's latest.
    pub(super) fn mute(
        &mut self,
        peer: NodeId,
        serial: u64,
        until_mono_ms: u64,
        state: &mut NodeState,
    ) -> bool {
        // The clients of the batch wait for the peers that were listening.
        self.flush(state);
        let mute = self.mutes.entry(peer).or_default();
        let is_latest = serial > mute.serial;
        if is_latest {
            let left_ms = until_mono_ms.saturating_sub(state.now.mono_ms).min(MUTE_MS);
            mute.serial = serial;
            mute.until_mono_ms = state.now.mono_ms + left_ms;
            mute.until_wall_ms = state.now.wall_ms + left_ms;
        }
        is_latest
    }

    pub(super) fn unmute(&mut self, peer: NodeId, serial: u64, state: &mut NodeState) {
        if self.mute(peer, serial, 0, state) {
            self.resume(peer, self.sent, state);
        }
    }

    /// Tells a peer whose mute has ended that it gets the messages from the number `next` on.
    fn resume(&mut self, peer: NodeId, next: u64, state: &mut NodeState) {
        let Some(mute) = self.mutes.get_mut(&peer) else { return };
        // A wall clock that is set back must not revive the mute.
        mute.until_mono_ms = 0;
        let withheld_before = if std::mem::take(&mut mute.has_withheld) { next } else { 0 };
        let (serial, run) = (mute.serial, state.run);
        send(peer, ChannelMessage::Resumed { serial, run, withheld_before }, state);
        if withheld_before > 0 {
            self.receipts.repeat(state);
        }
    }

    /// The oldest request of a client.
    pub(super) fn oldest(&self) -> Option<&Awaited> {
        self.pending.values().next().map(|it| &it.0)
    }

    /// Counts the deliveries on a stalled peer from its census.
    pub(super) fn answer_for(&mut self, peer: NodeId, topics: &[Topic], state: &mut NodeState) {
        for (awaited, sum, channel) in self.pending.values_mut() {
            if awaited.hear(peer) {
                *sum = sum.saturating_add(census::deliveries(topics, channel));
            }
        }
        self.stop_waiting(&|_, _| false, state);
    }

    pub(super) fn on_delivered(
        &mut self,
        from: NodeId,
        first: u64,
        counts: &[u64],
        state: &mut NodeState,
    ) {
        let end = first.saturating_add(counts.len() as u64);
        let confirmed = self.confirmed.entry(from).or_default();
        *confirmed = end.max(*confirmed);
        if let Some((_, unconfirmed)) = self.routes.get_mut(&from) {
            *unconfirmed = end.max(*unconfirmed);
        }
        for (number, count) in (first..end).zip(counts) {
            let Some((awaited, sum, _)) = self.pending.get_mut(&number) else { continue };
            if awaited.hear(from) {
                *sum = sum.saturating_add(*count);
            }
            if awaited.is_complete() {
                emit(ChannelEvent::Published(awaited.request, *sum), state);
                self.pending.remove(&number);
            }
        }
    }

    pub(super) fn stop_waiting(&mut self, gives_up: GivesUp<'_>, state: &mut NodeState) {
        let ended = self.pending.extract_if(.., |_, (awaited, ..)| awaited.give_up(gives_up));
        for (_, (awaited, sum, _)) in ended {
            emit(ChannelEvent::Published(awaited.request, sum), state);
        }
    }

    /// Updates a peer that has connected. It may have restarted or missed messages.
    pub(super) fn greet(&mut self, peer: NodeId, state: &mut NodeState) {
        self.confirmed.remove(&peer);
        self.mutes.remove(&peer);
        self.resend(Route::direct(peer), state);
    }

    /// Once publishing has paused, sends the position to the peers that have not confirmed it.
    /// While publishing goes on, the next message shows them a gap.
    pub(super) fn remind(&mut self, state: &mut NodeState) {
        self.confirmed.retain(|peer, _| self.routes.contains_key(peer));
        self.mutes.retain(|&peer, _| state.peers.is_connected(peer));
        // The batches of other publishers may follow the withheld items.
        let ended = self.mutes.iter().filter(|(_, it)| it.has_withheld && !it.holds(state));
        for peer in ended.map(|(&peer, _)| peer).collect::<Vec<_>>() {
            self.resume(peer, self.sent, state);
        }
        let quiet_ms = state.now.mono_ms.saturating_sub(self.sent_mono_ms);
        if self.sent == 0 || quiet_ms < u64::from(state.options.ping_interval_ms) {
            return;
        }
        for (&peer, &(route, _)) in &self.routes {
            let is_behind = self.confirmed.get(&peer).is_none_or(|&number| number < self.sent);
            let was_muted = self.mutes.get(&peer).is_some_and(|mute| mute.has_withheld);
            if is_behind && !was_muted {
                self.send_position(route, state);
            }
        }
    }

    fn send_position(&self, route: Route, state: &mut NodeState) {
        let quiet_ms = state.now.mono_ms.saturating_sub(self.sent_mono_ms);
        route.send(ChannelMessage::Position { run: state.run, next: self.sent, quiet_ms }, state);
    }
}
