//! The bytes that refreshes and commands across slots add to the commit logs of three servers.

use anyhow::{Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, Server, eventually, step};

use crate::costs::ALL;

/// Runs a job, and returns the bytes that all servers have logged meanwhile.
fn logged_by(cluster: &Cluster, job: impl FnOnce() -> Result<()>) -> Result<f64> {
    let logged = || -> Result<f64> {
        ALL.into_iter().map(|it| cluster.metric(it, "moim_storage_log_bytes_total")).sum()
    };
    let before = logged()?;
    job()?;
    Ok(logged()? - before)
}

/// Lets every worker wait on ten empty queues in ten slots, until its timeout.
fn wait_in_vain(workers: &mut [Connection], timeout_s: &str) -> Result<()> {
    let queues = (0..10).map(|it| format!("queue:{it}"));
    let words: Vec<String> =
        ["BRPOP".to_owned()].into_iter().chain(queues).chain([timeout_s.to_owned()]).collect();
    workers.iter_mut().try_for_each(|worker| worker.send(&command(&words)))?;
    workers.iter_mut().try_for_each(|worker| {
        let reply = worker.receive()?;
        let is_shed = reply.error_code() == Some("OVERLOADED");
        ensure!(reply == Reply::Nil || is_shed, "BRPOP returned {reply}");
        Ok(())
    })
}

/// A new leader logs a little too, so the scenario repeats the wait until the leaders have settled.
#[test]
#[ignore = "long"]
fn idle_workers_on_ten_slots_log_nothing() -> Result<()> {
    const WAITS_MAX: usize = 10;
    /// Three servers log about 300 bytes a second even if all queues are in one slot. One vote on each would exceed this.
    const BACKGROUND_BYTES_MAX: f64 = 600.0;
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let servers = ALL.into_iter().cycle().take(100);
    let mut workers = servers.map(|it| cluster.redis(it)).collect::<Result<Vec<_>>>()?;
    let mut logged = Vec::new();
    while logged.last().is_none_or(|&bytes| bytes > BACKGROUND_BYTES_MAX) {
        ensure!(logged.len() < WAITS_MAX, "every wait has logged too many bytes: {logged:?}");
        logged.push(logged_by(&cluster, || wait_in_vain(&mut workers, "1"))?);
    }
    step!("the waits have logged {logged:?} bytes");
    Ok(())
}

#[test]
#[ignore = "long"]
fn mset_and_del_of_a_thousand_keys_log_little_for_each() -> Result<()> {
    const KEYS: u16 = 1_000;
    const BATCHES: u16 = 5;
    const BYTES_PER_KEY_MAX: f64 = 900.0;
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let (mut client, mut costs) = (cluster.redis(1)?, Vec::new());
    for (name, value, expected) in [
        ("MSET", Some("0123456789abcdef"), Reply::Status("OK".to_owned())),
        ("DEL", None, Reply::Integer(KEYS.into())),
    ] {
        let mut send = |batch: u16| {
            let keys: Vec<String> = (0..KEYS).map(|it| format!("key:{batch}:{it}")).collect();
            let arguments = keys.iter().flat_map(|key| [&**key].into_iter().chain(value));
            let reply = client.expect(&[name].into_iter().chain(arguments).collect::<Vec<_>>())?;
            ensure!(reply == expected, "{name} returned {reply}");
            Ok(())
        };
        // The first batch chooses the leaders. Its late writes are counted instead of those of the last batch.
        send(0)?;
        let bytes = logged_by(&cluster, || (1..=BATCHES).try_for_each(send))?;
        costs.push((name, (bytes / f64::from(KEYS * BATCHES)).round()));
    }
    step!("bytes logged for each key: {costs:?}");
    ensure!(
        costs.iter().all(|it| it.1 <= BYTES_PER_KEY_MAX),
        "bytes logged for each key: {costs:?}"
    );
    Ok(())
}

#[test]
#[ignore = "long"]
fn small_changes_of_a_long_string_log_little_and_survive_a_crash() -> Result<()> {
    const BYTES: u32 = 300_000;
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let (mut client, mut value) = (cluster.redis(1)?, "v".repeat(BYTES as usize));
    client.expect(&["SET", "page", &value])?;
    let logged = logged_by(&cluster, || {
        for round in 0..10 {
            let at = round * 29_000;
            client.expect(&["EXPIRE", "page", &format!("900{round}")])?;
            client.expect(&["APPEND", "page", "a"])?;
            client.expect(&["SETRANGE", "page", &at.to_string(), "s"])?;
            value.push('a');
            value.replace_range(at..=at, "s");
        }
        Ok(())
    })?;
    step!("30 changes have logged {logged} bytes");
    ensure!(logged < f64::from(30 * 3 * BYTES / 5), "30 changes have logged {logged} bytes");
    cluster.kill(&ALL)?;
    cluster.restart(&ALL)?;
    eventually("the changed value is back", || {
        ensure!(cluster.redis(2)?.expect(&["GET", "page"])?.bytes() == Some(value.as_bytes()));
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn a_refresh_logs_less_than_its_set_and_survives_a_crash() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let value = "v".repeat(2_048);
    let for_all = |name: &str, rest: &[&str], is_right: &dyn Fn(&Reply) -> bool| -> Result<()> {
        let mut client = cluster.redis(1)?;
        let encode = |key: u8| command(&[&[name, key.to_string().as_str()][..], rest].concat());
        client.send(&(0..100).flat_map(encode).collect::<Vec<_>>())?;
        for key in 0..100 {
            let reply = client.receive()?;
            ensure!(is_right(&reply), "{name} {key} returned {reply}");
        }
        Ok(())
    };
    let has_value = |reply: &Reply| reply.bytes() == Some(value.as_bytes());
    let set = logged_by(&cluster, || for_all("SET", &[&value, "EX", "1000"], &Reply::is_ok))?;
    let refreshes = logged_by(&cluster, || {
        for_all("EXPIRE", &["2000"], &|it| *it == Reply::Integer(1))?;
        for_all("GETEX", &["EX", "9000"], &has_value)?;
        // These reads wait until the owners have stored the refreshes.
        for_all("GET", &[], &has_value)
    })?;
    step!("the SETs have logged {set} bytes, and two refreshes of each {refreshes}");
    ensure!(refreshes < 2.0 * set, "{refreshes} bytes after {set}");
    cluster.kill(&ALL)?;
    cluster.restart(&ALL)?;
    eventually("the refreshed values are back", || {
        for_all("GET", &[], &has_value)?;
        for_all("TTL", &[], &|it| matches!(it, Reply::Integer(2_001..)))?;
        ensure!(cluster.redis(2)?.expect(&["DBSIZE"])? == Reply::Integer(100));
        Ok(())
    })
}
