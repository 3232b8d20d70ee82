//! The accept loop for a listening socket. It survives errors on single connections.

use std::io::ErrorKind;
use std::net::Shutdown;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;
use tracing::warn;

use super::protocol::Protocol;
use crate::log_limit::LogLimit;

/// The delay after the system lacked resources for a connection. A retry helps only after others
/// have closed.
const NO_ROOM_WAIT: Duration = Duration::from_millis(100);

/// A port on which a task accepts connections.
#[derive(Debug)]
pub struct Listener {
    /// The protocol that the port serves.
    pub protocol: Protocol,
    socket: std::net::TcpListener,
    accepting: AbortHandle,
}

impl Listener {
    /// Passes every connection to `serve`, starting when `is_ready` completes.
    pub fn start(
        protocol: Protocol,
        socket: std::net::TcpListener,
        is_ready: impl Future<Output = ()> + 'static,
        serve: impl FnMut(TcpStream) + 'static,
    ) -> std::io::Result<Self> {
        let registered = TcpListener::from_std(socket.try_clone()?)?;
        let accepting = tokio::task::spawn_local(async move {
            is_ready.await;
            accept_forever(registered, protocol, serve).await;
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

/// Passes every connection to `serve`, and never returns. If file descriptors run out, it keeps the listener and
/// retries.
pub async fn accept_forever(
    listener: TcpListener,
    protocol: Protocol,
    mut serve: impl FnMut(TcpStream),
) {
    let (port, mut log) = (protocol.name(), LogLimit::default());
    loop {
        match listener.accept().await {
            Ok((stream, _address)) => {
                match stream.set_nodelay(true) {
                    Ok(()) => serve(stream),
                    // The client has already disconnected.
                    Err(_closed) => {}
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

fn is_clients_own(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset | ErrorKind::ConnectionRefused
    )
}
