//! The accept loop for a listening socket. It survives errors on single connections.

use std::io::ErrorKind;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tracing::warn;

use crate::log_limit::LogLimit;

/// The wait after the system had no room for a connection: some must close before it makes sense to try again.
const NO_ROOM_WAIT: Duration = Duration::from_millis(100);

/// Hands every connection to `serve`, for ever. A process out of file descriptors keeps its listeners and tries again.
pub(crate) async fn accept_forever(
    listener: TcpListener,
    port: &str,
    mut serve: impl FnMut(TcpStream),
) {
    let mut log = LogLimit::default();
    loop {
        match listener.accept().await {
            Ok((stream, _address)) => {
                match stream.set_nodelay(true) {
                    Ok(()) => serve(stream),
                    // The client has gone again.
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
