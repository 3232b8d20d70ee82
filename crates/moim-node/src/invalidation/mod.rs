//! Tells the nodes whose clients cache values which keys have changed.
//!
//! Such a node subscribes to all nodes, including itself. Each of them then reports every change of its own store. A read
//! can only return something new after some replica has changed, so this covers failed writes, hints, repairs and merges.
//! The reports of several replicas about one write are not duplicates: a read between them may still get the old value.
//!
//! Invariant: after [`TrackingEvent::Subscribed`], every change on a reachable node causes a notice or
//! [`TrackingEvent::Missed`]. Losing or finding a node causes the latter.
//!
//! | file | contents |
//! |---|---|
//! | `publisher` | the streams of notices that this node sends |
//! | `expiries` | the deadlines of the values that clients may have cached |
//! | `subscriber` | this node's subscription, and finding gaps in it |

mod expiries;
mod publisher;
mod subscriber;
#[cfg(test)]
mod tests;

use moim_core::NodeId;
use moim_protocol::api::Effect;
use moim_protocol::message::Message;
use moim_protocol::pubsub::ChannelEvent;
use moim_protocol::tracking::{TrackingEvent, TrackingMessage, TrackingRequest};
use moim_state::node_state::NodeState;

use publisher::Publisher;
use subscriber::Subscriber;

/// The interval at which a subscription is renewed, in milliseconds. The reply reveals a lost last message.
const RENEWAL_MS: u64 = 500;

/// The state of client-side caching on one node.
#[derive(Debug, Default)]
pub(crate) struct Invalidation {
    publisher: Publisher,
    subscriber: Option<Subscriber>,
}

impl Invalidation {
    pub(crate) fn on_request(&mut self, request: TrackingRequest, state: &mut NodeState) {
        match request {
            TrackingRequest::Subscribe(id) => {
                self.subscriber.get_or_insert_with(|| Subscriber::start(state)).want(id, state);
            }
            TrackingRequest::Unsubscribe => {
                if let Some(subscriber) = &mut self.subscriber {
                    subscriber.is_wanted = false;
                }
            }
            TrackingRequest::DropCaches => self.publisher.report_gap(),
            TrackingRequest::Forward(to, notices) => {
                for notice in notices {
                    self.publisher.add(to, notice, state);
                }
            }
            TrackingRequest::Redirection(to, message) => {
                send(to, TrackingMessage::Redirection(message), state);
            }
        }
    }

    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        message: TrackingMessage,
        state: &mut NodeState,
    ) {
        match message {
            TrackingMessage::Subscribe => self.publisher.on_subscribe(from, state),
            TrackingMessage::Unsubscribe => self.publisher.on_unsubscribe(from),
            TrackingMessage::Notices { stream, number, notices } => {
                if let Some(subscriber) = &mut self.subscriber {
                    subscriber.on_notices(from, stream, number, notices, state);
                }
            }
            TrackingMessage::Redirection(message) => {
                emit(TrackingEvent::Redirection(from, message), state);
            }
        }
    }

    /// Sends this turn's notices. Some of them may be local messages.
    #[inline]
    pub(crate) fn advance(&mut self, state: &mut NodeState) {
        if state.store.observed.is_on {
            self.publisher.advance(state);
        }
    }

    /// Renews the subscription, and gives up on silent nodes.
    pub(crate) fn on_tick(&mut self, state: &mut NodeState) {
        self.publisher.on_tick(state);
        self.subscriber.take_if(|subscriber| !subscriber.on_tick(state));
    }
}

/// How long a subscriber waits for the next message of a stream, in milliseconds.
fn patience_ms(state: &NodeState) -> u64 {
    RENEWAL_MS + u64::from(state.options.silence_ms) + u64::from(state.options.request_timeout_ms)
}

fn is_linked(node: NodeId, state: &NodeState) -> bool {
    state.halted.is_none() && (node == state.own() || state.peers.is_connected(node))
}

/// Sends a message without waiting for the disk. If a crash undoes the change, the client only reads once more.
fn send(to: NodeId, message: TrackingMessage, state: &mut NodeState) {
    if is_linked(to, state) {
        state.send_plain(to, Message::Tracking(Box::new(message)));
    }
}

fn emit(event: TrackingEvent, state: &mut NodeState) {
    state.effects.push(Effect::Channels(Box::new(ChannelEvent::Tracking(event))));
}
