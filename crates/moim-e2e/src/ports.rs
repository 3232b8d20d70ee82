//! Reserves loopback ports for a cluster.
//!
//! Ports are laid out as `moim dev --base-port` lays them out. That layout leaves the base port
//! itself unused, so a listener on it serves as a lock that every process on the machine sees.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::{Context as _, Result};

use crate::wait::eventually;

/// The highest server number.
pub const SERVERS_MAX: u16 = 19;
/// Offsets from the base port, in the order of the fields of [`Addresses`].
const OFFSETS: [u16; 4] = [0, 100, 1_000, 2_000];
/// The distance of a server's Memcached port from its HTTP port.
const MEMCACHED_DISTANCE: u16 = 100;
/// Below 32768, where Linux starts to assign ports to outgoing connections.
const FIRST_BASE: u16 = 30_000;
const BLOCKS: u16 = 20;

/// The four addresses that a server listens on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// For plain Redis clients.
    pub redis: SocketAddr,
    /// For Redis Cluster clients.
    pub cluster: SocketAddr,
    /// For HTTP clients and the command line.
    pub http: SocketAddr,
    /// For other servers.
    pub peer: SocketAddr,
}

impl Addresses {
    /// For Memcached clients, once [`crate::Server::serve_memcached`] has turned that port on.
    pub fn memcached(&self) -> SocketAddr {
        SocketAddr::new(self.http.ip(), self.http.port() + MEMCACHED_DISTANCE)
    }

    /// Each address with its name in flags and settings.
    pub(crate) fn named(&self) -> [(&'static str, SocketAddr); 4] {
        let Self { redis, cluster, http, peer } = *self;
        [("redis", redis), ("cluster", cluster), ("http", http), ("peer", peer)]
    }
}

/// A block of ports that no other cluster uses until this is dropped.
pub(crate) struct Ports {
    pub(crate) base: u16,
    _lock: TcpListener,
}

impl Ports {
    /// Waits for a free block.
    pub(crate) fn reserve() -> Result<Self> {
        eventually("a block of ports is free", || {
            // A random start makes it unlikely that a block is reused right after its release.
            let first = fastrand::u16(..BLOCKS);
            let mut bases = (first..first + BLOCKS).map(|block| base(block % BLOCKS));
            bases.find_map(Self::try_reserve).context("all blocks are in use")
        })
    }

    fn try_reserve(base: u16) -> Option<Self> {
        let lock = TcpListener::bind(loopback(base)).ok()?;
        let is_free = ports(base).all(|port| TcpListener::bind(loopback(port)).is_ok());
        is_free.then_some(Self { base, _lock: lock })
    }

    /// The addresses of a server. Each shard has its own cluster port and peer port. When the ports of the block are
    /// used up, further servers get the same ports on the next loopback address.
    pub(crate) fn addresses(&self, server: u16, shards: u16) -> Addresses {
        let per_address = SERVERS_MAX / shards;
        let first_shard = (server - 1) % per_address * shards + 1;
        let ip = Ipv4Addr::LOCALHOST.to_bits() + u32::from((server - 1) / per_address);
        let loopback = |port: u16| SocketAddr::from((Ipv4Addr::from_bits(ip), port));
        let [redis, cluster, http, peer] = OFFSETS.map(|offset| self.base + offset);
        Addresses {
            redis: loopback(redis + server),
            cluster: loopback(cluster + first_shard),
            http: loopback(http + server),
            peer: loopback(peer + first_shard),
        }
    }
}

/// Five blocks fit below the cluster ports of the first one; the next five start above those.
fn base(block: u16) -> u16 {
    FIRST_BASE + block / 5 * 200 + block % 5 * (SERVERS_MAX + 1)
}

fn ports(base: u16) -> impl Iterator<Item = u16> {
    let offsets = OFFSETS.into_iter().chain([OFFSETS[2] + MEMCACHED_DISTANCE]);
    offsets.flat_map(move |offset| (1..=SERVERS_MAX).map(move |at| base + offset + at))
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn blocks_do_not_overlap() {
        let mut seen = BTreeSet::new();
        for port in (0..BLOCKS).map(base).flat_map(|base| ports(base).chain([base])) {
            assert!(seen.insert(port) && port < 32_700, "{port}");
        }
    }

    #[test]
    fn a_reserved_block_is_not_given_out_again() {
        let reserved = Ports::reserve().unwrap();
        assert!(Ports::try_reserve(reserved.base).is_none());
    }
}
