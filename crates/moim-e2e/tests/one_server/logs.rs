//! The keys, scripts and totals that the logs and `CLIENT LIST` show across servers.

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Connection, Server, eventually};

use super::{check, probe, run};

const LOGS: [&str; 4] = [
    "SLOWLOG GET -1",
    "COMMANDLOG GET -1 slow",
    "COMMANDLOG GET -1 large-request",
    "COMMANDLOG GET -1 large-reply",
];

/// The SHA-1 of `return 1`.
const SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

/// Starts two servers that log every command, with a user `tenant` who may use only its own keys.
fn start() -> Result<Cluster> {
    let cluster = Cluster::new(2)?;
    let secret = cluster.write_file("secret", "the secret between the nodes")?;
    cluster.configure_all(Server::long_timeouts);
    cluster.configure_all(|server| server.env("MOIM_NODE_PEER_SECRET_FILE", secret.display()));
    cluster.start_founders()?;
    cluster.await_all_up(&[1, 2])?;
    let mut admin = cluster.redis(1)?;
    check(&mut admin, "ACL SETUSER tenant on >password +@all ~tenant:*", "OK")?;
    let settings =
        "slowlog-log-slower-than 0 commandlog-request-larger-than 0 commandlog-reply-larger-than 0";
    check(&mut admin, &format!("CONFIG SET {settings}"), "OK")?;
    Ok(cluster)
}

fn tenant(cluster: &Cluster, server: u16) -> Result<Connection> {
    let mut client = cluster.redis(server)?;
    eventually("the server knows the user", || check(&mut client, "AUTH tenant password", "OK"))?;
    Ok(client)
}

/// Checks that a command's reply contains `shown`, but not `hidden`.
fn check_hidden(client: &mut Connection, line: &str, shown: &str, hidden: &str) -> Result<()> {
    let reply = run(client, line)?.to_string();
    ensure!(reply.contains(shown) && !reply.contains(hidden), "{line} returned {reply}");
    Ok(())
}

#[test]
fn the_logs_name_scripts_to_all_readers_and_keys_to_those_who_may_read_them() -> Result<()> {
    let cluster = start()?;
    let mut far = cluster.redis(2)?;
    far.expect(&["HSET", "whale", "field", "a-value"])?;
    far.expect(&["EVAL", "return 1", "1", "whale", "a-value"])?;
    far.expect(&["EVALSHA", SHA, "1", "whale"])?;
    far.expect(&["EVAL", "return redis.call('hlen', 'whale')", "0"])?;
    for server in [1, 2] {
        let (mut admin, mut tenant) = (cluster.redis(server)?, tenant(&cluster, server)?);
        for line in LOGS {
            check_hidden(&mut admin, line, "\"hset\", \"whale\"", "a-value")?;
            check(&mut admin, line, &format!("\"eval\", \"{SHA}\", \"whale\""))?;
            check_hidden(&mut tenant, line, &format!("\"evalsha\", \"{SHA}\""), "whale")?;
        }
        check(&mut tenant, "GET whale", "NOPERM")?;
        check_hidden(&mut tenant, "ACL LOG", "(redacted)", "whale")?;
        check(&mut admin, "ACL LOG", "whale")?;
        ensure!(!cluster.log(server).contains("whale"), "the server's log has a key");
    }
    Ok(())
}

#[test]
fn client_list_has_the_totals_of_a_client_of_another_server() -> Result<()> {
    let cluster = Cluster::start_with(2, Server::long_timeouts)?;
    cluster.await_all_up(&[1, 2])?;
    let ((mut client, id), mut near) = (probe(&cluster, 2)?, cluster.redis(1)?);
    let mut totals = || -> Result<Vec<u64>> {
        let line = run(&mut near, &format!("CLIENT LIST ID {id}"))?.text().context("no text")?;
        let total = |name: &str| -> Result<u64> {
            let value = line.split_whitespace().find_map(|field| field.strip_prefix(name));
            Ok(value.with_context(|| format!("{line} lacks {name}"))?.parse()?)
        };
        ["tot-net-in=", "tot-net-out=", "tot-cmds="].into_iter().map(total).collect()
    };
    let before = totals()?;
    check(&mut client, "PING", "PONG")?;
    // The request is `*1 $4 PING`, and the reply is `+PONG`.
    assert_eq!(totals()?, [before[0] + 14, before[1] + 7, before[2] + 1]);
    check_hidden(&mut client, "CLIENT INFO", "lib-ver=", "tot-cmds")
}
