//! Full namespaces that reject new data.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Connection, Reply, eventually, wait_until};

use crate::limits::{BOUNDED, MIB, VALUE_BYTES, connect, figure, memcached, run, start};

/// Twelve jobs exceed the limit, and nine do not.
const JOBS: usize = 12;

fn fill_and_drain(settings: &str) -> Result<()> {
    let cluster = start(settings)?;
    let (mut client, job) = (connect(&cluster, 1)?, ".".repeat(10 * VALUE_BYTES));
    run(&mut client, "CONFIG SET maxmemory 8mb")?;
    for _ in 0..JOBS {
        client.expect(&["RPUSH", "queue", &job])?;
    }
    run(&mut client, "CONFIG SET maxmemory 1mb")?;
    for server in cluster.running() {
        wait_until("the server knows the size", || Ok(figure(&cluster, server, "bytes")? > MIB))?;
    }
    let script = ["EVAL", "return redis.call('SET', KEYS[1], 1)", "1", "a"];
    for words in [
        &["SET", "a", "1"][..],
        &["RPUSH", "queue", "1"],
        &["INCR", "a"],
        &["MSET", "a", "1", "b", "1"],
        &script,
    ] {
        let reply = client.call(words)?;
        ensure!(reply.error_code() == Some("OOM"), "{words:?}: {reply}");
    }
    let reply = memcached(&cluster, "set a 0 0 1\r\n1")?;
    ensure!(reply == "SERVER_ERROR out of memory storing object\r\n", "{reply}");
    let response = cluster.put(2, &format!("/v1/kv/{BOUNDED}/a"), "1")?;
    ensure!(
        response.status == 507 && response.text().contains("namespace-full"),
        "{}",
        response.text()
    );
    ensure!(run(&mut client, "EXISTS a b")? == Reply::Integer(0));
    ensure!(cluster.call(1, &["SET", "a", "1"])?.is_ok(), "other namespaces accept writes");
    wait_until("the rejections are counted", || Ok(figure(&cluster, 3, "rejections")? >= 7))?;
    check_allow_oom(&mut client)?;

    run(&mut client, "EXPIRE queue 3600")?;
    for _ in 0..JOBS / 4 {
        run(&mut client, "LMOVE queue working LEFT RIGHT")?;
        ensure!(run(&mut client, "LPOP working")?.bytes() == Some(job.as_bytes()));
    }
    eventually("the namespace accepts writes again", || run(&mut client, "SET a 1").map(drop))
}

/// Only scripts and functions with the flag `allow-oom` add data to a full namespace.
fn check_allow_oom(client: &mut Connection) -> Result<()> {
    let library = "#!lua name=flags
        local function add(keys) return redis.call('INCR', keys[1]) end
        redis.register_function{function_name='with', callback=add, flags={'allow-oom', 'allow-stale'}}
        redis.register_function{function_name='without', callback=add, flags={'allow-stale'}}";
    client.expect(&["FUNCTION", "LOAD", library])?;
    let script = "#!lua flags=allow-oom\nreturn redis.call('INCR', KEYS[1])";
    client.expect(&["EVAL", script, "1", "count"])?;
    ensure!(run(client, "FCALL with 1 count")? == Reply::Integer(2));
    ensure!(client.call(&["FCALL", "without", "1", "count"])?.error_code() == Some("OOM"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn config_set_does_not_limit_or_evict_the_keys_of_an_unlimited_namespace() -> Result<()> {
    let cluster = start("when_full=reject")?;
    let mut client = connect(&cluster, 1)?;
    run(&mut client, "SET order 1")?;
    wait_until("the key is counted", || Ok(figure(&cluster, 1, "keys")? == 1))?;
    for [name, value] in [["maxmemory", "2mb"], ["maxmemory-policy", "allkeys-lru"]] {
        let reply = client.call(&["CONFIG", "SET", name, value])?.to_string();
        ensure!(reply.contains("moim namespace set 1 "), "{reply}");
    }
    run(&mut client, "CONFIG SET maxmemory 0 maxmemory-policy noeviction")?;
    run(&mut client, "DEL order")?;
    eventually("an empty namespace becomes a cache", || {
        run(&mut client, "CONFIG SET maxmemory 2mb maxmemory-policy allkeys-lru")
    })?;
    let reply = client.call(&["CONFIG", "SET", "maxmemory", "9000000gb"])?.to_string();
    ensure!(reply.contains("whose disk takes"), "{reply}");
    Ok(())
}

#[test]
fn a_full_queue_rejects_new_data_and_can_be_drained() -> Result<()> {
    fill_and_drain("when_full=reject")
}

#[test]
#[ignore = "long"]
fn a_consistent_namespace_has_a_limit_too() -> Result<()> {
    fill_and_drain("mode=consistent,slots=one")
}

#[test]
#[ignore = "long"]
fn impossible_limits_are_rejected() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.flag("--namespace", format!("{BOUNDED}:conflict=siblings"));
    })?;
    for settings in [
        ["when_full=evict", "mode=consistent"],
        ["when_full=evict", "conflict=siblings"],
        ["when_full=evict", "sloppy=true"],
        ["when_full=drop", "max_bytes=1GiB"],
        ["when_full=evict", "max_bytes=10"],
    ] {
        let finished = cluster.moim(&[&["namespace", "create", "bad"][..], &settings].concat())?;
        ensure!(!finished.status.success(), "{settings:?} was accepted");
    }
    let mut client = connect(&cluster, 1)?;
    for setting in [
        "maxmemory-policy volatile-lru",
        "maxmemory-policy allkeys-lru",
        "maxmemory -1",
        "maxmemory 1kb",
    ] {
        ensure!(
            run(&mut client, &format!("CONFIG SET {setting}")).is_err(),
            "{setting} was accepted"
        );
    }
    Ok(())
}
