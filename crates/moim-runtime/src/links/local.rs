//! Messages to the other nodes of this server. Like messages over TCP they wait for the end of the
//! pass, but they are not encoded (see [`crate::shards`]).

use std::cell::{Cell, RefCell};
use std::time::Duration;

use moim_core::NodeId;
use moim_protocol::message::fence::{Accept, FenceMessage, GroupMessage, Promise, Recollection};
use moim_protocol::message::{Message, ReadResult};
use moim_protocol::{Input, wire};

use crate::shards::Shard;

/// The interval at which closed links are reopened.
pub(super) const MEET_EVERY: Duration = Duration::from_millis(500);

/// Links to the nodes of this server.
#[derive(Debug)]
pub(super) struct Local {
    pub(super) shard: Shard,
    own: NodeId,
    /// The outgoing messages, indexed by the receiver's number. This node's own entry stays empty.
    out: RefCell<Vec<Parcel>>,
    sent: Cell<u64>,
}

/// Messages for one node.
#[derive(Debug, Default)]
struct Parcel {
    messages: Vec<Input>,
    bytes: usize,
}

impl Local {
    pub(super) fn new(shard: Shard, own: NodeId) -> Self {
        let out = (0..shard.count()).map(|_| Parcel::default()).collect();
        Self { shard, own, out: RefCell::new(out), sent: Cell::new(0) }
    }

    /// Returns the number of `node`, if it is another node of this server.
    pub(super) fn find(&self, node: NodeId) -> Option<usize> {
        self.shard.find(node).filter(|&number| number != self.shard.number())
    }

    /// Keeps a message until the end of the pass.
    pub(super) fn push(&self, to: usize, message: Message) {
        let parcel = &mut self.out.borrow_mut()[to];
        parcel.bytes += bytes(&message);
        parcel.messages.push(Input::Peer(self.own, message));
        self.sent.set(self.sent.get() + 1);
    }

    /// Delivers this pass's messages to the other shards.
    pub(super) fn flush(&self) {
        for (to, parcel) in self.out.borrow_mut().iter_mut().enumerate() {
            if !parcel.messages.is_empty() {
                self.shard.deliver(to, &mut parcel.messages, std::mem::take(&mut parcel.bytes));
            }
        }
    }

    /// How many nodes it is linked to.
    pub(super) fn links(&self) -> usize {
        self.shard.others().filter(|&other| self.shard.is_linked(other)).count()
    }

    /// Messages since the start.
    pub(super) fn sent(&self) -> u64 {
        self.sent.get()
    }
}

/// Estimates a message's memory. It is exact for frequent kinds, and uses the encoded size for
/// others.
fn bytes(message: &Message) -> usize {
    let held = match message {
        Message::Write { key, object, .. } | Message::Hint { key, object, .. } => {
            key.len() + object.len()
        }
        Message::Read { key, .. } => key.len(),
        Message::ReadDigests(_, reads) => {
            reads.iter().map(|it| size_of_val(it) + it.data_key.len()).sum()
        }
        Message::Copies(_, message) => message.bytes(),
        Message::ReadSnapshot(_, keys) => keys.bytes(),
        Message::Digests(_, replies) => size_of_val(&replies[..]),
        Message::ReadReply { result: ReadResult::Object(Some(object)), .. } => object.len(),
        Message::Ping
        | Message::Pong
        | Message::Snapshot(..)
        | Message::WriteReply { .. }
        | Message::ReadReply { .. } => 0,
        Message::Channels(message) if let Some(bytes) = message.published_bytes() => bytes,
        Message::Fence(message) if let FenceMessage::Group(_, _, message) = &**message => {
            match message {
                GroupMessage::Accept(Accept { entry, check, .. }) => {
                    entry.as_ref().map_or(0, |it| it.bytes_at_most())
                        + check.as_ref().map_or(0, |it| it.bytes_at_most())
                }
                GroupMessage::Compare(_, check) => check.bytes_at_most(),
                GroupMessage::Chosen(Some(entry))
                | GroupMessage::Promise(Promise { entry: Some(entry), .. }) => {
                    entry.bytes_at_most()
                }
                GroupMessage::Recalled(_, Recollection::Ran(outcome)) => outcome.len(),
                _ => 0,
            }
        }
        rare => {
            let mut frame = Vec::new();
            wire::encode(rare, &mut frame);
            frame.len()
        }
    };
    held + size_of::<Input>()
}
