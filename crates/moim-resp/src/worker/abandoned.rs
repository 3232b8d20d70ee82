//! Rejects the commands of a client that has left during an interruption of this server.
//!
//! The client may have written newer values through another server, which its old commands would
//! replace. Each command gets an error, because a client that has only half closed still reads.

use std::task::Context;

use moim_runtime::net::liveness::{self, ABANDONED};

use super::Worker;
use crate::command::{self, Route};
use crate::encode::Reply;
use crate::settings::Port;

const INTERRUPTED: &str = "TIMEOUT the server was interrupted, and the client closed its side of \
    the connection meanwhile; the command may have been executed, wholly or in part";

/// The reply to a command that has not started.
fn not_executed() -> Reply {
    Reply::error(format!("NOTREADY {ABANDONED}"))
}

impl Worker {
    /// Returns false while the server does not know whether the client has left.
    pub(super) fn has_checked_client(&mut self, context: &mut Context<'_>) -> bool {
        let is_idle = self.needs_input()
            && self.output.is_empty()
            && self.connection.flow.borrow().len() == 0;
        if let Some(since) = self.pacing.waiting_since {
            self.stream.note_held_command(since, self.now);
        }
        if self.has_busy_task() {
            self.stream.note_running_command(self.running_since, self.now);
        }
        let check = self.stream.poll_liveness(context, self.now, is_idle);
        if self.stream.has_seen_client_wait() && !self.awaits_reply(context) {
            self.stream.cancel_reply_wait();
        }
        if check.is_pending() {
            return false;
        }
        if !self.has_left && liveness::has_left() {
            self.has_left = true;
            self.end_waiting_commands();
        }
        true
    }

    fn awaits_reply(&mut self, context: &mut Context<'_>) -> bool {
        if self.connection.port == Port::Memcached {
            return self.awaits_memcached_reply(context);
        }
        !self.connection.flow.borrow().is_last_muted()
    }

    /// Whether a task runs, and does not just wait for other clients.
    pub(super) fn has_busy_task(&self) -> bool {
        self.running.is_some() && !self.connection.routing.is_blocked()
    }

    /// Checks the client again if its next command waits for a stalled disk or for lost peers.
    pub(super) fn doubt_held_client(&self) {
        if self.pacing.is_paused && self.connection.server.is_unfit_as_master() {
            self.stream.doubt_liveness();
        }
    }

    #[cold]
    fn end_waiting_commands(&mut self) {
        if let Some((number, _)) = self.stalled.take() {
            self.connection.fill(number, not_executed());
        }
        // A blocked command ends by itself when it finds the end of the input.
        if !self.connection.routing.is_blocked()
            && let Some((number, _)) = self.running.take()
        {
            self.connection.routing.forget_kept();
            self.connection.fill(number, Reply::error(INTERRUPTED));
        }
    }

    /// Rejects the command at which the parser stands. Returns whether to continue.
    #[cold]
    pub(super) fn reject_abandoned(&mut self) -> bool {
        let (number, route) = if self.connection.port == Port::Memcached {
            (self.open_abandoned_memcached(), Route::Done(not_executed()))
        } else {
            let number = self.connection.flow.borrow_mut().open(command::UNKNOWN, self.now);
            (number, command::refuse_unseen(&self.connection, number, not_executed()))
        };
        self.begin += self.parser.finish();
        self.end_large_command();
        self.start(number, route)
    }
}
