//! Clusters of more than eight nodes, which limit their background work.

use std::env;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Reply, Workload, Writer, redis, step, wait_until};

fn start(servers: u16, shards: u16) -> Result<Cluster> {
    let cluster = Cluster::with_shards(servers, shards)?;
    cluster.configure_all(|server| {
        // All nodes share a few cores.
        server.set("node.request_timeout_ms", 10_000);
        server.set("node.stand_in_after_ms", 5_000);
        server.set("node.ping_interval_ms", 500);
        server.set("node.silence_ms", 3_000);
        server.set("node.memory_bytes", (64 << 20) * u64::from(shards));
        server.set("node.weight", shards);
        server.set("cluster.partitions", (8 * servers * shards).next_power_of_two().max(256));
    });
    // A few cores cannot finish thousands of TLS handshakes within their timeout, so the servers start in turn.
    for server in 1..servers {
        cluster.launch(server)?;
        let met = format!("{} of {} founding", server * shards, servers * shards);
        wait_until(&format!("server {server} has met the earlier ones"), || {
            Ok(cluster.get(server, "/readyz").is_ok_and(|it| it.text().contains(&met)))
        })?;
    }
    cluster.restart(&[servers])?;
    cluster.await_all_up(&cluster.founders())?;
    Ok(cluster)
}

fn lose_no_write(servers: u16, shards: u16) -> Result<()> {
    ensure!(servers >= 5, "the scenario needs at least five servers");
    let (cluster, nodes) = (start(servers, shards)?, servers * shards);
    let others = u64::from(nodes - shards);
    step!("{nodes} nodes have founded the cluster");
    let filling = Workload { prefix: "filled", keys: 50 * u32::from(nodes), ..Workload::default() };
    let filled = Writer::fill(&cluster, &[1, 2], filling)?;
    // No key is written twice, so a later write cannot hide a lost one.
    let pause = Duration::from_millis(500);
    let workload = Workload { keys: 1_000_000, clients: 2, pause, ..Workload::default() };
    let writer = Writer::start(&cluster, &[1, 2], workload);

    cluster.pause(3)?;
    cluster.await_connected(&[1], others)?;
    writer.await_writes(100)?;
    cluster.resume(3)?;
    cluster.await_all_up(&cluster.founders())?;

    cluster.kill(&[4])?;
    writer.await_writes(200)?;
    cluster.restart(&[4])?;
    cluster.await_all_up(&cluster.founders())?;

    cluster.join(&[servers + 1])?;
    cluster.leave(5)?;
    cluster.await_stable_ring(&cluster.running(), nodes.into())?;
    writer.stop()?.verify(&cluster, &[servers + 1])?;
    filled.verify(&cluster, &[4])?;
    let of = |server| cluster.metric(server, "moim_process_cpu_seconds_total");
    let seconds = cluster.running().into_iter().map(of).sum::<Result<f64>>()?;
    step!("the running servers have used {seconds:.0} s of CPU time");
    Ok(())
}

#[test]
#[ignore = "long"]
fn ten_nodes_lose_no_write_through_a_pause_a_kill_a_join_and_a_leave() -> Result<()> {
    lose_no_write(5, 2)
}

/// The variable `MOIM_E2E_LAYOUT` chooses another size, such as `6x4`.
#[test]
#[ignore = "release, alone"]
fn ninety_six_nodes_lose_no_write_through_a_pause_a_kill_a_join_and_a_leave() -> Result<()> {
    let layout = env::var("MOIM_E2E_LAYOUT").unwrap_or_else(|_| "12x8".to_owned());
    let (servers, shards) = layout.split_once('x').context("the layout is not SERVERSxSHARDS")?;
    lose_no_write(servers.parse()?, shards.parse()?)
}

#[test]
#[ignore = "long"]
fn a_new_subscriber_on_a_node_that_was_left_out_gets_the_next_message() -> Result<()> {
    let cluster = start(3, 3)?;
    let mut publisher = cluster.redis(1)?;
    let mut subscribers = Vec::new();
    // Connections go to a server's nodes in turn, so each of these is the first subscriber of its node.
    for (count, server) in (0..).zip([2, 3, 2, 3, 2, 3]) {
        for _ in 0..20 {
            ensure!(publisher.expect(&["PUBLISH", "news", "early"])? == Reply::Integer(count));
        }
        let mut subscriber = cluster.redis(server)?;
        if server == 2 {
            subscriber.expect(&["SUBSCRIBE", "news"])?;
        } else {
            subscriber.expect(&["MULTI"])?;
            subscriber.expect(&["SUBSCRIBE", "news"])?;
            subscriber.send(&redis::command(&["EXEC"]))?;
            ensure!(subscriber.receive()?.to_string().contains("subscribe"));
        }
        ensure!(publisher.expect(&["PUBLISH", "news", "next"])? == Reply::Integer(count + 1));
        let message = subscriber.receive()?;
        ensure!(message.to_string() == r#"["message", "news", "next"]"#, "{message}");
        subscribers.push(subscriber);
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_user_who_loses_a_channel_while_subscribing_gets_none_of_its_messages() -> Result<()> {
    let cluster = start(3, 3)?;
    cluster.call(2, &["ACL", "SETUSER", "reader", "on", ">a long password", "+@all", "&news"])?;
    let mut subscriber = cluster.redis(2)?;
    subscriber.expect(&["AUTH", "reader", "a long password"])?;
    // The subscriber's node mutes the publisher, and then waits for it to confirm the end of the mute.
    cluster.call(1, &["PUBLISH", "news", "early"])?;
    cluster.pause(1)?;
    subscriber.send(&redis::command(&["SUBSCRIBE", "news"]))?;
    let changed = cluster.redis(2)?.call(&["ACL", "SETUSER", "reader", "resetchannels"])?;
    ensure!(changed.error().is_none_or(|it| it.contains("has taken effect")), "{changed}");
    cluster.resume(1)?;
    // On a slow machine the subscription comes first, and the server closes the connection.
    step!("the reply is {:?}", subscriber.receive());
    ensure!(cluster.call(2, &["PUBLISH", "news", "secret"])? == Reply::Integer(0));
    Ok(())
}
