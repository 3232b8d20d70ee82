//! The messages that wait for a subscriber. All subscribers share one copy of a message, which is encoded for each of
//! them only when its socket has room. A backlog therefore costs a few bytes for each message and subscriber.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use moim_protocol::pubsub::Publication;
use moim_runtime::out::Out;

use crate::encode::{self, Protocol, Reply};

/// A subscriber is disconnected if a message arrives while this many bytes wait for it. Redis has the same default.
pub(crate) const BACKLOG_BYTES_MAX: usize = 32 << 20;

/// The memory of a [`Push`] in a queue, which may have twice the capacity that it needs.
const PUSH_BYTES: usize = 2 * size_of::<Push>();

/// The shared copy of a message. It counts its memory for as long as it exists.
#[derive(Debug)]
pub(super) struct Letter {
    publication: Publication,
    total_bytes: Rc<Cell<usize>>,
}

impl Letter {
    /// Copies the message, which may be a small part of a large frame from a peer.
    pub(super) fn new(publication: &Publication, total_bytes: &Rc<Cell<usize>>) -> Rc<Self> {
        total_bytes.set(total_bytes.get() + publication.weight());
        let publication = Publication {
            is_sharded: publication.is_sharded,
            channel: Bytes::copy_from_slice(&publication.channel),
            payload: Bytes::copy_from_slice(&publication.payload),
        };
        Rc::new(Self { publication, total_bytes: Rc::clone(total_bytes) })
    }
}

impl Drop for Letter {
    fn drop(&mut self) {
        self.total_bytes.set(self.total_bytes.get() - self.publication.weight());
    }
}

/// One message for one subscriber.
#[derive(Debug)]
pub(crate) struct Push {
    letter: Rc<Letter>,
    /// The pattern that the subscriber gets the message for, if any.
    pattern: Option<Bytes>,
    /// `None` if the payload is encoded already.
    protocol: Option<Protocol>,
}

impl Push {
    pub(super) fn new(
        letter: &Rc<Letter>,
        pattern: Option<Bytes>,
        protocol: Option<Protocol>,
    ) -> Self {
        letter.total_bytes.set(letter.total_bytes.get() + PUSH_BYTES);
        Self { letter: Rc::clone(letter), pattern, protocol }
    }

    /// About how many bytes it takes on the connection.
    fn weight(&self) -> usize {
        self.letter.publication.weight() + self.pattern.as_ref().map_or(0, Bytes::len)
    }
}

impl Drop for Push {
    fn drop(&mut self) {
        self.letter.total_bytes.set(self.letter.total_bytes.get() - PUSH_BYTES);
    }
}

/// The messages of one connection.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    /// The messages that the connection's task has not yet put in order with its replies.
    arrived: RefCell<VecDeque<Push>>,
    /// The weight of all messages that have not been encoded yet.
    backlog_bytes: Cell<usize>,
}

impl Mailbox {
    pub(crate) fn backlog_bytes(&self) -> usize {
        self.backlog_bytes.get()
    }

    pub(super) fn put(&self, push: Push) {
        self.backlog_bytes.set(self.backlog_bytes.get() + push.weight());
        self.arrived.borrow_mut().push_back(push);
    }

    /// Takes the messages that have arrived, if there are any. They count as backlog until they are encoded.
    pub(crate) fn take(&self) -> Option<VecDeque<Push>> {
        let is_empty = self.arrived.borrow().is_empty();
        (!is_empty).then(|| self.arrived.take())
    }

    /// Appends the bytes of a message that was taken from this mailbox.
    pub(crate) fn encode(&self, push: &Push, out: &mut Out) {
        self.backlog_bytes.set(self.backlog_bytes.get() - push.weight());
        let Publication { is_sharded, channel, payload } = &push.letter.publication;
        let Some(protocol) = push.protocol else { return out.own().extend_from_slice(payload) };
        out.own().push(if protocol == Protocol::Resp3 { b'>' } else { b'*' });
        out.own().extend_from_slice(match push.pattern {
            Some(_) => b"4\r\n$8\r\npmessage\r\n",
            None if *is_sharded => b"3\r\n$8\r\nsmessage\r\n",
            None => b"3\r\n$7\r\nmessage\r\n",
        });
        for part in push.pattern.iter().chain([channel, payload]) {
            encode::send(&Reply::Bulk(part.clone()), protocol, out);
        }
    }
}
