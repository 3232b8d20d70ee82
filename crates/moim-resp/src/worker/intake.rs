//! Limits the memory for commands that have not started.
//!
//! Such commands may use half of the memory for clients' buffers. Beyond that, a connection reads only up to its allowance,
//! and then waits in a line. If all connections waited, none would complete its command. So one of them at a time, the
//! *receiver*, may go on.
//!
//! On a small node, a transaction within its own limit may not fit into the buffers. One such transaction at a time is exempt.

use std::task::{Context, Poll};

use moim_router::Transaction;

use super::Worker;
use crate::buffers::{BUFFER_BYTES, FREE_BYTES, Shortage};

/// A connection's use of the memory for commands.
#[derive(Debug, Default)]
pub(super) struct Intake {
    /// The size of its queued transaction and watches when they were last counted.
    queued: usize,
    /// Its place in the line.
    ticket: Option<u64>,
    /// Whether it has waited in the line during this poll.
    is_waiting: bool,
}

impl Worker {
    pub(super) fn is_receiver(&self) -> bool {
        self.connection.server.buffers.receiver.get() == Some(self.connection.id)
    }

    /// Whether the memory for commands has room for an input buffer of this size.
    #[inline]
    pub(super) fn has_room_for_input(&self, bytes: usize) -> bool {
        self.command_bytes_of_others() + bytes
            <= self.connection.server.settings.buffers_bytes_max / 2
    }

    /// Whether the other connections hold almost no memory for commands.
    pub(super) fn has_few_rivals(&self) -> bool {
        self.command_bytes_of_others() <= self.connection.server.settings.buffers_bytes_max / 16
    }

    #[inline]
    fn command_bytes_of_others(&self) -> usize {
        self.connection.server.buffers.command_bytes.get() - self.connection.command_bytes.get()
    }

    /// Makes this connection the receiver if it has input and it is its turn. Returns whether it did.
    pub(super) fn becomes_receiver(&mut self, context: &mut Context<'_>) -> bool {
        match self.stream.poll_has_unread(context) {
            Poll::Ready(true) => {}
            Poll::Ready(false) => self.ended = true,
            Poll::Pending => return false,
        }
        if self.ended {
            return false;
        }
        let (connection, now) = (&self.connection, self.now);
        let buffers = &connection.server.buffers;
        self.intake.ticket.get_or_insert_with(|| buffers.join_line(connection));
        let is_next = || buffers.next_in_line(now).is_some_and(|next| next.id == connection.id);
        self.intake.is_waiting = buffers.receiver.get().is_some() || !is_next();
        if !self.intake.is_waiting {
            buffers.receiver.set(Some(connection.id));
            return true;
        }
        connection.server.reclaim(Shortage::Commands, now);
        connection.seen.active.set(now);
        self.pacing.is_paused = true;
        false
    }

    /// Called when a poll ends. A connection keeps its place in the line only while it tries to read.
    #[inline]
    pub(super) fn end_intake(&mut self) {
        if let Some(ticket) = self.intake.ticket
            && !std::mem::take(&mut self.intake.is_waiting)
        {
            self.intake.ticket = None;
            self.connection.server.buffers.leave_line(ticket, self.now);
        }
    }

    /// Lets another connection be the receiver, because this one's command has left the input buffer.
    #[inline]
    pub(super) fn end_large_command(&mut self) {
        if self.is_receiver() {
            self.shrink_input();
            let buffers = &self.connection.server.buffers;
            buffers.receiver.set(None);
            buffers.wake_next(self.now);
        }
    }

    /// Moves the rest of the input into a buffer of its own size.
    pub(super) fn shrink_input(&mut self) {
        let rest = self.input[std::mem::take(&mut self.begin)..].to_vec();
        self.connection.server.buffers.give_back(std::mem::replace(&mut self.input, rest));
    }

    /// Counts the memory that this connection holds for commands. Returns whether its queued transaction has grown beyond the
    /// memory of all connections. Waiting does not help then, because a queue is only freed by further commands.
    pub(super) fn count_command_bytes(&mut self) -> bool {
        self.update_exemption();
        let input = self.input.capacity() + self.parser.memory_bytes();
        let input = if self.is_receiver() { 0 } else { input };
        self.set_command_bytes((input + self.counted_kept_bytes()).saturating_sub(FREE_BYTES));
        let server = &self.connection.server;
        // A command that moves from the input buffer to the queue leaves the total as it was, so the queue is compared itself.
        let queued = self.connection.routing.session.borrow().kept_bytes();
        let has_grown = queued > std::mem::replace(&mut self.intake.queued, queued);
        has_grown
            && !self.is_exempt()
            && queued > BUFFER_BYTES
            && server.buffers.command_bytes.get() > server.settings.buffers_bytes_max
    }

    fn set_command_bytes(&self, bytes: usize) {
        let buffers = &self.connection.server.buffers;
        let before = self.connection.command_bytes.replace(bytes);
        buffers.command_bytes.update(|total| total + bytes - before);
        if bytes < before {
            buffers.wake_next(self.now);
        }
    }

    fn is_exempt(&self) -> bool {
        self.connection.server.buffers.large_transaction.get() == Some(self.connection.id)
    }

    fn update_exemption(&self) {
        let server = &self.connection.server;
        let holder = &server.buffers.large_transaction;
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
        self.intake.is_waiting = false;
        self.end_intake();
        self.end_large_command();
        self.set_command_bytes(0);
        if self.is_exempt() {
            self.connection.server.buffers.large_transaction.set(None);
        }
    }
}
