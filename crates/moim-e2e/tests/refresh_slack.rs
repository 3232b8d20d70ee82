//! Refreshes that a namespace skips, because they would change little.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Connection, Server, eventually};

const ALL: [u16; 3] = [1, 2, 3];
const SET_SLACK: [&str; 4] = ["namespace", "set", "0", "refresh_slack_percent=10"];

/// Sends commands that are separated by semicolons, and returns the last reply.
fn ask(client: &mut Connection, lines: &str) -> Result<String> {
    let mut last = String::new();
    for line in lines.split(';') {
        last = client.expect(&line.split_whitespace().collect::<Vec<_>>())?.to_string();
    }
    Ok(last)
}

fn skips(client: &mut Connection) -> Result<bool> {
    let before = ask(client, "SET probe v EX 86400; PEXPIRETIME probe")?;
    Ok(ask(client, "EXPIRE probe 87000; PEXPIRETIME probe")? == before)
}

fn await_skips(client: &mut Connection, expected: bool) -> Result<()> {
    eventually("the slack follows the state of the cluster", || {
        ensure!(skips(client)? == expected);
        Ok(())
    })
}

fn log_bytes(cluster: &Cluster) -> Result<f64> {
    ALL.into_iter().map(|server| cluster.metric(server, "moim_storage_log_bytes_total")).sum()
}

#[test]
fn a_skipped_refresh_logs_nothing() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.serve_memcached();
    })?;
    let client = &mut cluster.redis(1)?;
    ensure!(!skips(client)?, "the slack is on by default");
    cluster.moim(&SET_SLACK)?.successful()?;
    await_skips(client, true)?;
    ask(client, "SET s v EX 86400; HSET h f v; EXPIRE h 86400")?;
    let deadlines = "MULTI; PEXPIRETIME s; PEXPIRETIME h; EXEC";
    let before = ask(client, deadlines)?;
    for server in ALL {
        let client = &mut cluster.redis(server)?;
        for (lines, expected) in [
            ("EXPIRE s 87000", "(integer) 1"),
            ("PEXPIRE h 87000000 GT", "(integer) 1"),
            ("GETEX s EX 87000", r#""v""#),
            ("EVAL return(redis.call('expire',KEYS[1],87000)) 1 h", "(integer) 1"),
            ("MULTI; GETEX s EX 87000; EXPIRE h 87000; EXEC", r#"["v", (integer) 1]"#),
        ] {
            // The servers also log their own state now and then.
            eventually(&format!("{lines} logs nothing"), || {
                let logged = log_bytes(&cluster)?;
                ensure!(ask(client, lines)? == expected);
                ensure!(log_bytes(&cluster)? <= logged);
                Ok(())
            })?;
        }
    }
    let mut memcached = TcpStream::connect(cluster.addresses(2).memcached())?;
    memcached.write_all(b"touch s 87000\r\ngat 87000 s\r\nmg s T87000\r\nquit\r\n")?;
    let mut replies = String::new();
    memcached.read_to_string(&mut replies)?;
    ensure!(replies == "TOUCHED\r\nVALUE s 0 1\r\nv\r\nEND\r\nHD\r\n", "{replies}");
    ensure!(ask(client, deadlines)? == before);

    let logged = log_bytes(&cluster)?;
    ask(client, "EXPIRE h 100000")?;
    ensure!(log_bytes(&cluster)? > logged && ask(client, deadlines)? != before);
    Ok(())
}

#[test]
fn a_refresh_during_a_split_overrides_a_deadline_that_it_has_not_seen() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.flag("--namespace", "0:refresh_slack_percent=10");
    })?;
    let everywhere = &mut cluster.redis_at(3, "ALL")?;
    let mut sides = [cluster.redis_at(1, "ONE")?, cluster.redis(2)?];
    for _ in 0..2 {
        let [shortening, refreshing] = &mut sides;
        eventually("all servers have the keys", || {
            ask(
                everywhere,
                "SET s v EX 86400; HSET h f v; PERSIST h; EXPIRE h 86400; SET t v EX 86400",
            )
        })?;
        cluster.cut(1)?;
        eventually("one side shortens the deadlines", || {
            ask(shortening, "EXPIRE s 500; EXPIRE h 500; EXPIRE t 500")
        })?;
        await_skips(refreshing, false)?;
        eventually("it refreshes the keys", || {
            ask(refreshing, "EXPIRE t 86400; MULTI; GETEX s EX 86400; EXPIRE h 86400; EXEC")
        })?;
        cluster.heal()?;
        await_skips(&mut cluster.redis(2)?, true)?;
        for key in ["s", "h", "t"] {
            let ttl = eventually("all servers answer", || ask(everywhere, &format!("TTL {key}")))?;
            ensure!(ttl.starts_with("(integer) 86"), "{key}: {ttl}");
        }
        sides.reverse();
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_skipped_refresh_aborts_no_transaction_and_publishes_no_event() -> Result<()> {
    for mode in ["available", "consistent"] {
        let cluster = Cluster::start_with(3, |server| {
            server.long_timeouts();
            server.flag("--namespace", format!("0:mode={mode},refresh_slack_percent=10"));
        })?;
        let client = &mut cluster.redis(1)?;
        await_skips(client, true)?;
        ask(client, "SET s v EX 86400; CONFIG SET notify-keyspace-events Kg; WATCH s")?;
        let subscriber = &mut cluster.redis(3)?;
        ask(subscriber, "SUBSCRIBE __keyspace@0__:s")?;
        cluster.call(2, &["EXPIRE", "s", "87000"])?;
        ensure!(ask(client, "MULTI; PERSIST s; EXEC")? == "[(integer) 1]");
        let event = subscriber.receive()?.to_string();
        ensure!(event.contains("persist"), "{event}");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_slack_survives_a_restart_and_a_preset_turns_it_off() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    for wrong in ["51", "-1", "0.5", "300"] {
        let body = format!(r#"{{"refresh_slack_percent": {wrong}}}"#);
        let refusal = cluster.put(1, "/v1/namespaces/0", &body)?;
        ensure!(refusal.status == 400, "{wrong}");
        ensure!(String::from_utf8(refusal.body)?.contains("from 0 to 50"), "{wrong}");
    }
    cluster.moim(&SET_SLACK)?.successful()?;
    cluster.moim(&["namespace", "set", "0", "max_ttl_ms=30d"])?.successful()?;
    cluster.kill(&[1])?;
    cluster.restart(&[1])?;
    ensure!(cluster.json(1, "/v1/namespaces/0")?["refresh_slack_percent"] == 10);
    ensure!(skips(&mut cluster.redis(1)?)?);
    cluster.call(1, &["DEL", "probe"])?;
    cluster.moim(&["namespace", "set", "0", "--for", "sessions"])?.successful()?;
    ensure!(!skips(&mut cluster.redis(1)?)?);
    Ok(())
}
