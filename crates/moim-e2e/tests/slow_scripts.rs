//! A node that runs a slow script stays up for its peers, unless its process stops.

use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Connection, Reply, Server, eventually, redis, wait_until};

/// Runs until it reaches a limit. It names no key, so it runs on the client's node.
const ENDLESS: [&str; 3] = ["EVAL", "local s = ('a'):rep(1e5) while s <= s do end", "0"];

/// Gives a script 4 s of processor time, which is twice the silence that peers accept.
fn with_slow_scripts(server: &mut Server) {
    server.long_timeouts();
    server.set("node.silence_ms", 2_000);
    server.set("node.script_steps_max", 500_000_000);
}

#[test]
#[ignore = "long, timed"]
fn no_node_looks_silent_during_or_after_a_slow_script() -> Result<()> {
    let cluster = Cluster::with_shards(3, 2)?;
    cluster.configure_all(with_slow_scripts);
    cluster.start_founders()?;
    cluster.await_connected(&[1, 2, 3], 6)?;
    // Connections go to the shards in turn, so each shard of server 1 runs one script.
    let connections = [cluster.redis(1)?, cluster.redis(1)?];
    let began = Instant::now();
    for mut connection in connections {
        let reply = connection.call(&ENDLESS)?;
        ensure!(reply.error().is_some_and(|it| it.contains("node.script_steps_max")), "{reply:?}");
    }
    // A node that fell silent would have come back at least 4 s after the start.
    let least_ms = began.elapsed().as_millis().saturating_sub(1_000);
    for server in [1, 2, 3] {
        for node in cluster.members(server)? {
            let state_for_ms = node["state_for_ms"].as_u64().context("no state_for_ms")?;
            let stayed_up = node["state"] == "up" && u128::from(state_for_ms) >= least_ms;
            ensure!(stayed_up, "server {server} lost a node in the last {least_ms} ms: {node}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "long, timed"]
fn a_node_that_is_stopped_during_a_script_falls_silent() -> Result<()> {
    let cluster = Cluster::start_with(3, with_slow_scripts)?;
    cluster.await_all_up(&[1, 2, 3])?;
    let mut connection = cluster.redis(1)?;
    let mut probe = redis::connect(cluster.addresses(1).redis)?;
    probe.set_read_timeout(Some(Duration::from_millis(500)))?;
    connection.send(&redis::command(&ENDLESS))?;
    wait_until("the script occupies server 1", || {
        probe.write_all(b"PING\r\n")?;
        Ok(probe.read_exact(&mut [0; b"+PONG\r\n".len()]).is_err())
    })?;
    cluster.pause(1)?;
    eventually("server 2 skips server 1", || {
        let nodes = cluster.members(2)?;
        ensure!(nodes.iter().filter(|node| node["state"] == "up").count() == 2, "{nodes:?}");
        Ok(())
    })
}

/// Works for `ARGV[1]` rounds, and then sells an item if one is left.
const SELL: &str = "local s = ('a'):rep(1e5) for _ = 1, tonumber(ARGV[1]) do local _ = s <= s end \
                    if redis.call('get', KEYS[1]) ~= '1' then return 0 end \
                    redis.call('decr', KEYS[1]) return 1";

#[test]
#[ignore = "long, timed"]
fn a_slow_script_and_quick_ones_sell_the_last_item_once() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        with_slow_scripts(server);
        server.set("node.script_steps_max", 4_000_000_000_u32);
    })?;
    cluster.await_all_up(&[1, 2, 3])?;
    let sell = |server, rounds: u128| -> Result<Connection> {
        let mut connection = cluster.redis(server)?;
        connection.send(&redis::command(&["EVAL", SELL, "1", "stock", &rounds.to_string()]))?;
        Ok(connection)
    };
    // Measure this machine, so that the slow sale takes about 6 s.
    let began = Instant::now();
    ensure!(sell(1, 40_000)?.receive()? == Reply::Integer(0));
    let rounds = 40_000 * 6_000 / began.elapsed().as_millis().max(1);
    cluster.call(1, &["SET", "stock", "1"])?;
    let slow = sell(1, rounds)?;
    // The quick sales start when a silent owner would be skipped. The result must hold for any timing.
    std::thread::sleep(Duration::from_millis(2_500));
    let sales = [slow, sell(1, 0)?, sell(2, 0)?, sell(3, 0)?];
    let replies = sales.into_iter().map(|mut it| it.receive()).collect::<Result<Vec<_>, _>>()?;
    let count = |sold| replies.iter().filter(|reply| **reply == Reply::Integer(sold)).count();
    ensure!((count(1), count(0)) == (1, 3), "{replies:?}");
    ensure!(cluster.call(2, &["GET", "stock"])?.text().as_deref() == Some("0"));
    Ok(())
}
