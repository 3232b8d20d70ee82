//! Clients behind a load balancer leave a server that is cut off.

use std::io::{Read as _, Write as _};

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, resp};

#[test]
#[ignore = "long"]
fn an_isolated_server_closes_the_connections_of_every_client_port() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.serve_memcached();
        server.set("node.disconnect_when_cut_off_ms", 1_000);
    })?;
    let at = cluster.addresses(3);
    let clients = [at.redis, at.cluster, at.memcached()].map(resp::connect);
    cluster.cut(3)?;
    for client in clients {
        ensure!(client?.read(&mut [0])? == 0);
    }
    let mut http = resp::connect(at.http)?;
    for path in ["/healthz", "/v1/kv/0/key"] {
        write!(http, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
    }
    let mut responses = String::new();
    http.read_to_string(&mut responses)?;
    ensure!(
        responses.contains("HTTP/1.1 200") && responses.contains("HTTP/1.1 503"),
        "{responses}"
    );
    ensure!(responses.contains("connection: close"), "{responses}");
    Ok(())
}
