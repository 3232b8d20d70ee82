//! Backups and exports show one moment while clients move money and jobs.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::{
    Cluster, Connection, Reply, Server, TIMEOUT, eventually, wait_until, wait_until_within,
};

const ACCOUNTS: u64 = 2_000;
const JOBS: u64 = 1_000;

/// Moves money between two accounts and a job between two large lists, and renames a key.
const TRANSFER: &str = "
    redis.call('decrby', KEYS[1], 7) redis.call('incrby', KEYS[2], 7)
    redis.call('rpoplpush', KEYS[3], KEYS[4])
    if redis.call('exists', KEYS[5]) == 1 then redis.call('rename', KEYS[5], KEYS[6])
    else redis.call('rename', KEYS[6], KEYS[5]) end";

/// The namespaces with accounts. The second is consistent in one data centre.
const BANKS: [&str; 2] = ["0", "2"];

fn select(cluster: &Cluster, server: u16, namespace: &str) -> Result<Connection> {
    eventually("the namespace exists", || {
        let mut connection = cluster.redis(server)?;
        connection.expect(&["SELECT", namespace])?;
        Ok(connection)
    })
}

fn call(connection: &mut Connection, line: &str) -> Result<Reply> {
    connection.expect(&line.split(' ').collect::<Vec<_>>())
}

fn number(reply: &Reply) -> Result<i64> {
    match reply {
        Reply::Integer(number) => Ok(*number),
        other => Ok(other.text().with_context(|| format!("{other} is no number"))?.parse()?),
    }
}

fn all_accounts(separator: &str) -> String {
    (0..ACCOUNTS).map(|it| format!("account:{it}{separator}")).collect::<Vec<_>>().join(" ")
}

fn fill(cluster: &Cluster) -> Result<()> {
    let jobs = (0..JOBS).map(|job| format!("{job:0100}")).collect::<Vec<_>>().join(" ");
    for bank in BANKS {
        let mut connection = select(cluster, 1, bank)?;
        call(&mut connection, &format!("MSET left token {}", all_accounts(" 100")))?;
        call(&mut connection, &format!("RPUSH a {jobs}"))?;
        call(&mut connection, &format!("RPUSH b {jobs}"))?;
    }
    Ok(())
}

/// Makes a transfer in each bank. Then it writes a cause in one namespace, and its effect in another.
fn round(connections: &mut [Connection; 2], number: u64) -> Result<()> {
    let (from, to) = (number * 7_919 % ACCOUNTS, (number * 31 + 1) % ACCOUNTS);
    let lists = if number.is_multiple_of(2) { "a b" } else { "b a" };
    let keys = format!("6 account:{from} account:{to} {lists} left right");
    for connection in &mut *connections {
        connection
            .expect(&["EVAL", TRANSFER].into_iter().chain(keys.split(' ')).collect::<Vec<_>>())?;
    }
    call(&mut connections[0], &format!("SET cause {number}"))?;
    call(&mut connections[1], &format!("SET effect {number}")).map(drop)
}

/// Checks the totals in a cluster that has got a backup or an export, and empties it.
fn audit(target: &Cluster) -> Result<()> {
    let mut order = Vec::new();
    for (bank, key) in BANKS.into_iter().zip(["cause", "effect"]) {
        let mut connection = select(target, 1, bank)?;
        let balances = call(&mut connection, &format!("MGET {}", all_accounts("")))?;
        let Reply::Array(balances) = balances else { bail!("{balances}") };
        let money = balances.iter().map(number).sum::<Result<i64>>()?;
        let mut ask = |line: &str| number(&call(&mut connection, line)?);
        let totals = [money, ask("LLEN a")? + ask("LLEN b")?, ask("EXISTS left right")?];
        ensure!(
            totals == [100 * ACCOUNTS, 2 * JOBS, 1].map(u64::cast_signed),
            "{bank}: {totals:?}"
        );
        order.push(ask(&format!("GET {key}"))?);
        call(&mut connection, "FLUSHDB")?;
    }
    ensure!((0..=1).contains(&(order[0] - order[1])), "cause and effect are {order:?}");
    Ok(())
}

fn with_consistent_bank(server: &mut Server) {
    server.flag("--namespace", "2:mode=consistent");
}

/// Runs a backup and an export under writes. `halfway` runs while the backup reads.
fn check(
    servers: u16,
    configure: impl Fn(&mut Server),
    halfway: impl Fn(&Cluster) -> Result<()>,
) -> Result<()> {
    let cluster = Cluster::start_with(servers, |server| {
        server.long_timeouts();
        configure(server);
    })?;
    fill(&cluster)?;
    let (rounds, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        let client = scope.spawn(|| {
            let mut connections = [select(&cluster, 1, BANKS[0])?, select(&cluster, 1, BANKS[1])?];
            while !is_over.load(SeqCst) {
                round(&mut connections, rounds.load(SeqCst))?;
                rounds.fetch_add(1, SeqCst);
            }
            anyhow::Ok(())
        });
        let copy = || {
            wait_until("the client writes", || Ok(rounds.load(SeqCst) > 0))?;
            let backup = cluster.spawn_moim(
                1,
                &["backup", "create", "--to", "saved", "--bytes-per-second=200KB"],
            )?;
            wait_until("the backup runs", || Ok(cluster.root().join("saved/runs").exists()))?;
            halfway(&cluster)?;
            backup.wait(10 * TIMEOUT)?.successful()?;
            cluster.moim(&["export", "--to", "saved.rdb"])?.successful().map(drop)
        };
        let copied = copy();
        is_over.store(true, SeqCst);
        client.join().expect("the client does not panic").and(copied)
    })?;
    let target = Cluster::start_with(1, Server::long_timeouts)?;
    let path = |name: &str| cluster.root().join(name).display().to_string();
    target.moim(&["backup", "restore", "--from", &path("saved")])?.successful()?;
    audit(&target)?;
    target.moim(&["import", "--from", &path("saved.rdb")])?.successful()?;
    audit(&target)
}

#[test]
#[ignore = "long"]
fn one_server_with_shards_is_saved_at_one_moment() -> Result<()> {
    let configure = |server: &mut Server| {
        server.set("node.shards", 2);
        with_consistent_bank(server);
    };
    check(1, configure, |_| Ok(()))
}

#[test]
#[ignore = "long"]
fn five_servers_are_saved_at_one_moment_although_one_is_killed_halfway() -> Result<()> {
    check(5, with_consistent_bank, |cluster| cluster.kill(&[4]))
}

#[test]
#[ignore = "long"]
fn two_data_centres_are_saved_at_one_moment() -> Result<()> {
    let configure = |server: &mut Server| {
        server.in_two_data_centres(40);
        server.set("cluster.r", "QUORUM");
        server.set("cluster.w", "QUORUM");
    };
    check(6, configure, |_| Ok(()))
}

#[test]
fn a_cut_has_the_current_keys_after_flushes_and_a_swap() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let mut connection = cluster.redis(1)?;
    for command in ["FLUSHDB"; 8].into_iter().chain(["SWAPDB 0 3", "FLUSHDB", "FLUSHALL"]) {
        call(&mut connection, &format!("MSET {}", all_accounts(" 100")))?;
        call(&mut connection, command)?;
        call(&mut connection, "SET only key")?;
        let rows = cluster.moim(&["export", "-n", "0"])?.successful()?.stdout;
        ensure!(rows.lines().count() == 1 && rows.contains("only"), "after {command}: {rows:.200}");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_busy_list_that_is_not_paged_is_backed_up() -> Result<()> {
    const ITEMS: i64 = 90;
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.memory_bytes", 800 << 20);
        server.set("node.paged_collection_bytes", 1_u64 << 40);
        server.flag("--namespace", "1:mode=consistent,slots=one");
    })?;
    let (mut connection, item) = (select(&cluster, 2, "1")?, "x".repeat(500_000));
    for _ in 0..ITEMS {
        connection.expect(&["RPUSH", "jobs", &item])?;
    }
    let create = ["backup", "create", "--to", "backups", "-n", "1"];
    let mut backup = cluster.spawn_moim(3, &create)?;
    wait_until_within(10 * TIMEOUT, "the backup ends", || {
        connection.expect(&["RPUSH", "jobs", "later"])?;
        Ok(!backup.is_running()?)
    })?;
    backup.wait(TIMEOUT)?.successful()?;

    let restore = ["backup", "restore", "--from", "backups", "-n", "1", "--into", "0"];
    cluster.spawn_moim(1, &restore)?.wait(10 * TIMEOUT)?.successful()?;
    let length = cluster.call(1, &["LLEN", "jobs"])?;
    ensure!(matches!(length, Reply::Integer(ITEMS..)), "the list has {length} items");
    ensure!(cluster.call(1, &["LINDEX", "jobs", &(ITEMS - 1).to_string()])?.text() == Some(item));
    Ok(())
}
