//! Blocking pops whose clients, producers and keys are on different servers.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, Server, step, wait_until};

/// Enough keys that every server owns some.
const KEYS: usize = 12;

fn await_blocked(cluster: &Cluster, server: u16, clients: usize) -> Result<()> {
    wait_until("the clients are blocked", || {
        let info = cluster.call(server, &["INFO", "clients"])?.text().unwrap_or_default();
        Ok(info.contains(&format!("blocked_clients:{clients}\r")))
    })
}

fn block(cluster: &Cluster, server: u16, key: &str) -> Result<Connection> {
    let mut client = cluster.redis(server)?;
    client.send(&command(&["BLPOP", "unused", key, "0"]))?;
    Ok(client)
}

fn popped(client: &mut Connection) -> Result<String> {
    match client.receive()? {
        Reply::Array(items) => Ok(items[1].text().unwrap_or_default()),
        other => anyhow::bail!("BLPOP returned {other}"),
    }
}

#[test]
#[ignore = "long"]
fn each_element_goes_to_one_of_the_clients_of_all_servers() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut clients = (0..150)
        .map(|number| block(&cluster, number % 3 + 1, "jobs"))
        .collect::<Result<Vec<_>>>()?;
    (1..=3).try_for_each(|server| await_blocked(&cluster, server, 150))?;
    let jobs: BTreeSet<String> = (0..150).map(|number| number.to_string()).collect();
    let push: Vec<&str> =
        ["RPUSH", "jobs"].into_iter().chain(jobs.iter().map(|it| &**it)).collect();
    cluster.call(1, &push)?;
    let received = clients.iter_mut().map(popped).collect::<Result<BTreeSet<_>>>()?;
    ensure!(received == jobs, "the clients received {received:?}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn clients_go_on_waiting_while_the_owners_of_their_keys_change() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let keys: Vec<String> = (0..KEYS).map(|number| format!("jobs:{number}")).collect();
    let changes: [(&str, &dyn Fn() -> Result<()>); 3] = [
        ("server 2 is killed", &|| {
            cluster.kill(&[2]).and_then(|()| cluster.await_connected(&[1, 3], 2))
        }),
        ("server 2 is back", &|| {
            cluster.restart(&[2]).and_then(|()| cluster.await_all_up(&[1, 2, 3]))
        }),
        ("server 2 is stopped", &|| cluster.stop(2)),
    ];
    for (what, change) in changes {
        let mut clients =
            keys.iter().map(|key| block(&cluster, 1, key)).collect::<Result<Vec<_>>>()?;
        await_blocked(&cluster, 1, KEYS)?;
        step!("{what}");
        change()?;
        for (key, client) in keys.iter().zip(&mut clients) {
            cluster.call(3, &["RPUSH", key, what])?;
            ensure!(popped(client)? == what, "the client of {key} got another element");
        }
    }
    Ok(())
}
