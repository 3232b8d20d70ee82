//! Reads that a server answers alone. `consistent/histories` checks them during faults, and `caching` with client-side caches.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Server, eventually};

const LEASED: &str = "moim_leased_reads_total";

/// Sends commands that are separated by semicolons as one pipeline, and compares their replies.
fn check(connection: &mut Connection, lines: &str, expected: &str) -> Result<()> {
    let encode = |line: &str| command(&line.split_whitespace().collect::<Vec<_>>());
    connection.send(&lines.split(';').flat_map(encode).collect::<Vec<_>>())?;
    let replies = lines.split(';').map(|_| Ok(connection.receive()?.to_string()));
    let replies = replies.collect::<Result<Vec<_>>>()?.join("; ");
    ensure!(replies == expected, "{lines} returned {replies}, expected {expected}");
    Ok(())
}

/// Repeats a read until it raises a counter of server 1. Every reply must be right.
fn await_counted(
    cluster: &Cluster,
    counter: &str,
    mut read: impl FnMut() -> Result<()>,
) -> Result<()> {
    let before = cluster.metric(1, counter)?;
    moim_e2e::wait_until(&format!("{counter} grows"), || {
        (0..5).try_for_each(|_| read())?;
        Ok(cluster.metric(1, counter)? > before)
    })
}

fn switch(cluster: &Cluster, is_on: bool) -> Result<()> {
    cluster
        .moim(&["namespace", "set", "0", &format!("read_leases={is_on}")])?
        .successful()
        .map(drop)
}

#[test]
#[ignore = "long"]
fn local_reads_keep_the_order_and_the_rules_of_their_connection() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let client = &mut cluster.redis(1)?;
    check(&mut cluster.redis_at(1, "ALL")?, "SET a 1; HSET h f v", "OK; (integer) 1")?;
    check(client, "GET a; GET a", r#""1"; "1""#)?;
    ensure!(cluster.metric(1, "moim_local_reads_total")? < 1.0);
    let mut at_one = cluster.redis_at(1, "ONE")?;
    await_counted(&cluster, "moim_local_reads_total", || check(&mut at_one, "GET a", r#""1""#))?;

    switch(&cluster, true)?;
    ensure!(cluster.json(1, "/v1/namespaces/0")?["read_leases"] == true);
    for (line, reply) in [
        ("GET a", r#""1""#),
        ("GET missing", "(nil)"),
        ("HGET h f", r#""v""#),
        ("TTL a", "(integer) -1"),
        ("MGET a h missing", r#"["1", (nil), (nil)]"#),
        ("MGET a {a}b", r#"["1", (nil)]"#),
    ] {
        await_counted(&cluster, LEASED, || check(client, line, reply))?;
    }
    await_counted(&cluster, LEASED, || {
        ensure!(cluster.get(1, "/v1/kv/0/a")?.text() == "1");
        Ok(())
    })?;
    check(client, "GET a; SET a 2; GET a; MGET a h", r#""1"; OK; "2"; ["2", (nil)]"#)?;
    for (server, value) in [(2, "3"), (3, "4")] {
        cluster.call(server, &["SET", "a", value])?;
        await_counted(&cluster, LEASED, || check(client, "GET a", &format!("\"{value}\"")))?;
    }

    check(client, "CONFIG RESETSTAT", "OK")?;
    check(client, "GET a; MGET a missing", r#""4"; ["4", (nil)]"#)?;
    let info = client.expect(&["INFO", "stats"])?.text().unwrap_or_default();
    ensure!(info.contains("keyspace_hits:2\r") && info.contains("keyspace_misses:1\r"), "{info}");

    check(client, "ACL SETUSER reader on >secret ~h +@read", "OK")?;
    await_counted(&cluster, LEASED, || check(client, "GET a", r#""4""#))?;
    check(client, "AUTH reader secret", "OK")?;
    for name in ["GET", "MGET"] {
        ensure!(client.call(&[name, "a"])?.error_code() == Some("NOPERM"));
    }

    switch(&cluster, false)?;
    let before = cluster.metric(1, LEASED)?;
    (0..20).try_for_each(|_| check(client, "HGET h f", r#""v""#))?;
    ensure!(cluster.metric(1, LEASED)? <= before);
    for other in [r#""mode": "consistent""#, r#""conflict": "siblings""#] {
        let response = cluster.put(
            1,
            "/v1/namespaces/new",
            &format!(r#"{{{other}, "read_leases": true}}"#),
        )?;
        ensure!(
            response.status == 400 && response.text().contains("read_leases"),
            "{}",
            response.text()
        );
    }
    Ok(())
}

#[test]
fn leased_reads_are_monitored_and_see_every_kind_of_change() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    switch(&cluster, true)?;
    let (client, mut writer) = (&mut cluster.redis(1)?, cluster.redis_at(2, "ALL")?);
    for (change, reply) in [
        (&["MSET", "a", "2", "b", "2"][..], r#""2""#),
        (&["INCR", "a"], r#""2""#),
        (&["RENAME", "a", "b"], "(nil)"),
        (&["PEXPIREAT", "a", "1"], "(nil)"),
        (&["FLUSHDB"], "(nil)"),
    ] {
        writer.expect(&["SET", "a", "1"])?;
        await_counted(&cluster, LEASED, || check(client, "GET a", r#""1""#))?;
        cluster.call(3, change)?;
        check(client, "GET a; MGET a", &format!("{reply}; [{reply}]"))?;
    }

    let mut monitor = cluster.redis(1)?;
    monitor.expect(&["MONITOR"])?;
    let mut reads = 0;
    await_counted(&cluster, LEASED, || {
        reads += 1;
        check(client, "GET c", "(nil)")
    })?;
    for _ in 0..reads {
        let line = monitor.receive()?.to_string();
        ensure!(line.contains("GET"), "{line}");
    }
    Ok(())
}

#[test]
fn mget_needs_no_step_and_sees_every_kind_of_change() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let client = &mut cluster.redis(1)?;
    for (change, reply) in [
        (&["MSET", "a", "1", "b", "2"][..], r#"["1", "2"]"#),
        (&["INCR", "a"], r#"["2", "2"]"#),
        (&["DEL", "b"], r#"["2", (nil)]"#),
        (&["HSET", "b", "f", "v"], r#"["2", (nil)]"#),
        (&["SET", "b", ""], r#"["2", ""]"#),
    ] {
        cluster.call(2, change)?;
        await_counted(&cluster, "moim_batched_reads_total", || check(client, "MGET a b", reply))?;
    }
    Ok(())
}

/// The servers wait half a minute before they give up on a silent peer, so a `SET` that needed the peer would take that long.
#[test]
#[ignore = "long"]
fn without_leases_no_plain_set_waits_for_a_paused_or_killed_owner() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let keys: Vec<String> = (0..20).map(|number| format!("key{number}")).collect();
    for is_killed in [false, true] {
        let mut reader = cluster.redis(1)?;
        await_counted(&cluster, "moim_batched_reads_total", || {
            keys.iter().try_for_each(|key| reader.expect(&["GET", key]).map(drop))
        })?;
        if is_killed { cluster.kill(&[1]) } else { cluster.pause(1) }?;
        for server in [2, 3] {
            let mut writer = cluster.redis(server)?;
            for key in &keys {
                let start = Instant::now();
                writer.expect(&["SET", key, "value"])?;
                ensure!(start.elapsed() < Duration::from_secs(25), "SET {key} has waited");
            }
            ensure!(cluster.metric(server, "moim_lease_recalls_total")? < 1.0);
        }
        if !is_killed {
            cluster.resume(1)?;
            cluster.await_all_up(&[1, 2, 3])?;
        }
    }
    Ok(())
}

/// A lease lasts at least 150 ms after its holder fails. A busy machine can delay any request, so one quick `SET` is enough.
#[test]
#[ignore = "long, timed"]
fn a_failed_owner_delays_plain_writes_only_in_a_namespace_with_leases() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    for (is_on, is_killed) in [(false, false), (false, true), (true, false), (true, true)] {
        switch(&cluster, is_on)?;
        let timeouts = || {
            [2, 3]
                .map(|it| cluster.metric(it, "moim_lease_timeouts_total"))
                .into_iter()
                .sum::<Result<f64>>()
        };
        eventually("a write without leases is quick, and only one with leases waits", || {
            let (mut reader, mut writer, before) =
                (cluster.redis(1)?, cluster.redis(2)?, timeouts()?);
            for database in ["1", "0"].repeat(20) {
                reader.expect(&["SELECT", database])?;
                reader.expect(&["GET", "key"])?;
            }
            if is_killed { cluster.kill(&[1]) } else { cluster.pause(1) }?;
            let (mut other, start) = (cluster.redis(2)?, Instant::now());
            writer.send(&command(&["SET", "key", "value"]))?;
            let written = check(&mut other, "SELECT 1; SET key value", "OK; OK");
            let other_took = start.elapsed();
            let (reply, took) = (writer.receive(), start.elapsed());
            if is_killed { cluster.restart(&[1]) } else { cluster.resume(1) }?;
            cluster.await_all_up(&[1, 2, 3])?;
            moim_e2e::step!(
                "leases {is_on}, killed {is_killed}: {took:?}, and {other_took:?} in database 1"
            );
            ensure!(reply?.is_ok() && (timeouts()? > before) == is_on);
            ensure!(if is_on { other_took } else { took } < Duration::from_millis(100));
            written
        })?;
    }
    Ok(())
}
