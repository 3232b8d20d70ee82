//! A cluster that grows and shrinks. No acknowledged write may be lost, no command may fail at a
//! server that stays, and a server that has left must exit by itself.

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Workload, Writer, Written, wait_until};

use super::{ensure_start_fails, single_writes};

/// The servers that clients use throughout.
const STAYING: [u16; 2] = [1, 2];
const LEAVING: u16 = 3;
const JOINING: u16 = 4;

/// Starts three servers, and writes 3,000 keys.
fn start() -> Result<(Cluster, Written)> {
    let cluster = Cluster::start_with(3, |server| {
        // With more partitions, comparing them would dominate the test's time.
        server.set("cluster.partitions", 256);
        server.set("node.memtable_bytes", 4 << 20);
    })?;
    let keys = Workload { prefix: "before", keys: 3_000, value_bytes: 0, ..Workload::default() };
    let written = Writer::fill(&cluster, &[1], keys)?;
    Ok((cluster, written))
}

/// Runs a command that must fail, and checks that its error has all of these texts.
fn ensure_refused(cluster: &Cluster, words: &[&str], texts: &[&str]) -> Result<()> {
    let error = cluster.moim(words)?.exited_with(1)?.stderr;
    ensure!(texts.iter().all(|text| error.contains(text)), "{error}");
    Ok(())
}

fn peer(cluster: &Cluster, server: u16) -> String {
    cluster.addresses(server).peer.to_string()
}

/// Whether the slot table of server 1 gives slots to a server.
fn has_slots(cluster: &Cluster, server: u16) -> Result<bool> {
    let table = cluster.call(1, &["CLUSTER", "NODES"])?.text().context("no table")?;
    let address = cluster.addresses(server).cluster.to_string();
    Ok(table.lines().any(|line| line.contains(&address) && line.split(' ').count() > 8))
}

#[test]
fn a_cluster_grows_and_shrinks_while_clients_write() -> Result<()> {
    let (cluster, before) = start()?;
    let workload = Workload { clients: 2, value_bytes: 0, ..single_writes() };
    let writer = Writer::start(&cluster, &STAYING, workload);

    let advice = cluster.moim(&["node", "add", "--dry-run"])?.stdout;
    ensure!(advice.contains("moim server") && advice.contains("--join "), "{advice}");
    ensure!(advice.contains(&peer(&cluster, 1)), "{advice}");
    cluster.join(&[JOINING])?;
    let nodes = cluster.moim(&["nodes", "--json"])?.json()?;
    let mut members = nodes["nodes"].as_array().into_iter().flatten();
    let joined = members.find(|it| it["addresses"]["peer"] == peer(&cluster, JOINING));
    ensure!(joined.and_then(|it| it["share"].as_f64()) > Some(0.2), "{nodes}");
    wait_until("cluster clients are sent to the new server", || has_slots(&cluster, JOINING))?;

    let leaving = peer(&cluster, LEAVING);
    ensure_refused(&cluster, &["node", "remove", &leaving], &["is not down", "moim node leave"])?;
    let change = cluster.moim(&["node", "leave", &leaving, "--json"])?.successful()?.json()?;
    ensure!(change["stage"] == "rests" && change["members_after"] == 3, "{change}");
    ensure!(cluster.await_exit(LEAVING)?.success());
    ensure!(cluster.log(LEAVING).contains("its data directory can be deleted"));

    let during = writer.stop()?;
    let failed = super::failures(&during).next();
    ensure!(failed.is_none(), "a command has failed: {failed:?}");
    for written in [before, during] {
        written.verify(&cluster, &[1, 2, JOINING])?;
    }
    // The data directory records that the node has left.
    ensure_start_fails(&cluster, LEAVING, "start with an empty one (--data)")
}

#[test]
fn a_dead_member_is_removed() -> Result<()> {
    let (cluster, written) = start()?;
    cluster.kill(&[LEAVING])?;
    let dead = peer(&cluster, LEAVING);
    wait_until("the members agree that the server is down", || {
        Ok(cluster.moim(&["node", "remove", &dead, "--dry-run"])?.status.success())
    })?;
    ensure_refused(&cluster, &["node", "leave", &dead], &["is down", "moim node remove"])?;
    let change = cluster.moim(&["node", "remove", &dead, "--json"])?.successful()?.json()?;
    ensure!(change["members_after"] == 2, "{change}");
    written.verify(&cluster, &[2])?;

    // The server was down, and learns of its removal now.
    cluster.launch(LEAVING)?;
    ensure!(cluster.await_exit(LEAVING)?.success());
    ensure_refused(&cluster, &["node", "weight", "nobody", "7"], &["`moim nodes` lists them"])
}
