//! A backup of a consistent namespace while clients run transactions.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::{
    Cluster, Connection, Reply, Server, TIMEOUT, eventually, wait_until, wait_until_within,
};

const ACCOUNTS: u64 = 3_000;
const JOBS: u64 = 2_000;

/// Moves money between two accounts and a job between two large lists, and replaces a small hash.
const TRANSFER: &str = "
    redis.call('decrby', KEYS[1], 7) redis.call('incrby', KEYS[2], 7)
    redis.call('rpoplpush', KEYS[3], KEYS[4])
    local number = redis.call('incr', KEYS[5])
    redis.call('del', KEYS[6]) redis.call('hset', KEYS[7], 'number', number)";

const AUDIT: &str = "
    local money = 0
    for at = 4, #KEYS do money = money + redis.call('get', KEYS[at]) end
    return {money, redis.call('llen', KEYS[1]) + redis.call('llen', KEYS[2]), redis.call('incrby', KEYS[3], 0)}";

fn select(cluster: &Cluster, server: u16, namespace: &str) -> Result<Connection> {
    eventually("the namespace exists", || {
        let mut connection = cluster.redis(server)?;
        connection.expect(&["SELECT", namespace])?;
        Ok(connection)
    })
}

fn call(connection: &mut Connection, words: impl IntoIterator<Item = String>) -> Result<Reply> {
    let words: Vec<_> = words.into_iter().collect();
    connection.expect(&words.iter().map(String::as_str).collect::<Vec<_>>())
}

fn words(text: &str) -> impl Iterator<Item = String> {
    text.split(' ').map(str::to_owned)
}

fn account(number: u64) -> String {
    format!("{{bank}}account:{}", number % ACCOUNTS)
}

fn transfer(connection: &mut Connection, number: u64) -> Result<Reply> {
    let lists = if number.is_multiple_of(2) { "{bank}a {bank}b" } else { "{bank}b {bank}a" };
    let (from, to, last) = (account(number * 7_919), account(number * 31 + 1), number - 1);
    let keys =
        format!("7 {from} {to} {lists} {{bank}}count {{bank}}last:{last} {{bank}}last:{number}");
    call(connection, ["EVAL", TRANSFER].map(str::to_owned).into_iter().chain(words(&keys)))
}

/// Checks the totals, and that only the hash of the last transfer exists.
fn audit(connection: &mut Connection) -> Result<()> {
    let keys = format!("{} {{bank}}a {{bank}}b {{bank}}count", ACCOUNTS + 3);
    let head = ["EVAL", AUDIT].map(str::to_owned).into_iter().chain(words(&keys));
    let reply = call(connection, head.chain((0..ACCOUNTS).map(account)))?;
    let Reply::Array(totals) = &reply else { bail!("{reply}") };
    let [money, jobs, Reply::Integer(count)] = &totals[..] else { bail!("{reply}") };
    let expected = [100 * ACCOUNTS, 2 * JOBS].map(|it| Reply::Integer(it.cast_signed()));
    ensure!([money, jobs] == [&expected[0], &expected[1]], "the totals are {reply}");
    let number = connection.expect(&["HGET", &format!("{{bank}}last:{count}"), "number"])?;
    ensure!(number.text() == Some(count.to_string()), "transfer {count} has the hash {number}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_backup_of_a_consistent_group_has_no_part_of_a_transaction() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    for (name, slots) in [("one", "slots=one"), ("tagged", "slots=by-key")] {
        cluster.moim(&["namespace", "create", name, "mode=consistent", slots])?.successful()?;
        let mut connection = select(&cluster, 2, name)?;
        let balances = (0..ACCOUNTS).flat_map(|number| [account(number), "100".to_owned()]);
        call(&mut connection, words("MSET").chain(balances))?;
        for list in ["RPUSH {bank}a", "RPUSH {bank}b"] {
            call(&mut connection, words(list).chain((0..JOBS).map(|job| format!("{job:0100}"))))?;
        }

        let (transfers, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
        let backup = thread::scope(|scope| {
            let client = scope.spawn(|| {
                while !is_over.load(SeqCst) {
                    transfer(&mut connection, transfers.load(SeqCst) + 1)?;
                    transfers.fetch_add(1, SeqCst);
                }
                anyhow::Ok(())
            });
            let create = ["backup", "create", "--to", name, "-n", name, "--verify", "--json"];
            let backup = wait_until("the client writes", || Ok(transfers.load(SeqCst) > 0))
                .and_then(|()| cluster.moim_at(3, &create)?.successful()?.json());
            is_over.store(true, SeqCst);
            client.join().expect("the client does not panic").and(backup)
        })?;
        let is_snapshot = backup["without_snapshot"].as_array().context("no list")?.is_empty();
        ensure!(is_snapshot && backup["keys"] == ACCOUNTS + 4, "{backup}");

        let keys = cluster.moim(&["backup", "keys", "--from", name])?.successful()?.stdout;
        ensure!(keys.lines().count() as u64 == ACCOUNTS + 4);
        let copy = format!("{name}-copy");
        cluster
            .moim(&["backup", "restore", "--from", name, "-n", name, "--into", &copy])?
            .successful()?;
        audit(&mut select(&cluster, 1, &copy)?)?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_busy_list_that_is_too_large_for_a_snapshot_is_still_backed_up() -> Result<()> {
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
