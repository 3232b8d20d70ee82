//! A transaction of more `SET`s than one step of a group takes.

use anyhow::{Result, ensure};
use moim_e2e::resp::{Connection, Reply, words};
use moim_e2e::{Cluster, Server};

const KEYS: u32 = 17_000;

/// Locking each slot logs about 1,000 bytes for a key, or more.
const LOG_BYTES_PER_KEY_MAX: f64 = 500.0;

#[test]
#[ignore = "long"]
fn a_large_transaction_of_sets_locks_no_slot_and_logs_little() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.call(1, &["HSET", "k1", "field", "old"])?;
    let mut commands = vec![words("MULTI"), words("SET k0 first")];
    commands.extend((0..KEYS).map(|key| words(&format!("SET k{key} v{key}"))));
    commands.push(words("EXEC"));
    let replies = Connection::open(cluster.addresses(1).redis)?.pipeline(&commands);
    let expected = vec![Reply::status("OK"); commands.len() - 2];
    let reply = &replies[commands.len() - 1];
    ensure!(reply.as_items() == Some(&expected[..]), "{reply}");

    ensure!(cluster.metric(1, "moim_routes_total{route=\"parts\"}")? > 0.0);
    ensure!(cluster.metric(1, "moim_routes_total{route=\"locks\"}")? < 1.0);
    let logged = cluster.metric(1, "moim_storage_log_bytes_total")? / f64::from(KEYS);
    ensure!(logged < LOG_BYTES_PER_KEY_MAX, "{logged:.0} bytes were logged for each key");
    for key in [0, 1, KEYS - 1] {
        ensure!(cluster.call(2, &["GET", &format!("k{key}")])?.text() == Some(format!("v{key}")));
    }
    ensure!(cluster.call(3, &["DBSIZE"])? == moim_e2e::Reply::Integer(KEYS.into()));
    Ok(())
}
