//! Tells a request whether its client is still connected.

use std::io::ErrorKind;
use std::net::TcpStream;
use std::os::fd::AsFd as _;
use std::sync::Arc;

use moim_runtime::net::{Protocol, Stream, leaves_descriptors, liveness};

use super::problem::{Kind, Refusal};

/// Rejects a request whose client has left during an interruption of this server.
pub(super) fn check_not_abandoned() -> Result<(), Refusal> {
    if liveness::has_left() { Err(Kind::NotReady.because(liveness::ABANDONED)) } else { Ok(()) }
}

/// A second handle of a client's socket, which travels in the extensions of a request.
#[derive(Clone, Debug)]
pub(super) struct Presence(Arc<TcpStream>);

impl Presence {
    /// Returns `None` if the process has no file descriptor to spare.
    pub(super) fn of(stream: &Stream) -> Option<Self> {
        let second = stream.socket().as_fd().try_clone_to_owned().ok()?;
        leaves_descriptors(&second, Protocol::Http).then(|| Self(Arc::new(second.into())))
    }

    /// Whether the client has closed its connection. The request's body must have been read.
    ///
    /// This asks the kernel, because the runtime may not have seen the event yet when the process continues after a pause.
    ///
    /// A client sends nothing while it waits for its batch. So unread bytes are taken for the alert with which a proxy closes
    /// TLS, which hides the end of the stream. If they are something else, the client only has to retry.
    pub(super) fn has_left(&self) -> bool {
        match self.0.peek(&mut [0]) {
            Ok(_) => true,
            Err(error) => !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_closed_connection_is_noticed_behind_an_unread_tls_alert() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let presence = Presence(Arc::new(listener.accept().unwrap().0));
        presence.0.set_nonblocking(true).unwrap();
        assert!(!presence.has_left());
        client.write_all(&[21, 3, 3, 0, 2, 1, 0]).unwrap();
        drop(client);
        // The next check then waits until the bytes have arrived.
        presence.0.set_nonblocking(false).unwrap();
        assert!(presence.has_left());
    }
}
