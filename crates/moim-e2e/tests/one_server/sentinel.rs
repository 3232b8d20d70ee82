//! Sentinel clients find a healthy server, and move to another when it fails.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::Background;
use moim_e2e::{Cluster, Connection, Reply, Server, eventually, needs, wait_until};

use crate::one_server::check;

fn port(cluster: &Cluster, server: u16) -> String {
    cluster.addresses(server).redis.port().to_string()
}

/// The server that these servers name as the master, once they agree.
fn master(cluster: &Cluster, sentinels: &[u16]) -> Result<u16> {
    eventually("the servers name the same master", || {
        let ask =
            |server: &u16| cluster.call(*server, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "shop"]);
        let replies = sentinels.iter().map(ask).collect::<Result<Vec<_>>>()?;
        let address =
            |server| Reply::Array(vec!["127.0.0.1".into(), port(cluster, server).as_str().into()]);
        let named = (1..=3).find(|server| replies.iter().all(|reply| *reply == address(*server)));
        named.with_context(|| format!("{replies:?}"))
    })
}

#[test]
#[ignore = "long"]
fn a_paused_or_isolated_master_is_replaced_and_subscribers_are_told() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let first = master(&cluster, &[1, 2, 3])?;
    let others: Vec<u16> = (1..=3).filter(|server| *server != first).collect();
    let mut subscriber = cluster.redis(others[0])?;
    check(&mut subscriber, "SUBSCRIBE +switch-master", "subscribe")?;
    cluster.pause(first)?;
    wait_until("the master changes", || Ok(master(&cluster, &others)? != first))?;
    let switch = format!("\"shop 127.0.0.1 {} 127.0.0.1 ", port(&cluster, first));
    while !subscriber.receive()?.to_string().contains(&switch) {}
    cluster.resume(first)?;
    wait_until("the master returns", || Ok(master(&cluster, &[1, 2, 3])? == first))?;
    cluster.cut(first)?;
    wait_until("the isolated server names another", || Ok(master(&cluster, &[1, 2, 3])? != first))?;
    check(&mut cluster.redis(first)?, "SENTINEL MASTERS", "master,s_down")
}

#[test]
#[ignore = "long"]
fn an_isolated_server_does_not_name_itself_again_when_its_requests_time_out() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let mut writers = (0..8).map(|_| cluster.redis(1)).collect::<Result<Vec<_>>>()?;
    let mut sentinel = cluster.redis(1)?;
    cluster.pause(2)?;
    cluster.pause(3)?;
    for (number, writer) in writers.iter_mut().enumerate() {
        writer.send(format!("SET {number} value\r\n").as_bytes())?;
    }
    let mut names_another = || check(&mut sentinel, "SENTINEL MASTERS", "master,s_down");
    eventually("the server notices the silence", &mut names_another)?;
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(2) {
        names_another()?;
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn an_isolated_server_disconnects_its_clients_if_it_is_configured_to() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.disconnect_when_cut_off_ms", 1_000);
    })?;
    let (mut isolated, mut other) = (cluster.redis(1)?, cluster.redis(2)?);
    cluster.cut(1)?;
    wait_until("the connection is closed", || Ok(isolated.call(&["PING"]).is_err()))?;
    check(&mut other, "PING", "PONG")
}

#[test]
#[ignore = "long"]
fn an_isolated_server_disconnects_only_its_sentinel_clients_by_default() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut plain = (1..=3).map(|it| cluster.redis(it)).collect::<Result<Vec<_>>>()?;
    // All clients have one IP address here, so only their times tell them apart.
    for client in &mut plain {
        wait_until("the connection is two seconds old", || {
            let info = client.expect(&["CLIENT", "INFO"])?.to_string();
            Ok(!info.contains(" age=0 ") && !info.contains(" age=1 "))
        })?;
    }
    let first = master(&cluster, &[1])?;
    let mut referred = cluster.redis(first)?;
    master(&cluster, &[1, 2, 3])?;
    cluster.cut(first)?;
    wait_until("the connection is closed", || Ok(referred.call(&["PING"]).is_err()))?;
    plain.iter_mut().try_for_each(|client| check(client, "PING", "PONG"))
}

/// Returns the master, and a connection that it has recognised as a Sentinel client's.
fn referred(cluster: &Cluster) -> Result<(u16, Connection)> {
    eventually("a connection follows its referral within a second", || {
        let first = master(cluster, &[1, 2, 3])?;
        let mut client = cluster.redis(first)?;
        check(&mut client, "SENTINEL MASTERS", &port(cluster, first))?;
        check(&mut client, "CLIENT INFO", " age=0 ")?;
        Ok((first, client))
    })
}

#[test]
#[ignore = "long"]
fn a_resumed_server_discards_the_writes_of_clients_that_have_moved() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let (first, sentinel_client) = referred(&cluster)?;
    let other = first % 3 + 1;
    let mut patient = cluster.redis(first)?;
    let mut moving = [sentinel_client, Connection::open(cluster.addresses(first).cluster)?];
    for client in &mut moving {
        check(client, "CLIENT SETNAME moving", "OK")?;
    }
    cluster.pause(first)?;
    cluster.await_connected(&[other], 2)?;
    for mut client in moving {
        client.send(b"SET session old\r\n")?;
    }
    patient.send(b"PING\r\n")?;
    eventually("another server saves", || {
        check(&mut cluster.redis(other)?, "SET session new", "OK")
    })?;
    cluster.resume(first)?;
    ensure!(patient.receive()?.to_string().contains("PONG"));
    wait_until("the abandoned connections are closed", || {
        let list =
            Connection::open(cluster.addresses(first).cluster)?.expect(&["CLIENT", "LIST"])?;
        Ok(!list.to_string().contains("name=moving"))
    })?;
    let value =
        eventually("the key is readable", || cluster.redis(other)?.expect(&["GET", "session"]))?;
    ensure!(value == Reply::from("new"), "{value}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn an_isolated_master_disconnects_a_client_instead_of_failing_its_read() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.disconnect_when_cut_off_ms", 3_600_000);
    })?;
    let (first, mut reader) = referred(&cluster)?;
    let (_, mut counter) = referred(&cluster)?;
    let (_, mut watcher) = referred(&cluster)?;
    watcher.expect(&["WATCH", "session"])?;
    cluster.cut(first)?;
    cluster.await_connected(&[first], 1)?;
    let reply = reader.call(&["GET", "session"]);
    ensure!(reply.is_err(), "{reply:?}");
    ensure!(watcher.call(&["GET", "session"])?.error().is_some());
    // A client must not repeat an increment silently, so it gets the error first.
    ensure!(counter.call(&["INCR", "count"])?.error().is_some());
    ensure!(counter.call(&["PING"]).is_err());
    let mut client = Connection::open(cluster.addresses(first).cluster)?;
    wait_until("a cluster client is disconnected too", || {
        Ok(client.call(&["GET", "session"]).is_err())
    })
}

#[test]
#[ignore = "long"]
fn a_master_with_a_stalled_disk_is_replaced() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let (first, mut client) = referred(&cluster)?;
    cluster.slow_disk(first, "commit=4s")?;
    wait_until("the master changes", || Ok(master(&cluster, &[1, 2, 3])? != first))?;
    wait_until("the connection is closed", || Ok(client.call(&["SET", "session", "a"]).is_err()))?;
    cluster.slow_disk(first, "")
}

/// The commands are those of StackExchange.Redis.
#[test]
#[ignore = "long"]
fn the_sentinel_port_says_sentinel_and_lists_only_other_sentinel_ports() -> Result<()> {
    // The ports of spare servers are reserved for this scenario. Server 3 has no Sentinel port.
    let cluster = Cluster::new(3)?;
    let [first, second, mapped] = [4, 5, 6].map(|spare| cluster.addresses(spare).redis);
    cluster.configure(1, |server| server.set("node.listen_sentinel", first));
    cluster.configure(2, |server| {
        server.set("node.listen_sentinel", second);
        server.set("node.advertise_sentinel_port", mapped.port());
    });
    cluster.start_founders()?;
    for (own, other) in [(first, mapped), (second, first)] {
        let mut client = Connection::open(own)?;
        for (line, expected) in [
            ("HELLO 2", "sentinel"),
            ("INFO server", "redis_mode:sentinel"),
            ("ROLE", "sentinel"),
            ("SENTINEL GET-MASTER-ADDR-BY-NAME shop", "127.0.0.1"),
            ("GET key", "unknown command 'get' on the Sentinel port"),
        ] {
            check(&mut client, line, expected)?;
        }
        eventually("the other Sentinel port is listed", || {
            let listed = client.expect(&["SENTINEL", "SENTINELS", "shop"])?.to_string();
            let has_port = listed.contains(&format!("\"{}\"", other.port()));
            ensure!(has_port && listed.matches("runid").count() == 1, "{listed}");
            Ok(())
        })?;
        check(&mut client, "SUBSCRIBE +switch-master", "subscribe")?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_server_advertises_its_mapped_ports() -> Result<()> {
    // The ports of a spare server are reserved for this scenario.
    let cluster = Cluster::with_shards(1, 2)?;
    let outer = cluster.addresses(2);
    let ports = [
        ("redis", outer.redis),
        ("cluster", outer.cluster),
        ("http", outer.http),
        ("peer", outer.peer),
    ];
    cluster.configure(1, |server| {
        server.found.clear();
        for (name, address) in ports {
            server.set(&format!("node.advertise_{name}_port"), address.port());
        }
    });
    cluster.restart(&[1])?;
    let members = cluster.members(1)?;
    for (name, address) in ports {
        let address = address.to_string();
        ensure!(members.iter().any(|member| member["addresses"][name] == address), "{members:?}");
    }
    ensure!(master(&cluster, &[1])? == 2);
    let slots = Connection::open(cluster.addresses(1).cluster)?.call(&["CLUSTER", "SLOTS"])?;
    ensure!(slots.to_string().contains(&(outer.cluster.port() + 1).to_string()), "{slots}");
    Ok(())
}

/// Runs a program of `clients/sentinel`, and kills the server that is both its master and its first Sentinel.
///
/// The program gets the Sentinels' ports. It keeps incrementing `count`, and prints each result with its server's port.
fn survives_the_loss_of_its_master(program: impl FnOnce(&Cluster) -> Command) -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let first = master(&cluster, &[1, 2, 3])?;
    let servers = [first, first % 3 + 1, (first + 1) % 3 + 1];
    let mut client =
        Background::start(program(&cluster).args(servers.map(|it| port(&cluster, it))))?;
    let mut await_writes = |server| {
        let line_end = format!(" {}\n", port(&cluster, server));
        wait_until(&format!("the client writes through server {server}"), || {
            client.ensure_running()?;
            Ok(client.stdout()?.matches(&line_end).count() >= 5)
        })
    };
    await_writes(first)?;
    cluster.kill(&[first])?;
    cluster.await_connected(&servers[1..], 2)?;
    await_writes(master(&cluster, &servers[1..])?)?;
    let output = client.stdout()?;
    let counts = output.lines().filter_map(|line| line.split_once(' ')?.0.parse::<u64>().ok());
    ensure!(
        counts.is_sorted_by(|earlier, later| earlier < later),
        "an increment was lost: {output}"
    );
    Ok(())
}

#[test]
#[ignore = "long"]
fn redis_py_survives_the_loss_of_its_master() -> Result<()> {
    let python = needs::python(&["redis"])?;
    survives_the_loss_of_its_master(|cluster| {
        let mut command = cluster.command(python);
        command.arg(needs::client_file("sentinel/counter.py"));
        command
    })
}

#[test]
#[ignore = "long"]
fn ioredis_survives_the_loss_of_its_master() -> Result<()> {
    let modules = needs::node_modules(&["ioredis"])?;
    survives_the_loss_of_its_master(|cluster| {
        let mut command = cluster.command("node");
        command.env("NODE_PATH", modules).arg(needs::client_file("sentinel/counter.js"));
        command
    })
}

#[test]
#[ignore = "release"]
fn lettuce_survives_the_loss_of_its_master() -> Result<()> {
    needs::program("javac")?;
    let pom = ("pom.xml", include_str!("../../clients/pipelines/pom.xml"));
    let download = "mvn --batch-mode --quiet dependency:copy-dependencies -DoutputDirectory=jars";
    let library = needs::install("lettuce", &[pom], download)?;
    survives_the_loss_of_its_master(|cluster| {
        let mut command = cluster.command("java");
        command.args(["-XX:TieredStopAtLevel=1", "-cp"]).arg(library.join("jars/*"));
        command.arg(needs::client_file("sentinel/Counter.java"));
        command
    })
}
