//! Two data centres of release 5 are killed during a split. Their queues for each other are lost.
//!
//! Release 5 merges the updates at `LOCAL_QUORUM`. This version must deliver the writes of both
//! sides, and must vote on later updates from its first start.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, eventually, moim_binary, needs, step};

use super::{BASE_LEVEL, LATEST_FORMAT, ensure_disk_format, ensure_level, set_program};
use crate::regions::{RECEIVERS, SENDERS};

/// The number of strings, of increments and of set members that each side writes.
const WRITES: i64 = 20;

/// One server of each data centre.
const WRITERS: [u16; 2] = [SENDERS[0], RECEIVERS[0]];

fn key(writer: u16, number: i64) -> String {
    format!("key-{writer}-{number}")
}

/// Kills both data centres after each has taken writes in a split. The servers are set to run this version.
fn killed_in_a_split() -> Result<Cluster> {
    let old = needs::release(5)?;
    let cluster = Cluster::start_with(6, |server| {
        server.long_timeouts();
        server.in_two_data_centres(100);
        server.program.clone_from(&old);
    })?;
    let all = cluster.founders();
    eventually("all servers have a key", || {
        cluster.redis_at(1, "ALL")?.expect(&["SET", "deleted", "old"])
    })?;
    RECEIVERS.into_iter().try_for_each(|server| cluster.cut_from_other_data_centres(server))?;
    cluster.await_connected(&all, 3)?;
    for writer in WRITERS {
        let mut client = cluster.redis(writer)?;
        for number in 0..WRITES {
            let key = key(writer, number);
            client.expect(&["SET", &key, &key])?;
            client.expect(&["INCR", "counter"])?;
            client.expect(&["SADD", "members", &key])?;
        }
        let members = client.expect(&["SCARD", "members"])?;
        ensure!(members == Reply::Integer(WRITES), "writes have passed the split: {members}");
    }
    cluster.call(WRITERS[0], &["DEL", "deleted"])?;
    cluster.kill(&all)?;
    set_program(&cluster, &all, &moim_binary()?);
    Ok(cluster)
}

/// Checks that a server reads the writes of both sides.
fn ensure_merged(cluster: &Cluster, server: u16, increments: i64) -> Result<()> {
    let mut client = cluster.redis(server)?;
    let counter = client.expect(&["GET", "counter"])?;
    ensure!(counter.text() == Some(increments.to_string()), "the counter is {counter}");
    let members = client.expect(&["SCARD", "members"])?;
    ensure!(members == Reply::Integer(2 * WRITES), "the set has {members} members");
    ensure!(client.expect(&["GET", "deleted"])? == Reply::Nil, "a deleted key has a value");
    for key in WRITERS.into_iter().flat_map(|writer| (0..WRITES).map(move |it| key(writer, it))) {
        let value = client.expect(&["GET", &key])?;
        ensure!(value == Reply::from(key.as_str()), "{key} is {value}");
    }
    Ok(())
}

fn await_merged(cluster: &Cluster, increments: i64) -> Result<()> {
    cluster.running().into_iter().try_for_each(|server| {
        let what = format!("server {server} reads the writes of both sides");
        step!("wait until {what}");
        eventually(&what, || ensure_merged(cluster, server, increments))
    })
}

fn restart_without(missing: &[u16]) -> Result<()> {
    let cluster = killed_in_a_split()?;
    let all = cluster.founders();
    let present: Vec<_> = all.iter().copied().filter(|it| !missing.contains(it)).collect();
    cluster.restart(&present)?;
    cluster.await_connected(&present, present.len().try_into()?)?;
    ensure_level(&cluster, BASE_LEVEL)?;
    let mut increments = 2 * WRITES;
    await_merged(&cluster, increments)?;

    step!("each data centre votes on its updates");
    for writer in WRITERS {
        increments += 1;
        ensure!(cluster.call(writer, &["INCR", "counter"])? == Reply::Integer(increments));
        let routes =
            |route| cluster.metric(writer, &format!("moim_routes_total{{route={route:?}}}"));
        ensure!(routes("group")? > 0.0 && routes("merging")? < 1.0, "an update has merged");
        await_merged(&cluster, increments)?;
    }

    step!("all members serve the same data");
    cluster.restart(missing)?;
    cluster.await_all_up(&all)?;
    await_merged(&cluster, increments)?;
    ensure_disk_format(&cluster, &all, LATEST_FORMAT)
}

#[test]
#[ignore = "long"]
fn the_writes_of_both_sides_merge() -> Result<()> {
    restart_without(&[])
}

#[test]
#[ignore = "long"]
fn the_writes_of_both_sides_merge_while_a_member_is_missing() -> Result<()> {
    restart_without(&[SENDERS[2]])
}
