//! The plain ports of a cluster behave like one Redis server, and like its Sentinels.

mod commands;
mod faults;
mod logs;
mod remote_clients;
mod sentinel;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Connection, Reply};

fn run(client: &mut Connection, line: &str) -> Result<Reply> {
    Ok(client.call(&line.split(' ').collect::<Vec<_>>())?)
}

/// Checks that a command's reply, as `redis-cli` shows it, contains a text.
fn check(client: &mut Connection, line: &str, expected: &str) -> Result<()> {
    let reply = run(client, line)?;
    ensure!(reply.to_string().contains(expected), "{line} returned {reply}, without {expected}");
    Ok(())
}

/// Opens a connection with the name `probe`, and returns it with its id.
fn probe(cluster: &Cluster, server: u16) -> Result<(Connection, i64)> {
    let mut client = cluster.redis(server)?;
    check(&mut client, "CLIENT SETNAME probe", "OK")?;
    let Reply::Integer(id) = run(&mut client, "CLIENT ID")? else { anyhow::bail!("no id") };
    Ok((client, id))
}

/// The number of probes that `CLIENT LIST` shows.
fn count_probes(client: &mut Connection) -> Result<usize> {
    let list = client.expect(&["CLIENT", "LIST", "NAME", "probe"])?;
    Ok(list.text().context("the list is not a text")?.lines().count())
}
