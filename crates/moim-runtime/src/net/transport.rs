//! [`Transport`]: one node's use of TLS on all its ports, with the counters and the log about it.

use std::cell::{Cell, OnceCell, RefCell};
use std::fmt::Display;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use moim_api::document;
use moim_tls::rustls::{self, ClientConnection, Connection, ServerConnection};
use moim_tls::{Mode, ThrowawayTls};
use tracing::{info, warn};

use super::certificates::Certificates;
use super::handshake::{self, HandshakeError, Handshakes};
use super::protocol::Protocol;
use super::stream::Stream;
use crate::log_limit::LogLimit;
use crate::metrics::{Metric, Sample, count};

/// The fewest concurrent handshakes of clients, however small the memory budget is.
const CLIENT_HANDSHAKES_MIN: usize = 128;

/// The most threads that compute handshakes of one node's clients.
const CLIENT_THREADS_MAX: usize = 4;

/// The concurrent handshakes on the peer port.
const PEER_HANDSHAKES_MAX: usize = 128;

/// See the module's documentation.
#[derive(Debug)]
pub struct Transport {
    /// `None` if TLS is off.
    certificates: Option<Arc<Certificates>>,
    /// For peer links without configured certificates. It is generated at its first use.
    throwaway: OnceCell<ThrowawayTls>,
    /// The three groups have separate limits, so that a flood on one port cannot cut a node off.
    clients: Handshakes,
    accepted_peers: Handshakes,
    dialed_peers: Handshakes,
    handshakes: Cell<u64>,
    handshake_failures: Cell<u64>,
    plain_open: Cell<u64>,
    plain_accepted: Cell<u64>,
    plain_rejected: Cell<u64>,
    rejection_log: RefCell<LogLimit>,
    plain_log: RefCell<LogLimit>,
}

/// Counts a connection without TLS until it is dropped.
#[derive(Debug)]
pub struct PlainConnection(Rc<Transport>);

impl Transport {
    /// `clients_bytes` is the node's memory budget for clients, which bounds their concurrent handshakes.
    pub fn new(certificates: Option<Arc<Certificates>>, clients_bytes: u64) -> Rc<Self> {
        let slots = usize::try_from(clients_bytes).unwrap_or(usize::MAX) / handshake::BYTES_MAX;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = (cores / 2).clamp(1, CLIENT_THREADS_MAX);
        Rc::new(Self {
            certificates,
            throwaway: OnceCell::new(),
            clients: Handshakes::new(slots.max(CLIENT_HANDSHAKES_MIN), threads),
            accepted_peers: Handshakes::new(PEER_HANDSHAKES_MAX, 1),
            dialed_peers: Handshakes::unlimited(),
            handshakes: Cell::default(),
            handshake_failures: Cell::default(),
            plain_open: Cell::default(),
            plain_accepted: Cell::default(),
            plain_rejected: Cell::default(),
            rejection_log: RefCell::default(),
            plain_log: RefCell::default(),
        })
    }

    /// Without TLS.
    pub fn plain() -> Rc<Self> {
        Self::new(None, 0)
    }

    /// Returns whether TLS is off, optional or required.
    pub fn mode(&self) -> Mode {
        self.certificates.as_ref().map_or(Mode::Off, |certificates| certificates.mode)
    }

    /// The part of `/v1/status` about TLS, if it is on.
    pub fn status(&self) -> Option<document::Tls> {
        self.certificates.as_ref().map(|certificates| certificates.status())
    }

    /// Runs the accepting side of a handshake. TLS must be on.
    pub(crate) async fn accept(
        &self,
        stream: &mut Stream,
        protocol: Protocol,
    ) -> Result<(), HandshakeError> {
        let (handshakes, config) = match (protocol, self.current()) {
            (Protocol::Peer, tls) => (&self.accepted_peers, Arc::clone(&tls.accepting_peers)),
            (_, tls) => (&self.clients, Arc::clone(&tls.clients)),
        };
        // Boxed, because the task of an idle connection would otherwise keep room for a handshake.
        Box::pin(self.run(handshakes, stream, ServerConnection::new(config).map(Connection::from)))
            .await
    }

    /// Runs the accepting side of a handshake with another node, with a throwaway certificate.
    pub(crate) async fn accept_throwaway(&self, stream: &mut Stream) -> Result<(), HandshakeError> {
        let connection = ServerConnection::new(Arc::clone(&self.throwaway()?.accepting));
        Box::pin(self.run(&self.accepted_peers, stream, connection.map(Connection::from))).await
    }

    /// Runs the dialing side of a handshake with another node. TLS must be on.
    pub(crate) async fn dial(&self, stream: &mut Stream) -> Result<(), HandshakeError> {
        self.dial_with(Arc::clone(&self.current().dialing_peers), stream).await
    }

    /// Runs the dialing side of a handshake that accepts any certificate. It only encrypts.
    pub(crate) async fn dial_throwaway(&self, stream: &mut Stream) -> Result<(), HandshakeError> {
        self.dial_with(Arc::clone(&self.throwaway()?.dialing), stream).await
    }

    async fn dial_with(
        &self,
        config: Arc<rustls::ClientConfig>,
        stream: &mut Stream,
    ) -> Result<(), HandshakeError> {
        let connection = ClientConnection::new(config, stream.socket().peer_addr()?.ip().into());
        Box::pin(self.run(&self.dialed_peers, stream, connection.map(Connection::from))).await
    }

    fn throwaway(&self) -> Result<&ThrowawayTls, rustls::Error> {
        if let Some(tls) = self.throwaway.get() {
            return Ok(tls);
        }
        let tls = ThrowawayTls::generate()?;
        Ok(self.throwaway.get_or_init(|| tls))
    }

    /// The configuration with which this node connects to other nodes, if TLS is on. It does not
    /// check names, so credentials must never be sent with it.
    pub fn dialing_config(&self) -> Option<Arc<rustls::ClientConfig>> {
        Some(Arc::clone(&self.certificates.as_ref()?.current().dialing_peers))
    }

    fn current(&self) -> Arc<moim_tls::ServerTls> {
        self.certificates.as_ref().expect("a handshake is started only if TLS is on").current()
    }

    async fn run(
        &self,
        handshakes: &Handshakes,
        stream: &mut Stream,
        connection: Result<Connection, rustls::Error>,
    ) -> Result<(), HandshakeError> {
        let outcome = handshakes.run(stream, connection?).await;
        increment(if outcome.is_ok() { &self.handshakes } else { &self.handshake_failures });
        outcome
    }

    /// Counts a connection without TLS. If TLS is optional, the log names the address, so that an
    /// operator can find the remaining clients.
    pub fn count_plain(
        self: &Rc<Self>,
        protocol: Protocol,
        from: Option<SocketAddr>,
    ) -> PlainConnection {
        increment(&self.plain_open);
        increment(&self.plain_accepted);
        if self.mode() == Mode::Optional
            && self
                .plain_log
                .borrow_mut()
                .admits_of_stranger(from.map(|it| it.ip()), protocol.name())
        {
            info!(
                port = protocol.name(),
                from = from.map(tracing::field::display),
                "a connection does not use TLS"
            );
        }
        PlainConnection(Rc::clone(self))
    }

    /// Counts and logs a connection that is rejected because it does not use TLS.
    pub fn reject_plain(&self, protocol: Protocol, from: Option<SocketAddr>) {
        increment(&self.plain_rejected);
        self.log_rejection(protocol, from, &"it does not use TLS, and node.tls is 'required'");
    }

    pub(super) fn log_rejection(
        &self,
        protocol: Protocol,
        from: Option<SocketAddr>,
        why: &dyn Display,
    ) {
        let text = format!("closed a connection to the {} port: {why}", protocol.name());
        if self.rejection_log.borrow_mut().admits_of_stranger(from.map(|it| it.ip()), &text) {
            warn!(from = from.map(tracing::field::display), "{text}");
        }
    }

    #[cfg(test)]
    pub(crate) fn has_logged(&self, part: &str) -> bool {
        self.rejection_log.borrow().has_said(part)
    }

    /// Returns the TLS metrics.
    pub fn metrics(&self) -> Vec<Metric> {
        let status = self.status();
        let if_on = |name, help, value: fn(&document::Tls) -> u64| Metric {
            samples: status.iter().map(|status| Sample::new(count(value(status)))).collect(),
            ..Metric::gauge(name, help, 0.0)
        };
        let groups = [&self.clients, &self.accepted_peers, &self.dialed_peers];
        vec![
            if_on(
                "moim_tls_certificate_expiry_timestamp_seconds",
                "When the certificate in use, its chain or its authority expires, in Unix seconds. Absent if TLS is off.",
                |status| status.expires_s.max(0).cast_unsigned(),
            ),
            if_on(
                "moim_tls_certificate_lifetime_seconds",
                "The length of the period in which the certificate in use, its chain and its authority are all valid. Absent if TLS is off.",
                |status| {
                    status.expires_s.saturating_sub(status.valid_from_s).max(0).cast_unsigned()
                },
            ),
            if_on(
                "moim_tls_reload_failing",
                "1 if the TLS files have changed and cannot be used; the log says why. Absent if TLS is off.",
                |status| status.reload_error.is_some().into(),
            ),
            Metric::counter(
                "moim_tls_handshakes_total",
                "Completed TLS handshakes.",
                self.handshakes.get(),
            ),
            Metric::counter(
                "moim_tls_handshake_failures_total",
                "TLS handshakes that failed or timed out.",
                self.handshake_failures.get(),
            ),
            Metric::gauge(
                "moim_tls_handshakes_in_progress",
                "TLS handshakes that have begun and not ended.",
                count(groups.map(|group| group.in_progress() as u64).iter().sum()),
            ),
            Metric::gauge(
                "moim_plain_connections",
                "Open connections of clients and peers without TLS, apart from health checks.",
                count(self.plain_open.get()),
            ),
            Metric::counter(
                "moim_plain_connections_accepted_total",
                "Connections of clients and peers without TLS that were served, apart from health checks.",
                self.plain_accepted.get(),
            ),
            Metric::counter(
                "moim_plain_connections_rejected_total",
                "Connections that were rejected because TLS is required.",
                self.plain_rejected.get(),
            ),
        ]
    }
}

impl Drop for PlainConnection {
    fn drop(&mut self) {
        self.0.plain_open.update(|open| open - 1);
    }
}

fn increment(counter: &Cell<u64>) {
    counter.update(|count| count + 1);
}
