//! Ordinary Redis commands in a consistent namespace, with all servers and during a cut.

use anyhow::{Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Reply, eventually};

use crate::consistent::{ALL, NAMESPACE, await_reply, check, connect, sample, start};

#[test]
fn types_scripts_transactions_blocking_pops_and_notifications_work() -> Result<()> {
    let cluster = start()?;
    sample::write(&mut connect(&cluster, 1)?)?;
    for server in ALL {
        sample::verify(&mut connect(&cluster, server)?)?;
    }
    check_script_and_transaction(&cluster)?;
    check_blocking_pop(&cluster)?;
    check_expiry_notification(&cluster)
}

fn check_script_and_transaction(cluster: &Cluster) -> Result<()> {
    let (mut one, mut other) = (connect(cluster, 1)?, connect(cluster, 2)?);
    let script = "redis.call('decrby', KEYS[1], 5) return redis.call('incrby', KEYS[2], 5)";
    let reply = one.expect(&["EVAL", script, "2", "{bank}a", "{bank}b"])?;
    ensure!(reply == Reply::Integer(5), "{reply}");

    check(&mut other, "MULTI", "OK")?;
    check(&mut other, "DECR {bank}a", "QUEUED")?;
    check(&mut other, "INCR {bank}b", "QUEUED")?;
    check(&mut other, "EXEC", "[(integer) -6, (integer) 6]")?;

    // A write through another server aborts a transaction that watches the key.
    check(&mut other, "WATCH {bank}a", "OK")?;
    check(&mut one, "DECR {bank}a", "(integer) -7")?;
    check(&mut other, "MULTI", "OK")?;
    check(&mut other, "INCR {bank}b", "QUEUED")?;
    check(&mut other, "EXEC", "(nil)")?;
    check(&mut connect(cluster, 3)?, "MGET {bank}a {bank}b", r#"["-7", "6"]"#)
}

fn check_blocking_pop(cluster: &Cluster) -> Result<()> {
    let mut consumer = connect(cluster, 2)?;
    consumer.send(&command(&["BLPOP", "jobs", "0"]))?;
    eventually("the consumer is blocked", || {
        let clients = cluster.call(2, &["INFO", "clients"])?.to_string();
        ensure!(clients.contains("blocked_clients:1"), "{clients}");
        Ok(())
    })?;
    let mut producer = connect(cluster, 3)?;
    check(&mut producer, "RPUSH jobs first second", "(integer) 2")?;
    let popped = consumer.receive()?.to_string();
    ensure!(popped == r#"["jobs", "first"]"#, "{popped}");
    check(&mut producer, "LRANGE jobs 0 -1", r#"["second"]"#)
}

fn check_expiry_notification(cluster: &Cluster) -> Result<()> {
    cluster.call(1, &["CONFIG", "SET", "notify-keyspace-events", "Ex"])?;
    let channel = format!("__keyevent@{NAMESPACE}__:expired");
    let mut subscriber = cluster.redis(2)?;
    subscriber.expect(&["SUBSCRIBE", &channel])?;
    for server in ALL {
        eventually("every server knows the setting and the subscriber", || {
            let setting = cluster.call(server, &["CONFIG", "GET", "notify-keyspace-events"])?;
            ensure!(setting.to_string().contains('E'), "{setting}");
            Ok(())
        })?;
    }
    check(&mut connect(cluster, 3)?, "SET lease holder PX 200", "OK")?;
    let message = subscriber.receive()?.to_string();
    ensure!(message == format!(r#"["message", "{channel}", "lease"]"#), "{message}");
    check(&mut connect(cluster, 1)?, "EXISTS lease", "(integer) 0")
}

#[test]
fn the_minority_refuses_while_the_majority_continues() -> Result<()> {
    let cluster = start()?;
    // With this many keys, the server that is cut off leads some of their groups.
    let keys: Vec<String> = (0..12).map(|number| format!("key-{number}")).collect();
    let (mut majority, mut minority) = (connect(&cluster, 1)?, connect(&cluster, 3)?);
    for key in &keys {
        check(&mut minority, &format!("INCR {key}"), "(integer) 1")?;
    }
    cluster.cut(3)?;
    cluster.await_connected(&[3], 1)?;
    cluster.await_connected(&[1, 2], 2)?;
    for key in &keys {
        check(&mut majority, &format!("INCR {key}"), "(integer) 2")?;
        for name in ["GET", "INCR"] {
            let reply = minority.call(&[name, key])?;
            ensure!(reply.error_code() == Some("NOQUORUM"), "{name} {key}: {reply}");
        }
    }
    let refused = cluster.put(3, &format!("/v1/kv/{NAMESPACE}/key-0"), "100")?;
    ensure!(refused.status == 503, "{} {}", refused.status, refused.text());

    cluster.heal()?;
    cluster.await_all_up(&ALL)?;
    // The refused writes have had no effect.
    keys.iter().try_for_each(|key| await_reply(&cluster, 3, &format!("GET {key}"), r#""2""#))
}
