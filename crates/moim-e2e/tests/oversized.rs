//! Transactions and commands across slots that are too large for one step.

use anyhow::{Result, bail, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, Server, step};

/// Sends all lines in one write, and returns their replies.
fn pipeline(client: &mut Connection, lines: &[impl AsRef<str>]) -> Result<Vec<Reply>> {
    let encode = |line: &str| command(&line.split(' ').collect::<Vec<_>>());
    client.send(&lines.iter().map(|it| encode(it.as_ref())).collect::<Vec<_>>().concat())?;
    lines.iter().map(|_| Ok(client.receive()?)).collect()
}

/// Sends the lines in one write, and compares each reply with its form in `redis-cli`.
fn check(client: &mut Connection, lines: &[(&str, &str)]) -> Result<()> {
    let replies = pipeline(client, &lines.iter().map(|it| it.0).collect::<Vec<_>>())?;
    for ((line, expected), reply) in lines.iter().zip(replies) {
        let shown = reply.to_string().replace("(integer) ", "");
        ensure!(shown == *expected, "{line} returned {shown:.300}, expected {expected}");
    }
    Ok(())
}

/// Queues `INCR version` and these commands.
fn queue(client: &mut Connection, lines: &[String]) -> Result<()> {
    check(client, &[("MULTI", "OK"), ("INCR version", "QUEUED")])?;
    pipeline(client, lines).map(drop)
}

fn ensure_all_ran(reply: &Reply, commands: usize) -> Result<()> {
    let Reply::Array(replies) = reply else { bail!("EXEC returned {reply}") };
    let error = replies.iter().find_map(Reply::error);
    ensure!(replies.len() == commands + 1 && error.is_none(), "{error:?}");
    Ok(())
}

/// Release 3 passes this scenario too.
#[test]
#[ignore = "long"]
fn a_watched_transaction_above_each_limit_is_divided() -> Result<()> {
    let cluster = Cluster::start_with(1, |server| {
        server.long_timeouts();
        server.set("node.memory_bytes", 256 << 20);
    })?;
    let mut client = cluster.redis(1)?;
    let each = |count, line: &str| -> Vec<String> {
        (0..count).map(|at: usize| line.replace('#', &at.to_string())).collect()
    };
    let keys = each(22_000, "{tag}#").join(" ").replace("tag", "#");
    for (limit, lines) in [
        ("elements", each(33, &format!("RPUSH list#{}", " x".repeat(4_000)))),
        ("listings", [each(1, "INCR other"), each(101, "KEYS none#*")].concat()),
        ("written bytes", each(140, "SETRANGE string# 1000000 x")),
        ("values", each(140, "GETRANGE string# 0 0")),
        ("keys", each(3, &format!("EXISTS {keys}"))),
    ] {
        step!("the limit on {limit}");
        check(&mut client, &[("WATCH version", "OK"), ("SET version 0", "OK")])?;
        queue(&mut client, &lines)?;
        check(&mut client, &[("EXEC", "(nil)"), ("WATCH version", "OK")])?;
        queue(&mut client, &lines)?;
        ensure_all_ran(&client.call(&["EXEC"])?, lines.len())?;
        check(&mut client, &[("GET version", "\"1\""), ("LLEN list32", "4000")])?;
    }
    ensure!(cluster.metric(1, "moim_redis_watches_across_slots_total")? < 1.0);
    Ok(())
}

#[test]
fn a_divided_transaction_keeps_its_database_and_its_place_in_the_pipeline() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let mut client = cluster.redis(1)?;
    let writes: Vec<_> = (0..52).map(|at| format!("SETRANGE s{at} 1000000 x")).collect();
    queue(&mut client, &writes)?;
    let replies = pipeline(&mut client, &["EXEC", "RENAME s51 last", "SELECT 1", "EXISTS s0"])?;
    ensure_all_ran(&replies[0], writes.len())?;
    ensure!(replies[1].is_ok() && replies[3] == Reply::Integer(0), "{:?}", &replies[1..]);
    check(&mut client, &[("SELECT 0", "OK"), ("GET version", "\"1\""), ("STRLEN last", "1000001")])
}
