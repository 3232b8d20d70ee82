//! Large collections whose loads outlast the request timeout. No job is lost, and other keys are served meanwhile.

use std::thread;

use anyhow::{Result, bail, ensure};
use moim_e2e::{Cluster, Connection, Reply, Server, eventually, step};

const ALL: [u16; 3] = [1, 2, 3];

/// The numbers of an available and a consistent namespace, each with one slot.
const AVAILABLE: &str = "1";
const CONSISTENT: &str = "9";

/// Paging is off, so a list is loaded whole.
fn unpaged(server: &mut Server) {
    with_namespaces(server);
    server.set("node.paged_collection_bytes", 1_u64 << 40);
}

fn with_namespaces(server: &mut Server) {
    server.flag("--namespace", format!("{AVAILABLE}:slots=one"));
    server.flag("--namespace", format!("{CONSISTENT}:mode=consistent,slots=one"));
}

fn connect(cluster: &Cluster, server: u16, namespace: &str) -> Result<Connection> {
    let mut connection = cluster.redis(server)?;
    connection.expect(&["SELECT", namespace])?;
    Ok(connection)
}

fn length(client: &mut Connection, key: &str) -> Result<i64> {
    eventually("the list is served", || match client.expect(&["LLEN", key])? {
        Reply::Integer(length) => Ok(length),
        other => bail!("LLEN returned {other}"),
    })
}

/// Pushes at least `jobs` jobs of `bytes`, and returns the list's length. A push that fails may have taken effect.
fn fill(client: &mut Connection, key: &str, jobs: i64, bytes: usize) -> Result<i64> {
    let job = "j".repeat(bytes);
    let push: Vec<&str> = ["RPUSH", key].into_iter().chain([&*job; 500]).collect();
    while !matches!(eventually("a push succeeds", || client.expect(&push))?, Reply::Integer(it) if it >= jobs)
    {
    }
    length(client, key)
}

/// Returns whether a pop has received a job.
fn pop(client: &mut Connection, key: &str) -> Result<bool> {
    Ok(client.call(&["LPOP", key])?.bytes().is_some())
}

/// Pops from two lists of which the cache holds one: first in turn, and then with one consumer for each.
fn consume_two_backlogs(cluster: &Cluster, namespace: &str, lists: [&str; 2]) -> Result<()> {
    let mut client = connect(cluster, 2, namespace)?;
    let before =
        fill(&mut client, lists[0], 5_000, 100)? + fill(&mut client, lists[1], 5_000, 100)?;
    cluster.slow_disks("read=270ms")?;
    let loaded = cluster.metric(1, "moim_collections_loaded_total")?
        + cluster.metric(2, "moim_collections_loaded_total")?;
    let mut received = 0;
    for key in lists.iter().cycle().take(8) {
        received += i64::from(pop(&mut client, key)?);
    }
    let consume = |key| -> Result<i64> {
        let mut client = connect(cluster, 3, namespace)?;
        for _ in 0..3 {
            eventually("the consumer gets a job", || {
                ensure!(pop(&mut client, key)?, "the pop has failed");
                Ok(())
            })?;
        }
        Ok(3)
    };
    let consumed = thread::scope(|scope| {
        lists
            .map(|key| scope.spawn(move || consume(key)))
            .map(|it| it.join().expect("no consumer panics"))
    });
    received += consumed.into_iter().sum::<Result<i64>>()?;
    cluster.slow_disks("")?;
    let loads = cluster.metric(1, "moim_collections_loaded_total")?
        + cluster.metric(2, "moim_collections_loaded_total")?
        - loaded;
    let popped = before - length(&mut client, lists[0])? - length(&mut client, lists[1])?;
    step!(
        "{popped} jobs left the lists and {received} reached the clients, after {loads} loads on two servers"
    );
    ensure!(popped == received, "{popped} jobs left the lists and {received} reached the clients");
    ensure!(namespace == CONSISTENT || loads > 2.0, "the lists fit into the cache together");
    Ok(())
}

fn with_small_cache(server: &mut Server) {
    with_namespaces(server);
    server.set("node.cache_bytes", 3 << 20);
}

#[test]
#[ignore = "long, timed"]
fn every_job_that_leaves_a_backlog_reaches_its_consumer() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        with_small_cache(server);
        server.set("node.paged_collection_bytes", 1_u64 << 40);
    })?;
    ["0", AVAILABLE, CONSISTENT]
        .into_iter()
        .try_for_each(|namespace| consume_two_backlogs(&cluster, namespace, ["one", "two"]))
}

/// Pops until it gets a job. Meanwhile another key of the slot must be written, and the list must still be loading then.
fn ensure_serves_other_keys(cluster: &Cluster, namespace: &str, server: u16) -> Result<()> {
    let mut other = connect(cluster, server, namespace)?;
    eventually("the namespace is writable", || other.expect(&["INCR", "other"]))?;
    cluster.slow_disks("read=700ms")?;
    thread::scope(|scope| {
        let consumers: Vec<_> = cluster
            .running()
            .into_iter()
            .map(|server| {
                scope.spawn(move || {
                    let mut client = connect(cluster, server, namespace)?;
                    eventually("the list is served", || client.expect(&["LPOP", "jobs"]).map(drop))
                })
            })
            .collect();
        let (mut served, mut failed) = (0, 0);
        while !consumers.iter().any(thread::ScopedJoinHandle::is_finished) {
            *(if other.expect(&["INCR", "other"]).is_ok() { &mut served } else { &mut failed }) +=
                1;
        }
        step!("during the load, {served} writes of another key succeeded and {failed} failed");
        consumers.into_iter().try_for_each(|it| it.join().expect("no consumer panics"))?;
        ensure!(served > 20 * (failed + 1), "{served} writes succeeded and {failed} failed");
        cluster.slow_disks("")
    })
}

#[test]
#[ignore = "long, timed"]
fn a_slot_serves_its_other_keys_while_a_list_loads() -> Result<()> {
    let cluster = Cluster::start_with(3, unpaged)?;
    let jobs = fill(&mut connect(&cluster, 1, AVAILABLE)?, "jobs", 40_000, 10)?;
    cluster.kill(&ALL)?;
    cluster.restart(&ALL)?;
    cluster.await_all_up(&ALL)?;
    ensure_serves_other_keys(&cluster, AVAILABLE, 2)?;
    ensure!(
        length(&mut connect(&cluster, 1, AVAILABLE)?, "jobs")? == jobs - 3,
        "a failed pop has taken a job"
    );
    Ok(())
}

#[test]
#[ignore = "long, timed"]
fn a_new_leader_keeps_its_ballot_and_serves_other_keys_while_it_loads() -> Result<()> {
    let cluster = Cluster::start_with(3, unpaged)?;
    let jobs = fill(&mut connect(&cluster, 1, CONSISTENT)?, "jobs", 40_000, 10)?;
    let leads =
        |&server: &u16| cluster.metric(server, "moim_groups_led").is_ok_and(|led| led > 0.0);
    let Some(leader) = ALL.into_iter().find(leads) else { bail!("no server leads the group") };
    let other = leader % 3 + 1;
    let takeovers = || -> Result<f64> {
        cluster
            .running()
            .into_iter()
            .map(|server| cluster.metric(server, "moim_group_takeovers_total"))
            .sum()
    };
    cluster.kill(&[leader])?;
    let before = takeovers()?;
    ensure_serves_other_keys(&cluster, CONSISTENT, other)?;
    step!("the first leader returns");
    cluster.restart(&[leader])?;
    cluster.await_all_up(&ALL)?;
    ensure_serves_other_keys(&cluster, CONSISTENT, other)?;
    let changes = takeovers()? - before;
    step!("leadership has changed {changes} times");
    ensure!(changes <= 10.0, "leadership has changed {changes} times");
    ensure!(
        length(&mut connect(&cluster, other, CONSISTENT)?, "jobs")? == jobs - 5,
        "a failed pop has taken a job"
    );
    Ok(())
}

/// Each read of a key takes almost half of the timeout, so a pop can reach its turn just before its deadline.
#[test]
#[ignore = "long, timed"]
fn a_consistent_pop_that_waits_for_slow_reads_loses_no_job() -> Result<()> {
    let cluster = Cluster::start_with(3, unpaged)?;
    let lists = ["a", "b", "c", "d"];
    let mut client = connect(&cluster, 1, CONSISTENT)?;
    let before = lists.iter().map(|key| fill(&mut client, key, 4_000, 200)).sum::<Result<i64>>()?;
    cluster.kill(&ALL)?;
    cluster.restart(&ALL)?;
    cluster.await_all_up(&ALL)?;
    cluster.slow_disks("read=400ms")?;
    let consume = |key, server| -> Result<()> {
        let mut client = connect(&cluster, server, CONSISTENT)?;
        eventually("the consumer gets a job", || {
            ensure!(pop(&mut client, key)?, "the pop has failed");
            Ok(())
        })
    };
    thread::scope(|scope| {
        let pairs = lists.into_iter().flat_map(|key| [(key, 1), (key, 2)]);
        let consumers: Vec<_> =
            pairs.map(|(key, server)| scope.spawn(move || consume(key, server))).collect();
        consumers.into_iter().try_for_each(|it| it.join().expect("no consumer panics"))
    })?;
    cluster.slow_disks("")?;
    let mut client = connect(&cluster, 1, CONSISTENT)?;
    let popped = before - lists.iter().map(|key| length(&mut client, key)).sum::<Result<i64>>()?;
    ensure!(popped == 8, "{popped} jobs left the lists and 8 reached the clients");
    Ok(())
}
