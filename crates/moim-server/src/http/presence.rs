//! Tells a long request whether its client is still connected.

use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::os::fd::AsFd as _;
use std::sync::Arc;

use crate::net::Stream;

/// A second handle of a client's socket, which travels in the extensions of a request.
#[derive(Clone, Debug)]
pub(super) struct Presence(Arc<TcpStream>);

impl Presence {
    /// Fails if the process has no free file descriptor.
    pub(super) fn of(stream: &Stream) -> io::Result<Self> {
        Ok(Self(Arc::new(stream.socket().as_fd().try_clone_to_owned()?.into())))
    }

    /// Whether the client has closed its connection. The request's body must have been read.
    ///
    /// This asks the kernel, because the runtime may not have seen the event yet when the process continues after a pause.
    pub(super) fn has_left(&self) -> bool {
        match self.0.peek(&mut [0]) {
            Ok(bytes) => bytes == 0,
            Err(error) => !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted),
        }
    }
}
