//! Backups, imports, users, Memcached and `moim doctor` with a consistent namespace.

use std::io::{Read as _, Write as _};

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::process::Background;
use moim_e2e::{Cluster, Connection, Reply, Server, eventually, needs, redis};

use crate::consistent::{NAMESPACE, check, connect, sample, start, with_namespace};

#[test]
#[ignore = "long"]
fn a_restore_keeps_the_keys_the_mode_and_the_order_of_fencing_numbers() -> Result<()> {
    let source = start()?;
    let select = |cluster: &Cluster, server| {
        eventually("the server knows the namespace", || {
            let mut connection = cluster.redis(server)?;
            connection.expect(&["SELECT", "jobs"])?;
            Ok(connection)
        })
    };
    let lock = |connection: &mut Connection| match connection.expect(&[
        "MOIM.LOCK",
        "lock",
        "ann",
        "3600000",
    ])? {
        Reply::Integer(fencing_number) => Ok(fencing_number),
        other => bail!("the lock was refused: {other}"),
    };
    source.moim(&["namespace", "create", "jobs", "mode=consistent"])?.successful()?;
    let mut connection = select(&source, 1)?;
    sample::write(&mut connection)?;
    lock(&mut connection)?;
    let place = source.root().join("backups").display().to_string();
    source.moim(&["backup", "create", "--to", &place, "-n", "jobs"])?.successful()?;
    source.moim(&["backup", "verify", "--from", &place])?.successful()?;
    let after_backup = lock(&mut connection)?;
    source.kill(&crate::consistent::ALL)?;

    let target = Cluster::start_with(3, Server::long_timeouts)?;
    target.moim(&["backup", "restore", "--from", &place])?.successful()?;
    let mut connection = select(&target, 2)?;
    sample::verify(&mut connection)?;
    // Only a consistent namespace has locks.
    check(&mut connection, "MOIM.LOCK lock bob 1000", "(nil)")?;
    let after_restore = lock(&mut connection)?;
    ensure!(after_restore > after_backup, "{after_restore} follows {after_backup}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn an_import_from_redis_copies_all_types() -> Result<()> {
    needs::program("redis-server")?;
    let cluster = start()?;
    // Server 4 is never started, so its port is free.
    let address = cluster.addresses(4).redis;
    let mut command = cluster.command("redis-server");
    command.args(["--bind", "127.0.0.1", "--save", "", "--port", &address.port().to_string()]);
    let _redis = Background::start(command.args(["--repl-diskless-sync-delay", "0"]))?;
    let mut source = eventually("Redis listens", || Ok(Connection::open(address)?))?;
    source.expect(&["SELECT", NAMESPACE])?;
    sample::write(&mut source)?;
    let from = format!("redis://{address}");
    cluster.moim(&["import", "--state-dir", "state", "--from", &from])?.successful()?;
    sample::verify(&mut connect(&cluster, 2)?)
}

#[test]
#[ignore = "long"]
fn a_restricted_user_locks_and_watches_only_its_own_keys() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        with_namespace(server);
        server.long_timeouts();
        server.password = Some("password-of-default".to_owned());
    })?;
    let create = ["user", "create", "app", "~{app}*", "%R~{shared}*", "+@all", "-@dangerous"];
    let password = cluster.moim(&create)?.successful()?.stdout;
    let mut app = Connection::open(cluster.addresses(2).redis)?;
    app.expect(&["AUTH", "app", password.trim()])?;
    app.expect(&["SELECT", NAMESPACE])?;
    check(&mut app, "INCR {app}count", "(integer) 1")?;
    app.expect(&["MOIM.LOCK", "{app}lock", "ann", "3600000"])?;
    check(&mut app, "MOIM.UNLOCK {app}lock ann", "(integer) 1")?;
    app.expect(&["MOIM.WATCH", "{shared}setting"])?;
    for line in [
        "GET {other}key",
        "MOIM.LOCK {shared}lock ann 1000",
        "MOIM.UNLOCK {shared}lock ann",
        "MOIM.WATCH {other}key",
        "MOIM.WATCH {other} PREFIX",
    ] {
        let reply = app.call(&line.split(' ').collect::<Vec<_>>())?;
        ensure!(reply.error_code() == Some("NOPERM"), "{line}: {reply}");
    }
    Ok(())
}

/// Sends Memcached requests on a new connection, and returns all replies.
fn memcached(cluster: &Cluster, server: u16, requests: &str) -> Result<String> {
    let mut stream = redis::connect(cluster.addresses(server).memcached())?;
    stream.write_all(format!("{requests}quit\r\n").as_bytes())?;
    let mut replies = String::new();
    stream.read_to_string(&mut replies)?;
    Ok(replies)
}

#[test]
#[ignore = "long"]
fn memcached_clients_compare_and_swap_across_servers() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        with_namespace(server);
        server.long_timeouts();
        server.serve_memcached();
        server.set("node.memcached_namespace", NAMESPACE);
    })?;
    let expect = |server, requests: &str, expected: &str| {
        let replies = memcached(&cluster, server, requests)?;
        ensure!(replies == expected, "{requests:?} returned {replies:?}");
        Ok(())
    };
    expect(1, "add key 0 0 1\r\n1\r\n", "STORED\r\n")?;
    expect(2, "add key 0 0 1\r\n2\r\n", "NOT_STORED\r\n")?;
    let read = memcached(&cluster, 3, "gets key\r\n")?;
    let version =
        read.split_whitespace().nth(4).with_context(|| format!("gets returned {read}"))?;
    let swap = format!("cas key 0 0 1 {version}\r\n5\r\n");
    expect(1, &swap, "STORED\r\n")?;
    expect(2, &swap, "EXISTS\r\n")?;
    expect(3, "incr key 2\r\n", "7\r\n")?;
    check(&mut connect(&cluster, 1)?, "GET key", r#""7""#)?;
    cluster.cut(3)?;
    cluster.await_connected(&[3], 1)?;
    let refusal = memcached(&cluster, 3, "incr key 1\r\n")?;
    ensure!(refusal.starts_with("SERVER_ERROR"), "{refusal}");
    expect(1, "get key\r\n", "VALUE key 0 1\r\n7\r\nEND\r\n")
}

#[test]
#[ignore = "long"]
fn the_doctor_accepts_a_healthy_cluster_and_reports_a_lost_majority() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        with_namespace(server);
        server.long_timeouts();
        server.set("node.redis_connections_max", 50);
        server.set("node.http_connections_max", 50);
    })?;
    sample::write(&mut connect(&cluster, 1)?)?;
    eventually("the doctor finds no problem", || cluster.moim(&["doctor"])?.successful())?;
    cluster.kill(&[2, 3])?;
    cluster.await_connected(&[1], 1)?;
    let report = cluster.moim(&["doctor"])?.exited_with(1)?.stdout;
    ensure!(report.contains("majority"), "{report}");
    Ok(())
}
