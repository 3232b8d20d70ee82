//! The protocols that a server listens for.

use std::net::SocketAddr;

use crate::config::NodeConfig;

/// A protocol with its own port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The Redis protocol, for clients that expect a single server.
    Redis,
    /// The HTTP API and the dashboard.
    Http,
    /// The Redis protocol, for Redis Cluster clients.
    Cluster,
    /// Messages between nodes.
    Peer,
    /// The Memcached protocols.
    Memcached,
    /// The Redis protocol, for clients that need a Sentinel which serves no data.
    Sentinel,
}

impl Protocol {
    /// All protocols, in the order in which their ports are opened.
    pub const ALL: [Self; 6] =
        [Self::Redis, Self::Http, Self::Cluster, Self::Peer, Self::Memcached, Self::Sentinel];

    /// The name of its port in the log.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::Http => "HTTP",
            Self::Cluster => "cluster",
            Self::Peer => "peer",
            Self::Memcached => "memcached",
            Self::Sentinel => "sentinel",
        }
    }

    /// The setting with its address, and that address. Returns `None` if the port is off.
    pub fn setting(self, node: &NodeConfig) -> Option<(&'static str, SocketAddr)> {
        Some(match self {
            Self::Redis => ("node.listen_redis", node.listen_redis),
            Self::Http => ("node.listen_http", node.listen_http),
            Self::Cluster => ("node.listen_cluster", node.listen_cluster),
            Self::Peer => ("node.listen_peer", node.listen_peer),
            Self::Memcached => ("node.listen_memcached", node.listen_memcached.0?),
            Self::Sentinel => ("node.listen_sentinel", node.listen_sentinel.0?),
        })
    }

    /// Whether all nodes of a server share one port, which the first node owns.
    pub fn is_shared(self) -> bool {
        matches!(self, Self::Redis | Self::Http | Self::Memcached | Self::Sentinel)
    }
}
