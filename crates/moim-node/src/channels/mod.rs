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
//! | `receipts` | repeating the receipts that a mute has withheld |
//! | `sending` | numbering and sending messages, and collecting their counts |
//! | `receiving` | finding gaps, and delivering messages within a budget for each turn |
//! | `streams`, `ordering` | the items that have arrived, and the batches that wait for those of other publishers |
//! | `sequencing` | giving all subscribers the same order |
//! | `census` | counting the subscribers of a stalled peer |
//! | `remote_census` | counting the subscribers in other data centres |
//! | `isolation` | noticing that this node is cut off |
//! | `routes`, `backlog` | going round a failed link, and the messages that may have to be repeated |
//! | `muting` | leaving out the nodes of a large cluster that have no subscribers |
//! | `surveys` | asking all nodes about their subscriptions |

mod backlog;
mod census;
mod isolation;
mod muting;
mod ordering;
mod receipts;
mod receiving;
mod remote_census;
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
use moim_state::node_state::NodeState;

use census::Censuses;
use isolation::Isolation;
use muting::Mutes;
use receiving::Receiver;
use remote_census::RemoteCensuses;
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
    remote: RemoteCensuses,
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
    pub(crate) fn on_request(&mut self, request: ChannelRequest, state: &mut NodeState) {
        match request {
            ChannelRequest::Publish { id, publication } => {
                if id.is_none_or(|id| self.admit(id, state)) && state.halted.is_none() {
                    self.sender.publish(id, publication, &self.remote, state);
                }
            }
            ChannelRequest::Listen(id) => self.mutes.listen(id, state),
            ChannelRequest::SubscriptionsChanged => {}
            ChannelRequest::Relay { to, bytes } => send(to, ChannelMessage::Relayed(bytes), state),
            ChannelRequest::Survey { id, survey, is_local } => {
                if self.admit(id, state) {
                    let is_asked = |peer| !is_local && !self.sender.is_muted_by(peer, state);
                    let awaited = Awaited::new(id, is_asked, state);
                    self.surveys.begin(awaited, &survey, &self.remote, state);
                }
            }
        }
    }

    /// Returns whether the node takes a client's request, and rejects the request if it does not.
    fn admit(&self, id: RequestId, state: &mut NodeState) -> bool {
        let limit = state.options.operations_max;
        let failure = match state.admission() {
            Err(failure) => failure,
            Ok(()) if self.sender.len() + self.surveys.len() < limit => return true,
            Ok(()) => Failure::Overloaded { queue: Queue::Operations, limit: limit as u64 },
        };
        emit(ChannelEvent::Rejected(id, failure), state);
        false
    }

    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        message: ChannelMessage,
        state: &mut NodeState,
    ) {
        if state.halted.is_some() {
            return;
        }
        self.follow_subscriptions(state);
        let Self { subscriptions, sender, receiver, surveys, mutes, censuses, .. } = self;
        match message {
            ChannelMessage::Published { .. } | ChannelMessage::Batch(_) => {
                if let Some(batch) = message.into_batch() {
                    receiver.on_batch(Route::direct(from), batch, subscriptions, state);
                }
                mutes.on_published(from, subscriptions, state);
            }
            ChannelMessage::Census(topics) => {
                censuses.on_census(from, topics);
                self.choose_role(state);
            }
            ChannelMessage::CensusUpdate(update) => self.remote.on_update(from, update, state),
            ChannelMessage::CensusWanted => self.remote.send_whole(from, state),
            ChannelMessage::Order(batches) => receiver.sequence.on_order(batches),
            ChannelMessage::Mute { serial, run, until_mono_ms } => {
                if run == state.run {
                    sender.mute(from, serial, until_mono_ms, state);
                }
            }
            ChannelMessage::Unmute { serial } => sender.unmute(from, serial, state),
            ChannelMessage::Resumed { serial, run, withheld_before } => {
                receiver.skip_to((from, run), withheld_before);
                mutes.on_resumed(from, serial);
            }
            ChannelMessage::Position { run, next, quiet_ms } => {
                receiver.on_position((from, run), next, quiet_ms, subscriptions, state);
            }
            ChannelMessage::Delivered { run, first, counts } => {
                if run == state.run {
                    sender.on_delivered(from, first, &counts, state);
                }
            }
            ChannelMessage::Relayed(bytes) => emit(ChannelEvent::Relayed(from, bytes), state),
            ChannelMessage::Expiries(report) => state.on_expiry_report(from, report),
            ChannelMessage::WakeUp(keys) => emit(ChannelEvent::WakeUp(keys), state),
            ChannelMessage::Survey { id, survey } => {
                receiver.on_survey(Route::direct(from), id, survey, state);
            }
            ChannelMessage::Surveyed { id, result } => surveys.on_result(from, id, result, state),
            ChannelMessage::Detour { from: origin, to, message } if to == state.own() => {
                self.on_detour(Route { to: origin, relay: Some(from) }, *message, state);
            }
            ChannelMessage::Detour { from: origin, to, .. } => {
                if origin == from && state.peers.is_connected(to) {
                    send(to, message, state);
                }
            }
        }
    }

    /// Handles a message that a relay has passed on. `back` leads to its origin.
    fn on_detour(&mut self, back: Route, message: ChannelMessage, state: &mut NodeState) {
        match message {
            _ if state.peers.get(back.to).is_none() => {}
            ChannelMessage::Survey { id, survey } => {
                self.receiver.on_survey(back, id, survey, state);
            }
            ChannelMessage::Census(None)
            | ChannelMessage::CensusUpdate(_)
            | ChannelMessage::CensusWanted
            | ChannelMessage::Delivered { .. }
            | ChannelMessage::Surveyed { .. } => {
                self.on_message(back.to, message, state);
            }
            ChannelMessage::Position { run, next, quiet_ms } => {
                let subscriptions = &mut self.subscriptions;
                self.receiver.on_relayed_position(
                    back,
                    (run, next),
                    quiet_ms,
                    subscriptions,
                    state,
                );
            }
            _ => {
                if let Some(batch) = message.into_batch() {
                    self.receiver.on_batch(back, batch, &mut self.subscriptions, state);
                }
            }
        }
    }

    /// Sends this turn's publications and delivers those that have arrived. Returns whether this
    /// node has sent messages to itself, after which it must be called again.
    pub(crate) fn advance(&mut self, state: &mut NodeState) -> bool {
        self.subscriptions.set_time(state.now.mono_ms);
        self.sender.flush(state);
        self.receiver.work(&mut self.subscriptions, state);
        self.mutes.advance(&mut self.subscriptions, state);
        self.follow_subscriptions(state);
        self.skip_stalled_peers(state);
        !state.local.is_empty()
    }

    fn follow_subscriptions(&mut self, state: &mut NodeState) {
        if self.censuses.follow(&self.subscriptions, state) {
            self.choose_role(state);
        }
    }

    fn choose_role(&mut self, state: &mut NodeState) {
        let sequence = &mut self.receiver.sequence;
        sequence.choose_role(self.censuses.listeners(&self.subscriptions, state), state);
        if sequence.is_sequencer() {
            self.mutes.keep_listening(state);
        }
    }

    fn skip_stalled_peers(&mut self, state: &mut NodeState) {
        let Self { sender, surveys, censuses, .. } = self;
        let waiting = sender.oldest().into_iter().chain(surveys.oldest());
        if let Some(oldest) = waiting.min_by_key(|it| it.since_mono_ms) {
            censuses.watch(oldest, state);
        }
        censuses.each_stalled(state, |peer, topics, state| {
            sender.answer_for(peer, topics, state);
            surveys.answer_for(peer, topics, state);
        });
    }

    /// Tells a peer that has connected how much this node has published.
    pub(crate) fn on_peer_up(&mut self, peer: NodeId, state: &mut NodeState) {
        self.sender.greet(peer, state);
        self.remote.greet(peer, state);
        self.censuses.greet(peer, &self.subscriptions, state);
        self.choose_role(state);
    }

    /// Handles a peer that will send no more replies on its own link.
    pub(crate) fn give_up_on(&mut self, peer: NodeId, state: &mut NodeState) {
        self.surveys.stop_waiting(&|node, _| node == peer, state);
        self.reroute(state);
    }

    /// Follows the links that have failed or recovered, and stops waiting for the peers without a route.
    pub(crate) fn reroute(&mut self, state: &mut NodeState) {
        self.sender.reroute(state);
        self.choose_role(state);
        if self.surveys.len() > 0 {
            let peers = state.peers.iter().map(|(peer, _)| peer);
            let lost: Vec<_> = peers.filter(|&peer| Route::find(peer, state).is_none()).collect();
            self.surveys.stop_waiting(&|node, _| lost.contains(&node), state);
        }
    }

    /// Ends the requests whose time is up, and repeats the position to peers that may lack it.
    pub(crate) fn on_tick(&mut self, state: &mut NodeState) {
        let now_mono_ms = state.now.mono_ms;
        self.stop_waiting(&|_, deadline_mono_ms| deadline_mono_ms <= now_mono_ms, state);
        self.reroute(state);
        self.sender.remind(state);
        self.mutes.forget_ended(state);
        self.receiver.on_tick(&mut self.subscriptions, state);
        self.remote.on_tick(&self.subscriptions, state);
        self.censuses.on_tick(&self.subscriptions, state);
        if self.isolation.on_tick(self.subscriptions.subscribers() > 0, state) {
            receiving::report_gap(now_mono_ms, &mut self.subscriptions, state);
        }
    }

    /// Answers all requests with the counts that have arrived, because the node has halted.
    pub(crate) fn end_all(&mut self, state: &mut NodeState) {
        self.receiver = Receiver::default();
        self.stop_waiting(&|_, _| true, state);
    }

    fn stop_waiting(&mut self, gives_up: GivesUp<'_>, state: &mut NodeState) {
        self.sender.stop_waiting(gives_up, state);
        self.surveys.stop_waiting(gives_up, state);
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
    fn new(request: RequestId, is_asked: impl Fn(NodeId) -> bool, state: &NodeState) -> Self {
        let peers = state.peers.iter().map(|(peer, _)| peer);
        let peers = peers.filter(|&peer| is_asked(peer) && Route::find(peer, state).is_some());
        // The node gives up on a silent peer sooner. This limit is for a peer that is only busy.
        let timeout_ms = 2 * u64::from(state.options.request_timeout_ms);
        let nodes = peers.chain([state.own()]).collect();
        let since_mono_ms = state.now.mono_ms;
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

fn send(to: NodeId, message: ChannelMessage, state: &mut NodeState) {
    state.send_plain(to, Message::Channels(Box::new(message)));
}

fn emit(event: ChannelEvent, state: &mut NodeState) {
    state.effects.push(Effect::Channels(Box::new(event)));
}
