//! Large commands and transactions run whole, and do not fail other clients.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, Server, eventually, step, wait_until};

type Commands = Vec<Vec<String>>;

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// One command: `start`, and then `each` with every number in place of `#`.
fn wide(start: &str, each: &str, count: usize) -> Commands {
    let rest = (0..count).flat_map(|at| words(&each.replace('#', &at.to_string())));
    vec![words(start).into_iter().chain(rest).collect()]
}

/// The line with every number in place of `#`.
fn many(line: &str, count: usize) -> Commands {
    (0..count).map(|at| words(&line.replace('#', &at.to_string()))).collect()
}

fn transaction(parts: &[Commands]) -> Commands {
    [vec![words("MULTI")], parts.concat(), vec![words("EXEC")]].concat()
}

/// Sends all commands, and waits for all replies but the last.
fn begin(client: &mut Connection, commands: &Commands) -> Result<()> {
    client.send(&commands.iter().map(|it| command(it)).collect::<Vec<_>>().concat())?;
    (1..commands.len()).try_for_each(|_| Ok(client.receive().map(drop)?))
}

fn run(client: &mut Connection, commands: &Commands) -> Result<Reply> {
    begin(client, commands)?;
    let reply = client.receive()?;
    let replies =
        if let Reply::Array(all) = &reply { &all[..] } else { std::slice::from_ref(&reply) };
    let error = replies.iter().find_map(Reply::error);
    ensure!(error.is_none(), "{error:?}");
    Ok(reply)
}

/// Runs `work`, while another thread keeps calling `other` with a connection to the last server.
fn beside(
    cluster: &Cluster,
    other: impl Fn(&mut Connection) -> Result<()> + Sync,
    work: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let mut client = cluster.redis(*cluster.founders().last().expect("there is a server"))?;
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let others = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                other(&mut client)?;
            }
            Ok(())
        });
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        let seen = others.join().expect("the other client does not panic");
        result.and(seen)
    })
}

fn start(servers: u16) -> Result<Cluster> {
    Cluster::start_with(servers, |server| server.set("node.memory_bytes", 2_u64 << 30))
}

/// Runs a large write of each type with the default timeouts. `count` is the number of its keys or elements.
fn write_each_type(servers: u16, count: usize) -> Result<()> {
    let cluster = start(servers)?;
    let (last, mut client) = (count - 1, cluster.redis(1)?);
    let value = "x".repeat(1_000);
    let ends = |prefix: &str, last: usize| format!("EXISTS {prefix}0 {prefix}{last}");
    let cases = [
        (transaction(&[many("SET a# v", count)]), ends("a", last), 2),
        (transaction(&[many(&format!("SET b# {value}"), count / 4)]), ends("b", count / 4 - 1), 2),
        (wide("MSET", "c# v", count / 2 * 3), ends("c", count / 2 * 3 - 1), 2),
        (wide("MSET", "{d}# v", count), ends("{d}", last), 2),
        (transaction(&[many("HSET e# field v", count / 2)]), ends("e", count / 2 - 1), 2),
        (wide("ZADD zset", "# m#", count), "ZCARD zset".to_owned(), count),
        (wide("HSET hash", "f# v", count), "HLEN hash".to_owned(), count),
        (wide("SADD set", "m#", count), "SCARD set".to_owned(), count),
        (wide("RPUSH list", "#", count), "LLEN list".to_owned(), count),
        (transaction(&[many("XADD stream * f #", count)]), "XLEN stream".to_owned(), count),
    ];
    for (commands, read, whole) in cases {
        step!("{read}");
        let (read, whole) = (words(&read), Reply::Integer(whole.try_into()?));
        let other = |other: &mut Connection| {
            for line in ["SET other 1", "GET other", "INCR counter", "MSET one 1 two 2"] {
                let reply = other.call(&words(line))?;
                ensure!(reply.error().is_none(), "{line}: {reply}");
            }
            Ok(())
        };
        // A read of the written keys may time out while it waits for them.
        let reader = |reader: &mut Connection| {
            let reply = reader.call(&read)?;
            ensure!(
                reply == Reply::Integer(0) || reply == whole || reply.error().is_some(),
                "{reply}"
            );
            Ok(())
        };
        beside(&cluster, other, || {
            beside(&cluster, reader, || run(&mut client, &commands).map(drop))
        })?;
        ensure!(client.call(&read)? == whole);
    }
    ensure!(cluster.metric(1, r#"moim_routes_total{route="divided"}"#)? < 1.0);
    Ok(())
}

#[test]
#[ignore = "long, alone"]
fn large_writes_are_atomic_and_fail_no_other_client() -> Result<()> {
    write_each_type(4, 70_000)
}

#[test]
#[ignore = "release, alone"]
fn writes_of_200_000_keys_or_elements_are_atomic_and_fail_no_other_client() -> Result<()> {
    [1, 3, 5].into_iter().try_for_each(|servers| write_each_type(servers, 200_000))
}

#[test]
#[ignore = "long"]
fn a_transaction_rebuilds_a_large_set_beside_a_reader() -> Result<()> {
    // The reader waits for the whole step, which can outlast the default timeout on a busy machine.
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.memory_bytes", 2_u64 << 30);
    })?;
    let mut client = cluster.redis(1)?;
    client.expect(&["SADD", "blocked", "old"])?;
    let adds = (0..14).flat_map(|part| wide("SADD blocked", &format!("{part}:#"), 10_000));
    let first = vec![words("INCR version"), words("DEL blocked")];
    let reader = |reader: &mut Connection| {
        let reply = reader.expect(&["SMISMEMBER", "blocked", "old", "0:0", "13:9999"])?;
        let Reply::Array(found) = &reply else { anyhow::bail!("{reply}") };
        ensure!(found[0] != found[1] && found[1] == found[2], "{reply}");
        Ok(())
    };
    let commands = transaction(&[first, adds.collect()]);
    beside(&cluster, reader, || run(&mut client, &commands).map(drop))?;
    ensure!(client.call(&["SCARD", "blocked"])? == Reply::Integer(140_000));
    ensure!(client.call(&["GET", "version"])? == Reply::from("1"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_kill_during_a_large_transaction_leaves_all_of_it_or_nothing() -> Result<()> {
    const KEYS: usize = 70_000;
    let cluster = Cluster::start_with(4, |server| server.set("node.memory_bytes", 2_u64 << 30))?;
    // The first kill comes while the parts are prepared, and the second while they are finished.
    for (database, logged_bytes) in [("1", 400_000.0), ("2", 4_000_000.0)] {
        let (mut client, mut other) = (cluster.redis(1)?, cluster.redis(2)?);
        client.expect(&["SELECT", database])?;
        other.expect(&["SELECT", database])?;
        let logged = || cluster.metric(2, "moim_storage_log_bytes_total");
        let before = logged()?;
        begin(&mut client, &transaction(&[many("SET k# v", KEYS)]))?;
        wait_until("the transaction has begun", || {
            Ok(logged()? > before + logged_bytes || !client.is_idle()?)
        })?;
        cluster.kill(&[1])?;
        let exists = wide("EXISTS", "k#", KEYS);
        let count =
            eventually("the other servers end the transaction", || run(&mut other, &exists))?;
        step!("{count} keys exist");
        ensure!(count == Reply::Integer(0) || count == Reply::Integer(KEYS.try_into()?));
        cluster.restart(&[1])?;
        cluster.await_all_up(&[1, 2, 3, 4])?;
    }
    Ok(())
}

#[test]
fn a_large_mget_sees_no_part_of_an_mset_and_locks_only_its_hot_keys() -> Result<()> {
    const KEYS: usize = 2_000;
    let cluster = Cluster::start_with(4, Server::long_timeouts)?;
    let mut client = cluster.redis(1)?;
    let (last, count) = (format!("k{}", KEYS - 1), std::sync::atomic::AtomicU64::new(0));
    let writer = |writer: &mut Connection| {
        let value = count.fetch_add(1, Ordering::Relaxed).to_string();
        writer.expect(&["MSET", "k0", &value, &last, &value]).map(drop)
    };
    beside(&cluster, writer, || {
        for _ in 0..5 {
            let Reply::Array(values) = run(&mut client, &wide("MGET", "k#", KEYS))? else {
                anyhow::bail!("MGET returned no array")
            };
            ensure!(values[0] == values[KEYS - 1], "{} and {}", values[0], values[KEYS - 1]);
        }
        Ok(())
    })?;
    ensure!(cluster.metric(1, r#"moim_routes_total{route="locks"}"#)? < 1.0);
    Ok(())
}
