//! A single server runs its updates in the same groups as three servers do.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, Server, eventually, step, wait_until};

fn start(shards: u16) -> Result<Cluster> {
    let cluster = Cluster::with_shards(1, shards)?;
    cluster.configure_all(Server::long_timeouts);
    cluster.start_founders()?;
    Ok(cluster)
}

/// Increments keys in one transaction, and returns their common value.
fn increment_all(client: &mut Connection, keys: &[String]) -> Result<i64> {
    client.expect(&["MULTI"])?;
    for key in keys {
        client.expect(&["INCR", key])?;
    }
    let reply = client.expect(&["EXEC"])?;
    if let Reply::Array(values) = &reply
        && let Reply::Integer(value) = values[0]
        && values.iter().all(|it| *it == values[0])
    {
        return Ok(value);
    }
    bail!("the transaction has returned {reply}")
}

fn set_all(client: &mut Connection, keys: &[String]) -> Result<()> {
    let pairs = keys.iter().flat_map(|key| [key, "value"]);
    client.expect(&std::iter::once("MSET").chain(pairs).collect::<Vec<_>>()).map(drop)
}

/// Returns the syncs and the logged bytes of one request.
fn cost(cluster: &Cluster, mut request: impl FnMut() -> Result<()>) -> Result<[f64; 2]> {
    const REQUESTS: u32 = 50;
    let syncs = || cluster.metric(1, "moim_storage_log_syncs_total");
    let bytes = || cluster.metric(1, "moim_storage_log_bytes_total");
    request()?;
    let before = [syncs()?, bytes()?];
    (0..REQUESTS).try_for_each(|_| request())?;
    Ok([syncs()? - before[0], bytes()? - before[1]].map(|it| it / f64::from(REQUESTS)))
}

#[test]
#[ignore = "long"]
fn a_write_across_slots_costs_as_much_as_one_within_a_slot() -> Result<()> {
    let cluster = start(1)?;
    let mut client = cluster.redis(1)?;
    for (name, count) in [("MULTI", 2), ("MSET", 100)] {
        let mut cost_with = |prefix: &str| {
            let keys: Vec<String> = (0..count).map(|at| format!("{prefix}{name}{at}")).collect();
            cost(&cluster, || match name {
                "MULTI" => increment_all(&mut client, &keys).map(drop),
                _ => set_all(&mut client, &keys),
            })
        };
        // The counts include the server's periodic writes.
        eventually("the request takes one sync", || {
            let [_, floor] = cost_with("{a}")?;
            let [syncs, bytes] = cost_with("(a)")?;
            step!("{name}: {syncs} syncs and {bytes} bytes, and {floor} bytes in one slot");
            ensure!((1.0..1.2).contains(&syncs) && bytes <= 1.2 * floor, "{name} costs too much");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_deletion_that_finds_nothing_leaves_a_concurrent_set() -> Result<()> {
    for shards in [1, 4] {
        let cluster = start(shards)?;
        let mut deleter = cluster.redis(1)?;
        let mut writer = cluster.redis(1)?;
        for number in 0..2_000 {
            let key = format!("key{number}");
            deleter.send(&command(&["DEL", &key]))?;
            thread::sleep(Duration::from_micros(number % 4 * 100));
            writer.expect(&["SET", &key, "value"])?;
            let deleted = deleter.receive()?;
            let left = writer.expect(&["EXISTS", &key])?;
            ensure!(
                matches!((&deleted, &left), (Reply::Integer(a), Reply::Integer(b)) if a + b == 1),
                "DEL has returned {deleted}, and EXISTS {left}"
            );
        }
    }
    Ok(())
}

/// Checks that four clients get each number once while two servers join.
fn grow_under_transactions(shards: u16) -> Result<()> {
    let cluster = start(shards)?;
    let keys: Vec<String> = (0..6).map(|at| format!("counter{at}")).collect();
    let is_over = AtomicBool::new(false);
    let committed = AtomicU64::new(0);
    let transact = || -> Result<Vec<i64>> {
        let mut client = cluster.redis(1)?;
        let mut numbers = Vec::new();
        while !is_over.load(SeqCst) {
            numbers.push(increment_all(&mut client, &keys)?);
            committed.fetch_add(1, SeqCst);
            thread::sleep(Duration::from_millis(5));
        }
        Ok(numbers)
    };
    let await_commits = || {
        let wanted = committed.load(SeqCst) + 50;
        wait_until("transactions commit", || Ok(committed.load(SeqCst) >= wanted))
    };
    let mut numbers = thread::scope(|scope| {
        let clients = [(); 4].map(|()| scope.spawn(transact));
        let grown = await_commits().and_then(|()| {
            [2, 3].into_iter().try_for_each(|it| cluster.join(&[it]).and_then(|()| await_commits()))
        });
        is_over.store(true, SeqCst);
        let mut numbers = Vec::new();
        for client in clients {
            numbers.extend(client.join().expect("a client returns its errors")?);
        }
        grown.map(|()| numbers)
    })?;
    cluster.kill(&[1])?;
    numbers.push(increment_all(&mut cluster.redis(3)?, &keys)?);
    numbers.sort_unstable();
    let wrong = (1..).zip(&numbers).find(|(expected, number)| expected != *number);
    ensure!(wrong.is_none(), "a number is missing or repeated: {wrong:?}");
    step!("{} transactions have committed", numbers.len());
    Ok(())
}

#[test]
#[ignore = "long"]
fn one_server_grows_to_three_under_transactions() -> Result<()> {
    grow_under_transactions(1)
}

#[test]
#[ignore = "long"]
fn one_server_with_four_shards_grows_to_three_under_transactions() -> Result<()> {
    grow_under_transactions(4)
}
