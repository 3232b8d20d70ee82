//! Short scenarios for the basic behaviour of a server and a cluster.
//!
//! | module | contents |
//! |---|---|
//! | `serving` | a healthy cluster, and one with servers down |
//! | `restarts` | starting, stopping and restarting servers |
//! | `disks` | damaged and lost disks |
//! | `shards` | servers that run several nodes |
//! | `members` | a cluster that grows and shrinks |

mod disks;
mod members;
mod restarts;
mod serving;
mod shards;

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use moim_e2e::http::Response;
use moim_e2e::{Cluster, RequestError, Server, Workload, Written, wait_until};

/// Makes a server start and stop quickly, and adds the namespace `carts`, which keeps siblings.
fn on_disk(server: &mut Server) {
    server.set("cluster.partitions", 256);
    server.set("node.stop_notice_ms", 200);
    server.flag("--namespace", "carts:conflict=siblings");
}

/// Like [`on_disk`], but the server keeps no data when it stops.
fn in_memory(server: &mut Server) {
    on_disk(server);
    server.set("node.engine", "memory");
}

/// Writes without pauses or pipelines. No key is written twice, so no later write hides a lost one.
fn single_writes() -> Workload {
    Workload { keys: 1_000_000, pipeline: 1, pause: Duration::ZERO, ..Workload::default() }
}

/// Returns server 1, 2 or 3 in turn.
fn rotate(number: u16) -> u16 {
    number % 3 + 1
}

/// Returns the errors of the clients. A server on a starved machine may shed a command without
/// executing it, so `OVERLOADED` does not count.
fn failures(written: &Written) -> impl Iterator<Item = RequestError> {
    written.errors().into_iter().filter(|error| !error.message.starts_with("OVERLOADED"))
}

/// Repeats an HTTP request while the server sheds it.
fn until_accepted(request: impl Fn() -> Result<Response>) -> Result<Response> {
    let mut response = request()?;
    wait_until("the server accepts the request", || {
        let is_shed = response.status == 503 && response.text().contains("overloaded");
        if is_shed {
            response = request()?;
        }
        Ok(!is_shed)
    })?;
    Ok(response)
}

/// Writes a value over HTTP. Fails unless it is acknowledged.
fn put(cluster: &Cluster, server: u16, key: &str, value: &str) -> Result<()> {
    let response = until_accepted(|| cluster.put(server, &format!("/v1/kv/0/{key}"), value))?;
    ensure!(response.status == 204, "{key}: {} {}", response.status, response.text());
    Ok(())
}

/// Reads a value over HTTP, and compares it.
fn ensure_value(cluster: &Cluster, server: u16, key: &str, expected: &str) -> Result<()> {
    let response = until_accepted(|| cluster.get(server, &format!("/v1/kv/0/{key}")))?;
    if response.status != 200 || response.text() != expected {
        bail!("server {server} returns {} {} for {key}", response.status, response.text());
    }
    Ok(())
}

/// Waits until a server returns any value for a key.
fn await_served(cluster: &Cluster, server: u16, key: &str) -> Result<()> {
    cluster.await_ready(server)?;
    let path = format!("/v1/kv/0/{key}");
    wait_until("the key is served", || Ok(cluster.get(server, &path)?.status == 200))
}

/// Starts a server that must refuse to run, and checks that its log has the reason.
fn ensure_start_fails(cluster: &Cluster, server: u16, reason: &str) -> Result<()> {
    let logged = cluster.log(server).len();
    cluster.launch(server)?;
    let (status, log) = (cluster.await_exit(server)?, cluster.log(server));
    ensure!(status.code() == Some(1) && log[logged..].contains(reason), "{status}: {log}");
    Ok(())
}
