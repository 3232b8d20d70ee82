//! Buffers for a client that keeps writing without reading its replies.
//!
//! Most libraries write a whole pipeline before they read the first reply. If the server stopped reading until the
//! client took its replies, both would wait forever. So the server keeps two queues: replies that it cannot write yet,
//! and input that it cannot execute yet.
//!
//! Both queues consist of separate buffers, so nothing has to be copied when a buffer leaves. Each reply buffer holds
//! only whole replies. The server can therefore drop the rest of the queue and still send a well-formed error.

use std::collections::VecDeque;

use moim_runtime::out::Out;

use crate::buffers::{BUFFER_BYTES, FREE_BYTES};
use crate::connection::Connection;
use crate::encode::{Reply, Syntax};
use crate::pubsub::Push;
use crate::redis_server::RedisServer;

/// A piece of replies is full at this size. With one more reply it still fits into a buffer, unless
/// that reply is large.
const PIECE_BYTES: usize = BUFFER_BYTES - (4 << 10);

/// A part of the output that waits.
#[derive(Debug)]
enum Piece {
    Replies(Out),
    /// Messages for a subscriber. They are not encoded yet, and their memory is counted elsewhere.
    Messages(VecDeque<Push>),
}

/// Replies and commands that wait.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    replies: VecDeque<Piece>,
    reply_bytes: usize,
    commands: VecDeque<Vec<u8>>,
    command_bytes: usize,
}

impl Backlog {
    /// Bytes of memory that it keeps.
    pub(super) fn memory_bytes(&self) -> usize {
        self.reply_bytes + self.command_bytes
    }

    /// Returns the memory that the waiting replies use.
    pub(super) fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    pub(super) fn has_replies(&self) -> bool {
        !self.replies.is_empty()
    }

    pub(super) fn has_commands(&self) -> bool {
        !self.commands.is_empty()
    }

    /// Appends a reply behind all others.
    pub(super) fn push_reply(&mut self, reply: &Reply, syntax: Syntax, server: &RedisServer) {
        let has_room =
            |last: &mut Piece| matches!(last, Piece::Replies(it) if it.bytes() < PIECE_BYTES);
        let mut piece = match self.replies.pop_back_if(has_room) {
            Some(Piece::Replies(piece)) => {
                self.reply_bytes -= piece.memory_bytes();
                piece
            }
            _ => empty_piece(server),
        };
        syntax.send(reply, &mut piece);
        self.reply_bytes += piece.memory_bytes();
        self.replies.push_back(Piece::Replies(piece));
    }

    /// Appends messages behind all replies.
    pub(super) fn push_messages(&mut self, mut messages: VecDeque<Push>) {
        match self.replies.back_mut() {
            Some(Piece::Messages(last)) => last.append(&mut messages),
            _ => self.replies.push_back(Piece::Messages(messages)),
        }
    }

    /// The replies or messages that are next.
    pub(super) fn next_replies(&mut self, connection: &Connection) -> Option<Out> {
        match self.replies.pop_front()? {
            Piece::Replies(next) => {
                self.reply_bytes -= next.memory_bytes();
                Some(next)
            }
            Piece::Messages(mut messages) => {
                let mut next = empty_piece(&connection.server);
                while next.bytes() < PIECE_BYTES
                    && let Some(message) = messages.pop_front()
                {
                    connection.mailbox.encode(&message, &mut next);
                }
                if !messages.is_empty() {
                    self.replies.push_front(Piece::Messages(messages));
                }
                Some(next)
            }
        }
    }

    /// Returns the last input buffer, with room for more input.
    pub(super) fn room(&mut self, server: &RedisServer) -> &mut Vec<u8> {
        if self.commands.back().is_none_or(|last| last.len() == last.capacity()) {
            // Many blocked clients have one short command behind their wait.
            let is_first = self.commands.is_empty();
            let buffer =
                if is_first { Vec::with_capacity(FREE_BYTES / 2) } else { server.buffers.lend() };
            self.command_bytes += buffer.capacity();
            self.commands.push_back(buffer);
        }
        self.commands.back_mut().expect("there is one now")
    }

    /// Returns the input buffers, the oldest first.
    pub(super) fn commands(&self) -> impl Iterator<Item = &[u8]> {
        self.commands.iter().map(Vec::as_slice)
    }

    /// Takes the oldest input buffer.
    pub(super) fn next_commands(&mut self) -> Option<Vec<u8>> {
        let next = self.commands.pop_front()?;
        self.command_bytes -= next.capacity();
        Some(next)
    }

    /// Empties the backlog, and returns its buffers to the pool.
    pub(super) fn clear(&mut self, server: &RedisServer) {
        for piece in self.replies.drain(..) {
            if let Piece::Replies(mut replies) = piece {
                server.buffers.give_back(std::mem::take(replies.own()));
            }
        }
        while let Some(commands) = self.next_commands() {
            server.buffers.give_back(commands);
        }
        *self = Self::default();
    }
}

fn empty_piece(server: &RedisServer) -> Out {
    let mut piece = Out::default();
    *piece.own() = server.buffers.lend();
    piece
}
