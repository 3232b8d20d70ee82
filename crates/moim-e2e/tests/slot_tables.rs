//! The servers must agree on the slot table, because they divide `SCAN` and `KEYS` by it.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Connection, wait_until};

#[test]
fn a_client_with_an_outdated_table_gets_an_error_instead_of_a_part_of_the_keys() -> Result<()> {
    let cluster = Cluster::start(3)?;
    cluster.await_all_up(&[1, 2, 3])?;
    let listings: [&[&str]; 4] = [
        &["KEYS", "*"],
        &["DBSIZE"],
        &["SCAN", "0"],
        &["EVAL", "return redis.call('KEYS', '*')", "0"],
    ];
    let connect = || Connection::open(cluster.addresses(1).cluster);
    let is_refused = |client: &mut Connection, words: &[&str]| -> Result<bool> {
        Ok(client.call(words)?.to_string().contains("CLUSTERDOWN a node has returned"))
    };
    let has_size = |client: &mut Connection, nodes: u8| -> Result<bool> {
        let info = client.expect(&["CLUSTER", "INFO"])?.text().unwrap_or_default();
        Ok(info.contains(&format!("cluster_size:{nodes}")))
    };
    let mut clients = listings.iter().map(|_| connect()).collect::<Result<Vec<_>, _>>()?;
    cluster.kill(&[3])?;
    wait_until("server 3 has left the table", || has_size(&mut clients[0], 2))?;
    connect()?.expect(&["CLUSTER", "SLOTS"])?;
    ensure!(!is_refused(&mut clients[0], listings[0])?);
    cluster.restart(&[3])?;
    wait_until("server 3 has returned to the table", || has_size(&mut clients[0], 3))?;
    ensure!(is_refused(&mut connect()?, listings[0])?);
    for (client, words) in clients.iter_mut().zip(listings) {
        client.expect(&["INFO", "keyspace"])?;
        ensure!(is_refused(client, words)?, "{words:?}");
        client.expect(words)?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_client_with_a_table_from_before_a_join_must_reload_it() -> Result<()> {
    let cluster = Cluster::start(3)?;
    cluster.await_all_up(&[1, 2, 3])?;
    let mut client = Connection::open(cluster.addresses(1).cluster)?;
    client.expect(&["CLUSTER", "SLOTS"])?;
    cluster.join(&[4])?;
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    let reply = client.call(&["DBSIZE"])?;
    ensure!(reply.to_string().contains("CLUSTERDOWN"), "{reply}");
    client.expect(&["DBSIZE"]).map(drop)
}

#[test]
#[ignore = "long"]
fn the_slot_tables_agree_while_one_link_is_cut() -> Result<()> {
    let cluster = Cluster::start(3)?;
    cluster.await_all_up(&[1, 2, 3])?;
    ensure!(cluster.post(1, &format!("/v1/dev/cut?peer={}", cluster.node_id(3)?))?.status == 204);
    let table = |server| cluster.call(server, &["CLUSTER", "SLOTS"]);
    for server in [1, 3] {
        wait_until("the server has noticed the cut", || {
            let masters = cluster.call(server, &["SENTINEL", "CKQUORUM", "mymaster"])?;
            Ok(masters.to_string().contains("OK 2 "))
        })?;
    }
    wait_until("the tables are equal", || Ok(table(1)? == table(2)? && table(3)? == table(2)?))
}

/// A node returns to the table if a heartbeat arrives more than two seconds after the cut. Heartbeats
/// come once a second, so each later cut is timed to put one just before that limit.
#[test]
#[ignore = "long, timed"]
fn a_node_behind_a_cut_link_does_not_flicker_in_the_slot_table() -> Result<()> {
    let cluster = Cluster::start(3)?;
    cluster.await_all_up(&[1, 2, 3])?;
    let (peer, mut client) = (cluster.node_id(3)?, Connection::open(cluster.addresses(1).cluster)?);
    let address = cluster.addresses(3).cluster.to_string();
    let mut has_returned = false;
    for _ in 0..6 {
        ensure!(cluster.post(1, &format!("/v1/dev/cut?peer={peer}"))?.status == 204);
        let (end, mut was_listed) = (Instant::now() + Duration::from_millis(3_300), true);
        let mut returns = Vec::new();
        while Instant::now() < end {
            let table = client.expect(&["CLUSTER", "NODES"])?.text().unwrap_or_default();
            let is_listed = table.contains(&address);
            returns.extend((is_listed && !was_listed).then(Instant::now));
            was_listed = is_listed;
        }
        // On a busy machine server 2 can fall silent. Server 1 then counts as cut off, and lists all members.
        ensure!(returns.len() <= 3, "server 3 has returned to the table {} times", returns.len());
        ensure!(cluster.post(1, "/v1/dev/heal")?.status == 204);
        cluster.await_all_up(&[1, 2, 3])?;
        if let Some(heartbeat) = returns.first() {
            has_returned = true;
            let phase_ms = heartbeat.elapsed().subsec_millis();
            thread::sleep(Duration::from_millis((1_010 - phase_ms).into()));
        }
    }
    ensure!(has_returned, "server 3 has never returned to the table");
    Ok(())
}

/// Gossip takes seconds to mark a server as down. The tables would differ for that long.
#[test]
#[ignore = "long, timed"]
fn a_server_that_dies_behind_a_cut_link_leaves_the_table_before_it_is_marked_down() -> Result<()> {
    let cluster = Cluster::start(3)?;
    cluster.await_all_up(&[1, 2, 3])?;
    let (peer, address) = (cluster.node_id(3)?, cluster.addresses(3).cluster.to_string());
    let is_listed = || -> Result<bool> {
        Ok(cluster.call(1, &["CLUSTER", "NODES"])?.text().unwrap_or_default().contains(&address))
    };
    ensure!(cluster.post(1, &format!("/v1/dev/cut?peer={peer}"))?.status == 204);
    wait_until("server 3 has left the table", || Ok(!is_listed()?))?;
    wait_until("server 3 has returned to the table", is_listed)?;
    cluster.kill(&[3])?;
    wait_until("server 3 has left the table again", || Ok(!is_listed()?))?;
    let members = cluster.members(1)?;
    let state = members.iter().find(|it| it["node"] == peer).and_then(|it| it["agreed"].as_str());
    ensure!(matches!(state, Some("alive" | "suspect")), "server 3 is already {state:?}");
    Ok(())
}
