//! [`Stream`]: a connection that is either plain or encrypted, and behaves the same in both cases.

use std::cell::{RefCell, RefMut};
use std::io::{self, ErrorKind, IoSlice, Write as _};
use std::net::Shutdown;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use moim_tls::rustls::pki_types::ServerName;
use moim_tls::rustls::{ClientConfig, ClientConnection};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::handshake::Handshakes;
use super::liveness::Liveness;
use super::lookahead::{Lookahead, Source};
use super::session::{NonBlocking, Session};

/// The label of the channel binding (RFC 9266).
const BINDING_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// A TCP connection, with or without TLS.
///
/// Written bytes are in the kernel, so there is nothing to flush. After a write that would block, the
/// next write must begin with the same bytes.
#[derive(Debug)]
pub struct Stream {
    socket: TcpStream,
    tls: Option<Box<Session>>,
    /// Only the connections of clients have one.
    lookahead: Option<Lookahead>,
}

/// A stream that one task reads while others write.
#[derive(Clone, Debug)]
pub struct SharedStream(Rc<RefCell<Stream>>);

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Self {
        Self { socket, tls: None, lookahead: None }
    }
}

impl Stream {
    /// Runs a client's TLS handshake on a new connection.
    pub async fn connect_tls(
        socket: TcpStream,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> io::Result<Self> {
        let connection = ClientConnection::new(config, name).map_err(io::Error::other)?;
        let mut stream = Self::from(socket);
        Handshakes::unlimited()
            .run(&mut stream, connection.into())
            .await
            .map_err(io::Error::other)?;
        Ok(stream)
    }

    /// Encrypts all further traffic.
    pub(super) fn encrypt(&mut self, session: Session) {
        assert!(self.tls.is_none(), "a connection has one handshake");
        self.tls = Some(Box::new(session));
    }

    /// Checks after each later interruption whether the client has left.
    pub(super) fn watch_client(&mut self, lookahead: Lookahead) {
        self.lookahead = Some(lookahead);
    }

    /// The liveness of the client, for [`on_behalf_of`](super::liveness::on_behalf_of).
    pub fn liveness(&self) -> Option<Rc<Liveness>> {
        self.lookahead.as_ref().map(|it| Rc::clone(&it.liveness))
    }

    /// Waits until the server knows whether the client has left during an interruption. The
    /// connection's task must call this in each poll, before it starts or continues a request.
    /// `is_idle` says that the task has no request or reply of this client.
    #[inline]
    pub fn poll_liveness(
        &mut self,
        context: &mut Context<'_>,
        now: Instant,
        is_idle: bool,
    ) -> Poll<()> {
        let (mut source, Some(lookahead)) = self.split() else { return Poll::Ready(()) };
        lookahead.liveness.register(context.waker());
        lookahead.poll_check(&mut source, context, now, is_idle)
    }

    /// Records that the client's next reply is ready, which ends its wait.
    #[inline]
    pub fn note_reply(&mut self, now: Instant) {
        if let (source, Some(lookahead)) = self.split() {
            lookahead.liveness.check_reply_wait(|| source.is_closed());
            lookahead.liveness.reply_wait.note_reply(now);
        }
    }

    /// Records that a command has waited from `since` until `now` without starting.
    pub fn note_held_command(&self, since: Instant, now: Instant) {
        if let Some(lookahead) = &self.lookahead {
            lookahead.liveness.reply_wait.note_request(since, now);
        }
    }

    /// Records that a command of several requests has run from `since` until `now`.
    pub fn note_running_command(&self, since: Instant, now: Instant) {
        if let Some(lookahead) = &self.lookahead {
            lookahead.liveness.reply_wait.note_task(since, now);
        }
    }

    /// The time from which the client has had no reply, for a command that began at `since`.
    pub fn start_of_wait(&self, since: Instant) -> Instant {
        self.lookahead.as_ref().map_or(since, |it| it.liveness.reply_wait.start(since))
    }

    /// Whether the connection was found open during a slow request, so that a close would count as a timeout.
    #[inline]
    pub fn has_seen_client_wait(&self) -> bool {
        self.lookahead.as_ref().is_some_and(|it| it.liveness.reply_wait.was_open())
    }

    /// Records that the protocol has read this much input while the client waited for a reply.
    pub fn note_read_ahead(&self, bytes: u64, now: Instant) {
        if let Some(lookahead) = &self.lookahead {
            lookahead.liveness.reply_wait.note_read_ahead(bytes, now);
        }
    }

    /// Records that the client has asked for no reply.
    pub fn cancel_reply_wait(&self) {
        if let Some(lookahead) = &self.lookahead {
            lookahead.liveness.reply_wait.cancel();
        }
    }

    /// Asks for another check of the client, because a fault of this server holds up its requests.
    pub fn doubt_liveness(&self) {
        if let Some(lookahead) = &self.lookahead {
            lookahead.liveness.confirmed_stalls.set(None);
        }
    }

    #[inline]
    fn split(&mut self) -> (Source<'_>, Option<&mut Lookahead>) {
        let source = Source { socket: &mut self.socket, tls: self.tls.as_deref_mut() };
        (source, self.lookahead.as_mut())
    }

    /// The socket, for its addresses and options.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Whether the connection uses TLS.
    pub fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// The memory that TLS holds for data in transit.
    pub fn buffered_bytes(&self) -> usize {
        self.tls.as_ref().map_or(0, |session| session.buffered_bytes())
    }

    /// Returns a value that only the two ends of this TLS connection know. It is empty without TLS.
    pub(crate) fn channel_binding(&self) -> io::Result<Vec<u8>> {
        let Some(session) = &self.tls else { return Ok(Vec::new()) };
        let exported = session.connection.export_keying_material(vec![0; 32], BINDING_LABEL, None);
        exported.map_err(io::Error::other)
    }

    /// Waits for the next byte on the socket without consuming it. Returns `None` at the end.
    pub(crate) async fn peek_socket(&self) -> Option<u8> {
        let mut byte = [0];
        matches!(self.socket.peek(&mut byte).await, Ok(1..)).then_some(byte[0])
    }

    /// Waits until there is something to read, and returns false if the connection ends instead.
    pub fn poll_has_unread(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        match self.split() {
            (_, Some(lookahead)) if lookahead.has_input() => Poll::Ready(true),
            (mut source, _) => source.poll_has_unread(context),
        }
    }

    /// Writes without waiting.
    pub(crate) fn try_write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.tls {
            None => NonBlocking(&self.socket).write_vectored(parts),
            Some(session) => session.try_write(&self.socket, parts),
        }
    }

    /// Writes without waiting, and asks the kernel even if the runtime considers the socket full. The runtime does not
    /// notice free room while a task occupies its thread, or until a third of the socket's buffer is free.
    pub fn write_directly(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let socket = SockRef::from(&self.socket);
        match &mut self.tls {
            None => socket.send_vectored(parts),
            Some(session) => session.write_to(&mut &*socket, parts),
        }
    }

    /// Tells the other side that nothing more will be written. Reading goes on.
    pub fn close_write(&mut self) {
        if let Some(session) = &mut self.tls {
            session.close(&self.socket);
        }
        // The other side may have gone first.
        drop(SockRef::from(&self.socket).shutdown(Shutdown::Write));
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        if let Some(session) = &mut self.tls {
            session.close(&self.socket);
        }
    }
}

/// Repeats a write until it does not block.
fn poll_retry<T>(
    socket: &TcpStream,
    context: &mut Context<'_>,
    mut write: impl FnMut() -> io::Result<T>,
) -> Poll<io::Result<T>> {
    loop {
        ready!(socket.poll_write_ready(context))?;
        match write() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            written => return Poll::Ready(written),
        }
    }
}

impl AsyncRead for Stream {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut().split() {
            (mut source, Some(lookahead)) => lookahead.poll_read(&mut source, context, buffer),
            (mut source, None) => source.poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { socket, tls, .. } = self.get_mut();
        match tls {
            None => Pin::new(socket).poll_write(context, bytes),
            Some(session) => {
                poll_retry(socket, context, || session.try_write(socket, &[IoSlice::new(bytes)]))
            }
        }
    }

    #[inline]
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { socket, tls, .. } = self.get_mut();
        match tls {
            None if let [only] = parts => Pin::new(socket).poll_write(context, only),
            None => Pin::new(socket).poll_write_vectored(context, parts),
            Some(session) => poll_retry(socket, context, || session.try_write(socket, parts)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, tls, .. } = self.get_mut();
        if let Some(session) = tls {
            session.connection.send_close_notify();
            ready!(poll_retry(socket, context, || session.try_flush(socket)))?;
        }
        Pin::new(socket).poll_shutdown(context)
    }
}

impl SharedStream {
    /// Wraps a stream so that it can have several owners.
    pub fn new(stream: Stream) -> Self {
        Self(Rc::new(RefCell::new(stream)))
    }

    /// The stream. It must not be held across an `await`.
    pub fn get(&self) -> RefMut<'_, Stream> {
        self.0.borrow_mut()
    }

    /// Waits until the socket has room.
    pub(crate) async fn writable(&self) -> io::Result<()> {
        std::future::poll_fn(|context| self.get().socket.poll_write_ready(context)).await
    }
}

impl AsyncRead for SharedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.get()).poll_read(context, buffer)
    }
}
