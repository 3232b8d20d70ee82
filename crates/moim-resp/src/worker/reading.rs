//! Reads from the socket: to get the next command, to buffer the input of a client that only writes, and to discard
//! input after a final error.

use std::io::ErrorKind;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use bytes::BufMut as _;
use tokio::io::{AsyncRead as _, AsyncReadExt as _, ReadBuf};

use super::Worker;
use crate::buffers::BUFFER_BYTES;
use crate::connection::Closing;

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
        self.crammed = false;
        if self.lingering.is_some() {
            return self.discard(context);
        }
        if !self.starved || !self.may_execute() {
            self.read_ahead(context);
            return false;
        }
        if let Some(commands) = self.backlog.next_commands() {
            self.take_up(commands);
            return true;
        }
        if self.ended {
            return false;
        }
        if !self.make_room(context) {
            return self.ended;
        }
        let before = self.input.len();
        // The receiver must not read far beyond the end of its command.
        let most = if self.is_receiver() {
            self.parser.declared_bytes().saturating_sub(before)
                + self.connection.server.allowance_bytes()
        } else {
            usize::MAX
        };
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
            self.heard_at = self.now;
            self.connection.server.node.hear();
            self.connection.server.count(|stats| stats.input_bytes += bytes as u64);
        }
    }

    /// Continues with the input that was read ahead.
    fn take_up(&mut self, commands: Vec<u8>) {
        if self.begin == self.input.len() {
            self.begin = 0;
            self.connection.server.buffers.give_back(std::mem::replace(&mut self.input, commands));
            return;
        }
        self.input.drain(..std::mem::take(&mut self.begin));
        if self.input.capacity() - self.input.len() < commands.len() {
            self.input.reserve_exact(growth(self.input.len(), commands.len()));
        }
        self.input.extend_from_slice(&commands);
        self.connection.server.buffers.give_back(commands);
    }

    /// Buffers the input of a client that is not reading its replies, while there is room.
    fn read_ahead(&mut self, context: &mut Context<'_>) {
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
            if held >= 2 * self.reply_room() {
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
        let room_bytes = (2 * self.reply_room()).min(bytes_max);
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

    /// Makes room for a read after the remaining input. Returns false if the connection must wait for memory.
    fn make_room(&mut self, context: &mut Context<'_>) -> bool {
        if self.begin > 0 {
            self.input.drain(..std::mem::take(&mut self.begin));
        }
        let (length, capacity) = (self.input.len(), self.input.capacity());
        if capacity - length >= READ_BYTES {
            return true;
        }
        let wanted = (length + growth(length, READ_BYTES)).max(BUFFER_BYTES);
        // A command that will not fit must not take the memory that smaller ones could use, unless few of them want it.
        let declared = if self.has_few_rivals() { 0 } else { self.parser.declared_bytes() };
        if !self.has_room_for_input(wanted.max(declared)) && !self.is_receiver() {
            let allowance = self.connection.server.allowance_bytes();
            if length < allowance.max(capacity) {
                self.input.reserve_exact(allowance.saturating_sub(length));
                return true;
            }
            if !self.becomes_receiver(context) {
                return false;
            }
        }
        if capacity == 0 {
            self.input = self.connection.server.buffers.lend();
        } else {
            self.input.reserve_exact(wanted - length);
        }
        true
    }
}

/// By how many bytes an input buffer of this length grows when it needs room for `bytes` more.
fn growth(length: usize, bytes: usize) -> usize {
    bytes.max(if length < DOUBLING_BYTES_MAX { length } else { length / 4 })
}
