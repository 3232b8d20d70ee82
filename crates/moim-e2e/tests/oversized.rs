//! Transactions and commands across slots that are too large for one step.

use anyhow::{Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, step, wait_until};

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

/// A server with the lowest limits.
fn start_small() -> Result<Cluster> {
    Cluster::start_with(1, |server| {
        server.long_timeouts();
        server.set("node.memory_bytes", 256 << 20);
    })
}

#[test]
#[ignore = "long"]
fn a_transaction_above_each_limit_is_refused_without_a_change() -> Result<()> {
    let cluster = start_small()?;
    let mut client = cluster.redis(1)?;
    let each = |count, line: &str| -> Vec<String> {
        (0..count).map(|at: usize| line.replace('#', &at.to_string())).collect()
    };
    let keys = each(25_000, "{tag}#").join(" ").replace("tag", "#");
    for (limit, lines) in [
        ("elements", each(40, &format!("RPUSH list#{}", " x".repeat(4_000)))),
        ("elements", each(40, &format!("RPUSH {{one}}#{}", " x".repeat(4_000)))),
        ("bytes", each(70, "SETRANGE string# 1000000 x")),
        ("keys", each(3, &format!("EXISTS {keys}"))),
    ] {
        for first in ["PING", "WATCH version"] {
            step!("the limit on {limit}, after {first}");
            pipeline(&mut client, &[first])?;
            queue(&mut client, &lines)?;
            let reply = client.call(&["EXEC"])?;
            let has = |text: &str| reply.error().is_some_and(|it| it.contains(text));
            ensure!(has("TOOLARGE") && has(limit) && has("without MULTI"), "{reply:.300}");
            check(&mut client, &[("DBSIZE", "0")])?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_transaction_does_not_delete_the_source_of_a_rejected_copy() -> Result<()> {
    let cluster = start_small()?;
    let mut client = cluster.redis(1)?;
    for first in (0..160_000).step_by(10_000) {
        let members: Vec<_> = (first..first + 10_000).map(|it: u32| it.to_string()).collect();
        check(&mut client, &[(&format!("SADD today {}", members.join(" ")), "10000")])?;
    }
    pipeline(&mut client, &["MULTI", "SUNIONSTORE archive today", "DEL today", "EXEC"])?;
    check(&mut client, &[("SCARD archive", "0"), ("SCARD today", "160000")])
}

/// Database 1 is consistent.
fn start_with_both_modes(servers: u16) -> Result<Cluster> {
    Cluster::start_with(servers, |server| {
        server.long_timeouts();
        server.flag("--namespace", "1:mode=consistent");
    })
}

#[test]
#[ignore = "long"]
fn a_set_above_the_limit_on_elements_is_swapped_in() -> Result<()> {
    let cluster = start_with_both_modes(1)?;
    let (mut client, mut reader) = (cluster.redis(1)?, cluster.redis(1)?);
    for first in (0..132_000).step_by(12_000) {
        let members: Vec<_> = (first..first + 12_000).map(|at| format!("{at:06}")).collect();
        check(&mut client, &[(&format!("SADD new {}", members.join(" ")), "12000")])?;
    }
    check(&mut client, &[("SADD live old", "1"), ("RENAMENX new live", "0")])?;
    client.send(&command(&["RENAME", "new", "live"]))?;
    wait_until("the reader sees the new set", || {
        Ok(reader.expect(&["SCARD", "live"])? != Reply::Integer(1))
    })?;
    check(&mut reader, &[("SCARD live", "132000"), ("EXISTS new", "0")])?;
    ensure!(client.receive()?.is_ok());
    check(&mut client, &[("SMISMEMBER live old 000000 131999", "[0, 1, 1]"), ("DBSIZE", "1")])
}

#[test]
#[ignore = "long"]
fn a_list_above_the_limit_on_bytes_is_renamed_and_copied_with_a_concurrent_write() -> Result<()> {
    let cluster = start_with_both_modes(3)?;
    let push = format!("RPUSH new {}", "x".repeat(1_000_000));
    for database in ["SELECT 0", "SELECT 1"] {
        step!("{database}");
        let (mut client, mut writer) = (cluster.redis(1)?, cluster.redis(2)?);
        check(&mut writer, &[(database, "OK")])?;
        check(&mut client, &[(database, "OK"), ("SET live old", "OK")])?;
        for length in 1..=52 {
            check(&mut client, &[(&push, &length.to_string())])?;
        }
        check(&mut client, &[("EXPIREAT new 9000000000", "1")])?;
        client.send(&command(&["RENAME", "new", "live"]))?;
        // The push usually arrives during the copy. Any other order is valid too.
        std::thread::sleep(std::time::Duration::from_millis(300));
        let is_pushed = writer.expect(&["RPUSHX", "new", "last"])? == Reply::Integer(53);
        step!("the push came before the rename: {is_pushed}");
        let (reply, length) = (client.receive()?, if is_pushed { "53" } else { "52" });
        ensure!(reply.is_ok(), "{reply}");
        check(
            &mut client,
            &[("COPY live {live}2", "1"), ("RENAMENX {live}2 third", "1"), ("LLEN third", length)],
        )?;
        cluster.kill(&[1, 2, 3])?;
        cluster.restart(&[1, 2, 3])?;
        cluster.await_all_up(&[1, 2, 3])?;
        let expected = [
            (database, "OK"),
            ("LLEN live", length),
            ("EXPIRETIME third", "9000000000"),
            ("EXISTS new {live}2", "0"),
            ("DBSIZE", "2"),
        ];
        check(&mut cluster.redis(3)?, &expected)?;
    }
    Ok(())
}
