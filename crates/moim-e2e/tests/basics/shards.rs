//! Servers that run several nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Connection, Reply, Server};
use serde_json::Value;

use super::{ensure_start_fails, ensure_value, in_memory, on_disk, put, rotate};

fn start(servers: u16, shards: u16, configure: impl Fn(&mut Server)) -> Result<Cluster> {
    let cluster = Cluster::with_shards(servers, shards)?;
    cluster.configure_all(configure);
    cluster.start_founders()?;
    Ok(cluster)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn ensure_size(cluster: &Cluster, nodes: u64, machines: u64, copies: u64) -> Result<()> {
    let status = cluster.status(1)?;
    let is_right = status["nodes"] == nodes && status["machines"] == machines;
    ensure!(is_right && status["copies"] == copies, "{status}");
    Ok(())
}

#[test]
fn three_servers_with_two_shards_are_six_nodes_on_three_machines() -> Result<()> {
    let cluster = start(3, 2, in_memory)?;
    ensure_size(&cluster, 6, 3, 3)?;
    let ring = cluster.json(1, "/v1/ring")?;
    for key in 0..40 {
        put(&cluster, rotate(key), &format!("k{key}"), "v")?;
        ensure_value(&cluster, rotate(key + 1), &format!("k{key}"), "v")?;
        let owners = cluster.json(1, &format!("/v1/ring/key/0/k{key}"))?;
        let owns =
            |member: &&Value| items(&owners["replicas"]).any(|it| it["node"] == member["node"]);
        let machines = items(&ring["members"]).filter(owns).map(|it| it["machine"].to_string());
        ensure!(machines.collect::<BTreeSet<_>>().len() == 3, "{owners}");
    }
    cluster.kill(&[3])?;
    for key in 0..40 {
        put(&cluster, 1 + key % 2, &format!("k{key}"), "while away")?;
    }
    cluster.await_connected(&[1], 4)?;
    cluster.restart(&[3])?;
    cluster.await_connected(&[1], 6)?;
    (0..40).try_for_each(|key| ensure_value(&cluster, 3, &format!("k{key}"), "while away"))
}

#[test]
fn one_server_with_three_shards_founds_a_cluster_and_lists_all_its_nodes() -> Result<()> {
    let cluster = start(1, 3, in_memory)?;
    (0..30).try_for_each(|key| put(&cluster, 1, &format!("k{key}"), "v"))?;
    ensure_size(&cluster, 3, 1, 1)?;
    let (status, members) = (cluster.status(1)?, cluster.members(1)?);
    ensure!(items(&status["shards"]).map(|it| &it["shard"]).eq(&[0, 1, 2]), "{status}");
    let ports = |kind: &str| {
        members.iter().map(|it| it["addresses"][kind].to_string()).collect::<BTreeSet<_>>().len()
    };
    ensure!([ports("redis"), ports("cluster"), ports("peer")] == [1, 3, 3], "{members:?}");
    for node in items(&status["shards"]).map(|it| it["node"].as_str().unwrap_or_default()) {
        ensure!(members.iter().any(|it| it["node"] == node));
        let seen = cluster.json(1, &format!("/v1/nodes?node={node}"))?;
        let own = items(&seen["nodes"]).filter(|it| it["self"] == true).map(|it| &it["node"]);
        ensure!(own.eq(&[node]), "another node answers for {node}: {seen}");
    }
    ensure!(cluster.get(1, "/v1/nodes?node=1")?.status == 400);
    let metrics = cluster.get(1, "/metrics")?.text();
    ensure!(metrics.matches("\nmoim_writes_total{shard=").count() == 3, "{metrics}");
    ensure!(metrics.matches("# TYPE moim_writes_total ").count() == 1);
    ensure!(metrics.matches("\nmoim_uptime_seconds ").count() == 1);
    Ok(())
}

#[test]
fn servers_get_equal_shares_whatever_their_numbers_of_shards() -> Result<()> {
    let cluster = start(3, 3, |server| {
        in_memory(server);
        server.set("node.shards", server.number);
        // Founders with different numbers of shards are named with their ranges of ports.
        let founders = (0..).zip(std::mem::take(&mut server.found));
        let ranges: Vec<_> =
            founders.map(|(more, it)| format!("{it}-{}", it.port() + more)).collect();
        server.flag("--found", ranges.join(","));
    })?;
    ensure_size(&cluster, 6, 3, 3)?;
    let mut shares = BTreeMap::<String, f64>::new();
    for member in items(&cluster.json(1, "/v1/ring")?["members"]) {
        let share = member["share"].as_f64().unwrap_or_default();
        *shares.entry(member["machine"].to_string()).or_default() += share;
    }
    ensure!(shares.len() == 3, "{shares:?}");
    ensure!(shares.values().all(|share| (share - 1.0 / 3.0).abs() < 0.01), "{shares:?}");
    put(&cluster, 1, "k", "v")?;
    ensure_value(&cluster, 3, "k", "v")
}

#[test]
fn plain_clients_are_spread_over_the_shards_and_cluster_clients_find_every_node() -> Result<()> {
    let cluster = start(1, 2, in_memory)?;
    let ids = (0..4).map(|_| cluster.call(1, &["CLUSTER", "MYID"])).collect::<Result<Vec<_>>>()?;
    ensure!(ids[0] != ids[1] && ids[..2] == ids[2..], "{ids:?}");
    let first = cluster.addresses(1).cluster;
    let second = SocketAddr::new(first.ip(), first.port() + 1);
    let slots = Connection::open(first)?.expect(&["CLUSTER", "SLOTS"])?.to_string();
    ensure!([first, second].iter().all(|it| slots.contains(&it.port().to_string())), "{slots}");
    cluster.call(1, &["SET", "k", "v"])?;
    ensure!(Connection::open(second)?.call(&["GET", "k"])? == Reply::from("v"));
    Ok(())
}

#[test]
fn a_stopping_server_closes_the_connections_of_all_its_shards() -> Result<()> {
    let cluster = start(3, 2, in_memory)?;
    let address = cluster.addresses(2).redis;
    // Each shard gets one connection. Both stay idle after one write.
    let mut clients = [TcpStream::connect(address)?, TcpStream::connect(address)?];
    for client in &mut clients {
        client.write_all(b"SET k v\r\n")?;
        let mut reply = [0; 5];
        client.read_exact(&mut reply)?;
        ensure!(&reply == b"+OK\r\n");
    }
    cluster.stop(2)?;
    ensure!(cluster.get(2, "/healthz").is_err());
    for client in &mut clients {
        ensure!(client.read(&mut [0])? == 0);
    }
    put(&cluster, 1, "k", "w")?;
    cluster.restart(&[2])?;
    ensure_value(&cluster, 2, "k", "w")
}

#[test]
fn a_cut_leaves_the_shards_of_one_server_connected() -> Result<()> {
    let cluster = start(3, 2, in_memory)?;
    cluster.cut(3)?;
    cluster.await_connected(&[3], 2)?;
    cluster.await_connected(&[1], 4)?;
    cluster.heal()?;
    cluster.await_connected(&[3], 6)
}

#[test]
fn a_killed_server_with_two_shards_restarts_with_its_data_and_identities() -> Result<()> {
    let cluster = start(1, 2, on_disk)?;
    (0..50).try_for_each(|key| put(&cluster, 1, &format!("k{key}"), &format!("v{key}")))?;
    let ids = || -> Result<Vec<Value>> {
        Ok(items(&cluster.status(1)?["shards"]).map(|it| it["node"].clone()).collect())
    };
    let before = ids()?;
    cluster.kill(&[1])?;
    cluster.configure(1, |server| server.set("node.shards", 1));
    ensure_start_fails(&cluster, 1, "has 2 shards, not 1")?;
    cluster.configure(1, |server| server.set("node.shards", 2));
    cluster.restart(&[1])?;
    ensure!(before.len() == 2 && ids()? == before);
    (0..50).try_for_each(|key| ensure_value(&cluster, 1, &format!("k{key}"), &format!("v{key}")))
}
