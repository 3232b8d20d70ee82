//! One connection to a server that speaks the Redis protocol. It reads replies without copying their values.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use moim_runtime::net::Stream;
use tokio::io::AsyncReadExt as _;
use tokio::time::Sleep;

use super::reply::{self, Reply};

/// A connection counts as broken after a silence of one to two times this duration.
const REPLY_PATIENCE: Duration = Duration::from_secs(30);

/// A connection to a server, with its input buffer.
pub(super) struct Server {
    pub(super) stream: Stream,
    unread: Vec<u8>,
    /// The bytes of the buffer that are already parsed.
    taken: usize,
    /// A periodic timer that detects silence. A timer for each reply would cost as much as reading the reply.
    patience: Pin<Box<Sleep>>,
    /// Whether data has arrived since the timer last fired.
    is_heard: bool,
}

impl Server {
    pub(super) fn new(stream: Stream) -> Self {
        let patience = Box::pin(tokio::time::sleep(REPLY_PATIENCE));
        Self { stream, unread: Vec::new(), taken: 0, patience, is_heard: true }
    }

    /// Returns the next reply. Later bytes stay in the buffer.
    pub(super) async fn reply(&mut self) -> io::Result<Reply> {
        loop {
            let taken = reply::take(&self.unread[self.taken..]).map_err(|_no_reply| {
                io::Error::other("the server does not speak the Redis protocol")
            })?;
            if let Some((reply, length)) = taken {
                self.taken += length;
                return Ok(reply);
            }
            self.unread.drain(..std::mem::take(&mut self.taken));
            self.read().await?;
        }
    }

    async fn read(&mut self) -> io::Result<()> {
        loop {
            tokio::select! {
                biased;
                read = self.stream.read_buf(&mut self.unread) => {
                    self.is_heard = true;
                    return if read? == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) };
                }
                () = &mut self.patience => {
                    if !std::mem::take(&mut self.is_heard) {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    self.patience.set(tokio::time::sleep(REPLY_PATIENCE));
                }
            }
        }
    }
}
