//! Fetches `/metrics` and `/openapi.json` from a running server, so that the pages show what users get.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use moim_api::client::{Call, Client};
use moim_runtime::config::{Config, EngineKind};
use moim_server::{Listeners, Server, Stop};

const TIMEOUT: Duration = Duration::from_mins(2);

/// These metrics have samples, and so labels, only once the cluster is founded and has seen a Redis
/// command.
const AWAITED: [&str; 5] = [
    "moim_ready 1",
    "moim_partitions{",
    "moim_peer_up{",
    "moim_member_phi{",
    "moim_redis_command_errors_total{",
];

pub(super) struct Served {
    pub(super) metrics: String,
    pub(super) openapi: serde_json::Value,
}

/// Runs a cluster of two servers in this process, and asks the first one.
pub(super) fn fetch() -> Served {
    let directory = tempfile::tempdir().unwrap();
    let opened = ["a", "b"].map(|name| open(&directory.path().join(name)));
    let peers = opened.each_ref().map(|(_, listeners)| listeners.addresses().peer.to_string());
    let servers = opened.map(|(mut config, listeners)| {
        config.node.found = peers.to_vec();
        config.node.listen_peer = listeners.addresses().peer;
        Server::with_listeners(config, listeners).unwrap().spawn().unwrap()
    });
    let addresses = servers[0].addresses();
    let client = Client::new(addresses.http.to_string(), None, TIMEOUT);
    let get = |path: &str| client.call(Call { path: path.to_owned(), ..Call::default() }).unwrap();
    let deadline = Instant::now() + TIMEOUT;
    let metrics = loop {
        ping(addresses.redis);
        let metrics = String::from_utf8(get("/metrics").body).unwrap();
        if AWAITED.iter().all(|start| metrics.lines().any(|line| line.starts_with(start))) {
            break metrics;
        }
        assert!(Instant::now() < deadline, "one of {AWAITED:?} is missing in {metrics}");
        std::thread::sleep(Duration::from_millis(50));
    };
    let openapi = serde_json::from_slice(&get("/openapi.json").body).unwrap();
    for server in servers {
        server.stop(Stop::AtOnce).unwrap();
    }
    Served { metrics, openapi }
}

fn open(directory: &Path) -> (Config, Listeners) {
    let mut config = Config::default();
    config.cluster.partitions = moim_core::ring::PartitionCount::new(256).unwrap();
    let node = &mut config.node;
    node.engine = EngineKind::Memory;
    node.data_dir = directory.to_owned();
    for listen in [
        &mut node.listen_redis,
        &mut node.listen_cluster,
        &mut node.listen_http,
        &mut node.listen_peer,
    ] {
        listen.set_port(0);
    }
    let listeners = Listeners::open(node).unwrap();
    (config, listeners)
}

/// Sends one Redis command and waits for its reply, which may be an error.
fn ping(address: SocketAddr) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(b"PING\r\n").unwrap();
    stream.read_exact(&mut [0]).unwrap();
}
