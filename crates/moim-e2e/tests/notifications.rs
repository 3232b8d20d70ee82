//! Keyspace notifications and the expiry of hash fields, while servers are restarted, killed or cut off.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use moim_e2e::{Cluster, Connection, Reply, Server, step, wait_until};

const ALL: [u16; 3] = [1, 2, 3];

/// So many keys spread over the ring, so that every server is the first owner of some.
const KEYS: usize = 30;

fn now_ms() -> Result<u128> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())
}

fn switch_on(cluster: &Cluster, classes: &str) -> Result<()> {
    cluster.call(1, &["CONFIG", "SET", "notify-keyspace-events", classes]).map(drop)
}

fn subscribe(cluster: &Cluster, server: u16, pattern: &str) -> Result<Connection> {
    let mut connection = cluster.redis(server)?;
    connection.expect(&["PSUBSCRIBE", pattern, "end"])?;
    connection.receive()?;
    Ok(connection)
}

/// Waits for a message, and returns its channel and its payload.
fn next_message(subscriber: &mut Connection) -> Result<(String, String)> {
    match subscriber.receive()? {
        Reply::Array(items) if items.len() == 4 => {
            Ok((items[2].text().unwrap_or_default(), items[3].text().unwrap_or_default()))
        }
        other => bail!("{other} is not a message"),
    }
}

fn expect_events(subscriber: &mut Connection, key: &str, events: &[&str]) -> Result<()> {
    for event in events {
        let message = next_message(subscriber)?;
        let expected = (format!("__keyspace@0__:{key}"), (*event).to_owned());
        ensure!(message == expected, "{message:?} arrived instead of {expected:?}");
    }
    Ok(())
}

fn ensure_reply(cluster: &Cluster, server: u16, command: &str, expected: &[&str]) -> Result<()> {
    let reply = cluster.call(server, &command.split(' ').collect::<Vec<_>>())?;
    let items =
        if let Reply::Array(items) = &reply { &items[..] } else { std::slice::from_ref(&reply) };
    let text = |item: &Reply| match item {
        Reply::Integer(number) => number.to_string(),
        Reply::Status(status) => status.clone(),
        other => other.text().unwrap_or_default(),
    };
    ensure!(items.iter().map(text).eq(expected.iter().copied()), "{command} returned {reply}");
    Ok(())
}

/// Writes keys that share a deadline, and runs `meanwhile` before it. Each key must then be announced once, and not early.
fn check_expiries(cluster: &Cluster, name: &str, meanwhile: impl Fn() -> Result<()>) -> Result<()> {
    // A slow machine may need longer than the keys live. The attempt is then repeated with more time.
    for lifetime_ms in (0..6).map(|attempt| 3_000 << attempt) {
        let (deadline_ms, prefix) = (now_ms()? + lifetime_ms, format!("{name}-{lifetime_ms}-"));
        let mut keys: BTreeSet<String> =
            (0..KEYS).map(|number| format!("{prefix}{number}")).collect();
        let mut writer = cluster.redis_at(1, &cluster.running().len().to_string())?;
        for key in &keys {
            writer.expect(&["SET", key, "value", "PXAT", &deadline_ms.to_string()])?;
        }
        meanwhile()?;
        let mut subscriber = subscribe(cluster, 1, "__keyevent@0__:expired")?;
        if now_ms()? + 1_000 > deadline_ms {
            continue;
        }
        wait_until("the deadline is near", || Ok(now_ms()? + 1_000 > deadline_ms))?;
        let mut take = |key: String| {
            if key.starts_with(&prefix) {
                ensure!(now_ms()? >= deadline_ms, "{key} was announced early");
                ensure!(keys.remove(&key), "{key} was announced twice");
            }
            Ok(keys.is_empty())
        };
        while !take(next_message(&mut subscriber)?.1)? {}
        for server in cluster.running() {
            cluster.call(server, &["PUBLISH", "end", "end"])?;
            while let Some(key) = Some(next_message(&mut subscriber)?.1).filter(|it| it != "end") {
                take(key)?;
            }
        }
        return Ok(());
    }
    bail!("every attempt took longer than its keys lived")
}

#[test]
#[ignore = "long"]
fn writes_of_every_interface_reach_a_subscriber_on_another_server() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    switch_on(&cluster, "KAn")?;
    let mut subscriber = subscribe(&cluster, 3, "__keyspace@0__:*")?;
    for key in (0..KEYS).map(|number| format!("key{number}")) {
        let (path, mut client) = (format!("/v1/kv/0/{key}"), cluster.redis(2)?);
        cluster.put(1, &path, "value")?;
        expect_events(&mut subscriber, &key, &["new", "set"])?;
        cluster.http(2, "DELETE", &path, "")?;
        expect_events(&mut subscriber, &key, &["del"])?;
        // These two change nothing, so the next events are those of the script.
        cluster.http(2, "DELETE", &path, "")?;
        client.expect(&["DEL", &key])?;
        client.expect(&["EVAL", "redis.call('rpush', KEYS[1], 1)", "1", &key])?;
        expect_events(&mut subscriber, &key, &["new", "rpush"])?;
        for command in [&["MULTI"][..], &["LPOP", &key], &["SADD", &key, "a"], &["EXEC"]] {
            client.expect(command)?;
        }
        expect_events(&mut subscriber, &key, &["lpop", "del", "new", "sadd"])?;
        client.expect(&["SET", &key, "value", "EX", "3600"])?;
        expect_events(&mut subscriber, &key, &["set", "expire"])?;
        client.expect(&["DEL", &key])?;
        expect_events(&mut subscriber, &key, &["del"])?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn each_expiry_is_announced_once_also_after_a_restart_and_without_a_server() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    step!("the keys are older than the setting");
    check_expiries(&cluster, "older", || {
        switch_on(&cluster, "").and_then(|()| switch_on(&cluster, "Ex"))
    })?;

    step!("all servers are killed, and come back");
    check_expiries(&cluster, "restart", || {
        cluster.kill(&ALL)?;
        cluster.restart(&ALL)?;
        cluster.await_all_up(&ALL)
    })?;
    ensure_reply(
        &cluster,
        2,
        "CONFIG GET notify-keyspace-events",
        &["notify-keyspace-events", "xE"],
    )?;

    step!("server 2 is killed");
    check_expiries(&cluster, "killed", || {
        if cluster.is_running(2) {
            cluster.kill(&[2])?;
        }
        cluster.await_connected(&[1, 3], 2)
    })
}

#[test]
#[ignore = "long"]
fn deadlines_of_fields_merge_after_a_split_and_survive_a_restart() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut writer = cluster.redis_at(1, "ALL")?;
    writer.expect(&["HSET", "hash", "count", "10", "kept", "1", "replaced", "1", "short", "1"])?;
    cluster.cut(3)?;
    cluster.await_connected(&[1, 2], 2)?;
    cluster.await_connected(&[3], 1)?;
    let mut alone = cluster.redis_at(3, "ONE")?;
    alone.expect(&["HINCRBY", "hash", "count", "5"])?;
    alone.expect(&["HSET", "hash", "replaced", "2"])?;
    ensure_reply(
        &cluster,
        1,
        "HEXPIREAT hash 4102444800 FIELDS 3 count kept replaced",
        &["1", "1", "1"],
    )?;
    ensure_reply(&cluster, 1, "HPEXPIRE hash 1 FIELDS 1 short", &["1"])?;
    cluster.heal()?;
    cluster.await_all_up(&ALL)?;
    cluster.await_equal_replicas(&["hash"])?;
    cluster.kill(&ALL)?;
    cluster.restart(&ALL)?;
    cluster.await_all_up(&ALL)?;
    for server in ALL {
        ensure_reply(
            &cluster,
            server,
            "HGETALL hash",
            &["count", "15", "kept", "1", "replaced", "2"],
        )?;
        let deadlines = ["4102444800", "4102444800", "-1", "-2"];
        ensure_reply(
            &cluster,
            server,
            "HEXPIRETIME hash FIELDS 4 count kept replaced short",
            &deadlines,
        )?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_hash_disappears_with_its_last_field() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    switch_on(&cluster, "Kgh")?;
    let mut subscriber = subscribe(&cluster, 3, "__keyspace@0__:*")?;
    cluster.call(1, &["HSET", "hash", "first", "1", "last", "2"])?;
    expect_events(&mut subscriber, "hash", &["hset"])?;
    for (field, events) in [("first", &["hexpired"][..]), ("last", &["hexpired", "del"])] {
        ensure!(
            cluster.get(2, "/v1/kv/0/hash")?.text().contains(field),
            "HTTP does not show {field}"
        );
        cluster.call(2, &["HPEXPIRE", "hash", "500", "FIELDS", "1", field])?;
        expect_events(&mut subscriber, "hash", &[&["hexpire"][..], events].concat())?;
        let body = cluster.http(2, "GET", "/v1/kv/0/hash", "")?.text();
        ensure!(!body.contains(field), "HTTP still shows {field}: {body}");
    }
    ensure_reply(&cluster, 1, "EXISTS hash", &["0"])?;
    ensure_reply(&cluster, 2, "TYPE hash", &["none"])?;
    ensure_reply(&cluster, 3, "KEYS *", &[])?;
    ensure_reply(&cluster, 3, "DBSIZE", &["0"])
}

/// Writes keys whose deadlines begin after `first_ms` and are 20 ms apart. Returns the keys and the
/// first deadline.
fn write_expiring(
    cluster: &Cluster,
    name: &str,
    first_ms: u128,
) -> Result<(BTreeSet<String>, u128)> {
    let first_ms = now_ms()? + first_ms;
    let mut writer = cluster.redis(1)?;
    let mut keys = BTreeSet::new();
    for number in 0..100 {
        let key = format!("{name}-{number}");
        writer.expect(&["SET", &key, "value", "PXAT", &(first_ms + number * 20).to_string()])?;
        keys.insert(key);
    }
    Ok((keys, first_ms))
}

/// Waits until each key has been announced at least once.
fn await_expiries(subscriber: &mut Connection, mut keys: BTreeSet<String>) -> Result<()> {
    while !keys.is_empty() {
        let missing = || format!("{} keys were not announced", keys.len());
        let (_, key) = next_message(subscriber).with_context(missing)?;
        keys.remove(&key);
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn no_expiry_is_lost_when_a_server_stalls_fails_or_joins() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.silence_ms", 2_000);
    })?;
    switch_on(&cluster, "Ex")?;
    // Each server takes its turn, so one of them is the leader.
    for (server, observer) in [(1, 2), (2, 3), (3, 1)] {
        step!("server {server} stalls, and is then killed");
        let mut subscriber = subscribe(&cluster, observer, "__keyevent@0__:expired")?;
        let (keys, first_ms) = write_expiring(&cluster, &format!("stall{server}"), 2_000)?;
        wait_until("the deadlines are near", || Ok(now_ms()? + 100 > first_ms))?;
        cluster.pause(server)?;
        await_expiries(&mut subscriber, keys)?;
        cluster.kill(&[server])?;
        cluster.restart(&[server])?;
        cluster.await_all_up(&ALL)?;
    }
    step!("a server joins");
    let mut subscriber = subscribe(&cluster, 1, "__keyevent@0__:expired")?;
    let (mut keys, _) = write_expiring(&cluster, "early", 1_000)?;
    keys.extend(write_expiring(&cluster, "late", 3_000)?.0);
    cluster.join(&[4])?;
    await_expiries(&mut subscriber, keys)
}

#[test]
#[ignore = "long"]
fn keys_that_expire_while_all_servers_are_down_are_announced() -> Result<()> {
    for count in [1, 3] {
        let cluster = Cluster::start_with(count, Server::long_timeouts)?;
        let servers = cluster.founders();
        switch_on(&cluster, "Ex")?;
        let (keys, first_ms) = write_expiring(&cluster, "down", 10_000)?;
        cluster.kill(&servers)?;
        ensure!(now_ms()? < first_ms, "the writes took longer than their keys lived");
        wait_until("the keys have expired", || Ok(now_ms()? > first_ms + 3_000))?;
        cluster.restart(&servers)?;
        await_expiries(&mut subscribe(&cluster, 1, "__keyevent@0__:expired")?, keys)?;
    }
    Ok(())
}
