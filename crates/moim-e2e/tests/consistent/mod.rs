//! Consistent namespaces on real servers.
//!
//! `commands` and `coordination` are short. `histories`, `locks_and_watches` and `failover` inject faults, and
//! `operations`, `copies` and `data_loss` cover the work of an operator. `backlog` has a list that is larger than memory.

mod backlog;
mod commands;
mod coordination;
mod copies;
mod data_loss;
mod examples;
mod failover;
mod faults;
mod histories;
mod locks_and_watches;
mod operations;
mod sample;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Connection, Server, eventually};

const ALL: [u16; 3] = [1, 2, 3];

/// The consistent namespace. It has a number, because most client libraries select no other.
const NAMESPACE: &str = "9";

fn with_namespace(server: &mut Server) {
    server.flag("--namespace", format!("{NAMESPACE}:mode=consistent"));
}

/// Starts three servers with the consistent namespace and long timeouts.
fn start() -> Result<Cluster> {
    Cluster::start_with(3, |server| {
        with_namespace(server);
        server.long_timeouts();
    })
}

/// Opens a connection that uses the consistent namespace. Fails if the namespace has another mode.
fn connect(cluster: &Cluster, server: u16) -> Result<Connection> {
    let policy = cluster.json(server, &format!("/v1/namespaces/{NAMESPACE}"))?;
    ensure!(policy["mode"] == "consistent", "the namespace is not consistent: {policy}");
    let mut connection = cluster.redis(server)?;
    connection.expect(&["SELECT", NAMESPACE])?;
    Ok(connection)
}

/// Sends the words of `line`, and compares the reply with its form in `redis-cli`.
fn check(connection: &mut Connection, line: &str, expected: &str) -> Result<()> {
    let reply = connection.expect(&line.split(' ').collect::<Vec<_>>())?.to_string();
    ensure!(reply == expected, "{line} returned {reply}, expected {expected}");
    Ok(())
}

/// Waits until a read through a server returns the expected reply.
fn await_reply(cluster: &Cluster, server: u16, line: &str, expected: &str) -> Result<()> {
    eventually(&format!("server {server} answers {line}"), || {
        check(&mut connect(cluster, server)?, line, expected)
    })
}
