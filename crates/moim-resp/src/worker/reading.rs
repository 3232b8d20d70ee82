//! Reads from the socket: to get the next command, to buffer the input of a client that only writes, and to discard
//! input after a final error.

use std::io::ErrorKind;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use bytes::BufMut as _;
use tokio::io::{AsyncRead as _, AsyncReadExt as _, ReadBuf};

use super::Worker;
use crate::connection::Closing;
use crate::redis_server::SHARE_BYTES;

/// Room made for reading, in bytes.
const READ_BYTES: usize = 16 << 10;

/// A larger buffer grows by a quarter instead of doubling, because its capacity counts towards the
/// limits.
const DOUBLING_BYTES_MAX: usize = 1 << 20;

/// The maximum number of buffers to read ahead in one round, so that other connections get their turn.
const AHEAD_BUFFERS_MAX: usize = 8;

impl Worker {
    /// Reads up to one buffer of input. Returns whether there is anything new to process.
    pub(super) fn read(&mut self, context: &mut Context<'_>) -> bool {
        if self.lingering.is_some() {
            return self.discard(context);
        }
        if !self.starved || !self.may_execute() {
            self.read_ahead(context);
            return false;
        }
        let unread = self.input.len() - self.begin;
        let is_growing = unread > SHARE_BYTES && self.input.capacity() - unread < READ_BYTES;
        if is_growing && !self.ended && !self.may_grow_input(growth(unread, READ_BYTES)) {
            return false;
        }
        if let Some(commands) = self.backlog.next_commands() {
            self.take_up(commands);
            return true;
        }
        if self.ended {
            return false;
        }
        self.make_room();
        let before = self.input.len();
        // A connection that exceeds the limit for commands must not read far beyond the end of its command.
        let most = if self.intake.is_receiver { SHARE_BYTES } else { usize::MAX };
        let end = self.input.capacity().min(before.saturating_add(most));
        while self.input.len() < end {
            let length = self.input.len();
            let mut room = (&mut self.input).limit(end - length);
            // The future keeps no state between polls, so each poll can create a new one.
            match pin!(self.stream.read_buf(&mut room)).poll(context) {
                Poll::Pending => break,
                Poll::Ready(Ok(0) | Err(_)) => {
                    self.ended = true;
                    break;
                }
                Poll::Ready(Ok(_)) => {}
            }
        }
        let count = self.input.len() - before;
        self.heard(count);
        count > 0 || self.ended
    }

    fn heard(&mut self, bytes: usize) {
        if bytes > 0 {
            self.connection.seen.received_bytes.update(|received| received + bytes as u64);
            self.connection.seen.active.set(self.now);
            self.connection.server.node.hear();
            self.connection.server.count(|stats| stats.input_bytes += bytes as u64);
        }
    }

    /// Continues with the input that was read ahead.
    fn take_up(&mut self, commands: Vec<u8>) {
        if self.begin == self.input.len() {
            self.begin = 0;
            self.connection.server.give_back(std::mem::replace(&mut self.input, commands));
            return;
        }
        self.make_room_for(commands.len());
        self.input.extend_from_slice(&commands);
        self.connection.server.give_back(commands);
    }

    /// Buffers the input of a client that is not reading its replies, while there is room.
    fn read_ahead(&mut self, context: &mut Context<'_>) {
        self.crammed = false;
        if self.output.is_empty() || self.ended || self.connection.closing() != Closing::Open {
            return;
        }
        // While commands in progress can end, the connection goes on without the client's help.
        let flow = self.connection.flow.borrow();
        if flow.unanswered() > 0 || self.waiting_bytes() + flow.held_bytes() < self.reply_room() {
            return;
        }
        drop(flow);
        let server = &self.connection.server;
        let mut count = 0;
        for _ in 0..AHEAD_BUFFERS_MAX {
            let held = self.output.bytes() + self.backlog.memory_bytes();
            if held >= self.connection.room_bytes().max(2 * SHARE_BYTES) {
                self.crammed = self.has_unread(context);
                break;
            }
            let room = self.backlog.room(server);
            match pin!(self.stream.read_buf(room)).poll(context) {
                Poll::Pending => break,
                Poll::Ready(Ok(0) | Err(_)) => {
                    self.ended = true;
                    break;
                }
                Poll::Ready(Ok(bytes)) => count += bytes,
            }
        }
        self.heard(count);
        if count > 0 {
            // There may be more.
            context.waker().wake_by_ref();
        }
    }

    /// Closes the connection if a blocked client has gone, so that nothing is popped for it. The end of its input may be
    /// behind further commands, so those are buffered as far as there is room.
    pub(super) fn watch_blocked_client(&mut self, context: &mut Context<'_>) {
        if self.buffer_input(usize::MAX, context) {
            self.ended = true;
            if self.connection.closing() == Closing::Open {
                self.connection.close(Closing::AfterReplies);
            }
        }
    }

    /// Moves input into the backlog as far as there is room, up to `bytes_max`. Returns whether the input has ended.
    pub(super) fn buffer_input(&mut self, bytes_max: usize, context: &mut Context<'_>) -> bool {
        let room_bytes = self.connection.room_bytes().max(2 * SHARE_BYTES).min(bytes_max);
        while !self.ended {
            match self.stream.poll_has_unread(context) {
                Poll::Ready(true) if self.backlog.memory_bytes() < room_bytes => {}
                Poll::Ready(false) => break,
                Poll::Ready(true) | Poll::Pending => return false,
            }
            let room = self.backlog.room(&self.connection.server);
            let read = pin!(self.stream.read_buf(room)).poll(context);
            match read {
                Poll::Ready(Ok(0) | Err(_)) => break,
                Poll::Ready(Ok(bytes)) => self.heard(bytes),
                Poll::Pending => return false,
            }
        }
        true
    }

    /// Whether input waits to be read. If not, the task is woken when some arrives.
    pub(super) fn has_unread(&mut self, context: &mut Context<'_>) -> bool {
        self.stream.poll_has_unread(context) == Poll::Ready(true)
    }

    /// Reads input and discards it. Returns whether data or the end of the stream arrived.
    fn discard(&mut self, context: &mut Context<'_>) -> bool {
        if self.ended {
            return false;
        }
        let mut scrap = [0; READ_BYTES];
        let mut buffer = ReadBuf::new(&mut scrap);
        let read = Pin::new(&mut self.stream).poll_read(context, &mut buffer);
        let count = buffer.filled().len();
        match read {
            Poll::Pending => return false,
            Poll::Ready(Err(error)) if error.kind() == ErrorKind::Interrupted => {}
            Poll::Ready(Ok(())) if count > 0 => {}
            Poll::Ready(_) => self.ended = true,
        }
        if let Some(lingering) = &mut self.lingering {
            lingering.heard = self.now;
        }
        true
    }

    /// Makes room for a read after the remaining input.
    fn make_room(&mut self) {
        if self.input.capacity() == 0 {
            self.input = self.connection.server.lend();
        }
        self.make_room_for(READ_BYTES);
    }

    fn make_room_for(&mut self, bytes: usize) {
        if self.begin > 0 {
            self.input.drain(..self.begin);
            self.begin = 0;
        }
        let length = self.input.len();
        if self.input.capacity() - length >= bytes {
            return;
        }
        self.input.reserve_exact(growth(length, bytes));
    }
}

/// By how many bytes an input buffer of this length grows when it needs room for `bytes` more.
fn growth(length: usize, bytes: usize) -> usize {
    bytes.max(if length < DOUBLING_BYTES_MAX { length } else { length / 4 })
}
