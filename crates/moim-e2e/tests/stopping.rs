//! A server announces its stop, keeps serving, and closes its ports last.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Connection, Reply, Server, eventually, needs, wait_until};
use rustix::process::Signal;

/// Gives the server a notice period that outlasts the scenario, so only another rule can end it.
fn endless_notice(server: &mut Server) {
    server.long_timeouts();
    server.set("node.stop_notice_ms", 3_600_000);
}

fn start(servers: u16, shards: u16) -> Result<Cluster> {
    let cluster = Cluster::with_shards(servers, shards)?;
    cluster.configure_all(endless_notice);
    cluster.start_founders()?;
    cluster.await_all_up(&cluster.founders())?;
    Ok(cluster)
}

/// Returns a connection that the server has accepted.
fn connect(cluster: &Cluster, server: u16) -> Result<Connection> {
    let mut client = cluster.redis(server)?;
    client.expect(&["PING"])?;
    Ok(client)
}

fn announce_stop(cluster: &Cluster, server: u16) -> Result<()> {
    cluster.signal(server, Signal::TERM)?;
    wait_until("/readyz fails", || Ok(cluster.get(server, "/readyz")?.status == 503))
}

/// Checks that the first node of server 1 redirects every key to another server, which serves it.
fn await_redirections(cluster: &Cluster) -> Result<()> {
    let mut client = Connection::open(cluster.addresses(1).cluster)?;
    for key in (0..30).map(|number| format!("key:{number}")) {
        let target = eventually("the key is redirected", || {
            let reply = client.call(&["GET", &key])?;
            ensure!(reply.error_code() == Some("MOVED"), "{reply}");
            Ok(reply.error().and_then(|it| it.rsplit(' ').next()).unwrap_or_default().parse()?)
        })?;
        Connection::open(target)?.expect(&["INCR", &key])?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_stopping_server_serves_and_redirects_until_a_second_signal() -> Result<()> {
    let cluster = start(3, 1)?;
    let mut old = connect(&cluster, 1)?;
    announce_stop(&cluster, 1)?;
    await_redirections(&cluster)?;
    let port = format!("(integer) {}", cluster.addresses(1).cluster.port());
    for server in 1..=3 {
        let table = cluster.call(server, &["CLUSTER", "SLOTS"])?.to_string();
        ensure!(table.contains("16383") && !table.contains(&port), "{table}");
        let masters = cluster.call(server, &["SENTINEL", "CKQUORUM", "mymaster"])?.to_string();
        ensure!(masters.contains("OK 2 "), "{masters}");
    }
    ensure!(old.call(&["INCR", "count"])? == Reply::Integer(1));
    ensure!(cluster.call(1, &["INCR", "count"])? == Reply::Integer(2));
    ensure!(cluster.put(1, "/v1/kv/0/key", "value")?.status == 204);
    old.expect(&["PING"])?;
    cluster.stop(1)
}

#[test]
#[ignore = "long"]
fn a_server_waits_for_the_clients_of_every_shard_and_no_longer() -> Result<()> {
    let cluster = start(3, 2)?;
    let mut second_shard = cluster.addresses(1).cluster;
    second_shard.set_port(second_shard.port() + 1);
    let mut client = Connection::open(second_shard)?;
    client.expect(&["PING"])?;
    announce_stop(&cluster, 1)?;
    wait_until("the connection has outlasted a stop without clients", || {
        let info = client.expect(&["CLIENT", "INFO"])?.to_string();
        Ok((0..4).all(|age| !info.contains(&format!(" age={age} "))))
    })?;
    await_redirections(&cluster)?;
    drop(client);
    ensure!(cluster.await_exit(1)?.success());
    // This server has no clients from the start.
    cluster.stop(2)
}

#[test]
#[ignore = "long"]
fn servers_do_not_wait_if_no_other_can_take_their_clients() -> Result<()> {
    for (servers, shards) in [(1, 2), (3, 1)] {
        let cluster = start(servers, shards)?;
        let _clients = (1..=servers).map(|it| connect(&cluster, it)).collect::<Result<Vec<_>>>()?;
        (1..=servers).try_for_each(|server| cluster.signal(server, Signal::TERM))?;
        for server in 1..=servers {
            ensure!(cluster.await_exit(server)?.success());
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_server_shares_its_slot_table_with_release_7_and_redirects_to_it() -> Result<()> {
    let old = needs::release(7)?;
    let cluster = Cluster::new(3)?;
    cluster.configure_all(Server::long_timeouts);
    cluster.configure(1, endless_notice);
    for server in [2, 3] {
        cluster.configure(server, |it| it.program.clone_from(&old));
    }
    cluster.start_founders()?;
    cluster.await_all_up(&[1, 2, 3])?;
    let table = |server| cluster.call(server, &["CLUSTER", "SLOTS"]);
    wait_until("the tables are equal", || Ok(table(1)? == table(2)?))?;
    let _client = connect(&cluster, 1)?;
    announce_stop(&cluster, 1)?;
    await_redirections(&cluster)?;
    wait_until("the tables are equal again", || Ok(table(1)? == table(2)?))?;
    cluster.stop(1)
}
