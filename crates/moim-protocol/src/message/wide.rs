//! The messages of wide steps.

use bytes::Bytes;
use moim_core::NodeId;

use super::Message;
use super::fence::{ClockReading, FenceMessage};
use crate::consensus::RequestKey;
use crate::ids::OpId;
use crate::outcome::Outcome;
use crate::request::Request;

/// A message about wide steps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WideMessage {
    /// A replica's reply to a read or a write of a key that is locked.
    Locked(Box<Message>),
    /// The same for a step's read of a key that a prepared part locks.
    Prepared(Box<Message>),
    /// Asks the transaction coordinator whether it is still working on this step. The node is the
    /// one that asks. Any other receiver passes the message on.
    Probe(RequestKey, NodeId),
    /// Answers [`Self::Probe`] on the same route.
    Probed(RequestKey, NodeId, bool),
    /// Asks the receiver to be the transaction coordinator of a request.
    Delegate(OpId, Box<Delegation>),
    /// Asks for [`Self::Unknown`] if the receiver is not working on that request. It has the request's current deadline.
    Poll(OpId, ClockReading),
    /// The request has run.
    Done(OpId, Box<Outcome>),
    /// The sender has not run the request and never will. It may name a better transaction
    /// coordinator.
    Declined(OpId, Option<NodeId>),
    /// The request may have run.
    Unknown(OpId),
    /// Asks for the rows of a paged collection with these persisted keys. The data key of the
    /// collection follows the key of its root. The receiver then first writes the pages of its tail.
    WantPages(OpId, Vec<Bytes>),
    /// The first of those rows. There are none if the first one is gone.
    Pages(OpId, Vec<Bytes>),
}

/// A request that a client's node passes to another transaction coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delegation {
    /// The request.
    pub request: Request,
    /// The hidden key that stores the request's outcome.
    pub receipt: Bytes,
    /// The size limit for key and value on the client's node.
    pub pair_bytes_max: u64,
    /// When the request began, in Unix milliseconds.
    pub age_ms: u64,
    /// The request's deadline, on the receiver's clock.
    pub deadline: ClockReading,
}

/// Marks a replica's reply if its key is locked.
#[inline]
pub fn marked(reply: Message, is_locked: bool) -> Message {
    if is_locked {
        Message::Fence(Box::new(FenceMessage::Wide(WideMessage::Locked(Box::new(reply)))))
    } else {
        reply
    }
}
