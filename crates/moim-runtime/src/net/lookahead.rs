//! Checks after an interruption whether a client has left, before its input reaches a protocol.
//!
//! The end of a connection can be queued behind megabytes of input, partly in the client's kernel.
//! So a check reads ahead into memory until the input ends or pauses. The protocol then reads the
//! same bytes from there, and rejects each request if the input has ended.
//!
//! A client counts as present if its input slows down, if it sends more than the kernels can have held,
//! or if it keeps sending for half a second.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use socket2::SockRef;
use tokio::io::{AsyncRead as _, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

use super::interruptions;
use super::liveness::{ClientState, Liveness};
use super::session::Session;

/// The wait for a close that TCP retransmits one round trip after the input.
const SHORT_WAIT: Duration = Duration::from_millis(10);

/// The wait for more input after a large amount, which may have filled the receive window.
const LONG_WAIT: Duration = Duration::from_millis(100);

/// The amount of input that causes a long wait. It is also the size of one read.
const LARGE_BYTES: usize = 16 << 10;

/// The amount of input during a long wait that causes another one. A kernel sends its backlog
/// faster than this, and most clients that are present send less.
const BACKLOG_BYTES: usize = 128 << 10;

/// The most long waits of one check.
const LONG_WAITS_MAX: u32 = 5;

/// The most short waits of one check for memory.
const MEMORY_WAITS_MAX: u32 = 500;

/// The most bytes that a client's kernel and a proxy are assumed to hold. Linux allows a socket
/// 4 MiB for sending by default.
const IN_TRANSIT_BYTES_MAX: usize = 16 << 20;

/// Each connection may always read this far ahead.
const OWN_BYTES: usize = 32 << 10;

/// The bytes that all connections of a node may read ahead. One connection at a time may exceed
/// this limit, because otherwise no check might finish.
const SHARED_BYTES_MAX: usize = 8 << 20;

thread_local! {
    static SHARED_BYTES: Cell<usize> = const { Cell::new(0) };
    static IS_EXCEEDED: Cell<bool> = const { Cell::new(false) };
}

/// The receiving side of a connection.
pub(super) struct Source<'a> {
    pub(super) socket: &'a mut TcpStream,
    pub(super) tls: Option<&'a mut Session>,
}

/// The checks of one client's connection.
#[derive(Debug)]
pub(super) struct Lookahead {
    pub(super) liveness: Rc<Liveness>,
    /// When input last arrived.
    heard: Instant,
    check: Option<Box<Check>>,
    buffer: Buffer,
}

/// A check in progress.
#[derive(Debug)]
struct Check {
    /// The number of stalls before it began. Another stall makes it start again.
    stalls: u64,
    bytes_max: usize,
    wait: Pin<Box<Sleep>>,
    /// The bytes that have arrived during the current wait.
    arrived_bytes: usize,
    long_waits: u32,
    memory_waits: u32,
}

/// The input that was read ahead.
#[derive(Debug, Default)]
struct Buffer {
    chunks: VecDeque<Bytes>,
    bytes: usize,
    /// Whether this is the buffer that may exceed the shared limit.
    may_exceed: bool,
}

impl Source<'_> {
    #[inline]
    pub(super) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.tls {
            None => Pin::new(&mut *self.socket).poll_read(context, buffer),
            Some(session) => session.poll_read(self.socket, context, buffer),
        }
    }

    /// Waits until there is something to read, and returns false if the connection ends instead.
    pub(super) fn poll_has_unread(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        let peeked = match &mut self.tls {
            None => self
                .socket
                .poll_peek(context, &mut ReadBuf::new(&mut [0]))
                .map_ok(|count| count > 0),
            Some(session) => session.poll_fill(self.socket, context),
        };
        peeked.map(|has_unread| has_unread.unwrap_or(false))
    }

    /// Whether the client's close has arrived, even if unread input precedes it.
    #[cold]
    pub(super) fn is_closed(&self) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        let events = pin!(self.socket.ready(Interest::READABLE)).poll(&mut context);
        matches!(events, Poll::Ready(Ok(events)) if events.is_read_closed())
    }

    /// Asks the kernel, because the runtime may not have seen this socket's event yet.
    fn peek(&self) -> ClientState {
        match SockRef::from(&*self.socket).peek(&mut [MaybeUninit::uninit()]) {
            Ok(1..) => ClientState::Unknown,
            Err(error) if error.kind() == ErrorKind::WouldBlock => ClientState::Present,
            Ok(0) | Err(_) => ClientState::Left,
        }
    }
}

impl Lookahead {
    /// `confirmed_stalls` is `None` if the connection needs a check before its first request.
    pub(super) fn new(heard: Instant, confirmed_stalls: Option<u64>) -> Self {
        let liveness = Rc::<Liveness>::default();
        liveness.confirmed_stalls.set(confirmed_stalls);
        Self { liveness, heard, check: None, buffer: Buffer::default() }
    }

    pub(super) fn has_input(&self) -> bool {
        self.buffer.bytes > 0
    }

    /// Waits until the server knows whether the client has left.
    #[inline]
    pub(super) fn poll_check(
        &mut self,
        source: &mut Source<'_>,
        context: &mut Context<'_>,
        now: Instant,
        is_idle: bool,
    ) -> Poll<()> {
        self.liveness.check_reply_wait(|| source.is_closed());
        let stalls = interruptions::count_stalls(now);
        if self.liveness.state(stalls) != ClientState::Unknown {
            return Poll::Ready(());
        }
        // A client that was idle during a stall long ago has sent nothing into that stall.
        let confirmed = &self.liveness.confirmed_stalls;
        if is_idle && confirmed.get().is_some() && !interruptions::is_after_stall(now) {
            confirmed.set(Some(stalls));
            return Poll::Ready(());
        }
        confirmed.set(None);
        self.run_check(source, context, now, stalls)
    }

    #[cold]
    fn run_check(
        &mut self,
        source: &mut Source<'_>,
        context: &mut Context<'_>,
        now: Instant,
        stalls: u64,
    ) -> Poll<()> {
        self.check.take_if(|check| check.stalls != stalls);
        let check = self.check.get_or_insert_with(|| Box::new(Check::new(source, stalls)));
        let before = self.buffer.bytes;
        let state = check.poll(source, &mut self.buffer, context);
        if self.buffer.bytes > before {
            self.heard = now;
        }
        let has_left = ready!(state) == ClientState::Left;
        self.check = None;
        self.liveness.confirmed_stalls.set(Some(stalls));
        self.liveness.has_left.set(has_left);
        if has_left && self.has_input() {
            let client = source.socket.peer_addr().ok().map(tracing::field::display);
            tracing::info!(
                client,
                "rejected the requests of a client that left during an interruption"
            );
        }
        Poll::Ready(())
    }

    /// Reads input. Input that an interruption may have delayed waits for a check.
    #[inline]
    pub(super) fn poll_read(
        &mut self,
        source: &mut Source<'_>,
        context: &mut Context<'_>,
        target: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let now = Instant::now();
        ready!(self.poll_check(source, context, now, false));
        if !self.has_input()
            && interruptions::may_have_delayed(self.heard, now)
            && ready!(source.poll_has_unread(context))
        {
            self.heard = now;
            self.liveness.confirmed_stalls.set(None);
            ready!(self.poll_check(source, context, now, false));
        }
        let room = target.remaining();
        if self.has_input() {
            self.buffer.move_to(target);
        } else {
            ready!(source.poll_read(context, target))?;
            self.heard = now;
        }
        if target.remaining() < room {
            self.liveness.reply_wait.note_input();
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for Lookahead {
    fn drop(&mut self) {
        self.liveness.is_closed.set(true);
        self.liveness.check_reply_wait(|| true);
    }
}

impl Check {
    fn new(source: &Source<'_>, stalls: u64) -> Self {
        let received_bytes_max = SockRef::from(&*source.socket).recv_buffer_size().unwrap_or(0);
        Self {
            stalls,
            bytes_max: received_bytes_max + IN_TRANSIT_BYTES_MAX,
            wait: Box::pin(sleep(SHORT_WAIT)),
            arrived_bytes: 0,
            long_waits: 0,
            memory_waits: 0,
        }
    }

    /// Returns `Present` or `Left`.
    fn poll(
        &mut self,
        source: &mut Source<'_>,
        buffer: &mut Buffer,
        context: &mut Context<'_>,
    ) -> Poll<ClientState> {
        let mut space = [0; LARGE_BYTES];
        while buffer.bytes < self.bytes_max {
            let has_room = buffer.make_room();
            if has_room {
                let mut read = ReadBuf::new(&mut space);
                match source.poll_read(context, &mut read) {
                    Poll::Ready(Ok(())) if !read.filled().is_empty() => {
                        self.arrived_bytes += read.filled().len();
                        buffer.push(read.filled());
                        continue;
                    }
                    Poll::Ready(_) => return Poll::Ready(ClientState::Left),
                    Poll::Pending => {}
                }
            }
            ready!(self.wait.as_mut().poll(context));
            let state = source.peek();
            let large_bytes = if self.long_waits == 0 { LARGE_BYTES } else { BACKLOG_BYTES };
            let is_large = self.arrived_bytes >= large_bytes;
            if state == ClientState::Left || state == ClientState::Present && !is_large {
                return Poll::Ready(state);
            }
            if !self.wait_again(has_room || state == ClientState::Present) {
                break;
            }
        }
        Poll::Ready(ClientState::Present)
    }

    /// Starts a wait for input, or else for memory. Returns false if the check has waited enough.
    fn wait_again(&mut self, awaits_input: bool) -> bool {
        if awaits_input {
            self.long_waits += 1;
            self.arrived_bytes = 0;
            self.wait.set(sleep(LONG_WAIT));
        } else {
            self.memory_waits += 1;
            self.wait.set(sleep(SHORT_WAIT));
        }
        self.long_waits <= LONG_WAITS_MAX && self.memory_waits <= MEMORY_WAITS_MAX
    }
}

impl Buffer {
    /// Returns whether the buffer may grow now.
    fn make_room(&mut self) -> bool {
        if self.may_exceed || self.bytes < OWN_BYTES || SHARED_BYTES.get() < SHARED_BYTES_MAX {
            return true;
        }
        self.may_exceed = !IS_EXCEEDED.replace(true);
        self.may_exceed
    }

    fn push(&mut self, input: &[u8]) {
        self.chunks.push_back(Bytes::copy_from_slice(input));
        self.bytes += input.len();
        SHARED_BYTES.set(SHARED_BYTES.get() + input.len());
    }

    fn move_to(&mut self, target: &mut ReadBuf<'_>) {
        while target.remaining() > 0
            && let Some(chunk) = self.chunks.front_mut()
        {
            let count = chunk.len().min(target.remaining());
            target.put_slice(&chunk[..count]);
            chunk.advance(count);
            self.chunks.pop_front_if(|chunk| chunk.is_empty());
            self.bytes -= count;
            SHARED_BYTES.set(SHARED_BYTES.get() - count);
        }
        if self.bytes == 0 {
            *self = Self::default();
        }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        SHARED_BYTES.set(SHARED_BYTES.get() - self.bytes);
        if self.may_exceed {
            IS_EXCEEDED.set(false);
        }
    }
}
