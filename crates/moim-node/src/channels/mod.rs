//! Pub/sub. Subscriptions stay on the subscriber's node. The publisher's node sends each message to
//! all connected nodes, including itself, and adds up their counts of deliveries. If a link fails,
//! the unconfirmed and all later messages also go through a relay. The receiver drops duplicates.
//!
//! Invariant: a subscriber gets the messages that a node publishes after the subscription once each,
//! in order and without a gap. Publishers number their messages. A node that finds a number missing
//! ends its subscriptions, and the server closes those connections, which is how Redis clients learn
//! of a loss. The last messages of a node that crashes can be lost without notice.
//!
//! A batch also names the items of other publishers that it follows. The node that runs a step publishes its
//! messages (`moim_state::node_state::outbox`), so they arrive in the order of their writes.
//!
//! | file | contents |
//! |---|---|
//! | `sending` | numbering and sending messages, and collecting their counts |
//! | `receiving` | finding gaps, and delivering messages within a budget for each turn |
//! | `streams`, `ordering` | the items that have arrived, and the batches that wait for those of other publishers |
//! | `sequencing` | giving all subscribers the same order |
//! | `census` | counting the subscribers of a stalled peer |
//! | `isolation` | noticing that this node is cut off |
//! | `routes`, `backlog` | going round a failed link, and the messages that may have to be repeated |
//! | `muting` | leaving out the nodes of a large cluster that have no subscribers |
//! | `surveys` | asking all nodes about their subscriptions |

mod backlog;
mod census;
mod isolation;
mod muting;
mod ordering;
mod receiving;
mod routes;
mod sending;
mod sequencing;
mod streams;
mod surveys;
#[cfg(test)]
mod tests;

use moim_core::NodeId;
use moim_protocol::api::{Effect, Failure, Queue, RequestId};
use moim_protocol::message::Message;
use moim_protocol::pubsub::{ChannelEvent, ChannelMessage, ChannelRequest, Subscriptions};
use moim_state::node_state::Turn;

use census::Censuses;
use isolation::Isolation;
use muting::Mutes;
use receiving::Receiver;
use routes::Route;
use sending::Sender;
use surveys::Surveys;

/// The state of pub/sub on one node.
#[derive(Debug, Default)]
pub(crate) struct Channels {
    subscriptions: Subscriptions,
    sender: Sender,
    receiver: Receiver,
    surveys: Surveys,
    mutes: Mutes,
    censuses: Censuses,
    isolation: Isolation,
}

impl Channels {
    pub(crate) fn subscriptions(&self) -> &Subscriptions {
        &self.subscriptions
    }

    pub(crate) fn subscriptions_mut(&mut self) -> &mut Subscriptions {
        &mut self.subscriptions
    }

    /// The bytes of the messages that have arrived and wait to be delivered.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.receiver.queued_bytes()
    }

    /// Handles a request of the server.
    pub(crate) fn on_request(&mut self, request: ChannelRequest, turn: &mut Turn) {
        match request {
            ChannelRequest::Publish { id, publication } => {
                if id.is_none_or(|id| self.admit(id, turn)) && turn.halted.is_none() {
                    self.sender.publish(id, publication, turn);
                }
            }
            ChannelRequest::Listen(id) => self.mutes.listen(id, turn),
            ChannelRequest::SubscriptionsChanged => {}
            ChannelRequest::Relay { to, bytes } => send(to, ChannelMessage::Relayed(bytes), turn),
            ChannelRequest::Survey { id, survey, is_local } => {
                if self.admit(id, turn) {
                    let is_asked = |peer| !is_local && !self.sender.is_muted_by(peer, turn);
                    let awaited = Awaited::new(id, is_asked, turn);
                    self.surveys.begin(awaited, &survey, turn);
                }
            }
        }
    }

    /// Returns whether the node takes a client's request, and rejects the request if it does not.
    fn admit(&self, id: RequestId, turn: &mut Turn) -> bool {
        let limit = turn.options.operations_max;
        let failure = match turn.admission() {
            Err(failure) => failure,
            Ok(()) if self.sender.len() + self.surveys.len() < limit => return true,
            Ok(()) => Failure::Overloaded { queue: Queue::Operations, limit: limit as u64 },
        };
        emit(ChannelEvent::Rejected(id, failure), turn);
        false
    }

    pub(crate) fn on_message(&mut self, from: NodeId, message: ChannelMessage, turn: &mut Turn) {
        if turn.halted.is_some() {
            return;
        }
        self.follow_subscriptions(turn);
        let Self { subscriptions, sender, receiver, surveys, mutes, censuses, .. } = self;
        match message {
            ChannelMessage::Published { .. } | ChannelMessage::Batch(_) => {
                if let Some(batch) = message.into_batch() {
                    receiver.on_batch(Route::direct(from), batch, subscriptions, turn);
                }
                mutes.on_published(from, subscriptions, turn);
            }
            ChannelMessage::Census(topics) => {
                censuses.on_census(from, topics);
                self.choose_role(turn);
            }
            ChannelMessage::Order(batches) => receiver.sequence.on_order(batches),
            ChannelMessage::Mute { serial, run, until_mono_ms } => {
                if run == turn.run {
                    sender.mute(from, serial, until_mono_ms, turn);
                }
            }
            ChannelMessage::Unmute { serial } => sender.unmute(from, serial, turn),
            ChannelMessage::Resumed { serial, run, withheld_before } => {
                receiver.skip_to((from, run), withheld_before);
                mutes.on_resumed(from, serial);
            }
            ChannelMessage::Position { run, next, quiet_ms } => {
                receiver.on_position((from, run), next, quiet_ms, subscriptions, turn);
            }
            ChannelMessage::Delivered { run, first, counts } => {
                if run == turn.run {
                    sender.on_delivered(from, first, &counts, turn);
                }
            }
            ChannelMessage::Relayed(bytes) => emit(ChannelEvent::Relayed(from, bytes), turn),
            ChannelMessage::Expiries(report) => turn.on_expiry_report(from, report),
            ChannelMessage::WakeUp(keys) => emit(ChannelEvent::WakeUp(keys), turn),
            ChannelMessage::Survey { id, survey } => {
                receiver.on_survey(Route::direct(from), id, survey, turn);
            }
            ChannelMessage::Surveyed { id, result } => surveys.on_result(from, id, result, turn),
            ChannelMessage::Detour { from: origin, to, message } if to == turn.own() => {
                self.on_detour(Route { to: origin, relay: Some(from) }, *message, turn);
            }
            ChannelMessage::Detour { from: origin, to, .. } => {
                if origin == from && turn.peers.is_connected(to) {
                    send(to, message, turn);
                }
            }
        }
    }

    /// Handles a message that a relay has passed on. `back` leads to its origin.
    fn on_detour(&mut self, back: Route, message: ChannelMessage, turn: &mut Turn) {
        match message {
            _ if turn.peers.get(back.to).is_none() => {}
            ChannelMessage::Survey { id, survey } => {
                self.receiver.on_survey(back, id, survey, turn);
            }
            ChannelMessage::Census(None)
            | ChannelMessage::Delivered { .. }
            | ChannelMessage::Surveyed { .. } => {
                self.on_message(back.to, message, turn);
            }
            ChannelMessage::Position { run, next, quiet_ms } => {
                let subscriptions = &mut self.subscriptions;
                self.receiver.on_relayed_position(back, (run, next), quiet_ms, subscriptions, turn);
            }
            _ => {
                if let Some(batch) = message.into_batch() {
                    self.receiver.on_batch(back, batch, &mut self.subscriptions, turn);
                }
            }
        }
    }

    /// Sends this turn's publications and delivers those that have arrived. Returns whether this
    /// node has sent messages to itself, after which it must be called again.
    pub(crate) fn advance(&mut self, turn: &mut Turn) -> bool {
        self.subscriptions.set_time(turn.now.mono_ms);
        self.sender.flush(turn);
        self.receiver.work(&mut self.subscriptions, turn);
        self.mutes.advance(&mut self.subscriptions, turn);
        self.follow_subscriptions(turn);
        self.skip_stalled_peers(turn);
        !turn.local.is_empty()
    }

    fn follow_subscriptions(&mut self, turn: &mut Turn) {
        if self.censuses.follow(&self.subscriptions, turn) {
            self.choose_role(turn);
        }
    }

    fn choose_role(&mut self, turn: &mut Turn) {
        let sequence = &mut self.receiver.sequence;
        sequence.choose_role(self.censuses.listeners(&self.subscriptions, turn), turn);
        if sequence.is_sequencer() {
            self.mutes.keep_listening(turn);
        }
    }

    fn skip_stalled_peers(&mut self, turn: &mut Turn) {
        let Self { sender, surveys, censuses, .. } = self;
        let waiting = sender.oldest().into_iter().chain(surveys.oldest());
        if let Some(oldest) = waiting.min_by_key(|it| it.since_mono_ms) {
            censuses.watch(oldest, turn);
        }
        censuses.each_stalled(turn, |peer, topics, turn| {
            sender.answer_for(peer, topics, turn);
            surveys.answer_for(peer, topics, turn);
        });
    }

    /// Tells a peer that has connected how much this node has published.
    pub(crate) fn on_peer_up(&mut self, peer: NodeId, turn: &mut Turn) {
        self.sender.greet(peer, turn);
        self.censuses.greet(peer, &self.subscriptions, turn);
        self.choose_role(turn);
    }

    /// Handles a peer that will send no more replies on its own link.
    pub(crate) fn give_up_on(&mut self, peer: NodeId, turn: &mut Turn) {
        self.surveys.stop_waiting(&|node, _| node == peer, turn);
        self.reroute(turn);
    }

    /// Follows the links that have failed or recovered, and stops waiting for the peers without a route.
    pub(crate) fn reroute(&mut self, turn: &mut Turn) {
        self.sender.reroute(turn);
        self.choose_role(turn);
        if self.surveys.len() > 0 {
            let peers = turn.peers.iter().map(|(peer, _)| peer);
            let lost: Vec<_> = peers.filter(|&peer| Route::find(peer, turn).is_none()).collect();
            self.surveys.stop_waiting(&|node, _| lost.contains(&node), turn);
        }
    }

    /// Ends the requests whose time is up, and repeats the position to peers that may lack it.
    pub(crate) fn on_tick(&mut self, turn: &mut Turn) {
        let now_mono_ms = turn.now.mono_ms;
        self.stop_waiting(&|_, deadline_mono_ms| deadline_mono_ms <= now_mono_ms, turn);
        self.reroute(turn);
        self.sender.remind(turn);
        self.mutes.forget_ended(turn);
        self.receiver.on_tick(&mut self.subscriptions, turn);
        self.censuses.on_tick(&self.subscriptions, turn);
        if self.isolation.on_tick(self.subscriptions.subscribers() > 0, turn) {
            receiving::report_gap(now_mono_ms, &mut self.subscriptions, turn);
        }
    }

    /// Answers all requests with the counts that have arrived, because the node has halted.
    pub(crate) fn end_all(&mut self, turn: &mut Turn) {
        self.receiver = Receiver::default();
        self.stop_waiting(&|_, _| true, turn);
    }

    fn stop_waiting(&mut self, gives_up: GivesUp<'_>, turn: &mut Turn) {
        self.sender.stop_waiting(gives_up, turn);
        self.surveys.stop_waiting(gives_up, turn);
    }
}

/// Says whether a request with this deadline stops waiting for this node.
type GivesUp<'a> = &'a dyn Fn(NodeId, u64) -> bool;

/// The nodes whose answers a client's request waits for.
#[derive(Debug)]
struct Awaited {
    request: RequestId,
    nodes: Vec<NodeId>,
    since_mono_ms: u64,
    deadline_mono_ms: u64,
}

impl Awaited {
    /// Waits for this node, and for the peers that are asked and have a route.
    fn new(request: RequestId, is_asked: impl Fn(NodeId) -> bool, turn: &Turn) -> Self {
        let peers = turn.peers.iter().map(|(peer, _)| peer);
        let peers = peers.filter(|&peer| is_asked(peer) && Route::find(peer, turn).is_some());
        // The node gives up on a silent peer sooner. This limit is for a peer that is only busy.
        let timeout_ms = 2 * u64::from(turn.options.request_timeout_ms);
        let nodes = peers.chain([turn.own()]).collect();
        let since_mono_ms = turn.now.mono_ms;
        Self { request, nodes, since_mono_ms, deadline_mono_ms: since_mono_ms + timeout_ms }
    }

    /// Records a node's answer. Returns whether it was still awaited.
    fn hear(&mut self, node: NodeId) -> bool {
        let position = self.nodes.iter().position(|awaited| *awaited == node);
        position.map(|position| self.nodes.swap_remove(position)).is_some()
    }

    /// Stops waiting for some nodes. Returns whether none is left.
    fn give_up(&mut self, gives_up: GivesUp<'_>) -> bool {
        self.nodes.retain(|&node| !gives_up(node, self.deadline_mono_ms));
        self.is_complete()
    }

    fn is_complete(&self) -> bool {
        self.nodes.is_empty()
    }
}

fn send(to: NodeId, message: ChannelMessage, turn: &mut Turn) {
    turn.send_plain(to, Message::Channels(Box::new(message)));
}

fn emit(event: ChannelEvent, turn: &mut Turn) {
    turn.effects.push(Effect::Channels(Box::new(event)));
}
