//! Opens the benchmark's connections, with or without TLS.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use moim_runtime::net::Stream;
use moim_tls::rustls::pki_types::ServerName;
use moim_tls::rustls::{ClientConfig, ClientConnection, StreamOwned};
use tokio::net::TcpStream;

use super::address;

/// A blocking connection.
pub(super) trait Blocking: io::Read + io::Write {}

impl<T: io::Read + io::Write> Blocking for T {}

/// The TLS settings, and the host names that the servers' certificates must contain.
#[derive(Debug, Default)]
pub(crate) struct Dialer {
    tls: Option<Arc<ClientConfig>>,
    names: BTreeMap<SocketAddr, ServerName<'static>>,
}

impl Dialer {
    pub(super) fn new(tls: Option<Arc<ClientConfig>>) -> Self {
        Self { tls, names: BTreeMap::new() }
    }

    /// Resolves `HOST:PORT`, and remembers the host.
    pub(super) fn resolve(&mut self, text: &str) -> Option<SocketAddr> {
        let address = address::resolve(text)?;
        self.names.extend(moim_tls::server_name(text).map(|name| (address, name)));
        Some(address)
    }

    fn name(&self, address: SocketAddr) -> ServerName<'static> {
        self.names.get(&address).cloned().unwrap_or_else(|| address.ip().into())
    }

    pub(super) async fn connect(&self, address: SocketAddr) -> io::Result<Stream> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        match &self.tls {
            Some(config) => {
                Stream::connect_tls(socket, Arc::clone(config), self.name(address)).await
            }
            None => Ok(socket.into()),
        }
    }

    /// Adds TLS to a blocking connection if it is on.
    pub(super) fn wrap(&self, socket: std::net::TcpStream) -> io::Result<Box<dyn Blocking>> {
        let Some(config) = &self.tls else { return Ok(Box::new(socket)) };
        let connection = ClientConnection::new(Arc::clone(config), self.name(socket.peer_addr()?));
        Ok(Box::new(StreamOwned::new(connection.map_err(io::Error::other)?, socket)))
    }
}
