//! Tests that run a server within the test's process, because they need its internals. The other
//! tests of whole servers are scenarios in `moim-e2e`.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod copies;
mod full_disks;
mod upgrade;

use std::net::SocketAddr;
use std::path::Path;

use moim_core::ring::PartitionCount;
use moim_e2e::http::{self, Response};
use moim_e2e::wait_until;
use moim_runtime::config::Config;
use moim_server::{Listeners, Running, Server};

/// Returns the configuration of a server that listens on free ports.
fn config(home: &Path) -> Config {
    let mut config = Config::default();
    let node = &mut config.node;
    node.options.disk_used_percent_max = 100;
    home.clone_into(&mut node.data_dir);
    for listen in [
        &mut node.listen_redis,
        &mut node.listen_cluster,
        &mut node.listen_http,
        &mut node.listen_peer,
    ] {
        *listen = SocketAddr::from(([127, 0, 0, 1], 0));
    }
    config
}

/// Founds a cluster of these servers, and waits until they serve. Also returns their final configurations.
fn found<const N: usize>(configs: [Config; N]) -> [(Running, Config); N] {
    let opened = configs.map(|config| (Listeners::open(&config.node).unwrap(), config));
    let peers: Vec<_> = opened.iter().map(|(it, _)| it.addresses().peer.to_string()).collect();
    let servers = opened.map(|(listeners, mut config)| {
        config.cluster.partitions = PartitionCount::new(256).unwrap();
        config.node.found.clone_from(&peers);
        (Server::with_listeners(config.clone(), listeners).unwrap().spawn().unwrap(), config)
    });
    let is_ready = |server: &Running| call(server.addresses().http, "GET", "/readyz").status == 200;
    until("the founders serve", || servers.iter().all(|(server, _)| is_ready(server)));
    servers
}

fn call(address: SocketAddr, method: &str, path: &str) -> Response {
    http::request(address, method, path, &[], b"").unwrap()
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_until(what, || Ok(holds())).unwrap();
}
