//! The interface of client-side caching: the server's requests, the events that it gets back, and the messages between
//! nodes. The part `invalidation` implements it. The server knows which client has read which key.

use bytes::Bytes;
pub use moim_commands::trace::Caller;
use moim_core::{NamespaceId, NodeId};

/// A hash of a key and one of its stored states. Replicas with the same state compute the same hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VersionHash(pub u64);

impl VersionHash {
    /// Stands for a change that no client has made, such as an expiry.
    pub const NONE: Self = Self(0);

    /// The hash of a persisted key and the digest of its object.
    pub fn of(data_key: &[u8], digest: u128) -> Self {
        Self(
            (moim_core::fingerprint(data_key) ^ moim_core::fingerprint(&digest.to_be_bytes()))
                .max(1),
        )
    }
}

/// An item of the stream that a node sends to a subscriber.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The sender's copy of a key has changed or expired.
    Changed(NamespaceId, Bytes, VersionHash),
    /// A client of the subscriber is the only author of this version, which may be stored soon.
    Wrote(Caller, VersionHash),
    /// A script of a client of the subscriber has read this key.
    Read(Caller, Bytes),
    /// The subscriber must invalidate a key on the connection with this id. `None` stands for all keys.
    Redirected(u64, Option<Bytes>),
    /// Keys may have expired whose deadlines did not fit into the sender's table.
    UnnamedExpiry,
}

impl Notice {
    /// Its approximate size in bytes.
    pub fn weight(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Changed(_, key, _) | Self::Read(_, key) | Self::Redirected(_, Some(key)) => {
                    key.len()
                }
                Self::Wrote(..) | Self::Redirected(_, None) | Self::UnnamedExpiry => 0,
            }
    }
}

/// A message between two servers about a *target*, which is a connection that receives another one's invalidations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redirection {
    /// A client of the sender wants to redirect to a connection of the receiver.
    Attach {
        /// The id for the reply.
        request: u64,
        /// The id of the connection.
        target: u64,
    },
    /// The reply to the request with this id: the target is ready.
    Attached(u64),
    /// The reply to the request with this id: the target does not exist.
    NotFound(u64),
    /// A client of the sender no longer redirects to this target.
    Detach(u64),
    /// This target has disconnected.
    Closed(u64),
}

/// A request of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrackingRequest {
    /// Subscribes to the changes of all nodes. The answer is [`TrackingEvent::Subscribed`] with the same id.
    Subscribe(u64),
    /// Ends the subscription, because no client needs it any longer.
    Unsubscribe,
    /// Makes the tracking clients of all nodes drop their caches.
    DropCaches,
    /// Adds notices to a subscriber's stream.
    Forward(NodeId, Vec<Notice>),
    /// Sends a message to another server.
    Redirection(NodeId, Redirection),
}

/// An event for the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrackingEvent {
    /// Every later change causes a notice or [`Self::Missed`].
    Subscribed(u64),
    /// Notices from one node.
    Notices(Vec<Notice>),
    /// Any key may have changed without a notice.
    Missed,
    /// A message from another server.
    Redirection(NodeId, Redirection),
}

/// A message about client-side caching between two nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrackingMessage {
    /// Starts or renews a subscription. The receiver replies with the next message of the stream, which may be empty.
    Subscribe,
    /// Ends a subscription.
    Unsubscribe,
    /// The next part of a stream.
    Notices {
        /// The id of the stream.
        stream: u64,
        /// The number of this message. The sender skips a number if it cannot report every change.
        number: u64,
        /// The notices.
        notices: Vec<Notice>,
    },
    /// A message for the receiver's server.
    Redirection(Redirection),
}
