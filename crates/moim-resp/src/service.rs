//! Connects a Redis or Memcached port to the connection layer.

use std::rc::Rc;

use moim_runtime::net::{Rejection, Service, Stream};

use super::memcached;
use super::redis_server::{FULL, RedisServer};
use super::settings::Port;

const TLS_REQUIRED: &str = "ERR this node requires TLS: connect with rediss:// or redis-cli --tls";

/// One of a node's Redis ports, or its Memcached port.
pub struct RedisService {
    /// The state that the node's connections share.
    pub server: Rc<RedisServer>,
    /// The port on which the connections arrive.
    pub port: Port,
}

impl Service for RedisService {
    async fn serve(&self, stream: Stream) {
        self.server.serve(stream, self.port).await;
    }

    fn reject(&self, why: Rejection) -> Vec<u8> {
        self.server.count(|stats| stats.connections_refused += 1);
        let error = match why {
            Rejection::TooManyConnections => FULL,
            Rejection::TlsRequired if self.port == Port::Memcached => {
                "ERR this node requires TLS: turn it on in the client"
            }
            Rejection::TlsRequired => TLS_REQUIRED,
        };
        self.port.error_line(error)
    }
}

impl Port {
    /// The kind of server that `HELLO` and `INFO` report.
    pub(crate) fn mode(self) -> &'static str {
        match self {
            Self::Plain | Self::Memcached => "standalone",
            Self::Cluster => "cluster",
            Self::Sentinel => "sentinel",
        }
    }

    /// The bytes of an error for a client of this port.
    pub(super) fn error_line(self, error: &str) -> Vec<u8> {
        match self {
            Self::Plain | Self::Cluster | Self::Sentinel => format!("-{error}\r\n").into(),
            Self::Memcached => memcached::error_line(error.as_bytes()),
        }
    }
}
