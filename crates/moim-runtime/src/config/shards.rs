//! Derives the configuration of each node of a server with several shards, and expands the peer
//! addresses of such servers.

use std::net::SocketAddr;

use moim_core::ring::MEMBERS_MAX;
use moim_protocol::options::Options;
use toml::Value;

use super::setting::Setting;
use super::{ConfigError, NodeConfig};

/// More shards would not fit between the default ports, and the intended machines have no more
/// cores.
const SHARDS_MAX: u32 = 100;

/// The range of the shards that a server offers with `auto`. Fewer shards gain too little for their costs.
const OFFERS: std::ops::RangeInclusive<u32> = 4..=16;

/// Each offered shard has at least this much of the memory budget.
const OFFERED_SHARD_BYTES: u64 = 1 << 30;

/// Returns the shards that a machine offers with `auto`. Half of its cores remain for the disk and the kernel.
pub fn offered_shards(cores: f64, memory_bytes: u64) -> u32 {
    let fits = |&shards: &u32| {
        f64::from(2 * shards) <= cores && u64::from(shards) * OFFERED_SHARD_BYTES <= memory_bytes
    };
    OFFERS.rev().find(fits).unwrap_or(1)
}

/// Rounds a default weight, so that the shards get equal shares. It stays if that would change it by over 5 %.
pub(super) fn divisible_weight(weight: u32, shards: u32) -> u32 {
    let rounded = (weight + shards / 2) / shards * shards;
    if rounded.abs_diff(weight) <= weight / 20 { rounded } else { weight }
}

impl NodeConfig {
    /// The shards that this server offers with `auto`.
    pub fn offered_shards(&self) -> u32 {
        let assumed = (self.assumed_cores > 0).then(|| self.assumed_cores.into());
        offered_shards(
            assumed.or_else(crate::allowance::cpu_limit_cores).unwrap_or(1.0),
            self.memory_bytes,
        )
    }

    /// The first peer address of each founding server, with the number of shards that `found` expects there.
    pub fn founding_servers(&self) -> Vec<(String, u32)> {
        let servers = self.found.iter().filter_map(|address| ports(address, self.shards));
        servers
            .map(|(host, ports)| {
                (format!("{host}:{}", ports.start()), ports.end() - ports.start() + 1)
            })
            .collect()
    }

    pub(super) fn show_shards(&self) -> Value {
        if self.chooses_shards { "auto".into() } else { self.shards.show() }
    }

    pub(super) fn set_shards(&mut self, value: &Value) -> Result<(), String> {
        self.chooses_shards = value.as_str() == Some("auto");
        let number = if self.chooses_shards { Ok(1) } else { Setting::read(value) };
        self.shards = number.map_err(|expected| format!("{expected}, or 'auto'"))?;
        Ok(())
    }

    /// Returns the configuration of one node, counted from 0: its ports, its directory and its
    /// share of the server's resources. A single shard gets everything.
    #[must_use]
    pub fn of_shard(&self, shard: u32) -> Self {
        if self.shards == 1 {
            return self.clone();
        }
        let shares = u64::from(self.shards);
        let bytes = |all: u64| if all == 0 { 0 } else { (all / shares).max(1) };
        let of = |all: u32| all.div_ceil(self.shards);
        Self {
            data_dir: self.data_dir.join(format!("shard-{shard}")),
            listen_cluster: beside(self.listen_cluster, shard),
            listen_peer: beside(self.listen_peer, shard),
            advertise_cluster_port: port_of(self.advertise_cluster_port, shard),
            advertise_peer_port: port_of(self.advertise_peer_port, shard),
            // The first shards get the remainder, so that the weights add up.
            weight: self.weight / self.shards + u32::from(shard < self.weight % self.shards),
            memory_bytes: bytes(self.memory_bytes),
            cache_bytes: bytes(self.cache_bytes),
            block_cache_bytes: bytes(self.block_cache_bytes),
            memtable_bytes: bytes(self.memtable_bytes),
            unsynced_bytes_max: bytes(self.unsynced_bytes_max),
            tasks_bytes_max: bytes(self.tasks_bytes_max),
            scrub_bytes_per_second: bytes(self.scrub_bytes_per_second),
            options: Options {
                hints_bytes_max: bytes(self.options.hints_bytes_max),
                background_bytes_per_second_min: bytes(
                    self.options.background_bytes_per_second_min,
                ),
                background_bytes_per_second_max: bytes(
                    self.options.background_bytes_per_second_max,
                ),
                refill_bytes_per_second_min: bytes(self.options.refill_bytes_per_second_min),
                ..self.options
            },
            operations_max: of(self.operations_max),
            redis_connections_max: of(self.redis_connections_max),
            ..self.clone()
        }
    }

    /// Peer addresses of all nodes that found the cluster; none if this server founds it alone, or joins one.
    pub fn founders(&self) -> Result<Vec<String>, String> {
        nodes_at(&self.found, self.shards)
    }

    /// Peer addresses of members of the cluster that this server joins.
    pub fn hosts(&self) -> Result<Vec<String>, String> {
        nodes_at(&self.join, 1)
    }

    /// How many nodes found the cluster; 0 if there is one to join.
    pub fn founding_members(&self) -> usize {
        if !self.join.is_empty() {
            return 0;
        }
        let nodes = self.founders().map_or(0, |nodes| nodes.len());
        nodes.max(self.shards as usize)
    }

    /// Whether the cluster has nodes on other machines, which hold copies of this server's data.
    pub fn has_others(&self) -> bool {
        !self.join.is_empty() || self.founding_members() > self.shards as usize
    }
}

/// Returns the peer addresses of all nodes of these servers. A server without a port range has
/// `shards` nodes.
fn nodes_at(servers: &[String], shards: u32) -> Result<Vec<String>, String> {
    let mut nodes = Vec::new();
    for address in servers {
        let (host, ports) = ports(address, shards).ok_or_else(|| {
            format!("'{address}' is not a peer address: use host:port, or host:first-last for a server with shards")
        })?;
        nodes.extend(ports.map(|port| format!("{host}:{port}")));
    }
    if nodes.len() > MEMBERS_MAX {
        return Err(format!(
            "{} nodes are listed, but a cluster can have at most {MEMBERS_MAX}",
            nodes.len()
        ));
    }
    match nodes.iter().enumerate().find(|(at, node)| nodes[..*at].contains(node)) {
        Some((_, node)) => Err(format!("'{node}' is listed twice")),
        None => Ok(nodes),
    }
}

/// Returns a shard's address, whose port follows that of the first shard. Port 0 gives each shard a
/// free port.
fn beside(first: SocketAddr, shard: u32) -> SocketAddr {
    SocketAddr::new(first.ip(), port_of(first.port(), shard))
}

fn port_of(first: u16, shard: u32) -> u16 {
    if first == 0 { 0 } else { u16::try_from(u32::from(first) + shard).unwrap_or(u16::MAX) }
}

/// Returns the host and the port range of an address. A single port is the first of `shards` consecutive ports.
fn ports(address: &str, shards: u32) -> Option<(&str, std::ops::RangeInclusive<u32>)> {
    let (host, ports) = address.rsplit_once(':')?;
    let port = |text: &str| text.parse::<u16>().ok().map(u32::from);
    let range = match ports.split_once('-') {
        Some((first, last)) => port(first)?..=port(last)?,
        None => port(ports)?..=port(ports)? + shards - 1,
    };
    (!host.is_empty() && !range.is_empty() && u16::try_from(*range.end()).is_ok())
        .then_some((host, range))
}

pub(super) fn check(node: &NodeConfig) -> Result<(), ConfigError> {
    let fail = |key: &str, what: String| Err(ConfigError::new(key, what));
    if !(1..=SHARDS_MAX).contains(&node.shards) {
        return fail("node.shards", format!("must be 1 to {SHARDS_MAX}"));
    }
    if node.weight < node.shards {
        return fail(
            "node.weight",
            format!("must be at least {}, one for each shard", node.shards),
        );
    }
    let runs =
        [("node.listen_cluster", node.listen_cluster), ("node.listen_peer", node.listen_peer)];
    for (key, first) in runs {
        if u32::from(first.port()) + node.shards - 1 > u32::from(u16::MAX) {
            return fail(
                key,
                format!(
                    "the shards need {} consecutive ports from {first}, which goes past port 65535",
                    node.shards
                ),
            );
        }
        let taken = |other: SocketAddr| {
            let distance = u32::from(other.port()).checked_sub(u32::from(first.port()));
            other.ip() == first.ip()
                && first.port() != 0
                && distance.is_some_and(|distance| (1..node.shards).contains(&distance))
        };
        let all = [node.listen_redis, node.listen_cluster, node.listen_http, node.listen_peer];
        if let Some(other) = all
            .into_iter()
            .chain(node.listen_memcached.0)
            .chain(node.listen_sentinel.0)
            .find(|&other| taken(other))
        {
            return fail(
                key,
                format!(
                    "the shards need {} consecutive ports from {first}, but another listener uses {other}",
                    node.shards
                ),
            );
        }
    }
    node.founders().map(|_| ()).or_else(|what| fail("node.found", what))?;
    node.hosts().map(|_| ()).or_else(|what| fail("node.join", what))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(shards: u32) -> NodeConfig {
        NodeConfig { shards, ..NodeConfig::default() }
    }

    fn found(shards: u32, found: &[&str]) -> Result<Vec<String>, String> {
        let found = found.iter().map(|&address| address.to_owned()).collect();
        NodeConfig { found, ..of(shards) }.founders()
    }

    #[test]
    fn one_shard_is_the_whole_server() {
        assert_eq!(of(1).of_shard(0), of(1));
        assert_eq!(of(1).founding_members(), 1);
        assert!(!of(1).has_others());
    }

    #[test]
    fn shards_share_the_servers_resources() {
        let server = NodeConfig { weight: 100, cache_bytes: 9, ..of(3) };
        let shards = [0, 1, 2].map(|shard| server.of_shard(shard));
        assert_eq!(shards.iter().map(|shard| shard.weight).sum::<u32>(), 100);
        assert_eq!(shards[2].memory_bytes, server.memory_bytes / 3);
        assert_eq!((shards[2].cache_bytes, shards[2].tasks_bytes_max), (3, 0));
        assert_eq!(shards[2].data_dir.to_str(), Some("moim-data/shard-2"));
        let ports = |node: &NodeConfig| {
            [node.listen_redis, node.listen_cluster, node.listen_http, node.listen_peer]
                .map(|address| address.port())
        };
        assert_eq!(ports(&shards[0]), [6379, 6479, 7379, 8379]);
        assert_eq!(ports(&shards[2]), [6379, 6481, 7379, 8381]);
    }

    #[test]
    fn a_machine_offers_half_of_its_cores_within_its_memory() {
        for (cores, gib, shards) in [
            (32.0, 64, 16),
            (128.0, 64, 16),
            (12.5, 64, 6),
            (8.0, 4, 4),
            (7.9, 64, 1),
            (64.0, 9, 9),
            (64.0, 1, 1),
        ] {
            assert_eq!(offered_shards(cores, gib << 30), shards, "{cores} cores, {gib} GiB");
        }
    }

    #[test]
    fn the_default_weight_gives_each_offered_shard_the_same_share() {
        assert!((1..=16).all(|shards| divisible_weight(100, shards).is_multiple_of(shards)));
        assert_eq!([1, 16, 64].map(|shards| divisible_weight(100, shards)), [100, 96, 100]);
    }

    #[test]
    fn founders_are_nodes_not_servers() {
        assert_eq!(found(2, &["a:8", "b:8"]).unwrap(), ["a:8", "a:9", "b:8", "b:9"]);
        assert_eq!(found(2, &["a:8", "b:7-7"]).unwrap(), ["a:8", "a:9", "b:7"]);
        assert_eq!(found(1, &["[::1]:8-9", "b:8"]).unwrap(), ["[::1]:8", "[::1]:9", "b:8"]);
        assert_eq!(of(2).founding_members(), 2);
        assert!(!of(2).has_others());
        for wrong in ["a", "a:", ":8", "a:9-8", "a:65535", "a:8-70000"] {
            assert!(found(2, &[wrong]).unwrap_err().contains("is not a peer address"), "{wrong}");
        }
        assert!(found(2, &["a:8", "a:9"]).unwrap_err().contains("'a:9' is listed twice"));
        assert!(found(1, &["a:1-2000"]).unwrap_err().contains("at most 1000"));
    }

    #[test]
    fn invalid_shard_settings_are_rejected() {
        let refused = |node: NodeConfig| check(&node).unwrap_err().to_string();
        assert!(check(&of(8)).is_ok());
        assert!(refused(of(0)).contains("1 to 100"));
        assert!(refused(NodeConfig { weight: 3, ..of(4) }).contains("at least 4"));
        let near = SocketAddr::from(([127, 0, 0, 1], 6481));
        assert!(
            refused(NodeConfig { listen_http: near, ..of(4) }).contains("another listener uses")
        );
        let last = SocketAddr::from(([127, 0, 0, 1], u16::MAX));
        assert!(refused(NodeConfig { listen_peer: last, ..of(2) }).contains("past port 65535"));
    }
}
