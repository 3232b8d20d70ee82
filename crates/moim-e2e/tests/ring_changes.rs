//! Queues are busy while the ring changes on slow disks. Nothing fails, so no request may fail. No key expires early.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use moim_e2e::{Cluster, Reply, Server};

const SLOW: &str = "commit=20ms";

/// Pushes and pops jobs until `is_over` is set, and checks that each job comes back.
fn use_queue(cluster: &Cluster, namespace: &str, key: &str, is_over: &AtomicBool) -> Result<()> {
    let mut client = cluster.redis(1)?;
    client.expect(&["SELECT", namespace])?;
    // These elements make the list large, so that a new owner has to fetch it.
    client.expect(&[&["RPUSH", key][..], &["an element of a long list"; 400]].concat())?;
    let mut number = 0;
    while !is_over.load(Ordering::Relaxed) {
        number += 1;
        let job = format!("job {number}");
        let mut round = || -> Result<Reply> {
            client.expect(&["LPUSH", key, &job])?;
            client.expect(&["GET", &format!("{key}-missing")])?;
            client.expect(&["LPOP", key])
        };
        let popped = round().with_context(|| format!("{job} of {key} in '{namespace}'"))?;
        ensure!(popped.text() == Some(job), "LPOP {key} returned {popped}");
    }
    Ok(())
}

/// Runs `change` while clients of server 1 use an available and a consistent namespace.
fn change_under_load(cluster: &Cluster, change: impl FnOnce() -> Result<()>) -> Result<()> {
    let create = ["namespace", "create", "log", "mode=consistent", "slots=one", "--force"];
    cluster.moim(&create)?.successful()?;
    cluster.slow_disks(SLOW)?;
    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        let queues = [("0", "a"), ("0", "b"), ("0", "c"), ("0", "d"), ("log", "e")];
        let clients =
            queues.map(|(name, key)| scope.spawn(move || use_queue(cluster, name, key, is_over)));
        let changed = change();
        is_over.store(true, Ordering::Relaxed);
        for client in clients {
            client.join().ok().context("a client has panicked")??;
        }
        changed
    })
}

#[test]
#[ignore = "long"]
fn no_request_fails_while_servers_join_and_leave() -> Result<()> {
    for (founders, joiners) in [(1, &[2][..]), (2, &[3]), (3, &[4, 5])] {
        let cluster = Cluster::start_with(founders, Server::long_timeouts)?;
        change_under_load(&cluster, || {
            cluster.join(joiners)?;
            cluster.slow_disks(SLOW)?;
            if founders == 3 { cluster.leave(4) } else { Ok(()) }
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn no_request_fails_while_a_server_adds_shards() -> Result<()> {
    let cluster = Cluster::with_shards(3, 3)?;
    cluster.configure_all(|it| {
        it.long_timeouts();
        it.set("node.shards", 1);
    });
    cluster.start_founders()?;
    change_under_load(&cluster, || {
        cluster.stop(2)?;
        cluster.configure(2, |it| it.set("node.shards", 3));
        cluster.restart(&[2])?;
        cluster.await_stable_ring(&[1, 2, 3], 5)
    })
}

/// Six servers join three, so most keys lose most of their owners. Each key is read only once, because a read repairs it.
#[test]
#[ignore = "long"]
fn keys_that_are_about_to_expire_move_to_their_new_owners() -> Result<()> {
    const KEYS: u32 = 1_000;
    const APART: Duration = Duration::from_millis(20);
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("cluster.partitions", 256);
    })?;
    let (mut client, mut deadlines) = (cluster.redis(1)?, Vec::new());
    for number in 0..KEYS {
        let (key, lifetime) = (format!("key:{number}"), Duration::from_secs(4) + APART * number);
        let write: &[&str] =
            if number % 2 == 0 { &["SET", &key, "v"] } else { &["SADD", &key, "v"] };
        client.expect(write)?;
        deadlines.push((key.clone(), Instant::now() + lifetime));
        client.expect(&["PEXPIRE", &key, &lifetime.as_millis().to_string()])?;
    }
    thread::scope(|scope| {
        let join = scope.spawn(|| cluster.join(&[4, 5, 6, 7, 8, 9]));
        for (key, deadline) in deadlines {
            let left = || deadline.saturating_duration_since(Instant::now());
            thread::sleep(left().saturating_sub(Duration::from_secs(1)));
            let exists = client.expect(&["EXISTS", &key])? == Reply::Integer(1);
            ensure!(exists || left() < Duration::from_millis(250), "{key} has vanished early");
        }
        join.join().expect("the join returns its errors")
    })
}
