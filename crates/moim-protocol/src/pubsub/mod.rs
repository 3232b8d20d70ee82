//! The interface of pub/sub: a node's subscriptions, the requests that the server makes, the events
//! that it gets back, and the messages between nodes. The part `channels` implements it.
//! The wake-ups for blocked clients travel the same way, and so do the calls between Redis servers.

mod subscriptions;

use bytes::Bytes;
pub use moim_commands::program::MessageTicket;
pub use moim_commands::publish::Publication;
use moim_core::{NamespaceId, NodeId};

pub use subscriptions::{Limit, PATTERN_UNITS_MAX, Subscriptions};

use crate::failure::Failure;
use crate::ids::RequestId;

/// The most bytes of names in a [`Survey`] or in its result.
pub const SURVEY_BYTES_MAX: usize = 16 << 20;

/// The memory that a name takes in a survey or its result, apart from its bytes.
pub const SURVEY_ENTRY_BYTES: usize = 48;

/// Identifies a subscriber on its node. The server uses the id of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubscriberId(pub u64);

/// Stands for a key in a wake-up. Two keys with the same hash only cause a needless attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaitedKeyHash(pub u64);

impl WaitedKeyHash {
    /// The hash of a key of a namespace.
    pub fn of(namespace: NamespaceId, key: &[u8]) -> Self {
        Self(moim_core::fingerprint(key) ^ u64::from(namespace.0))
    }
}

/// The three kinds of subscriptions. Each has its own names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// `SUBSCRIBE`.
    Channel,
    /// `PSUBSCRIBE`.
    Pattern,
    /// `SSUBSCRIBE`.
    Shard,
}

impl Kind {
    /// All kinds, in the order of their numbers on the wire.
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];
}

/// A question about subscriptions, for `PUBSUB`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survey {
    /// The kind of subscriptions to count.
    pub kind: Kind,
    /// The names to count them for.
    pub selection: Selection,
}

/// The names that a [`Survey`] asks about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// All names.
    All,
    /// The names that match this pattern.
    Matching(Bytes),
    /// These names, each listed once.
    Named(Vec<Bytes>),
}

/// The selected names that have subscribers, with the number of subscribers of each. It is `None`
/// if the result would be too large, or too expensive to compute.
pub type SurveyResult = Option<Vec<(Bytes, u64)>>;

/// A node's subscriptions, or their changes since its previous update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CensusUpdate {
    /// The sender's run.
    pub run: u64,
    /// The version that the changes apply to. Version 0 has no subscriptions.
    pub base: u64,
    /// The version after the changes.
    pub version: u64,
    /// The topics with new counts, which can be 0. `None` if the sender has too many topics.
    pub topics: Option<Vec<Topic>>,
}

/// A name that has subscribers on some node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// The kind of its subscriptions.
    pub kind: Kind,
    /// The channel or pattern.
    pub name: Bytes,
    /// The number of its subscribers on that node.
    pub subscribers: u64,
}

/// A node, and the run in which it numbers its items.
pub type Publisher = (NodeId, u64);

/// The unit that a publisher numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// One message.
    Plain(Publication),
    /// The messages of a program. Several nodes may send them, and a receiver delivers the first copy.
    Program(MessageTicket, Vec<Publication>),
    /// Says that another node has published the messages of the sender's program with this serial.
    Receipt(u64),
}

impl Item {
    /// Its messages, in order.
    pub fn publications(&self) -> &[Publication] {
        match self {
            Self::Plain(publication) => std::slice::from_ref(publication),
            Self::Program(_, publications) => publications,
            Self::Receipt(_) => &[],
        }
    }

    /// The approximate bytes of memory that it takes.
    pub fn weight(&self) -> usize {
        self.publications().iter().map(Publication::weight).sum::<usize>().max(size_of::<Self>())
    }
}

/// Consecutive items of one publisher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The publisher's run.
    pub run: u64,
    /// The number of the first item.
    pub first: u64,
    /// Other publishers, each with the number of its items that must be delivered before this batch.
    pub after: Vec<(Publisher, u64)>,
    /// The items.
    pub items: Vec<Item>,
}

impl Batch {
    /// The number of the item that follows it.
    pub fn end(&self) -> u64 {
        self.first.saturating_add(self.items.len() as u64)
    }

    /// The approximate bytes of memory that it takes.
    pub fn weight(&self) -> usize {
        self.items.iter().map(Item::weight).sum::<usize>() + size_of_val(&self.after[..])
    }

    /// Returns its message. That has the shorter form `Published` if the batch allows it.
    pub fn to_message(&self) -> ChannelMessage {
        if self.after.is_empty() && self.items.iter().all(|it| matches!(it, Item::Plain(_))) {
            let publications = self.items.iter().flat_map(Item::publications).cloned().collect();
            return ChannelMessage::Published { run: self.run, first: self.first, publications };
        }
        ChannelMessage::Batch(self.clone())
    }
}

/// A request of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChannelRequest {
    /// Sends a message to all nodes.
    Publish {
        /// The id for [`ChannelEvent::Published`], or `None` if no client waits for the count.
        id: Option<RequestId>,
        /// The message.
        publication: Publication,
    },
    /// Counts subscriptions. The answer is [`ChannelEvent::Surveyed`].
    Survey {
        /// The id for the answer.
        id: RequestId,
        /// The question.
        survey: Survey,
        /// Whether to ask only this node.
        is_local: bool,
    },
    /// Makes all publishers send to this node again. The answer is [`ChannelEvent::Listening`].
    Listen(RequestId),
    /// Causes a turn, in which the node withdraws its [`ChannelMessage::Census`].
    SubscriptionsChanged,
    /// Sends bytes to the server of a peer, at most once.
    Relay {
        /// The peer.
        to: NodeId,
        /// The bytes, which no node reads.
        bytes: Bytes,
    },
}

/// Something that the server has to tell its clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChannelEvent {
    /// Send a message to subscribers.
    Deliver(Publication, Vec<Audience>),
    /// These subscribers may have missed a message. Their subscriptions have ended, and their
    /// connections must be closed.
    Lost(Vec<SubscriberId>),
    /// A message has been published. The number counts the deliveries on the nodes that answered.
    Published(RequestId, u64),
    /// The result of a survey, summed over the nodes that answered and sorted by name.
    Surveyed(RequestId, SurveyResult),
    /// [`Subscriptions::is_muted`] no longer holds.
    Listening(RequestId),
    /// A request was rejected, and nothing was published.
    Rejected(RequestId, Failure),
    /// The server of this peer has sent these bytes.
    Relayed(NodeId, Bytes),
    /// An event of client-side caching.
    Tracking(crate::tracking::TrackingEvent),
    /// These keys have received something, so the clients that wait for them should try again.
    WakeUp(Vec<WaitedKeyHash>),
}

/// The subscribers of one channel or pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Audience {
    /// The pattern that has matched, or `None` for the subscribers of the channel itself.
    pub pattern: Option<Bytes>,
    /// The subscribers.
    pub subscribers: Vec<SubscriberId>,
}

/// A message of pub/sub between two nodes. A node numbers the publications of each run from 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChannelMessage {
    /// Consecutive publications of the sender.
    Published {
        /// The sender's run.
        run: u64,
        /// The number of the first publication.
        first: u64,
        /// The publications.
        publications: Vec<Publication>,
    },
    /// Like [`Self::Published`], for any batch.
    Batch(Batch),
    /// The sender's subscriptions, or `None` if they are many or have just changed.
    Census(Option<Vec<Topic>>),
    /// Updates the copy of the sender's subscriptions in another data centre.
    CensusUpdate(CensusUpdate),
    /// Asks for a whole [`Self::CensusUpdate`], because the sender has missed one.
    CensusWanted,
    /// The order in which to deliver batches, each named by its publisher and its end.
    Order(Vec<(Publisher, u64)>),
    /// Tells a receiver how much the sender has published, so that it notices a lost last message.
    Position {
        /// The sender's run.
        run: u64,
        /// The number of the sender's next publication.
        next: u64,
        /// The time since the sender's last publication, in milliseconds.
        quiet_ms: u64,
    },
    /// The reply to [`Self::Published`], or to [`Self::Position`] with no counts.
    Delivered {
        /// The publisher's run.
        run: u64,
        /// The number of the publication that the first count belongs to.
        first: u64,
        /// The number of deliveries of each publication.
        counts: Vec<u64>,
    },
    /// Asks a publisher to withhold its messages, because the sender has no subscribers.
    Mute {
        /// Orders the sender's requests.
        serial: u64,
        /// The publisher's run.
        run: u64,
        /// When the mute ends, on the publisher's clock.
        until_mono_ms: u64,
    },
    /// Ends a mute early.
    Unmute {
        /// Orders the sender's requests.
        serial: u64,
    },
    /// The sender withholds no more messages.
    Resumed {
        /// The serial of the receiver's last request.
        serial: u64,
        /// The sender's run.
        run: u64,
        /// The number after that of the last withheld publication, or 0 if there was none.
        withheld_before: u64,
    },
    /// Asks the receiver to count its subscriptions.
    Survey {
        /// The id to reply with.
        id: u64,
        /// The question.
        survey: Survey,
    },
    /// The reply to [`Self::Survey`].
    Surveyed {
        /// The id of the survey.
        id: u64,
        /// The receiver's subscriptions.
        result: SurveyResult,
    },
    /// Carries a message round a failed link, first to a relay and then from it.
    Detour {
        /// The node that has made the message.
        from: NodeId,
        /// The node that handles it.
        to: NodeId,
        /// The message, which is no detour itself.
        message: Box<Self>,
    },
    /// Bytes for the receiver's server.
    Relayed(Bytes),
    /// Answers earlier programs that wanted a wake-up: these keys have received something.
    WakeUp(Vec<WaitedKeyHash>),
    /// Tells another owner which expiries have been announced.
    Expiries(ExpiryReport),
}

/// An owner's progress with expired keys. A row is a deadline in Unix milliseconds and a persisted key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiryReport {
    /// The sender has no row left up to this Unix millisecond.
    pub until_ms: u64,
    /// The rows whose keys have been examined.
    pub handled: Vec<(u64, Bytes)>,
    /// The rows for which the sender has long waited, and whose keys the receiver should examine.
    pub overdue: Vec<(u64, Bytes)>,
}

impl ChannelMessage {
    /// The bytes of the publications that the message carries.
    pub fn published_bytes(&self) -> Option<usize> {
        match self {
            Self::Published { publications, .. } => {
                Some(publications.iter().map(Publication::weight).sum())
            }
            Self::Batch(batch) => Some(batch.weight()),
            Self::Detour { message, .. } => message.published_bytes(),
            _ => None,
        }
    }

    /// Reverses [`Batch::to_message`].
    pub fn into_batch(self) -> Option<Batch> {
        match self {
            Self::Published { run, first, publications } => {
                let items = publications.into_iter().map(Item::Plain).collect();
                Some(Batch { run, first, after: Vec::new(), items })
            }
            Self::Batch(batch) => Some(batch),
            _ => None,
        }
    }
}
