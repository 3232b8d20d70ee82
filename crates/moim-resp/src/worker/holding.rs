//! Counts the memory that a connection holds, and gives it up if its client has stalled and other clients need it.
//!
//! A client with an unsent reply to a write gets much more time, because that reply may be the only copy of a job.

use std::rc::Rc;
use std::time::{Duration, Instant};

use moim_runtime::out::Out;

use super::Worker;
use crate::buffers::{BUFFER_BYTES, FREE_BYTES, Shortage};
use crate::parse::Parser;

const FULL: &str = "ERR the buffers of all clients are full, so this connection is being closed; no further command was \
                    executed. Send less at once, and do not pause within a command or transaction";

impl Worker {
    /// Returns unused buffers to the pool, and counts the memory of the others.
    pub(super) fn tidy(&mut self) {
        self.release_buffers();
        let unread = self.input.len() - self.begin;
        self.connection.seen.input.set((unread, self.input.capacity() - self.input.len()));
        self.connection.has_input_ended.set(self.ended);
        let is_queue_too_large = self.count_command_bytes();
        self.charge();
        let stalls_at = self.stalls_at();
        self.connection.stalls_at.set(stalls_at);
        let (server, now) = (&self.connection.server, self.now);
        if self.connection.is_reclaimed.take() && self.connection.is_stalled_holder(now) {
            self.give_up_memory(true);
        } else if is_queue_too_large && !server.reclaim(Shortage::Commands, now) {
            self.give_up_memory(false);
        } else if self.lacks_memory_of_others() {
            server.reclaim(Shortage::Replies, now);
        }
    }

    fn lacks_memory_of_others(&self) -> bool {
        let (server, own) = (&self.connection.server, self.connection.charged_bytes());
        (self.crammed && server.buffers_bytes() - own > server.settings.buffers_bytes_max / 4)
            || (own > 0 && server.spare_bytes() == 0)
    }

    fn release_buffers(&mut self) {
        let unread = self.input.len() - self.begin;
        if unread == 0 {
            self.end_large_command();
        }
        if self.input.capacity() > unread {
            let is_wasteful = || {
                unread <= self.connection.server.allowance_bytes()
                    && !self.is_receiver()
                    && (self.connection.routing.is_blocked()
                        || !self.has_room_for_input(2 * BUFFER_BYTES))
            };
            if unread == 0 || is_wasteful() {
                self.shrink_input();
            }
        }
        let server = &self.connection.server;
        if self.output.is_empty() {
            if self.output.own().capacity() > 0 {
                server.buffers.give_back(std::mem::take(self.output.own()));
            }
        } else if server.is_over_budget() {
            self.output.own().shrink_to_fit();
        }
    }

    fn charge(&self) {
        let held = self.connection.flow.borrow().held_bytes() + self.counted_kept_bytes();
        let buffers = self.input.capacity()
            + self.parser.memory_bytes()
            + self.output.memory_bytes()
            + self.backlog.memory_bytes()
            + held;
        self.connection.charge(buffers.saturating_sub(FREE_BYTES) + self.stream.buffered_bytes());
    }

    /// The time from which the client counts as stalled. Returns `None` unless the server waits for the client.
    fn stalls_at(&mut self) -> Option<Instant> {
        let (seen, settings) = (&self.connection.seen, &self.connection.server.settings);
        let after = |since: Instant, limit_ms| Some(since + Duration::from_millis(limit_ms));
        if !self.output.is_empty() {
            // A client that writes before it reads gets an error and then all its replies (`patience`).
            if self.owes_write_reply && (self.crammed || self.lingering.is_some()) {
                return None;
            }
            let limit_ms = if self.owes_write_reply {
                settings.unread_timeout_ms
            } else {
                settings.stalled_timeout_ms
            };
            return after(seen.unread_since.get().max(self.heard_at), limit_ms);
        }
        if self.connection.flow.borrow().len() > 0 {
            return None;
        }
        self.owes_write_reply = false;
        let awaits_rest = self.begin < self.input.len()
            || self.connection.routing.session.borrow().transaction.is_some();
        if !awaits_rest || self.pacing.is_waiting() {
            return None;
        }
        after(seen.active.get(), settings.stalled_timeout_ms)
    }

    /// Drops the commands that have not started, and closes the connection. A client that reads still gets its replies.
    fn give_up_memory(&mut self, is_stalled: bool) {
        let connection = Rc::clone(&self.connection);
        let name = connection.session.borrow().name.clone();
        connection.server.note_reclaimed(name, connection.peer, connection.charged_bytes() as u64);
        (self.begin, self.input, self.parser) = (0, Vec::new(), Parser::default());
        while self.backlog.next_commands().is_some() {}
        self.keep_for_repeat(false);
        connection.routing.forget_kept();
        if is_stalled && !self.output.is_empty() {
            self.output = Out::default();
            self.backlog.clear(&connection.server);
            drop(connection.mailbox.take());
            self.end_after_this_reply();
        } else if self.lingering.is_none() {
            self.say_last(FULL);
        }
        self.release_buffers();
        self.count_command_bytes();
        self.charge();
        connection.stalls_at.set(None);
    }
}
