//! The ports of a server: one for each protocol, either shared by its nodes or for each node. They are
//! opened first, so a server that finds one in use exits without changing anything.

use std::net::{IpAddr, SocketAddr, TcpListener};

use moim_protocol::membership::MemberInfo;
use moim_runtime::config::NodeConfig;
use moim_runtime::net::{Protocol, note_ports_opened};
use socket2::SockRef;
use tokio::net::TcpSocket;

use super::error::ServerError;

/// The listen backlog. It is large because all clients reconnect at once after a restart.
const BACKLOG: u32 = 1_024;

/// The open ports of a server.
#[derive(Debug)]
pub struct Listeners {
    ports: Vec<Ports>,
    addresses: Vec<Addresses>,
}

/// The ports of one node. The first node of a server also has those that all nodes share.
#[derive(Debug, Default)]
pub(super) struct Ports(Vec<(Protocol, TcpListener)>);

/// The addresses on which a node listens. A configured port of 0 is replaced by the assigned port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The address for Redis clients, which all nodes of the server share.
    pub redis: SocketAddr,
    /// Redis Cluster clients.
    pub cluster: SocketAddr,
    /// The address for HTTP clients, which all nodes of the server share.
    pub http: SocketAddr,
    /// Other nodes.
    pub peer: SocketAddr,
    /// Memcached clients, if that port is on; of all nodes of the server.
    pub memcached: Option<SocketAddr>,
    /// The Sentinel port, if it is on. All nodes of the server share it.
    pub sentinel: Option<SocketAddr>,
}

impl Listeners {
    /// Opens the ports that a configuration names.
    pub fn open(node: &NodeConfig) -> Result<Self, ServerError> {
        let (mut ports, mut addresses) = (Vec::new(), Vec::new());
        let mut bound = Addresses {
            redis: node.listen_redis,
            cluster: node.listen_cluster,
            http: node.listen_http,
            peer: node.listen_peer,
            memcached: None,
            sentinel: None,
        };
        for shard in 0..node.shards {
            let (node, mut own) = (node.of_shard(shard), Ports::default());
            for protocol in Protocol::ALL.into_iter().filter(|it| shard == 0 || !it.is_shared()) {
                let Some((setting, address)) = protocol.setting(&node) else { continue };
                let (listener, address) = listen(setting, address)?;
                bound.set(protocol, address);
                own.0.push((protocol, listener));
            }
            ports.push(own);
            addresses.push(bound);
        }
        note_ports_opened();
        Ok(Self { ports, addresses })
    }

    /// Where the first node listens.
    pub fn addresses(&self) -> Addresses {
        self.addresses[0]
    }

    /// The ports and addresses of each node.
    pub(super) fn into_nodes(self) -> impl Iterator<Item = (Ports, Addresses)> {
        self.ports.into_iter().zip(self.addresses)
    }

    /// Where each node listens.
    pub fn of_shards(&self) -> &[Addresses] {
        &self.addresses
    }
}

impl Ports {
    /// Returns second handles of the same ports, so that a node can end and start anew without releasing them.
    pub(super) fn duplicate(&self) -> Result<Self, ServerError> {
        let ports = self.0.iter().map(|(protocol, listener)| Ok((*protocol, again(listener)?)));
        ports.collect::<Result<_, _>>().map(Self)
    }

    /// Removes and returns the port of a protocol, if this node has one.
    pub(super) fn take(&mut self, protocol: Protocol) -> Option<TcpListener> {
        let at = self.0.iter().position(|(known, _)| *known == protocol)?;
        Some(self.0.remove(at).1)
    }
}

/// Another handle of the same socket. It listens again if a node that stopped serving has shut it.
pub(super) fn again(listener: &TcpListener) -> Result<TcpListener, ServerError> {
    let what = "duplicate a listening socket";
    let again = listener.try_clone().map_err(|error| ServerError::System { what, error })?;
    let backlog = i32::try_from(BACKLOG).expect("a backlog is a few thousand at the most");
    let listening = SockRef::from(&again).listen(backlog);
    listening.map_err(|error| ServerError::System { what: "listen again", error })?;
    Ok(again)
}

impl Addresses {
    fn set(&mut self, protocol: Protocol, address: SocketAddr) {
        match protocol {
            Protocol::Redis => self.redis = address,
            Protocol::Http => self.http = address,
            Protocol::Cluster => self.cluster = address,
            Protocol::Peer => self.peer = address,
            Protocol::Memcached => self.memcached = Some(address),
            Protocol::Sentinel => self.sentinel = Some(address),
        }
    }

    /// Where others reach the node.
    pub(super) fn announced_peer(&self, node: &NodeConfig) -> String {
        announced(&node.advertise_peer, mapped(self.peer, node.advertise_peer_port))
    }

    /// Fills in the advertised addresses.
    pub(super) fn announce(&self, node: &NodeConfig, info: &mut MemberInfo) {
        info.redis_address =
            announced(&node.advertise_client, mapped(self.redis, node.advertise_redis_port));
        info.cluster_address =
            announced(&node.advertise_client, mapped(self.cluster, node.advertise_cluster_port));
        info.http_address =
            announced(&node.advertise_client, mapped(self.http, node.advertise_http_port));
        info.peer_address = self.announced_peer(node);
    }
}

/// Replaces the port of an address, unless `port` is 0.
fn mapped(listen: SocketAddr, port: u16) -> SocketAddr {
    if port == 0 { listen } else { SocketAddr::new(listen.ip(), port) }
}

fn announced(host: &str, listen: SocketAddr) -> String {
    match host {
        "" => listen.to_string(),
        ip if ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6()) => {
            format!("[{ip}]:{}", listen.port())
        }
        host => format!("{host}:{}", listen.port()),
    }
}

pub(super) fn listen(
    setting: &'static str,
    address: SocketAddr,
) -> Result<(TcpListener, SocketAddr), ServerError> {
    let open = || {
        // The standard library's listener has a short, fixed backlog, so use tokio's socket.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let listener = runtime.block_on(async {
            let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            // A restart must not wait for the previous run's connections to leave `TIME_WAIT`.
            socket.set_reuseaddr(true)?;
            socket.bind(address)?;
            socket.listen(BACKLOG)?.into_std()
        })?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    };
    open().map_err(|error| ServerError::Listen { setting, address, error })
}

/// Registers an open port with this thread's event loop.
pub(super) fn adopt(listener: TcpListener) -> Result<tokio::net::TcpListener, ServerError> {
    tokio::net::TcpListener::from_std(listener)
        .map_err(|error| ServerError::System { what: "use an open port", error })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announced_addresses_have_the_real_port() {
        let listen = SocketAddr::from(([0, 0, 0, 0], 7001));
        assert_eq!(announced("db1", listen), "db1:7001");
        assert_eq!(announced("10.0.0.1", listen), "10.0.0.1:7001");
        assert_eq!(announced("fd00::1", listen), "[fd00::1]:7001");
        assert_eq!(announced("", SocketAddr::from(([127, 0, 0, 1], 1))), "127.0.0.1:1");
    }

    #[test]
    fn a_taken_port_is_named() {
        let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
        let (_listener, taken) = listen("node.listen_http", loopback).unwrap();
        let error = listen("node.listen_http", taken).unwrap_err().to_string();
        assert!(
            error.starts_with(&format!("cannot listen on {taken} (node.listen_http): ")),
            "{error}"
        );
    }
}
