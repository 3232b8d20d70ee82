//! Scripts, transactions and commands that use many keys run as one step.

use std::thread;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Connection, Reply, Server};

#[test]
#[ignore = "long"]
fn a_script_follows_a_chain_in_which_each_value_names_the_next_key() -> Result<()> {
    let build = "for i = 1, 600 do redis.call('set', '{c}' .. i, redis.sha1hex(i)) redis.call('hset', '{c}' .. redis.sha1hex(i), 'next', i + 1) end";
    let follow = "local at = 1 while true do local name = redis.call('get', '{c}' .. at) if not name then return at + 0 end at = redis.call('hget', '{c}' .. name, 'next') end";
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.script_steps_max", 1_000_000_000);
    })?;
    cluster.moim(&["namespace", "create", "exact", "mode=consistent"])?.successful()?;
    let mut connection = cluster.redis(1)?;
    for namespace in ["0", "exact"] {
        connection.expect(&["SELECT", namespace])?;
        connection.expect(&["EVAL", build, "0"])?;
        let end = connection.expect(&["EVAL", follow, "0"])?;
        ensure!(end == Reply::Integer(601), "{end} in {namespace}");
        // A short chain and its reader often share a step or a batch, so the chain is not stored yet.
        for number in 0..12 {
            let prefix = format!("{{c}}{number}:");
            let scripts = [&build.replace("600", "60"), follow].map(|script| {
                moim_e2e::resp::command(&["EVAL", &script.replace("{c}", &prefix), "1", "{c}"])
            });
            connection.send(&scripts.concat())?;
            let (built, end) = (connection.receive()?, connection.receive()?);
            ensure!(end == Reply::Integer(61), "{end} after {built} in {namespace}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_default_limits_allow_a_loop_over_due_jobs_and_a_value_of_5_mb() -> Result<()> {
    let build = "for i = 1, 160 do redis.call('rpush', 'ids', i) redis.call('hset', 'job' .. i, 'at', i) end";
    let pop = "local n = 0 while redis.call('hget', 'job' .. redis.call('lindex', 'ids', 0), 'at') + 0 <= 150 do redis.call('lpop', 'ids') n = n + 1 end return n";
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut connection = cluster.redis(1)?;
    connection.expect(&["EVAL", build, "1", "ids"])?;
    ensure!(connection.expect(&["EVAL", pop, "1", "ids"])? == Reply::Integer(150));
    let value = "x".repeat(5_000_000);
    connection.expect(&["SET", "large", &value])?;
    ensure!(cluster.call(2, &["GET", "large"])?.text() == Some(value));
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_large_read_beside_a_writer_does_not_lock_all_its_keys() -> Result<()> {
    let cluster = Cluster::start_with(5, Server::long_timeouts)?;
    let (mut reader, mut writer) = (cluster.redis(1)?, cluster.redis(2)?);
    let keys: Vec<_> = (0..5_000).map(|number| format!("key:{number}")).collect();
    let read: Vec<_> = ["MGET"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    let reply = thread::scope(|scope| {
        let reading = scope.spawn(|| reader.call(&read));
        for key in keys.iter().cycle().take_while(|_| !reading.is_finished()) {
            writer.expect(&["SET", key, "1"])?;
        }
        anyhow::Ok(reading.join().expect("the reader does not panic")?)
    })?;
    ensure!(matches!(reply.error_code(), None | Some("TRYAGAIN")), "{reply}");
    let locks = cluster.metric(1, "moim_routes_total{route=\"locks\",reason=\"conflict\"}")?;
    ensure!(locks < 1.0, "the read has locked its keys");
    Ok(())
}

/// Runs `write` several times. After its first run, another client must always find the same value in all `keys`.
fn check_isolation(
    cluster: &Cluster,
    keys: [&str; 2],
    write: impl Fn(&mut Connection, &str) -> Result<()> + Sync,
) -> Result<()> {
    let mut writer = cluster.redis(1)?;
    let mut reader = cluster.redis(2)?;
    write(&mut writer, "0")?;
    thread::scope(|scope| {
        let writes = scope.spawn(|| (1..4).try_for_each(|it| write(&mut writer, &it.to_string())));
        while !writes.is_finished() {
            let values = reader.expect(&["MGET", keys[0], keys[1]])?;
            ensure!(
                matches!(&values, Reply::Array(it) if it[0] == it[1] && it[0].text().is_some()),
                "{values}"
            );
        }
        writes.join().expect("the writer does not panic")
    })
}

#[test]
#[ignore = "long"]
fn no_client_sees_a_part_of_a_large_mset_or_of_a_transaction_with_flushdb() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let keys: Vec<_> = (0..1_500).map(|it| format!("k{it}")).collect();
    check_isolation(&cluster, ["k0", "k1499"], |connection, value| {
        let pairs = keys.iter().flat_map(|key| [key.as_str(), value]);
        connection.expect(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>()).map(drop)
    })?;
    check_isolation(&cluster, ["a", "b"], |connection, value| {
        for command in [&["MULTI"][..], &["FLUSHDB"], &["MSET", "a", value, "b", value], &["EXEC"]]
        {
            connection.expect(command)?;
        }
        Ok(())
    })?;
    ensure!(cluster.call(3, &["DBSIZE"])? == Reply::Integer(2));
    Ok(())
}

#[test]
#[ignore = "long"]
fn mset_and_del_of_four_thousand_keys_are_atomic_across_groups() -> Result<()> {
    let cluster = Cluster::start_with(4, Server::long_timeouts)?;
    let total = 4_000;
    let keys: Vec<_> = (0..total).map(|it| format!("k{it}")).collect();
    let pairs = keys.iter().flat_map(|key| [key.as_str(), "v"]);
    let set: Vec<_> = ["MSET"].into_iter().chain(pairs).collect();
    let delete: Vec<_> = ["DEL"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    let mut writer = cluster.redis(1)?;
    let mut reader = cluster.redis(1)?;
    thread::scope(|scope| {
        let writes = scope.spawn(|| writer.expect(&set).and_then(|_| writer.expect(&delete)));
        while !writes.is_finished() {
            let count = reader.expect(&["EXISTS", "k0", &keys[keys.len() - 1]])?;
            ensure!(count != Reply::Integer(1), "a client saw a part of a command");
        }
        ensure!(writes.join().expect("the writer does not panic")? == Reply::Integer(total));
        Ok(())
    })
}

/// Sets and deletes this many keys, while another client reads two of them and increments a third.
fn check_bulk_commands(cluster: &Cluster, total: i64) -> Result<()> {
    let keys: Vec<_> = (0..total).map(|it| format!("k{it}")).collect();
    let pairs = keys.iter().flat_map(|key| [key.as_str(), "0"]);
    let set: Vec<_> = ["MSET"].into_iter().chain(pairs).collect();
    let first = ["DEL", "missing", "hash", "expired", "k0"];
    let delete: Vec<_> = first.into_iter().chain(keys.iter().map(String::as_str)).collect();
    let mut writer = cluster.redis(1)?;
    let mut other = cluster.redis(1)?;
    writer.expect(&["HSET", "hash", "field", &"x".repeat(5_000)])?;
    writer.expect(&["SET", "expired", "1", "PX", "1"])?;
    let deleted = thread::scope(|scope| {
        let writes = scope.spawn(|| writer.expect(&set).and_then(|_| writer.expect(&delete)));
        while !writes.is_finished() {
            let count = other.expect(&["EXISTS", "k0", &keys[keys.len() - 1]])?;
            ensure!(count != Reply::Integer(1), "a client saw a part of a command");
            other.expect(&["INCR", "k1"])?;
        }
        writes.join().expect("the writer does not panic")
    })?;
    ensure!(deleted == Reply::Integer(total + 1), "{deleted}");
    let divided = cluster.metric(1, r#"moim_routes_total{route="divided"}"#)?;
    ensure!(divided == 0.0, "a command was divided");
    other.expect(&["DEL", "k1"])?;
    ensure!(other.expect(&["KEYS", "*"])? == Reply::Array(Vec::new()));
    Ok(())
}

#[test]
#[ignore = "long"]
fn mset_and_del_stay_atomic_above_the_size_of_an_ordinary_step() -> Result<()> {
    for (servers, keys) in [(1, 2_500), (4, 4_500), (2, 16_500)] {
        check_bulk_commands(&Cluster::start_with(servers, Server::long_timeouts)?, keys)?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_script_follows_a_chain_of_large_hashes_that_take_a_round_each() -> Result<()> {
    let build = "for i = 1, 130 do redis.call('hset', redis.sha1hex(i), 'next', i + 1, 'pad', string.rep('x', 5000)) end";
    let follow = "local at = 1 while true do local to = redis.call('hget', redis.sha1hex(at), 'next') if not to then return at + 0 end at = to end";
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.call(1, &["EVAL", build, "0"])?;
    let end = cluster.call(1, &["EVAL", follow, "0"])?;
    ensure!(end == Reply::Integer(131), "{end}");
    Ok(())
}
