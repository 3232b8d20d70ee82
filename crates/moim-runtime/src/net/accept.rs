//! The accept loop for a listening socket. It survives errors on single connections.

use std::io::ErrorKind;
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;
use tracing::warn;

use super::interruptions;
use super::protocol::Protocol;
use crate::log_limit::LogLimit;

/// The delay after the system lacked resources for a connection. A retry helps only after others
/// have closed.
const NO_ROOM_WAIT: Duration = Duration::from_millis(100);

/// The most connections that one look at the kernel's queue takes. It exceeds the listen backlog.
const QUEUED_MAX: usize = 2_048;

static PORTS_OPENED: OnceLock<Instant> = OnceLock::new();

/// The lowest descriptor that a client port may not use, and the lowest that the peer port may not use.
static DESCRIPTOR_ENDS: OnceLock<(u64, u64)> = OnceLock::new();

/// Makes the client ports and the peer port close each new socket whose descriptor has at least this number.
///
/// The kernel always assigns the lowest free number. So the higher descriptors stay free for files,
/// however many ports and shards there are.
pub fn limit_descriptors(clients_end: u64, peers_end: u64) {
    DESCRIPTOR_ENDS.get_or_init(|| (clients_end, peers_end));
}

/// Records that the kernel accepts connections from now on, although the server has yet to start.
pub fn note_ports_opened() {
    PORTS_OPENED.get_or_init(Instant::now);
}

/// A port on which a task accepts connections.
#[derive(Debug)]
pub struct Listener {
    /// The protocol that the port serves.
    pub protocol: Protocol,
    socket: std::net::TcpListener,
    accepting: AbortHandle,
}

impl Listener {
    /// Runs [`accept_clients`], starting when `is_ready` completes.
    pub fn start(
        protocol: Protocol,
        socket: std::net::TcpListener,
        is_ready: impl Future<Output = ()> + 'static,
        serve: impl FnMut(TcpStream, Instant) + 'static,
    ) -> std::io::Result<Self> {
        let registered = TcpListener::from_std(socket.try_clone()?)?;
        let accepting = tokio::task::spawn_local(async move {
            is_ready.await;
            accept_clients(registered, protocol, serve).await;
        });
        Ok(Self { protocol, socket, accepting: accepting.abort_handle() })
    }

    /// Refuses new connections from now on. The server keeps the socket open in case the node starts
    /// anew, so the kernel would otherwise go on accepting clients whose commands are never read.
    pub fn close(&self) {
        self.accepting.abort();
        // It fails only if the socket has been shut already.
        drop(SockRef::from(&self.socket).shutdown(Shutdown::Both));
    }
}

/// Passes every connection to `serve`, and never returns.
pub async fn accept_forever(
    listener: TcpListener,
    protocol: Protocol,
    mut serve: impl FnMut(TcpStream),
) {
    let mut log = LogLimit::default();
    loop {
        serve(accept(&listener, protocol, &mut log).await);
    }
}

/// Like [`accept_forever`], but also tells `serve` the earliest time at which the client can have
/// connected. The kernel accepts connections while the server starts or stalls.
pub async fn accept_clients(
    listener: TcpListener,
    protocol: Protocol,
    mut serve: impl FnMut(TcpStream, Instant),
) {
    let mut log = LogLimit::default();
    let mut since = PORTS_OPENED.get().copied();
    loop {
        let stalls = interruptions::count_stalls(Instant::now());
        for stream in std::iter::from_fn(|| take_queued(&listener)).take(QUEUED_MAX) {
            if may_keep(&stream, protocol, &mut log) {
                serve(stream, since.unwrap_or_else(Instant::now));
            }
        }
        loop {
            let stream = tokio::select! {
                biased;
                () = interruptions::next_stall(stalls) => break,
                stream = accept(&listener, protocol, &mut log) => stream,
            };
            let now = Instant::now();
            let has_stalled = interruptions::count_stalls(now) != stalls;
            let began = if has_stalled { interruptions::stall_began() } else { None };
            serve(stream, began.unwrap_or(now));
        }
        since = interruptions::stall_began();
    }
}

/// Takes a connection from the kernel's queue, even if the runtime has not seen it yet.
fn take_queued(listener: &TcpListener) -> Option<TcpStream> {
    loop {
        let socket = match SockRef::from(listener).accept() {
            Ok((socket, _address)) => socket,
            Err(error) if is_clients_own(error.kind()) => continue,
            Err(_) => return None,
        };
        // These calls fail if the client has already disconnected.
        if socket.set_nonblocking(true).is_ok()
            && socket.set_tcp_nodelay(true).is_ok()
            && let Ok(stream) = TcpStream::from_std(socket.into())
        {
            return Some(stream);
        }
    }
}

/// Waits for the next connection. If file descriptors run out, it keeps the listener and retries.
async fn accept(listener: &TcpListener, protocol: Protocol, log: &mut LogLimit) -> TcpStream {
    let port = protocol.name();
    loop {
        match listener.accept().await {
            Ok((stream, _address)) => {
                // This fails if the client has already disconnected.
                if stream.set_nodelay(true).is_ok() && may_keep(&stream, protocol, log) {
                    return stream;
                }
            }
            // The client went away while it waited in the queue.
            Err(error) if is_clients_own(error.kind()) => {}
            Err(error) => {
                if log.admits(port, &error.to_string()) {
                    warn!(port, "cannot accept connections: {error}; retrying");
                }
                tokio::time::sleep(NO_ROOM_WAIT).await;
            }
        }
    }
}

/// Whether a socket of this port leaves the last descriptors free. See [`limit_descriptors`].
pub fn leaves_descriptors(socket: &impl AsRawFd, protocol: Protocol) -> bool {
    let Some(&(clients_end, peers_end)) = DESCRIPTOR_ENDS.get() else { return true };
    let end = if protocol == Protocol::Peer { peers_end } else { clients_end };
    u64::try_from(socket.as_raw_fd()).is_ok_and(|number| number < end)
}

/// Whether a new connection may stay open. Logs a warning if it may not.
fn may_keep(stream: &TcpStream, protocol: Protocol, log: &mut LogLimit) -> bool {
    let fits = leaves_descriptors(stream, protocol);
    if !fits && log.admits(protocol.name(), "descriptors") {
        warn!(
            port = protocol.name(),
            "closed a new connection, because the last file descriptors are reserved for data \
             files; raise the limit on open files (ulimit -n)"
        );
    }
    fits
}

fn is_clients_own(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset | ErrorKind::ConnectionRefused
    )
}
