//! Servers that have data get more shards.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Server, Workload, Writer, wait_until};

/// Starts servers with one shard, and with ports for four.
fn start(servers: u16) -> Result<Cluster> {
    let cluster = Cluster::with_shards(servers, 4)?;
    cluster.configure_all(|it| {
        Server::long_timeouts(it);
        it.set("node.shards", 1);
        it.set("node.zone", "first");
    });
    cluster.start_founders()?;
    Ok(cluster)
}

fn restart_with(cluster: &Cluster, server: u16, shards: u16) -> Result<()> {
    cluster.stop(server)?;
    cluster.configure(server, |it| {
        it.set("node.shards", shards);
        // The new shards must take their place from the cluster, and not from these settings.
        it.set("node.zone", "other");
        it.set("node.weight", 100 * shards);
    });
    cluster.restart(&[server])
}

fn ensure_equal_weights(cluster: &Cluster) -> Result<()> {
    let members = cluster.members(1)?;
    ensure!(members.iter().all(|it| it["weight"] == 25 && it["zone"] == "first"), "{members:?}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn three_servers_go_from_one_shard_to_four_under_load() -> Result<()> {
    let cluster = start(3)?;
    let before = Writer::fill(&cluster, &[1, 2], Workload { keys: 2_000, ..Workload::default() })?;
    let load = |prefix| Workload { prefix, keys: 100, read_back: true, ..Workload::default() };
    for (server, prefixes) in [(1, ["a", "b"]), (2, ["c", "d"]), (3, ["e", "f"])] {
        let beside = Writer::start(&cluster, &[server % 3 + 1], load(prefixes[0]));
        beside.await_writes(20)?;
        restart_with(&cluster, server, 4)?;
        let through = Writer::start(&cluster, &[server, server], load(prefixes[1]));
        through.await_writes(20)?;
        cluster.await_stable_ring(&[1, 2, 3], 3 + 3 * u64::from(server))?;
        for written in [beside.finish()?, through.finish()?] {
            written.ensure_no_errors()?;
            written.verify(&cluster, &[1, 2, 3])?;
        }
    }
    ensure_equal_weights(&cluster)?;
    cluster.kill(&[1, 2, 3])?;
    cluster.restart(&[1, 2, 3])?;
    before.verify(&cluster, &[1, 2, 3])
}

#[test]
#[ignore = "long"]
fn a_lone_server_adds_shards_twice_and_is_killed_meanwhile() -> Result<()> {
    let cluster = start(1)?;
    let before = Writer::fill(&cluster, &[1], Workload { keys: 2_000, ..Workload::default() })?;
    for shards in [2, 4] {
        restart_with(&cluster, 1, shards)?;
        wait_until("the shards join", || Ok(cluster.ring_change(1)?["members_after"] == shards))?;
        cluster.kill(&[1])?;
        cluster.restart(&[1])?;
        cluster.await_stable_ring(&[1], shards.into())?;
    }
    ensure_equal_weights(&cluster)?;
    before.verify(&cluster, &[1])
}
