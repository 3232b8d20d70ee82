//! Commands about clients, logs and scripts on a healthy cluster.

use anyhow::{Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, Server, eventually};

use crate::one_server::{check, count_probes, probe, run};

#[test]
#[ignore = "long"]
fn commands_about_the_server_cover_all_nodes() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    clients(&cluster, 2)?;
    pause(&cluster)?;
    logs(&cluster)?;
    stored_scripts(&cluster)?;
    commands_in_scripts(&cluster)?;
    monitor(&cluster)?;
    copies_and_backups(&cluster)
}

#[test]
#[ignore = "long"]
fn commands_about_clients_cover_all_shards_of_a_server() -> Result<()> {
    let cluster = Cluster::with_shards(1, 2)?;
    cluster.configure_all(Server::long_timeouts);
    cluster.start_founders()?;
    clients(&cluster, 1)
}

#[test]
#[ignore = "long"]
fn a_setting_chooses_how_the_plain_port_presents_itself() -> Result<()> {
    const DISABLED: &str = "ERR This instance has cluster support disabled";
    let cluster = Cluster::new(3)?;
    cluster.configure_all(Server::long_timeouts);
    cluster.configure(2, |server| server.set("node.plain_port_mode", "standalone"));
    cluster.configure(3, |server| server.set("node.plain_port_mode", "node"));
    cluster.start_founders()?;
    cluster.await_all_up(&[1, 2, 3])?;
    let hybrid = &mut probe(&cluster, 1)?.0;
    let standalone = &mut probe(&cluster, 2)?.0;
    let node = &mut probe(&cluster, 3)?.0;

    let cluster_port = &mut Connection::open(cluster.addresses(2).cluster)?;
    for line in ["CLUSTER INFO", "CLUSTER SLOTS", "CLUSTER KEYSLOT a", "READONLY", "ASKING"] {
        ensure!(run(standalone, line)?.error() == Some(DISABLED), "{line}");
        for client in [&mut *hybrid, &mut *node, &mut *cluster_port] {
            ensure!(run(client, line)?.error().is_none(), "{line}");
        }
    }
    check(standalone, "EVAL return(redis.call('cluster','info')) 0", DISABLED)?;

    ensure!([count_probes(hybrid)?, count_probes(standalone)?, count_probes(node)?] == [3, 3, 1]);
    eventually("one client is left", || check(node, "INFO clients", "connected_clients:1\\r"))?;
    check(node, "CONFIG SET timeout 777", "OK")?;
    ensure!(!run(hybrid, "CONFIG GET timeout")?.to_string().contains("777"));
    check(node, "CLIENT KILL TYPE normal", "(integer) 0")
}

fn clients(cluster: &Cluster, other: u16) -> Result<()> {
    let ((mut near, near_id), (mut far, far_id)) = (probe(cluster, 1)?, probe(cluster, other)?);
    ensure!(near_id != far_id && count_probes(&mut near)? == 2);
    ensure!(count_probes(&mut Connection::open(cluster.addresses(1).cluster)?)? == 1);
    check(&mut near, &format!("CLIENT LIST ID {far_id}"), &format!("id={far_id} "))?;
    far.send(&command(&["BLPOP", "nothing", "0"]))?;
    eventually("the client is blocked", || check(&mut near, "INFO", "blocked_clients:1\\r"))?;
    check(&mut near, &format!("CLIENT UNBLOCK {far_id} ERROR"), "(integer) 1")?;
    ensure!(far.receive()?.error_code() == Some("UNBLOCKED"));
    check(&mut near, "CLIENT KILL NAME probe MAXAGE 86400", "(integer) 0")?;
    eventually("it is a second old", || {
        check(&mut near, "CLIENT KILL NAME probe MAXAGE 1", "(integer) 1")
    })?;
    ensure!(far.receive().is_err(), "the connection is still open");
    Ok(())
}

fn pause(cluster: &Cluster) -> Result<()> {
    let mut operator = cluster.redis(1)?;
    let mut writer = cluster.redis(2)?;
    let mut queuer = cluster.redis(3)?;
    let mut leaver = probe(cluster, 3)?.0;
    check(&mut queuer, "MULTI", "OK")?;
    check(&mut queuer, "INCR paused", "QUEUED")?;
    let script = "#!lua flags=no-writes\nreturn redis.call('get', 'paused')";
    let sha = operator.expect(&["SCRIPT", "LOAD", script])?.to_string().replace('"', "");
    let library = "#!lua name=paused\nredis.register_function{function_name = 'peek', flags = {'no-writes'}, \
        callback = function() return redis.call('get', 'paused') end}";
    operator.expect(&["FUNCTION", "LOAD", library])?;
    writer.send(&command(&["INCR", "paused"]).repeat(200))?;
    check(&mut operator, "CLIENT PAUSE 3600000 WRITE", "OK")?;
    let before = run(&mut operator, "GET paused")?.to_string();
    for read in [["EVAL", script, "0"], ["EVALSHA", &sha, "0"], ["FCALL", "peek", "0"]] {
        ensure!(operator.expect(&read)?.to_string() == before);
    }
    writer.send(&command(&["EVAL", "return redis.call('incr', 'paused')", "0"]))?;
    queuer.send(&command(&["EXEC"]))?;
    leaver.send(&command(&["INCR", "paused"]))?;
    drop(leaver);
    eventually("the paused client has left", || {
        ensure!(count_probes(&mut operator)? == 0);
        Ok(())
    })?;
    for _ in 0..20 {
        check(&mut operator, "GET paused", &before)?;
    }
    check(&mut operator, "CLIENT PAUSE 3600000 ALL", "OK")?;
    check(&mut cluster.redis(2)?, "CLIENT UNPAUSE", "OK")?;
    for _ in 0..201 {
        writer.receive()?;
    }
    queuer.receive()?;
    check(&mut operator, "GET paused", "202")
}

fn logs(cluster: &Cluster) -> Result<()> {
    let (mut near, mut far) = (cluster.redis(1)?, cluster.redis(2)?);
    check(&mut near, "CONFIG SET slowlog-log-slower-than 0", "OK")?;
    check(&mut far, "ECHO slow", "slow")?;
    check(&mut near, "CONFIG SET slowlog-log-slower-than -1", "OK")?;
    check(&mut near, "SLOWLOG GET 1", "\"echo\"")?;
    check(&mut near, "SLOWLOG RESET", "OK")?;
    check(&mut far, "COMMANDLOG LEN slow", "(integer) 0")
}

fn stored_scripts(cluster: &Cluster) -> Result<()> {
    let (mut near, mut far) = (cluster.redis(1)?, cluster.redis(2)?);
    let sha = run(&mut near, "SCRIPT LOAD return(7)")?.text().unwrap_or_default();
    check(&mut far, &format!("SCRIPT SHOW {sha}"), "return(7)")?;
    check(&mut near, "SCRIPT FLUSH", "OK")?;
    check(&mut far, &format!("EVALSHA {sha} 0"), "NOSCRIPT")
}

fn commands_in_scripts(cluster: &Cluster) -> Result<()> {
    let (mut direct, mut by_pattern) = (cluster.redis(2)?, cluster.redis(3)?);
    check(&mut direct, "SUBSCRIBE c", "subscribe")?;
    check(&mut by_pattern, "PSUBSCRIBE c*", "psubscribe")?;
    cluster.moim(&["namespace", "create", "16", "mode=consistent"])?.successful()?;
    // At least one of the two servers does not own the key.
    for (server, database) in [(1, "0"), (2, "0"), (1, "16")] {
        let mut client = cluster.redis(server)?;
        eventually("the database exists", || client.expect(&["SELECT", database]))?;
        client.expect(&["DEL", "n"])?;
        for (script, expected) in [
            (
                "local n = redis.call('incr', 'n') return {n, redis.call('publish', 'c', n)}",
                "[(integer) 1, (integer) 2]",
            ),
            (
                "local n = 0 for i = 1, 150 do n = n + redis.call('publish', 'c' .. i, '') end return n",
                "(integer) 150",
            ),
            ("return redis.call('publish', 'c' .. redis.call('time')[2], '')", "(integer) 1"),
            ("return server.call('info', 'server'):match('redis_mode:(%a+)')", "\"standalone\""),
            ("return redis.call('pubsub', 'numsub', 'c')", "[\"c\", (integer) 1]"),
            ("return redis.call('cluster', 'keyslot', 'foo')", "(integer) 12182"),
            ("return redis.call('select', ARGV[1])", "OK"),
            ("return redis.call('wait', 5, 0)", "(integer) 1"),
            ("return redis.pcall('slowlog', 'get', 'x').err:sub(1, 9)", "\"ERR count\""),
        ] {
            let reply = client.expect(&["EVAL", script, "1", "n", database])?;
            ensure!(reply.to_string() == expected, "{script} returned {reply}");
        }
        check(
            &mut client,
            "EVAL redis.call('incr','n')redis.call('select',1)redis.call('incr','n') 0",
            "nothing was changed",
        )?;
        check(
            &mut client,
            "EVAL return(redis.call('publish','c',redis.call('incr','n'))) 0",
            "(integer) 2",
        )?;
        for number in [1, 2] {
            ensure!(direct.receive()?.to_string() == format!("[\"message\", \"c\", \"{number}\"]"));
        }
    }
    Ok(())
}

fn monitor(cluster: &Cluster) -> Result<()> {
    let (mut monitor, mut far) = (cluster.redis(1)?, cluster.redis(2)?);
    check(&mut monitor, "MONITOR", "OK")?;
    check(&mut far, "ACL SETUSER app on >secret +@all ~k", "OK")?;
    check(&mut far, "AUTH app secret", "OK")?;
    check(&mut far, "MONITOR", "NOPERM")?;
    check(&mut far, "SET k a\"\n", "OK")?;
    for expected in [r#"] "AUTH" "(redacted)" "(redacted)""#, r#"] "SET" "k" "a\"\n""#] {
        let line = monitor.receive()?.to_string();
        ensure!(line.contains(" [0 127.0.0.1:") && line.ends_with(expected), "{line}");
    }
    // Each script runs more than once, because it does not declare its keys.
    for (server, database) in [(1, "0"), (2, "0"), (3, "16")] {
        let mut client = cluster.redis(server)?;
        client.expect(&["SELECT", database])?;
        let info = run(&mut client, "CLIENT INFO")?.to_string();
        let number = info.split(' ').find_map(|it| it.strip_prefix("db=")).unwrap_or_default();
        client.expect(&["EVAL", "redis.call('get', 'x') redis.call('set', 'y', 1)", "0"])?;
        let get = format!(r#"[{number} lua] "get" "x""#);
        for expected in ["SELECT", "CLIENT", "EVAL", &get, r#" lua] "set" "y" "1""#] {
            let line = monitor.receive()?.to_string();
            ensure!(line.contains(expected), "{line} lacks {expected}");
        }
    }
    check(&mut monitor, "RESET", "RESET")?;
    check(&mut monitor, "CLIENT INFO", "flags=N")
}

fn copies_and_backups(cluster: &Cluster) -> Result<()> {
    let mut client = cluster.redis(1)?;
    for line in ["SET a 1", "INCR a", "RPUSH b 1", "EXPIRE b 999", "DEL a", "SELECT 16", "SET a 1"]
    {
        ensure!(run(&mut client, line)?.error().is_none(), "{line} failed");
        check(&mut client, "WAIT 2 0", "(integer) 2")?;
    }
    check(&mut client, "WAITAOF 1 2 0", "[(integer) 1, (integer) 2]")?;
    check(&mut client, "LASTSAVE", "(integer) 0")?;
    cluster.moim(&["backup", "create", "--to", "backups"])?.successful()?;
    eventually("the backup is recorded", || {
        ensure!(matches!(run(&mut client, "LASTSAVE")?, Reply::Integer(1..)));
        Ok(())
    })?;
    check(&mut client, "INFO persistence", "bgsave_status:ok")
}
