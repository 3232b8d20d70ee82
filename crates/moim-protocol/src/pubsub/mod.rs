//! The interface of pub/sub: a node's subscriptions, the requests that the server makes, the events
//! that it gets back, and the messages between nodes. The part `channels` implements it.
//! The wake-ups for blocked clients travel the same way, and so do the calls between Redis servers.

mod subscriptions;

use bytes::Bytes;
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    /// Carries a message round a failed link, first to a relay and then from it. It needs feature level 4.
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
}

impl ChannelMessage {
    /// The publications that the message carries.
    pub fn publications(&self) -> Option<&[Publication]> {
        match self {
            Self::Published { publications, .. } => Some(publications),
            Self::Detour { message, .. } => message.publications(),
            _ => None,
        }
    }
}
