//! Closes a connection: after all replies are sent, after the next reply if the node is stopping, or with a final
//! error.
//!
//! A client that is still writing when the server closes the socket gets a reset and loses the error. So the server
//! reads and discards its input until the client closes, up to a time limit.
//!
//! No error is sent if the client has gone, was killed with `CLIENT KILL`, speaks HTTP, or was idle for longer than
//! `timeout`. An idle client would mistake the error for the reply to its next command. As with Redis, it finds the
//! connection closed instead.

use std::rc::Rc;
use std::task::Context;
use std::time::{Duration, Instant};

use super::Worker;
use crate::resp::command;
use crate::resp::connection::Closing;
use crate::resp::encode::Reply;
use crate::resp::parse::Parser;

/// How long a client may go on writing behind the last word. If it stops, it has as long to take replies as any other.
const WRITING: Duration = Duration::from_secs(20);

/// How long one that was sent the word may say nothing and stay.
const SILENT: Duration = Duration::from_secs(2);

/// Libraries, by the names that they give themselves (`CLIENT SETINFO`), whose pools hand out connections that have ended. They
/// keep them until they ask with `PING`, or as long as a node that stops waits.
const INATTENTIVE: [&str; 1] = ["jedis"];

/// What happens behind the last word.
#[derive(Clone, Copy, Debug)]
pub(super) struct LingeringClose {
    /// When it was said.
    said: Instant,
    /// When something was last thrown away, or the word was sent.
    pub(super) heard: Instant,
    /// Whether the word has left, and the end behind it.
    sent: bool,
}

impl Worker {
    pub(super) fn finished(&mut self, context: &mut Context<'_>) -> bool {
        let answered = self.connection.flow.borrow().len() == 0
            && self.output.is_empty()
            && !self.backlog.has_replies();
        match self.connection.closing() {
            Closing::Now => true,
            Closing::AfterReplies => answered && self.say_end(),
            Closing::Open if self.connection.server.is_draining() => {
                answered && (self.ended || self.leave(context))
            }
            Closing::Open => answered && self.ended && self.starved && !self.backlog.has_commands(),
        }
    }

    /// Whether a `PING` may be answered with the end, on a node that stops. Pools send it to ask whether a connection is good:
    /// Jedis before it hands one out if told to (`testOnBorrow`), and to all that are idle now and then. Whoever read a reply,
    /// and the end behind it, would hand it out once more, and the command of somebody else would fail.
    pub(super) fn may_leave_unanswered(&self) -> bool {
        self.connection.server.ends_after_replies()
            && self.connection.is_between_commands()
            && self.output.is_empty()
            && self.parser.is_last(&self.input[self.begin..])
            && !self.backlog.has_commands()
    }

    /// Whether the client takes no notice of the end of a connection that it does not use at the moment.
    fn is_inattentive(&self) -> bool {
        let session = self.connection.session.borrow();
        INATTENTIVE.iter().any(|library| session.library.0.starts_with(library))
    }

    /// Whether this is a good moment to end, on a node that stops: the last reply is about to leave, and nothing else has
    /// come in.
    pub(super) fn may_end_here(&self) -> bool {
        let is_last = !self.output.is_empty()
            && self.begin == self.input.len()
            && self.starved
            && !self.backlog.has_commands();
        is_last
            && !self.corked
            && (self.connection.server.ends_after_replies()
                || self.connection.redirects.borrow().wants_close())
            && self.connection.is_between_commands()
            && !self.is_inattentive()
    }

    /// Has the last reply and the end travel in one packet: a client that asks again at once must not be able to do so
    /// in between.
    pub(super) fn cork(&mut self) {
        self.corked = true;
        // If it cannot be set, the end comes a moment after the reply.
        crate::platform::cork(self.stream.socket());
        self.connection.close(Closing::AfterReplies);
    }

    /// Answers what was asked last with an error, and ends the conversation.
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

    /// No more commands are taken: whoever has sent some sees the end behind the last reply, and may ask another node.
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

    /// Ends the conversation where it is: replies that have not begun to leave, and commands behind them, are dropped.
    pub(super) fn cut_short(&mut self) {
        if self.lingering.is_some() {
            return;
        }
        let connection = Rc::clone(&self.connection);
        (self.stalled, self.running) = (None, None);
        self.backlog.clear(&connection.server);
        drop(connection.mailbox.take());
        connection.server.give_back(std::mem::take(&mut self.input));
        (self.begin, self.parser) = (0, Parser::default());
        connection.abandon();
        connection.routing.forget_kept();
        self.say_last(
            "ERR the buffers of all clients are full, so this connection is being closed; commands without a reply \
             may or may not have been executed. Send less at once, and read replies while sending",
        );
    }

    /// Sends the end, with the reply that was held back for it. Says whether the connection may be closed now.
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
    /// Until when the client may stay, if it may leave replies unread for so long.
    pub(super) fn until(&self, unread: Duration) -> Instant {
        let silent = if self.sent { SILENT } else { unread };
        (self.heard + silent).min(self.said + WRITING)
    }
}
