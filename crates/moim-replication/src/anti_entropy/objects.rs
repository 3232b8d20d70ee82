//! Sends the objects of an exchange to the two replicas.
//!
//! An object is sent to one replica and joined there like any other write. If that replica had
//! more, the result is sent to the other one, and so on until neither has anything to add. It
//! therefore does not matter which side held what. For example, a tombstone that meets an old value
//! ends up on both.

use std::collections::VecDeque;

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::object::is_plain_value;
use moim_protocol::exchange::ExchangeQuestion;
use moim_protocol::keyspace;

use super::asking::Asking;
use super::exchange::Step;

/// An exchange has one object in flight for this many bytes of its window. A replica may join all
/// of them in one turn, during which its clients wait.
const WINDOW_BYTES_PER_OBJECT: u64 = 2 << 10;

/// The limits on that number: the lowest for a repair and for a refill, and the highest.
const IN_FLIGHT_MIN: u64 = 64;
const IN_FLIGHT_FILL_MIN: u64 = 256;
const IN_FLIGHT_MAX: u64 = 1_024;

/// An object that is being sent to one of the two replicas.
#[derive(Clone, Debug)]
pub(super) struct ObjectTransfer {
    /// Whether it goes to the local replica instead of the peer.
    pub(super) is_here: bool,
    pub(super) namespace: NamespaceId,
    pub(super) key: Bytes,
}

/// The objects of all tasks of an exchange.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    /// The encoded objects that wait, each with the number of its task.
    queued: VecDeque<(u64, ObjectTransfer, Bytes)>,
    in_flight: usize,
}

impl Transfers {
    /// Drops a failed task's objects, of which `count` were queued or in flight.
    pub(super) fn drop_task(&mut self, task: u64, count: usize) {
        let before = self.queued.len();
        self.queued.retain(|(of, ..)| *of != task);
        self.in_flight -= count - (before - self.queued.len());
    }
}

impl Asking<'_> {
    pub(super) fn queue_object(&mut self, task: u64, transfer: ObjectTransfer, object: Bytes) {
        if self.exchange.peer_full && !transfer.is_here && is_plain_value(&object) {
            // The object would be rejected like the previous one.
            self.is_not_given(task);
        } else if let Some(running) = self.exchange.tasks.get_mut(&task) {
            running.objects += 1;
            self.exchange.transfers.queued.push_back((task, transfer, object));
        }
    }

    /// Queues objects that are given with their persisted keys.
    pub(super) fn queue_stored(&mut self, task: u64, is_here: bool, objects: Vec<(Bytes, Bytes)>) {
        for (persisted, object) in objects {
            if let Some((namespace, _, key)) = keyspace::split_data_key(&persisted) {
                self.queue_object(task, ObjectTransfer { is_here, namespace, key }, object);
            }
        }
    }

    /// Sends queued objects up to the in-flight limit.
    pub(super) fn send_objects(&mut self) {
        let least = if self.exchange.fills() { IN_FLIGHT_FILL_MIN } else { IN_FLIGHT_MIN };
        let most = self.exchange.window.link.limit_bytes() / WINDOW_BYTES_PER_OBJECT;
        while (self.exchange.transfers.in_flight as u64) < most.clamp(least, IN_FLIGHT_MAX)
            && let Some((task, transfer, object)) = self.exchange.transfers.queued.pop_front()
        {
            self.exchange.transfers.in_flight += 1;
            let key = transfer.key.clone();
            let ask = ExchangeQuestion::Object { namespace: transfer.namespace, key, object };
            self.send(task, self.exchange.terms, ask, Some(transfer));
        }
    }

    /// Handles the result of joining an object at one replica. If that replica had more, sends its
    /// object to the other. A bulk transfer leaves that to the comparison.
    pub(super) fn on_object(&mut self, task: u64, transfer: ObjectTransfer, more: Option<Bytes>) {
        let Some(running) = self.exchange.tasks.get_mut(&task) else { return };
        running.objects -= 1;
        self.exchange.transfers.in_flight -= 1;
        if let Some(object) = more
            && !matches!(running.step, Step::Bulk(_))
        {
            let back = ObjectTransfer { is_here: !transfer.is_here, ..transfer };
            self.queue_object(task, back, object);
        }
        self.finish_unless_sending(task);
    }

    pub(super) fn finish_unless_sending(&mut self, task: u64) {
        if self.exchange.tasks.get(&task).is_some_and(|running| running.objects == 0) {
            self.finish(task);
        }
    }
}
