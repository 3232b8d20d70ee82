//! Changes of `max_ttl_ms` while a server is down. Deleted values must stay deleted.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, Server, step, wait_until};

const ALL: [u16; 3] = [1, 2, 3];
const KEYS: usize = 40;
const FORGOTTEN: &str = "moim_forgotten_total";

/// Sends a command for each key. `@` stands for the key.
fn for_each_key(cluster: &Cluster, namespace: &str, level: &str, line: &str) -> Result<Vec<Reply>> {
    let mut client = cluster.redis_at(1, level)?;
    client.expect(&["SELECT", namespace])?;
    let send = |key| {
        let line = line.replace('@', &format!("key{key}"));
        client.expect(&line.split(' ').collect::<Vec<_>>())
    };
    (0..KEYS).map(send).collect()
}

#[test]
#[ignore = "long, idle"]
fn a_lower_limit_brings_no_deleted_value_back() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.moim(&["namespace", "create", "brief", "max_ttl_ms=2000"])?.successful()?;
    for_each_key(&cluster, "0", "ALL", "SET @ old EX 86400")?;
    for_each_key(&cluster, "0", "ALL", "HSET hash-@ field old")?;
    cluster.moim(&["namespace", "set", "0", "max_ttl_ms=2000"])?.successful()?;

    step!("the keys are deleted while server 3 is down");
    cluster.kill(&[3])?;
    cluster.await_connected(&[1, 2], 2)?;
    for_each_key(&cluster, "0", "QUORUM", "DEL @")?;
    for_each_key(&cluster, "0", "QUORUM", "HDEL hash-@ field")?;

    step!("a namespace that began with its limit forgets later deletions");
    for_each_key(&cluster, "brief", "QUORUM", "SET @ value")?;
    for_each_key(&cluster, "brief", "QUORUM", "DEL @")?;
    for server in [1, 2] {
        let least = f64::from(u32::try_from(KEYS)?);
        wait_until("the sweep forgets them", || Ok(cluster.metric(server, FORGOTTEN)? >= least))?;
    }

    cluster.restart(&[3])?;
    cluster.await_all_up(&ALL)?;
    for line in ["EXISTS @", "EXISTS hash-@"] {
        let replies = for_each_key(&cluster, "0", "ALL", line)?;
        let returned = replies.iter().filter(|reply| **reply != Reply::Integer(0)).count();
        ensure!(returned == 0, "{line} finds {returned} of {KEYS} deleted keys");
    }
    Ok(())
}

#[test]
#[ignore = "long, idle"]
fn a_new_limit_bounds_tombstones_once_no_value_outlives_it() -> Result<()> {
    // The confirmation waits for stability, which lags by a few request timeouts.
    let cluster = Cluster::start_with(3, |server| server.set("node.request_timeout_ms", 5_000))?;
    cluster.call(1, &["SET", "old", "value"])?;
    cluster.moim(&["namespace", "set", "0", "max_ttl_ms=2000"])?.successful()?;
    let version = || cluster.metric(1, "moim_cluster_record_version");
    let before = version()?;
    cluster.call(1, &["DEL", "old"])?;
    let patience = std::time::Duration::from_mins(10);
    moim_e2e::wait_until_within(patience, "the members confirm the limit", || {
        Ok(version()? > before)
    })?;

    cluster.kill(&[3])?;
    cluster.await_connected(&[1, 2], 2)?;
    let least = cluster.metric(1, FORGOTTEN)? + f64::from(u32::try_from(KEYS)?);
    for_each_key(&cluster, "0", "QUORUM", "SET @ value")?;
    for_each_key(&cluster, "0", "QUORUM", "DEL @")?;
    wait_until("the sweep forgets the deletions", || Ok(cluster.metric(1, FORGOTTEN)? >= least))
}

#[test]
#[ignore = "long, idle"]
fn a_new_life_of_a_forgotten_key_survives_the_return_of_a_server() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.moim(&["namespace", "create", "brief", "max_ttl_ms=10000"])?.successful()?;
    for_each_key(&cluster, "brief", "ALL", "SET @ 7")?;
    for_each_key(&cluster, "brief", "ALL", "SADD set-@ old")?;
    cluster.kill(&[3])?;
    cluster.await_connected(&[1, 2], 2)?;
    for server in [1, 2] {
        let least = f64::from(u32::try_from(2 * KEYS)?);
        wait_until("the keys are forgotten", || Ok(cluster.metric(server, FORGOTTEN)? >= least))?;
    }

    step!("the keys begin again, and live long enough for the check");
    cluster.moim(&["namespace", "set", "brief", "max_ttl_ms=86400000"])?.successful()?;
    for_each_key(&cluster, "brief", "QUORUM", "INCR @")?;
    for_each_key(&cluster, "brief", "QUORUM", "SADD set-@ new")?;
    cluster.restart(&[3])?;
    cluster.await_all_up(&ALL)?;
    for line in ["INCRBY @ 0", "SCARD set-@"] {
        let replies = for_each_key(&cluster, "brief", "ALL", line)?;
        ensure!(replies.iter().all(|it| *it == Reply::Integer(1)), "{line} returns {replies:?}");
    }
    Ok(())
}
