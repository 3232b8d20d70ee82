//! Connects the Redis connections of a node to its pub/sub ([`moim_protocol::pubsub`]).
//!
//! The node keeps the subscriptions and decides who gets a message. This module passes requests to it, and puts the
//! messages that it returns into the subscribers' mailboxes (`mailbox`).
//!
//! A subscriber that falls too far behind, or that may have missed a message, is disconnected without an error reply, as in
//! Redis. Client libraries then reconnect, whereas many of them fail on a reply that they did not ask for.

mod mailbox;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use mailbox::Letter;
pub(crate) use mailbox::{BACKLOG_BYTES_MAX, Mailbox, Push};
use moim_core::NamespaceId;
use moim_protocol::RequestId;
use moim_protocol::pubsub::{
    Audience, ChannelEvent, ChannelRequest, Kind, Publication, SubscriberId, Subscriptions, Survey,
    SurveyResult,
};
use moim_router::failure;
use moim_runtime::log_limit::LogLimit;
use tokio::sync::oneshot;
use tracing::warn;

use super::connection::{Closing, Connection};
use super::encode::Reply;
use super::redis_server::RedisServer;

/// All subscriptions may take the memory for clients' buffers divided by this.
const SUBSCRIPTIONS_DIVISOR: usize = 2;

/// All messages that wait for subscribers may take the memory for clients' buffers divided by this.
const MESSAGES_DIVISOR: usize = 2;

/// The state of pub/sub that a node's connections share.
#[derive(Default)]
pub(crate) struct PubSub {
    last_request: Cell<u64>,
    requests: RefCell<BTreeMap<RequestId, Asker>>,
    /// The memory of all messages in mailboxes. A message counts once, however many subscribers wait for it.
    message_bytes: Rc<Cell<usize>>,
    /// The memory of the subscriptions when they last changed.
    subscription_bytes: Cell<usize>,
    log: RefCell<LogLimit>,
}

/// Where the answer to a request goes.
enum Asker {
    Publisher(Box<dyn FnOnce(Reply)>),
    Surveyor(oneshot::Sender<Result<SurveyResult, Reply>>),
    Listener(oneshot::Sender<()>),
}

impl std::fmt::Debug for PubSub {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PubSub").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}

impl PubSub {
    /// The memory of the subscriptions and of the messages that wait for subscribers.
    pub(crate) fn bytes(&self) -> usize {
        self.message_bytes.get() + self.subscription_bytes.get()
    }

    fn register(&self, asker: Asker) -> RequestId {
        self.last_request.set(self.last_request.get() + 1);
        let id = RequestId(self.last_request.get());
        self.requests.borrow_mut().insert(id, asker);
        id
    }
}

impl RedisServer {
    /// The most memory that all subscriptions may take, in bytes.
    pub(crate) fn subscription_bytes_max(&self) -> usize {
        self.settings.buffers_bytes_max / SUBSCRIPTIONS_DIVISOR
    }

    /// Publishes a message, and calls `reply` with the reply to `PUBLISH`.
    pub(crate) fn publish(&self, publication: Publication, reply: Box<dyn FnOnce(Reply)>) {
        let id = Some(self.pubsub.register(Asker::Publisher(reply)));
        self.node.submit_to_channels(ChannelRequest::Publish { id, publication });
    }

    /// Counts subscriptions on this node, or on all nodes.
    pub(crate) async fn survey(
        &self,
        survey: Survey,
        is_local: bool,
    ) -> Result<SurveyResult, Reply> {
        let (sender, receiver) = oneshot::channel();
        let id = self.pubsub.register(Asker::Surveyor(sender));
        self.node.submit_to_channels(ChannelRequest::Survey { id, survey, is_local });
        receiver.await.unwrap_or_else(|_| Err(Reply::error(failure::leaving(&self.node))))
    }

    /// Waits until every publisher sends its messages to this node.
    pub(crate) async fn listen(&self) -> Result<(), Reply> {
        while self.node.subscriptions(Subscriptions::is_muted) {
            let (sender, receiver) = oneshot::channel();
            let id = self.pubsub.register(Asker::Listener(sender));
            self.node.submit_to_channels(ChannelRequest::Listen(id));
            receiver.await.map_err(|_gone| Reply::error(failure::leaving(&self.node)))?;
        }
        Ok(())
    }

    /// Handles the events of one pass of the node's loop.
    pub(crate) fn on_channel_events(&self, events: Vec<ChannelEvent>) {
        self.reclaim_messages();
        for event in events {
            match event {
                ChannelEvent::Deliver(publication, audiences) => {
                    self.deliver(&publication, audiences);
                }
                ChannelEvent::WakeUp(keys) => {
                    for key in keys {
                        self.router.waits.wake(key);
                    }
                }
                ChannelEvent::Relayed(peer, bytes) => self.on_relayed(peer, bytes),
                ChannelEvent::Tracking(event) => self.on_tracking_event(event),
                ChannelEvent::Lost(subscribers) => self.close_after_gap(&subscribers),
                ChannelEvent::Published(id, count) => {
                    if let Some(Asker::Publisher(reply)) = self.take_asker(id) {
                        reply(Reply::count(count));
                    }
                }
                ChannelEvent::Surveyed(id, result) => {
                    if let Some(Asker::Surveyor(sender)) = self.take_asker(id) {
                        // The client may have gone.
                        drop(sender.send(Ok(result)));
                    }
                }
                ChannelEvent::Listening(id) => {
                    if let Some(Asker::Listener(sender)) = self.take_asker(id) {
                        sender.send(()).ok();
                    }
                }
                ChannelEvent::Rejected(id, why) => {
                    let error = failure::reply(&why, NamespaceId(0), &self.node);
                    match self.take_asker(id) {
                        Some(Asker::Publisher(reply)) => reply(error),
                        Some(Asker::Surveyor(sender)) => drop(sender.send(Err(error))),
                        Some(Asker::Listener(_)) | None => {}
                    }
                }
            }
        }
    }

    fn take_asker(&self, id: RequestId) -> Option<Asker> {
        self.pubsub.requests.borrow_mut().remove(&id)
    }

    /// Queues a message for subscribers on this node.
    pub(crate) fn deliver(&self, publication: &Publication, audiences: Vec<Audience>) {
        let letter = Letter::new(publication, &self.pubsub.message_bytes);
        for Audience { pattern, subscribers } in audiences {
            for connection in subscribers.into_iter().filter_map(|id| self.connection(id.0)) {
                let protocol = Some(connection.protocol());
                if self.push(&connection, Push::new(&letter, pattern.clone(), protocol)) {
                    self.count(|stats| stats.messages += 1);
                }
            }
        }
    }

    /// Sends bytes that the client has not asked for, under the limits of published messages.
    pub(crate) fn push_encoded(&self, connection: &Connection, encoded: Vec<u8>) {
        let publication =
            Publication { is_sharded: false, channel: "".into(), payload: encoded.into() };
        let letter = Letter::new(&publication, &self.pubsub.message_bytes);
        self.push(connection, Push::new(&letter, None, None));
    }

    /// Puts a message into a mailbox. Returns false if the connection is closing, or too far behind.
    fn push(&self, connection: &Connection, push: Push) -> bool {
        if connection.closing() != Closing::Open {
            return false;
        }
        if connection.mailbox.backlog_bytes() > BACKLOG_BYTES_MAX {
            self.close_slow(connection, "its backlog has reached the limit of 32 MiB");
            return false;
        }
        connection.mailbox.put(push);
        connection.wake();
        true
    }

    /// If the waiting messages take too much memory, disconnects the subscribers that are furthest behind.
    fn reclaim_messages(&self) {
        if self.pubsub.message_bytes.get() <= self.settings.buffers_bytes_max / MESSAGES_DIVISOR {
            return;
        }
        let mut largest = 0;
        self.each(|connection| largest = largest.max(connection.mailbox.backlog_bytes()));
        self.each(|connection| {
            let is_behind = connection.mailbox.backlog_bytes() > largest / 2;
            if is_behind && connection.closing() != Closing::Now {
                let why =
                    "unread messages fill their memory; raise node.memory_bytes if that recurs";
                self.close_slow(connection, why);
            }
        });
    }

    fn close_slow(&self, connection: &Connection, why: &str) {
        connection.close(Closing::Now);
        self.count(|stats| stats.subscribers_too_slow += 1);
        if self.pubsub.log.borrow_mut().admits("slow", why) {
            warn!(
                "disconnected the subscriber at {}, which reads too slowly: {why}",
                connection.peer
            );
        }
    }

    fn close_after_gap(&self, subscribers: &[SubscriberId]) {
        for connection in subscribers.iter().filter_map(|id| self.connection(id.0)) {
            connection.close(Closing::AfterReplies);
        }
        self.pubsub.subscription_bytes.set(self.node.subscriptions(Subscriptions::bytes));
        self.count(|stats| stats.subscribers_after_gap += subscribers.len() as u64);
        if self.pubsub.log.borrow_mut().admits("gap", "") {
            warn!(
                "this node may have missed published messages, and has disconnected {} subscribers so that they notice",
                subscribers.len()
            );
        }
    }
}

impl Connection {
    /// Whether the connection has a subscription.
    pub(crate) fn is_subscriber(&self) -> bool {
        self.subscriptions.get() != [0; 3]
    }

    /// Changes this connection's subscriptions.
    pub(crate) fn change_subscriptions<T>(
        &self,
        change: impl FnOnce(&mut Subscriptions, SubscriberId) -> T,
    ) -> T {
        let id = SubscriberId(self.id);
        self.server.node.submit_to_channels(ChannelRequest::SubscriptionsChanged);
        self.server.node.subscriptions_mut(|subscriptions| {
            let result = change(subscriptions, id);
            self.subscriptions.set(Kind::ALL.map(|kind| subscriptions.count_of(id, kind)));
            self.server.pubsub.subscription_bytes.set(subscriptions.bytes());
            result
        })
    }

    /// Ends all of its subscriptions without a confirmation.
    pub(crate) fn unsubscribe_all(&self) {
        if self.is_subscriber() {
            self.change_subscriptions(Subscriptions::remove);
        }
    }
}
