//! Runs TLS handshakes, limited in number, time and size.
//!
//! The node's thread only moves bytes. Signatures and key exchanges take up to milliseconds, so they
//! run on other threads, a few at a time.
//!
//! A handshake needs one of a fixed number of slots, and waits for one if necessary. While all slots
//! are taken, a handshake gives its slot up once it has waited [`STALL_MAX`] for the other side.
//! Connections that never finish therefore delay other clients, but cannot lock them out.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use moim_tls::rustls::{self, Connection};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::session::{NonBlocking, Session};
use super::stream::Stream;

/// The first byte of every TLS connection. No Redis command, HTTP request or peer frame starts with it.
pub(crate) const TLS_FIRST_BYTE: u8 = 0x16;

/// The time limit for a handshake, including the wait for a slot.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// The limit on the bytes that the other side sends in a handshake. A chain of three large RSA
/// certificates has about 6 KB.
pub(super) const BYTES_MAX: usize = 32 << 10;

/// How long a handshake may wait for the other side in total while all slots are taken.
const STALL_MAX: Duration = Duration::from_secs(1);

/// How often a stalled handshake checks whether its slot is needed.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The reason why a handshake failed. "It" is the other side.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("it closed the connection during the TLS handshake")]
    Closed,
    #[error("it did not complete the TLS handshake within {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error(
        "it stalled in the TLS handshake while the limit of {0} concurrent handshakes was reached"
    )]
    Stalled(usize),
    #[error(
        "its TLS handshake exceeds the limit of {BYTES_MAX} bytes; use a shorter certificate chain"
    )]
    TooLarge,
    #[error("the TLS handshake failed: {}", moim_tls::explain(.0))]
    Tls(#[from] rustls::Error),
    #[error("the TLS handshake failed: {0}")]
    Io(io::Error),
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => Self::Closed,
            _ => Self::Io(error),
        }
    }
}

/// The limits that a group of handshakes shares.
#[derive(Debug)]
pub(super) struct Handshakes {
    slots: Semaphore,
    slots_max: usize,
    threads: Arc<Semaphore>,
}

impl Handshakes {
    pub(super) fn new(slots_max: usize, threads_max: usize) -> Self {
        let threads = Arc::new(Semaphore::new(threads_max));
        Self { slots: Semaphore::new(slots_max), slots_max, threads }
    }

    /// For handshakes that this side starts, whose number the caller bounds.
    pub(super) fn unlimited() -> Self {
        Self::new(Semaphore::MAX_PERMITS, 1)
    }

    /// The number of handshakes that hold a slot.
    pub(super) fn in_progress(&self) -> usize {
        self.slots_max - self.slots.available_permits()
    }

    /// Runs a handshake on a plain stream, which is encrypted afterwards.
    pub(super) async fn run(
        &self,
        stream: &mut Stream,
        connection: Connection,
    ) -> Result<(), HandshakeError> {
        let exchange = async {
            let _slot = self.slots.acquire().await.expect("the semaphore is never closed");
            self.exchange(stream.socket(), Box::new(connection)).await
        };
        let connection =
            timeout(TIMEOUT, exchange).await.unwrap_or(Err(HandshakeError::Timeout))?;
        stream.encrypt(Session::new(*connection));
        Ok(())
    }

    async fn exchange(
        &self,
        socket: &TcpStream,
        mut connection: Box<Connection>,
    ) -> Result<Box<Connection>, HandshakeError> {
        let (mut received, mut stalled) = (0, Duration::ZERO);
        loop {
            while connection.wants_write() {
                self.wait(socket.writable(), &mut stalled).await?;
                unless_blocked(connection.write_tls(&mut NonBlocking(socket)))?;
            }
            if !connection.is_handshaking() {
                return Ok(connection);
            }
            if received >= BYTES_MAX {
                return Err(HandshakeError::TooLarge);
            }
            self.wait(socket.readable(), &mut stalled).await?;
            match unless_blocked(connection.read_tls(&mut NonBlocking(socket)))? {
                None => continue,
                Some(0) => return Err(HandshakeError::Closed),
                Some(bytes) => received += bytes,
            }
            let processed;
            (connection, processed) = self.process(connection).await?;
            if let Err(error) = processed {
                // The alert tells the other side why. It may have gone already.
                drop(connection.write_tls(&mut NonBlocking(socket)));
                return Err(error.into());
            }
        }
    }

    /// Waits for the other side, and adds the time to `stalled`.
    async fn wait(
        &self,
        ready: impl Future<Output = io::Result<()>>,
        stalled: &mut Duration,
    ) -> Result<(), HandshakeError> {
        let mut ready = std::pin::pin!(ready);
        loop {
            let began = Instant::now();
            let outcome = timeout(STALL_POLL_INTERVAL, &mut ready).await;
            // A longer wait means that this process was not running, which is no fault of the other side.
            *stalled += began.elapsed().min(STALL_POLL_INTERVAL);
            if *stalled >= STALL_MAX && self.slots.available_permits() == 0 {
                return Err(HandshakeError::Stalled(self.slots_max));
            }
            if let Ok(outcome) = outcome {
                return Ok(outcome?);
            }
        }
    }

    /// Processes the received messages on another thread.
    async fn process(
        &self,
        mut connection: Box<Connection>,
    ) -> io::Result<(Box<Connection>, Result<(), rustls::Error>)> {
        let thread =
            Arc::clone(&self.threads).acquire_owned().await.expect("the semaphore is never closed");
        let work = move || {
            let processed = connection.process_new_packets().map(drop);
            drop(thread);
            (connection, processed)
        };
        tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
    }
}

/// Returns `None` for an operation that would have blocked.
fn unless_blocked(outcome: io::Result<usize>) -> io::Result<Option<usize>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        other => other.map(Some),
    }
}
