//! Servers choose their shards, get more of them, and can be removed whatever their numbers.

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{
    Cluster, Server, Workload, Writer, eventually, moim_binary, needs, step, wait_until,
};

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

/// Prepares servers that choose their shards, as if they had these numbers of cores.
fn with_cores(cores: [u16; 4]) -> Result<Cluster> {
    let cluster = Cluster::with_shards(3, 8)?;
    for (server, cores) in (1..).zip(cores) {
        cluster.configure(server, |it| {
            it.long_timeouts();
            it.set("node.shards", "auto");
            it.set("node.assumed_cores", cores);
            it.set("node.memory_bytes", 8_u64 << 30);
        });
    }
    Ok(cluster)
}

fn shards_of(cluster: &Cluster, server: u16) -> Result<usize> {
    Ok(cluster.status(server)?["shards"].as_array().map_or(1, Vec::len).max(1))
}

/// Kills a server, and removes it through another one. `left` is the number of the remaining nodes.
fn kill_and_remove(cluster: &Cluster, dead: u16, others: &[u16], left: u64) -> Result<()> {
    let node = cluster.node_id(dead)?;
    cluster.kill(&[dead])?;
    let line = format!("moim node remove {node} --force");
    eventually("the server is removed", || cluster.shell(others[0], &line)?.successful())?;
    cluster.await_stable_ring(others, left)
}

#[test]
#[ignore = "long"]
fn unequal_machines_agree_on_their_shards_and_keep_them() -> Result<()> {
    let cluster = with_cores([16, 8, 12, 64])?;
    cluster.start_founders()?;
    let written = Writer::fill(&cluster, &[1, 2], Workload { keys: 200, ..Workload::default() })?;
    cluster.join(&[4])?;
    let members = cluster.members(1)?;
    ensure!(members.len() == 16 && members.iter().all(|it| it["weight"] == 25), "{members:?}");

    step!("one server restarts on a smaller machine, and one without the setting");
    cluster.configure(1, |it| it.set("node.assumed_cores", 2));
    cluster.configure(2, |it| drop(it.settings.remove("node.shards")));
    for server in [1, 2] {
        cluster.stop(server)?;
        cluster.restart(&[server])?;
        ensure!(shards_of(&cluster, server)? == 4);
    }
    kill_and_remove(&cluster, 4, &[1, 2, 3], 12)?;
    kill_and_remove(&cluster, 1, &[2, 3], 8)?;
    written.verify(&cluster, &[2, 3])
}

#[test]
fn one_small_founder_leaves_each_with_one_shard() -> Result<()> {
    let cluster = with_cores([16, 6, 12, 64])?;
    cluster.restart(&[1, 2, 3])?;
    cluster.join(&[4])?;
    ensure!(cluster.members(1)?.len() == 4);
    Ok(())
}

#[test]
#[ignore = "long"]
fn founders_with_different_numbers_get_a_remedy_that_works() -> Result<()> {
    let cluster = Cluster::with_shards(3, 4)?;
    for server in [1, 2] {
        cluster.configure(server, |it| it.set("node.shards", 2));
    }
    (1..=3).try_for_each(|server| cluster.launch(server))?;
    let numbers = format!("{} has 4", cluster.addresses(3).peer);
    wait_until("the logs name the numbers", || {
        Ok((1..=3).all(|it| cluster.log(it).contains(&numbers)))
    })?;
    let log = cluster.log(1);
    let ranges = log
        .lines()
        .rev()
        .find_map(|it| it.split_once("--found "))
        .context("the log has no remedy")?
        .1;
    cluster.kill(&[1, 2, 3])?;
    cluster.configure_all(|it| {
        it.found.clear();
        it.flags = vec!["--found".to_owned(), ranges.to_owned()];
    });
    cluster.restart(&[1, 2, 3])?;
    kill_and_remove(&cluster, 3, &[1, 2], 4)
}

#[test]
#[ignore = "long"]
fn an_upgraded_cluster_removes_a_dead_server_that_has_most_shards() -> Result<()> {
    let (cluster, older) = (Cluster::with_shards(3, 4)?, needs::release(6)?);
    cluster.configure_all(|it| {
        it.long_timeouts();
        it.program.clone_from(&older);
        it.set("node.shards", if it.number == 4 { 4 } else { 1 });
    });
    cluster.start_founders()?;
    cluster.join(&[4])?;
    let written = Writer::fill(&cluster, &[1, 4], Workload { keys: 200, ..Workload::default() })?;
    let program = moim_binary()?;
    (1..=4).try_for_each(|server| cluster.stop(server))?;
    cluster.configure_all(|it| it.program.clone_from(&program));
    cluster.restart(&[1, 2, 3, 4])?;
    eventually("the level is raised", || cluster.shell(1, "moim upgrade finish")?.successful())?;
    kill_and_remove(&cluster, 4, &[1, 2, 3], 3)?;
    written.verify(&cluster, &[1, 2, 3])
}
