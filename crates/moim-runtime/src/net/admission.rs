//! The start of a client's connection: the connection limit, the choice between TLS and plain text, and
//! the last message to a client that is rejected.
//!
//! TLS and plain text share a port. The client's first byte tells them apart.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use moim_tls::Mode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tracing::warn;

use super::handshake::{self, TLS_FIRST_BYTE};
use super::interruptions::{self, STALL};
use super::lookahead::Lookahead;
use super::protocol::Protocol;
use super::stream::Stream;
use super::transport::Transport;
use crate::log_limit::LogLimit;

/// The connections beyond the limit that may wait for their error at once. Further ones are closed
/// without it, because each costs a descriptor.
const REJECTED_MAX: usize = 64;

/// How long a rejected client may take to read its error.
const LINGER: Duration = Duration::from_secs(2);

/// How long a rejection counts as recent.
const RECENT: Duration = Duration::from_secs(20);

/// The reason why a client is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The connection limit is reached.
    TooManyConnections,
    /// The client did not use TLS, which the port requires.
    TlsRequired,
}

/// A protocol's side of a port.
pub trait Service: 'static {
    /// Whether the service itself counts connections without TLS, and rejects them if TLS is required.
    const HANDLES_PLAIN: bool = false;

    /// Serves a connection until it ends.
    fn serve(&self, stream: Stream) -> impl Future<Output = ()>;

    /// Returns the error that a rejected client receives.
    fn reject(&self, why: Rejection) -> Vec<u8>;
}

/// A limit on open connections, which several ports may share. Connections in their handshake count.
#[derive(Debug, Default)]
pub struct ConnectionLimit {
    max: usize,
    /// Further connections that only this machine may open, so that an operator can still connect.
    reserved: usize,
    open: Cell<usize>,
    rejecting: Cell<usize>,
    last_rejection: Cell<Option<Instant>>,
    log: RefCell<LogLimit>,
}

/// A connection's place within or beyond the limit. Dropping it frees the place.
struct Place {
    limit: Rc<ConnectionLimit>,
    is_within: bool,
}

/// The circumstances in which a connection was admitted.
struct Arrival {
    from: SocketAddr,
    /// The earliest time at which the client can have sent a request.
    since: Instant,
    /// How often this thread had stalled.
    stalls: u64,
    /// Whether the connection may have waited for a stalled or starting server.
    is_delayed: bool,
}

/// Admits the clients of one port on one node.
pub struct Admission<S> {
    /// The protocol that the port serves.
    pub protocol: Protocol,
    /// The node's TLS settings.
    pub transport: Rc<Transport>,
    /// The limit towards which the port's connections count.
    pub limit: Rc<ConnectionLimit>,
    /// Serves the admitted connections.
    pub service: S,
}

impl ConnectionLimit {
    /// Creates a limit with no open connections.
    pub fn new(max: usize, reserved: usize) -> Rc<Self> {
        Rc::new(Self { max, reserved, ..Self::default() })
    }

    /// The number of connections within the limit.
    pub fn open(&self) -> usize {
        self.open.get()
    }

    /// Whether the limit would reject a client from another machine.
    pub fn is_full(&self) -> bool {
        self.open.get() >= self.max
    }

    /// Whether the limit has rejected a client recently.
    pub fn has_rejected(&self) -> bool {
        self.last_rejection.get().is_some_and(|at| at.elapsed() < RECENT)
    }

    fn note_rejection(&self, protocol: Protocol) {
        self.last_rejection.set(Some(Instant::now()));
        let setting = match protocol {
            Protocol::Http => "node.http_connections_max",
            _ => "node.redis_connections_max",
        };
        if self.log.borrow_mut().admits(setting, "rejected") {
            warn!(
                port = protocol.name(),
                "rejected a client, because this node has reached its limit of {} connections; \
                 close the connections of the client that leaks them, or raise {setting}",
                self.max
            );
        }
    }

    fn enter(self: &Rc<Self>, from: SocketAddr) -> Option<Place> {
        let reserved = if from.ip().to_canonical().is_loopback() { self.reserved } else { 0 };
        let is_within = self.open.get() < self.max + reserved;
        (is_within || self.rejecting.get() < REJECTED_MAX).then(|| {
            self.counter(is_within).update(|count| count + 1);
            Place { limit: Rc::clone(self), is_within }
        })
    }

    fn counter(&self, is_within: bool) -> &Cell<usize> {
        if is_within { &self.open } else { &self.rejecting }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.limit.counter(self.is_within).update(|count| count - 1);
    }
}

impl<S: Service> Admission<S> {
    /// Serves or rejects a new connection in a task of its own. The client may have waited since
    /// `since`.
    pub fn admit(self: &Rc<Self>, socket: TcpStream, since: Instant) {
        // Without an address, the client has gone again.
        let Ok(from) = socket.peer_addr() else { return };
        let place = self.limit.enter(from);
        let is_within = place.as_ref().is_some_and(|place| place.is_within);
        if !is_within {
            self.limit.note_rejection(self.protocol);
        }
        let error = (!is_within).then(|| self.service.reject(Rejection::TooManyConnections));
        let Some(place) = place else { return };
        let admission = Rc::clone(self);
        let now = Instant::now();
        let stalls = interruptions::count_stalls(now);
        let arrival = Arrival { from, since, stalls, is_delayed: now >= since + STALL };
        tokio::task::spawn_local(async move {
            admission.run(socket.into(), arrival, error).await;
            drop(place);
        });
    }

    async fn run(&self, mut stream: Stream, mut arrival: Arrival, error: Option<Vec<u8>>) {
        let from = arrival.from;
        let (transport, protocol) = (&self.transport, self.protocol);
        let first_byte_wait = if error.is_some() { LINGER } else { handshake::TIMEOUT };
        if transport.mode() != Mode::Off {
            match timeout(first_byte_wait, stream.peek_socket()).await {
                Ok(Some(TLS_FIRST_BYTE)) => {
                    if let Err(why) = transport.accept(&mut stream, protocol).await {
                        transport.log_rejection(protocol, Some(from), &why);
                        return turn_away(stream, b"").await;
                    }
                    // The client was present during the handshake, and sent no request before it.
                    if std::mem::take(&mut arrival.is_delayed) {
                        arrival.since = Instant::now();
                    }
                }
                // A health check or a port scan.
                Ok(None) => return,
                Err(_silent) if transport.mode() == Mode::Required => return,
                // A pool may open a plain connection long before it sends a command.
                Ok(Some(_)) | Err(_) => {}
            }
        }
        if let Some(error) = error {
            return turn_away(stream, &error).await;
        }
        let is_plain = !stream.is_encrypted() && !S::HANDLES_PLAIN;
        if is_plain && transport.mode() == Mode::Required {
            transport.reject_plain(protocol, Some(from));
            return turn_away(stream, &self.service.reject(Rejection::TlsRequired)).await;
        }
        let _counted = is_plain.then(|| transport.count_plain(protocol, Some(from)));
        let confirmed_stalls = (!arrival.is_delayed).then_some(arrival.stalls);
        stream.watch_client(Lookahead::new(arrival.since, confirmed_stalls));
        self.service.serve(stream).await;
    }
}

/// Sends a last message, and discards the client's input for a moment. Closing a socket with unread
/// input would reset the connection, and the client could lose the message.
pub async fn turn_away(mut stream: Stream, message: &[u8]) {
    let send = async {
        stream.write_all(message).await?;
        stream.shutdown().await?;
        let mut discarded = vec![0; 4 << 10];
        while stream.read(&mut discarded).await? > 0 {}
        Ok::<(), std::io::Error>(())
    };
    // A client that has gone needs no message, and one that stays has had time to read it.
    drop(timeout(LINGER, send).await);
}
