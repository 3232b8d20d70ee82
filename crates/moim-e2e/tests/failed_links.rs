//! A failed link or a failed owner neither brings a replaced value back nor fails a request.
//!
//! The sleeps only aim the requests. If a slow machine makes one miss, a correct cluster still passes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Reply, step, wait_until};

/// Returns new keys that servers 1 to 3 own.
fn keys_of_the_first_three(cluster: &Cluster, prefix: &str, count: usize) -> Result<Vec<String>> {
    let mut keys = Vec::new();
    for key in (0..10_000).map(|number| format!("{prefix}:{number}")) {
        if keys.len() == count {
            break;
        }
        if cluster.owners(&key)? == [1, 2, 3] {
            keys.push(key);
        }
    }
    Ok(keys)
}

/// Server 4 sends a `SET` that only A and C get, and does not hear C. A client reads the value and
/// changes the key. Only then does B get the `SET`.
#[test]
#[ignore = "long, timed"]
fn a_value_that_was_read_does_not_return_after_a_change() -> Result<()> {
    let cluster = Cluster::in_namespaces(4, 4)?;
    cluster.start_founders()?;
    let (network, mut changed) = (cluster.network(), 0);
    for [a, b, c] in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        cluster.await_all_up(&[1, 2, 3, 4])?;
        let keys = keys_of_the_first_three(&cluster, &format!("{a}{b}{c}"), 12)?;
        let mut writers = keys.iter().map(|_| cluster.redis(4)).collect::<Result<Vec<_>>>()?;
        let (mut at_a, mut at_c) = (cluster.redis(a)?, cluster.redis(c)?);
        network.cut_one_way(c, 4)?;
        network.cut_one_way(4, b)?;
        for (key, writer) in keys.iter().zip(&mut writers) {
            writer.send(&command(&["SET", key, "old"]))?;
        }
        thread::sleep(Duration::from_millis(30));
        let mut replaced = Vec::new();
        for (number, key) in keys.iter().enumerate() {
            let reader = if number % 2 == 0 { &mut at_a } else { &mut at_c };
            let change: &[&str] = match number % 6 {
                4 => &["SET", key, "new"],
                5 => &["APPEND", key, "er"],
                _ => &["DEL", key],
            };
            if reader.call(&["GET", key])? == "old".into() && at_a.call(change)?.error().is_none() {
                replaced.push(key);
            }
        }
        network.heal_one_way(4, b)?;
        for writer in &mut writers {
            writer.receive()?;
        }
        network.heal()?;
        cluster.await_equal_replicas(&keys)?;
        changed += replaced.len();
        for key in replaced {
            ensure!(at_a.expect(&["GET", key])? != "old".into(), "{key} has returned");
        }
    }
    ensure!(changed > 0, "no client has read an unfinished write");
    Ok(())
}

/// Runs `faults` while two clients of each of these servers repeat a command on six keys. Fails at the first error.
fn without_errors(
    cluster: &Cluster,
    servers: &[u16],
    (name, arguments): (&str, &[&str]),
    faults: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let is_over = AtomicBool::new(false);
    let repeat = |server| -> Result<()> {
        let mut client = cluster.redis(server)?;
        while !is_over.load(Ordering::Relaxed) {
            let key = format!("key{}", fastrand::u8(..6));
            let reply = client.call(&[&[name, &key], arguments].concat())?;
            ensure!(
                reply.is_ok() || matches!(reply, Reply::Integer(_)),
                "server {server}: {reply}"
            );
        }
        Ok(())
    };
    thread::scope(|scope| {
        let clients: Vec<_> =
            servers.iter().chain(servers).map(|&it| scope.spawn(move || repeat(it))).collect();
        let result = faults();
        is_over.store(true, Ordering::Relaxed);
        clients.into_iter().try_for_each(|it| it.join().expect("a client returns its errors"))?;
        result
    })
}

fn sum_of(cluster: &Cluster, servers: &[u16], metric: &str) -> Result<f64> {
    servers.iter().map(|&it| cluster.metric(it, metric)).sum::<Result<f64>>().context("no metric")
}

#[test]
#[ignore = "long, timed"]
fn racing_sets_succeed_while_a_server_is_down_or_a_link_has_failed() -> Result<()> {
    let cluster = Cluster::in_namespaces(5, 5)?;
    cluster.start_founders()?;
    let servers = [1, 2, 3, 4];
    let restamps = || sum_of(&cluster, &servers, "moim_restamped_total");
    let await_races = || {
        let before = restamps()?;
        thread::sleep(Duration::from_secs(2));
        wait_until("writes have raced", || Ok(restamps()? >= before + 20.0))
    };
    without_errors(&cluster, &servers, ("SET", &["value"]), || {
        for (from, to) in [(1, 5), (5, 2)] {
            cluster.network().cut_one_way(from, to)?;
            await_races()?;
            cluster.network().heal()?;
            cluster.await_all_up(&[1, 2, 3, 4, 5])?;
        }
        cluster.stop(5)?;
        await_races()
    })?;
    cluster.restart(&[5])?;
    cluster.await_all_up(&[1, 2, 3, 4, 5])?;
    cluster.kill(&[5])?;
    without_errors(&cluster, &servers, ("SET", &["value"]), await_races)
}

#[test]
#[ignore = "long, timed"]
fn racing_sets_succeed_while_a_server_stops_and_starts() -> Result<()> {
    let cluster = Cluster::start_with(5, |server| server.set("cluster.partitions", 256))?;
    without_errors(&cluster, &[1, 2, 3, 4], ("SET", &["value"]), || {
        (0..10).try_for_each(|_| {
            cluster.stop(5)?;
            cluster.restart(&[5])?;
            cluster.await_all_up(&[1, 2, 3, 4, 5])
        })
    })
}

#[test]
#[ignore = "long, timed"]
fn a_failed_link_between_servers_with_shards_fails_no_update() -> Result<()> {
    for shards in 2..=4 {
        let cluster = Cluster::with_shards(3, shards)?.into_namespaces(3)?;
        cluster.start_founders()?;
        let takeovers = || sum_of(&cluster, &[1, 2, 3], "moim_fence_takeovers_total");
        for key in 0..6 {
            cluster.redis(1)?.expect(&["INCR", &format!("key{key}")])?;
        }
        let before = takeovers()?;
        without_errors(&cluster, &[1, 2, 3], ("INCR", &[]), || {
            for (one, other) in [(1, 2), (2, 3), (3, 1)].repeat(2) {
                cluster.network().cut(&[one], &[other])?;
                thread::sleep(Duration::from_millis(1_500));
                cluster.network().heal()?;
                cluster.await_all_up(&[1, 2, 3])?;
            }
            Ok(())
        })?;
        let count = takeovers()? - before;
        step!("{shards} shards: {count} takeovers");
        // A busy machine can stall a leader, which then yields its groups and takes them back.
        ensure!(count <= 36.0, "the leaders of {shards} shards have fought: {count} takeovers");
    }
    Ok(())
}
