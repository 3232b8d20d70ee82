//! Buffers for a client that keeps writing without reading its replies.
//!
//! Most libraries write a whole pipeline before they read the first reply. If the server stopped reading until the
//! client took its replies, both would wait forever. So the server keeps two queues: replies that it cannot write yet,
//! and input that it cannot execute yet.
//!
//! Both queues consist of separate buffers, so nothing has to be copied when a buffer leaves. Each reply buffer holds
//! only whole replies. The server can therefore drop the rest of the queue and still send a well-formed error.

use std::collections::VecDeque;

use crate::out::Out;
use crate::resp::encode::{self, Protocol, Reply};
use crate::resp::redis_server::{RedisServer, SHARE_BYTES};

/// A piece of replies takes no more once it has so many bytes; with the next reply it still fits into a buffer, unless that
/// is a large one.
const PIECE_BYTES: usize = SHARE_BYTES - (4 << 10);

/// Replies and commands that wait.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    replies: VecDeque<Out>,
    reply_bytes: usize,
    commands: VecDeque<Vec<u8>>,
    command_bytes: usize,
}

impl Backlog {
    /// Bytes of memory that it keeps.
    pub(super) fn memory_bytes(&self) -> usize {
        self.reply_bytes + self.command_bytes
    }

    /// The same of replies alone.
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
    pub(super) fn push_reply(&mut self, reply: &Reply, protocol: Protocol, server: &RedisServer) {
        if self.replies.back().is_none_or(|last| last.bytes() >= PIECE_BYTES) {
            let mut piece = Out::default();
            *piece.own() = server.lend();
            self.reply_bytes += piece.memory_bytes();
            self.replies.push_back(piece);
        }
        let last = self.replies.back_mut().expect("there is one now");
        let before = last.memory_bytes();
        encode::send(reply, protocol, last);
        self.reply_bytes += last.memory_bytes() - before;
    }

    /// The replies that are next.
    pub(super) fn next_replies(&mut self) -> Option<Out> {
        let next = self.replies.pop_front()?;
        self.reply_bytes -= next.memory_bytes();
        Some(next)
    }

    /// A buffer with room for what comes in, behind all that has come.
    pub(super) fn room(&mut self, server: &RedisServer) -> &mut Vec<u8> {
        if self.commands.back().is_none_or(|last| last.len() == last.capacity()) {
            let buffer = server.lend();
            self.command_bytes += buffer.capacity();
            self.commands.push_back(buffer);
        }
        self.commands.back_mut().expect("there is one now")
    }

    /// What came first.
    pub(super) fn next_commands(&mut self) -> Option<Vec<u8>> {
        let next = self.commands.pop_front()?;
        self.command_bytes -= next.capacity();
        Some(next)
    }

    /// Gives all of it back.
    pub(super) fn clear(&mut self, server: &RedisServer) {
        while let Some(mut replies) = self.next_replies() {
            server.give_back(std::mem::take(replies.own()));
        }
        while let Some(commands) = self.next_commands() {
            server.give_back(commands);
        }
        *self = Self::default();
    }
}
