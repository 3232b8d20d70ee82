//! Pub/sub across servers and shards, while servers are killed or cut off.

use std::path::Path;

use anyhow::{Result, ensure};
use moim_e2e::process::run;
use moim_e2e::{Cluster, Connection, Reply, Server, TIMEOUT, needs, step, wait_until};

fn subscribe(cluster: &Cluster, server: u16) -> Result<Connection> {
    let mut connection = cluster.redis(server)?;
    connection.expect(&["SUBSCRIBE", "news"])?;
    Ok(connection)
}

fn publish(cluster: &Cluster, server: u16, payload: &str, deliveries: i64) -> Result<()> {
    let reply = cluster.call(server, &["PUBLISH", "news", payload])?;
    ensure!(reply == Reply::Integer(deliveries), "{payload} had {reply} deliveries");
    Ok(())
}

fn expect(subscriber: &mut Connection, payload: &str) -> Result<()> {
    let message = subscriber.receive()?;
    let is_right =
        matches!(&message, Reply::Array(items) if items[2].text().as_deref() == Some(payload));
    ensure!(is_right, "{message} arrived instead of {payload}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn only_subscribers_that_have_missed_a_message_are_disconnected() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let (mut first, mut third) = (subscribe(&cluster, 1)?, subscribe(&cluster, 3)?);
    publish(&cluster, 2, "before", 2)?;
    expect(&mut first, "before")?;
    expect(&mut third, "before")?;

    step!("server 2 is killed, and comes back");
    cluster.kill(&[2])?;
    publish(&cluster, 1, "without 2", 2)?;
    cluster.restart(&[2])?;
    cluster.await_all_up(&[1, 2, 3])?;
    publish(&cluster, 2, "with 2", 2)?;
    for subscriber in [&mut first, &mut third] {
        expect(subscriber, "without 2")?;
        expect(subscriber, "with 2")?;
    }

    step!("server 3 is cut off, and misses a message");
    cluster.cut(3)?;
    cluster.await_connected(&[1, 2], 2)?;
    publish(&cluster, 1, "missed", 1)?;
    cluster.heal()?;
    wait_until("server 3 notices", || Ok(cluster.metric(3, "moim_pubsub_missed_total")? > 0.0))?;
    ensure!(third.receive().is_err(), "the subscriber on server 3 is still connected");
    cluster.await_all_up(&[1, 2, 3])?;
    third = subscribe(&cluster, 3)?;
    publish(&cluster, 1, "after", 2)?;
    expect(&mut first, "missed")?;
    expect(&mut first, "after")?;
    expect(&mut third, "after")
}

#[test]
#[ignore = "long"]
fn messages_pass_round_a_failed_link() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.await_all_up(&[1, 2, 3])?;
    let mut subscriber = subscribe(&cluster, 2)?;
    ensure!(cluster.post(1, &format!("/v1/dev/cut?peer={}", cluster.node_id(2)?))?.status == 204);
    for payload in ["first", "second"] {
        publish(&cluster, 1, payload, 1)?;
        expect(&mut subscriber, payload)?;
    }
    let channels = cluster.call(1, &["PUBSUB", "CHANNELS"])?;
    ensure!(channels == Reply::Array(vec![Reply::from("news")]), "{channels}");
    cluster.heal()?;
    cluster.await_all_up(&[1, 2, 3])?;
    publish(&cluster, 1, "healed", 1)?;
    expect(&mut subscriber, "healed")
}

#[test]
#[ignore = "long"]
fn a_message_reaches_the_subscribers_of_every_shard() -> Result<()> {
    let cluster = Cluster::start_with(1, |server| {
        server.long_timeouts();
        server.set("node.shards", 3);
    })?;
    // The server deals new connections out to its shards in turn.
    let mut subscribers = (0..6).map(|_| subscribe(&cluster, 1)).collect::<Result<Vec<_>>>()?;
    for payload in ["a", "b", "c"] {
        publish(&cluster, 1, payload, 6)?;
        subscribers.iter_mut().try_for_each(|subscriber| expect(subscriber, payload))?;
    }
    Ok(())
}

/// Runs a client program against three servers, and again after one was killed.
fn run_with_three_and_two(interpreter: &Path, file: &str) -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    for killed in [&[][..], &[2]] {
        cluster.kill(killed)?;
        wait_until("earlier subscribers have gone", || {
            let channels = cluster.call(1, &["PUBSUB", "CHANNELS"])?;
            Ok(channels == Reply::Array(Vec::new()))
        })?;
        let port = |server| cluster.addresses(server).redis.port().to_string();
        let mut command = cluster.command(interpreter);
        command.arg(needs::client_file(file)).args(cluster.running().into_iter().map(port));
        run(&mut command, 5 * TIMEOUT)?.successful()?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn redis_py_publishes_and_subscribes_with_three_servers_and_with_two() -> Result<()> {
    run_with_three_and_two(&needs::python(&["redis"])?, "pubsub.py")
}
