//! Holds a connection's invalidations until the replies that they may outdate are in its output, and then sends them.

use std::cell::Cell;
use std::collections::BTreeSet;

use bytes::Bytes;

use crate::connection::Connection;
use crate::encode::{Protocol, Reply};

/// The channel on which RESP2 connections receive invalidations.
const CHANNEL: &str = "__redis__:invalidate";

/// The memory of a held invalidation apart from its key, in bytes.
const HELD_BYTES: usize = 96;

/// Encoded invalidations share a buffer until it has this many bytes.
const BUFFER_BYTES: usize = 16 << 10;

/// An outdated key, or `None` if all keys are outdated.
pub(super) type Invalidation = Option<Bytes>;

/// The invalidations that one connection has not sent yet.
#[derive(Debug, Default)]
pub(super) struct Held {
    /// The number of commands up to and including the connection's last read.
    pub(super) awaited_replies: u64,
    /// Each invalidation, after the number of replies that must precede it.
    queue: BTreeSet<(u64, Invalidation)>,
}

fn weight(key: Option<&Bytes>) -> usize {
    HELD_BYTES + key.map_or(0, Bytes::len)
}

impl Held {
    pub(super) fn push(&mut self, replies: u64, key: Invalidation, total_bytes: &Cell<usize>) {
        let bytes = weight(key.as_ref());
        if self.queue.insert((replies, key)) {
            total_bytes.update(|total| total + bytes);
        }
    }

    /// Takes the invalidations that may follow this many replies.
    fn take(&mut self, replies: u64, total_bytes: &Cell<usize>) -> Vec<Invalidation> {
        let mut due = Vec::new();
        while self.queue.first().is_some_and(|it| it.0 <= replies)
            && let Some((_, key)) = self.queue.pop_first()
        {
            total_bytes.update(|total| total - weight(key.as_ref()));
            due.push(key);
        }
        due
    }

    pub(super) fn clear(&mut self, total_bytes: &Cell<usize>) {
        self.take(u64::MAX, total_bytes);
    }

    /// Replaces the invalidations of keys with invalidations of everything, which wait for the same replies.
    fn collapse(&mut self, total_bytes: &Cell<usize>) {
        let waits: BTreeSet<u64> = self.queue.iter().map(|it| it.0).collect();
        self.clear(total_bytes);
        for replies in waits {
            self.push(replies, None, total_bytes);
        }
    }
}

impl Connection {
    /// Tells the client to drop a key.
    pub(super) fn invalidate(&self, key: Bytes) {
        self.hold(Some(key));
    }

    /// Tells the client to drop everything. It also gets each key by name, because Lettuce understands only names.
    pub(crate) fn invalidate_all(&self) {
        self.hold(None);
        let keys = self.server.tracking.table.borrow_mut().take_keys(self.id);
        for key in keys {
            self.invalidate(key);
        }
    }

    fn hold(&self, key: Invalidation) {
        let Some(tracker) = &mut *self.tracker.borrow_mut() else { return };
        let (held, total_bytes) = (&mut tracker.held, &self.server.tracking.held_bytes);
        held.push(held.awaited_replies, key, total_bytes);
        if total_bytes.get() > self.server.tracking_bytes_max() {
            held.collapse(total_bytes);
        }
        self.wake();
    }

    /// Sends the invalidations that no longer wait. The connection's task calls this after it has collected replies.
    #[inline]
    pub(crate) fn release_invalidations(&self) {
        let Some(tracker) = &mut *self.tracker.borrow_mut() else { return };
        let due =
            tracker.held.take(self.flow.borrow().collected(), &self.server.tracking.held_bytes);
        if due.is_empty() {
            return;
        }
        match (tracker.options.redirect, &tracker.remote_target) {
            // In RESP2, a connection cannot receive its own invalidations.
            (None, _) if self.protocol() == Protocol::Resp2 => {}
            (None, _) => self.send_invalidations(due),
            (Some(_), Some(target)) if target.is_reachable() => {
                tracker.is_redirect_broken = false;
                target.forward(due);
            }
            (Some(id), _) => {
                if let Some(target) = self.server.connection(id) {
                    target.send_invalidations(due);
                } else {
                    tracker.is_redirect_broken = true;
                    self.send_broken_redirect(id);
                }
            }
        }
    }

    /// Sends invalidations on this connection, if its protocol and its state allow that.
    pub(super) fn send_invalidations(&self, invalidations: Vec<Invalidation>) {
        let protocol = self.protocol();
        let head = match protocol {
            _ if !self.session.borrow().admitted => return,
            Protocol::Resp3 => vec![Reply::word("invalidate")],
            Protocol::Resp2 if self.is_subscriber() => {
                vec![Reply::word("message"), Reply::word(CHANNEL)]
            }
            Protocol::Resp2 => return,
        };
        let (mut rest, mut buffer) = (invalidations.into_iter(), Vec::new());
        while let Some(key) = rest.next() {
            self.server.count(|stats| stats.tracking.count_sent(key.is_some()));
            let keys = key.map_or(Reply::Null, |key| Reply::Array(vec![Reply::Bulk(key)]));
            Reply::Push(head.iter().cloned().chain([keys]).collect()).encode(protocol, &mut buffer);
            if buffer.len() >= BUFFER_BYTES || rest.as_slice().is_empty() {
                self.server.push_encoded(self, std::mem::take(&mut buffer));
            }
        }
    }

    pub(super) fn send_broken_redirect(&self, target: u64) {
        if self.protocol() == Protocol::Resp3 {
            let mut buffer = Vec::new();
            Reply::Push(vec![Reply::word("tracking-redir-broken"), Reply::count(target)])
                .encode(Protocol::Resp3, &mut buffer);
            self.server.push_encoded(self, buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collapsed_invalidations_wait_for_the_same_replies_and_free_their_memory() {
        let (mut held, total_bytes) = (Held::default(), Cell::new(0));
        for (replies, key) in [(3, "a"), (3, "a"), (3, "b"), (5, "c")] {
            held.push(replies, Some(key.into()), &total_bytes);
        }
        held.collapse(&total_bytes);
        let due = [2, 3, 4, 5].map(|replies| held.take(replies, &total_bytes));
        assert_eq!((due, total_bytes.get()), ([vec![], vec![None], vec![], vec![None]], 0));
    }
}
