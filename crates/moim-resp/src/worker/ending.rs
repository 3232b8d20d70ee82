//! Closes a connection: after all replies are sent, after the next reply if the client must move to another server,
//! or with a final error.
//!
//! A client that is still writing when the server closes the socket gets a reset and loses the error. So the server
//! reads and discards its input until the client closes, up to a time limit.
//!
//! No error is sent if the client has gone, was killed with `CLIENT KILL`, speaks HTTP, or was idle for longer than
//! `timeout`. An idle client would mistake the error for the reply to its next command. As with Redis, it finds the
//! connection closed instead.

use std::task::Context;
use std::time::{Duration, Instant};

use super::Worker;
use crate::command;
use crate::connection::{Closing, Leaving};
use crate::encode::Reply;

/// How long a client may keep writing after the last reply. Once it stops, it has the usual time to
/// read replies.
const WRITING: Duration = Duration::from_secs(20);

/// After the last reply is sent, the connection is closed if the client is silent for this long.
const SILENT: Duration = Duration::from_secs(2);

/// The libraries whose pools hand out closed connections, by their names in `CLIENT SETINFO`. A
/// stopping node keeps their connections until they send `PING` or its wait ends.
const INATTENTIVE: [&str; 1] = ["jedis"];

/// The state of a connection after its last reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct LingeringClose {
    /// When the connection began to close.
    said: Instant,
    /// When input was last discarded, or when the last reply was sent.
    pub(super) heard: Instant,
    /// Whether the last reply has been sent and the sending side has been shut down.
    sent: bool,
}

impl Worker {
    pub(super) fn finished(&mut self, context: &mut Context<'_>) -> bool {
        let answered = self.connection.flow.borrow().len() == 0
            && self.output.is_empty()
            && !self.backlog.has_replies();
        match self.connection.closing() {
            Closing::Now => true,
            Closing::AfterReplies => {
                // A reset could destroy the last replies, and the client would repeat their commands.
                if answered && self.connection.is_leaving() && self.lingering.is_none() {
                    self.linger();
                }
                answered && self.say_end()
            }
            Closing::Open if self.connection.server.is_draining() => {
                answered && (self.ended || self.leave(context))
            }
            Closing::Open => answered && self.ended && self.starved && !self.backlog.has_commands(),
        }
    }

    /// Whether a stopping node may close the connection instead of answering a `PING`. Pools test
    /// connections with it: Jedis does so with `testOnBorrow`, and periodically for idle ones.
    /// After a reply, the pool would hand out the closed connection, and the next command would
    /// fail.
    pub(super) fn may_leave_unanswered(&self) -> bool {
        self.connection.ends_after_replies()
            && self.connection.is_between_commands()
            && self.output.is_empty()
            && self.parser.is_last(&self.input[self.begin..])
            && !self.backlog.has_commands()
    }

    /// Whether the client fails to notice when an idle connection is closed.
    fn is_inattentive(&self) -> bool {
        let session = self.connection.session.borrow();
        INATTENTIVE.iter().any(|library| session.library.0.starts_with(library))
    }

    /// Whether a stopping node can close now, because the last reply is about to be sent and no
    /// more input has arrived.
    pub(super) fn may_end_here(&self) -> bool {
        let is_last = !self.output.is_empty()
            && self.begin == self.input.len()
            && self.starved
            && !self.backlog.has_commands();
        is_last
            && !self.corked
            && (self.connection.ends_after_replies()
                || self.connection.redirects.borrow().wants_close())
            && self.connection.is_between_commands()
            && !self.is_inattentive()
    }

    /// Whether a leaving connection must stop accepting commands, although it is idle or still has some in progress.
    pub(super) fn must_end_here(&self) -> bool {
        self.connection.leaving.get() == Some(Leaving::Now)
            && self.connection.closing() == Closing::Open
            && self.needs_input()
            && !self.backlog.has_commands()
            && !self.connection.has_open_transaction()
    }

    /// Sends the last reply and the FIN in one packet, so that a client cannot send a command in
    /// between.
    pub(super) fn cork(&mut self) {
        self.corked = true;
        // If corking fails, the FIN follows shortly after the reply.
        moim_runtime::platform::cork(self.stream.socket());
        self.connection.close(Closing::AfterReplies);
    }

    /// Answers the last command with an error, and closes the connection.
    pub(super) fn say_last(&mut self, error: &str) {
        let connection = &self.connection;
        let number = connection.flow.borrow_mut().open(command::UNKNOWN, self.now);
        connection.fill(number, Reply::error(error.to_owned()));
        self.linger();
    }

    fn linger(&mut self) {
        self.connection.close(Closing::AfterReplies);
        self.lingering = Some(LingeringClose { said: self.now, heard: self.now, sent: false });
    }

    /// Stops accepting commands. A client that has sent more sees the close after the last reply,
    /// and can retry on another node.
    fn leave(&mut self, context: &mut Context<'_>) -> bool {
        let is_heard_out = self.begin == self.input.len() && !self.backlog.has_commands();
        if is_heard_out && !self.has_unread(context) {
            return true;
        }
        self.linger();
        self.say_end()
    }

    /// Ends the conversation after the reply that is being collected. Later commands get no reply.
    pub(super) fn end_after_this_reply(&mut self) {
        (self.stalled, self.running) = (None, None);
        self.connection.abandon();
        self.linger();
    }

    /// Sends the FIN together with the held reply. Returns whether the connection may be closed
    /// now.
    fn say_end(&mut self) -> bool {
        let Some(lingering) = &mut self.lingering else {
            if self.corked {
                self.stream.close_write();
            }
            return true;
        };
        if !lingering.sent {
            lingering.sent = true;
            lingering.heard = self.now;
            self.stream.close_write();
        }
        self.ended
    }
}

impl LingeringClose {
    /// Returns the deadline for a client that may leave replies unread for `unread`.
    pub(super) fn until(&self, unread: Duration) -> Instant {
        let silent = if self.sent { SILENT } else { unread };
        (self.heard + silent).min(self.said + WRITING)
    }
}
