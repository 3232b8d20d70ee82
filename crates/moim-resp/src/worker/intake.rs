//! Limits the memory for large commands that are still arriving.
//!
//! Such commands may use half of the memory for clients' buffers. Beyond that, connections stop reading until memory is free.
//! If all of them stopped, none would complete its command, so one connection at a time may go on. That connection is closed
//! if its client stops sending while others wait.
//!
//! On a small node, a transaction within its own limit may not fit into the buffers. One such transaction at a time is exempt.

use std::rc::{Rc, Weak};
use std::time::Duration;

use moim_router::Transaction;

use super::Worker;
use crate::redis_server::SHARE_BYTES;

/// A connection's use of the memory for commands.
#[derive(Debug, Default)]
pub(super) struct Intake {
    /// The bytes that are counted for it.
    counted: usize,
    /// The size of its queued transaction and watches when they were last counted.
    queued: usize,
    /// Whether it is the one connection that may exceed the limit.
    pub(super) is_receiver: bool,
}

impl Worker {
    /// Whether the input buffer may grow by this many bytes. If not, the connection pauses.
    pub(super) fn may_grow_input(&mut self, bytes: usize) -> bool {
        let server = &self.connection.server;
        let others = server.throttle.command_bytes.get() - self.intake.counted;
        let own = (self.input.capacity() + bytes).saturating_sub(2 * SHARE_BYTES);
        let fits = own == 0 || others + own <= server.settings.buffers_bytes_max / 2;
        if fits || self.intake.is_receiver {
            return true;
        }
        let receiver = server.throttle.receiver.borrow().upgrade();
        let Some(receiver) = receiver else {
            server.throttle.receiver.replace(Rc::downgrade(&self.connection));
            self.intake.is_receiver = true;
            return true;
        };
        let silent = self.now.saturating_duration_since(receiver.seen.active.get());
        let limit = Duration::from_millis(server.settings.unread_timeout_ms);
        // After a stall of this node, the receiver first gets time to read what has arrived.
        let noticed =
            server.throttle.receiver_overdue.get().filter(|it| *it > receiver.seen.active.get());
        let is_overdue = silent >= limit && !server.throttle.is_receiver_held.get();
        let noticed = is_overdue.then(|| noticed.unwrap_or(self.now));
        server.throttle.receiver_overdue.set(noticed);
        if noticed.is_some_and(|it| it + limit / 10 <= self.now) && !receiver.is_overfull() {
            receiver.overfull();
        }
        self.connection.seen.active.set(self.now);
        self.pacing.is_paused = true;
        false
    }

    /// Lets another connection exceed the limit, once this connection's large command has left the input buffer.
    pub(super) fn end_large_command(&mut self) {
        if self.intake.is_receiver && self.input.len() - self.begin <= SHARE_BYTES {
            let mut rest = self.connection.server.lend();
            rest.extend_from_slice(&self.input[self.begin..]);
            self.input = rest;
            self.begin = 0;
            self.intake.is_receiver = false;
            self.connection.server.throttle.receiver.replace(Weak::new());
        }
    }

    /// Tells the waiting connections whether the node is the reason that this one reads nothing.
    pub(super) fn report_hold(&self) {
        if self.intake.is_receiver {
            // A task may block for ever, but other commands have a timeout.
            let awaits_replies =
                self.running.is_none() && self.connection.flow.borrow().unanswered() > 0;
            let is_held = self.pacing.is_waiting() || awaits_replies;
            self.connection.server.throttle.is_receiver_held.set(is_held);
        }
    }

    /// Counts the memory that this connection holds for commands. Returns whether its queued transaction has grown beyond the
    /// memory of all connections. Waiting does not help then, because a queue is only freed by further commands.
    pub(super) fn count_command_bytes(&mut self) -> bool {
        self.update_exemption();
        let held = self.input.capacity() + self.parser.memory_bytes() + self.counted_kept_bytes();
        let held = held.saturating_sub(2 * SHARE_BYTES);
        let before = std::mem::replace(&mut self.intake.counted, held);
        let server = &self.connection.server;
        let total = server.throttle.command_bytes.get() + held - before;
        server.throttle.command_bytes.set(total);
        // A command that moves from the input buffer to the queue leaves the total as it was, so the queue is compared itself.
        let queued = self.connection.routing.session.borrow().kept_bytes();
        let has_grown = queued > std::mem::replace(&mut self.intake.queued, queued);
        has_grown
            && !self.is_exempt()
            && queued > SHARE_BYTES
            && total > server.settings.buffers_bytes_max
    }

    fn is_exempt(&self) -> bool {
        self.connection.server.throttle.large_transaction.get() == Some(self.connection.id)
    }

    fn update_exemption(&self) {
        let server = &self.connection.server;
        let holder = &server.throttle.large_transaction;
        if holder.get().is_none() || self.is_exempt() {
            let session = self.connection.routing.session.borrow();
            let bytes = session.transaction.as_ref().map_or(0, Transaction::bytes);
            holder
                .set((bytes > server.settings.buffers_bytes_max / 2).then_some(self.connection.id));
        }
    }

    /// The bytes of the queued commands and watched keys that count towards the buffers of all clients.
    pub(super) fn counted_kept_bytes(&self) -> usize {
        let routing = &self.connection.routing;
        match &routing.session.borrow().transaction {
            Some(transaction) if self.is_exempt() => routing.kept_bytes() - transaction.bytes(),
            _ => routing.kept_bytes(),
        }
    }

    /// Called when the connection ends.
    pub(super) fn leave_intake(&mut self) {
        let throttle = &self.connection.server.throttle;
        throttle.command_bytes.set(throttle.command_bytes.get() - self.intake.counted);
        if self.is_exempt() {
            throttle.large_transaction.set(None);
        }
        if self.intake.is_receiver {
            throttle.receiver.replace(Weak::new());
        }
    }
}
