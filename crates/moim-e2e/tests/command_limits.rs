//! No command takes a server's memory or stalls it: many large lists, large removals, many consumers and many keys.

use std::{fs, thread};

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::redis::command;
use moim_e2e::{
    Cluster, Connection, Reply, Server, TIMEOUT, eventually, step, wait_until, wait_until_within,
};

const ALL: [u16; 3] = [1, 2, 3];

/// Two databases in which all keys share a slot. The second is consistent.
const DATABASES: [&str; 2] = ["1", "2"];

fn start(memory_bytes: u64) -> Result<Cluster> {
    start_with_pages(memory_bytes, true)
}

fn start_with_pages(memory_bytes: u64, is_paged: bool) -> Result<Cluster> {
    Cluster::start_with(3, |server| {
        if !is_paged {
            server.set("node.paged_collection_bytes", 1_u64 << 40);
        }
        server.long_timeouts();
        server.set("node.memory_bytes", memory_bytes);
        server.flag("--namespace", "1:slots=one");
        server.flag("--namespace", "2:slots=one,mode=consistent");
    })
}

fn connect(cluster: &Cluster, database: &str) -> Result<Connection> {
    let mut client = cluster.redis(1)?;
    client.expect(&["SELECT", database])?;
    Ok(client)
}

fn restart_all(cluster: &Cluster) -> Result<()> {
    cluster.kill(&ALL)?;
    cluster.restart(&ALL)?;
    cluster.await_all_up(&ALL)
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Sends the words of `line`, and compares the reply with its form in `redis-cli`.
fn check(client: &mut Connection, line: &str, expected: &str) -> Result<()> {
    let reply = client.expect(&words(line))?.to_string();
    ensure!(reply == expected, "{line} returned {reply}, expected {expected}");
    Ok(())
}

/// Sends `start` with the words of `count` elements, `batch` of them in each command.
fn fill(
    client: &mut Connection,
    start: &str,
    count: usize,
    batch: usize,
    element: impl Fn(usize) -> String,
) -> Result<()> {
    for first in (0..count).step_by(batch) {
        let elements: Vec<_> = (first..count.min(first + batch)).map(&element).collect();
        client.expect(&words(&format!("{start} {}", elements.join(" "))))?;
    }
    Ok(())
}

fn transaction(client: &mut Connection, lines: impl Iterator<Item = String>) -> Result<Reply> {
    client.expect(&["MULTI"])?;
    for line in lines {
        client.expect(&words(&line))?;
    }
    Ok(client.call(&["EXEC"])?)
}

fn array_length(reply: Reply) -> Result<usize> {
    let Reply::Array(items) = reply else { bail!("{reply} is not an array") };
    Ok(items.len())
}

/// Fails if a server's resident memory has ever exceeded 1.5 times its budget.
fn ensure_within_budget(cluster: &Cluster, memory_bytes: u64) -> Result<()> {
    for server in ALL {
        let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(server)?))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        let mib = kib.context("/proc reports no peak memory")? >> 10;
        step!("server {server} has taken up to {mib} MiB");
        ensure!(mib << 20 <= memory_bytes / 2 * 3, "server {server} has taken {mib} MiB");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn commands_work_on_more_lists_than_the_cache_holds() -> Result<()> {
    use_many_large_lists(true, 2_500, 64 << 20)?;
    use_many_large_lists(false, 11_000, 96 << 20)
}

#[test]
#[ignore = "release, alone"]
fn commands_on_many_large_lists_stay_within_the_memory_budget() -> Result<()> {
    use_many_large_lists(true, 50_000, 128 << 20)?;
    use_many_large_lists(false, 50_000, 128 << 20)
}

fn use_many_large_lists(is_paged: bool, item_bytes: usize, memory_bytes: u64) -> Result<()> {
    let cluster = start_with_pages(memory_bytes, is_paged)?;
    let keys: Vec<_> = (0..14).map(|number| format!("list{number}")).collect();
    let each = |format: &'static str| keys.iter().map(move |key| format.replace("KEY", key));
    for database in DATABASES {
        let mut client = connect(&cluster, database)?;
        for start in each("RPUSH KEY") {
            fill(&mut client, &start, 400, 10, |_| "j".repeat(item_bytes))?;
        }
        restart_all(&cluster)?;
        let mut client = connect(&cluster, database)?;
        let reply = transaction(&mut client, each("LINDEX KEY 0"))?;
        if is_paged {
            let item = client.expect(&words("LINDEX list0 0"))?;
            ensure!(reply == Reply::Array(vec![item; 14]), "{reply:.200}");
        } else {
            ensure!(reply.to_string().contains("TOOLARGE"), "{reply:.200}");
        }
        let lengths = transaction(&mut client, each("LLEN KEY"))?;
        ensure!(lengths == Reply::Array(vec![Reply::Integer(400); 14]), "{lengths}");
        client.expect(&["RPOPLPUSH", "list0", "list1"])?;
        check(&mut client, "LLEN list1", "(integer) 401")?;
        check(&mut client, &format!("EXISTS {}", keys.join(" ")), "(integer) 14")?;
        check(&mut client, &format!("DEL {}", keys.join(" ")), "(integer) 14")?;
        ensure_within_budget(&cluster, memory_bytes)?;
    }
    Ok(())
}

fn back_up_a_busy_list(jobs: usize, memory_bytes: u64) -> Result<()> {
    let cluster = start(memory_bytes)?;
    let (mut client, job) = (connect(&cluster, "2")?, |at| format!("{at:050000}"));
    fill(&mut client, "RPUSH jobs", jobs, 10, job)?;
    for (server, is_busy) in [(1, false), (2, true), (3, true)] {
        let name = format!("copy{server}");
        let mut backup =
            cluster.spawn_moim(server, &["backup", "create", "--to", &name, "-n", "2"])?;
        wait_until_within(10 * TIMEOUT, "the backup ends", || {
            if is_busy {
                client.expect(&["RPUSH", "jobs", "later"])?;
            }
            Ok(!backup.is_running()?)
        })?;
        backup.wait(TIMEOUT)?.successful()?;
        ensure_within_budget(&cluster, memory_bytes)?;

        let restore = ["backup", "restore", "--from", &name, "-n", "2", "--into", &name];
        cluster.spawn_moim(1, &restore)?.wait(10 * TIMEOUT)?.successful()?;
        let mut copy = connect(&cluster, &name)?;
        for at in (0..=jobs).step_by(20) {
            let expected = if at < jobs { Some(job(at)) } else { is_busy.then(|| "later".into()) };
            let item = copy.expect(&["LINDEX", "jobs", &at.to_string()])?;
            ensure!(item.text() == expected, "item {at} differs");
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_backup_of_a_busy_consistent_list_is_complete() -> Result<()> {
    back_up_a_busy_list(60, 64 << 20)
}

#[test]
#[ignore = "release, alone"]
fn the_backup_of_a_busy_consistent_list_stays_within_the_memory_budget() -> Result<()> {
    back_up_a_busy_list(1_300, 256 << 20)
}

/// Removes most of a sorted set of `members`, and of a list and a set that are a fifth as large. Checks the result on disk.
fn remove_most_elements(members: usize) -> Result<()> {
    let cluster = start(1 << 30)?;
    let (removed, others) = (members / 5 * 3, members / 5);
    for database in DATABASES {
        let mut client = connect(&cluster, database)?;
        fill(&mut client, "ZADD board", members, 2_000, |at| format!("{at} m{at}"))?;
        fill(&mut client, "RPUSH jobs", others, 2_000, |at| format!("job{}", at % 2))?;
        fill(&mut client, "SADD tags", others, 2_000, |at| format!("t{at}"))?;
        if members > 1 << 17 {
            let refusal = client.call(&words("ZUNIONSTORE copy 1 board"))?;
            ensure!(refusal.error_code() == Some("TOOLARGE"), "{refusal}");
        }
        let line = format!("ZREMRANGEBYRANK board 0 {}", removed - 1);
        check(&mut client, &line, &format!("(integer) {removed}"))?;
        ensure!(array_length(client.expect(&words("ZPOPMAX board 1000"))?)? == 2_000);
        check(&mut client, "LREM jobs 0 job0", &format!("(integer) {}", others / 2))?;
        let line = format!("SPOP tags {}", others - 1_500);
        ensure!(array_length(client.expect(&words(&line))?)? == others - 1_500);
    }
    restart_all(&cluster)?;
    for database in DATABASES {
        let mut client = connect(&cluster, database)?;
        check(&mut client, "ZCARD board", &format!("(integer) {}", members - removed - 1_000))?;
        check(&mut client, "ZRANGE board 0 0", &format!("[\"m{removed}\"]"))?;
        check(&mut client, "LREM jobs 0 job1", &format!("(integer) {}", others / 2))?;
        check(&mut client, "SCARD tags", "(integer) 1500")?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn large_removals_survive_a_restart() -> Result<()> {
    remove_most_elements(20_000)
}

#[test]
#[ignore = "release, alone"]
fn removals_from_half_a_million_members_are_not_refused() -> Result<()> {
    remove_most_elements(500_000)
}

fn trim_half_of_a_list(item_bytes: u16) -> Result<()> {
    let cluster = start(1 << 30)?;
    let logged = || cluster.metric(1, "moim_storage_log_bytes_total");
    for database in DATABASES {
        let mut client = connect(&cluster, database)?;
        client.expect(&words("MOIM.LEVEL READ ALL WRITE ALL"))?;
        fill(&mut client, "RPUSH jobs", 3_000, 10, |_| "j".repeat(item_bytes.into()))?;
        let before = logged()?;
        check(&mut client, "LTRIM jobs 0 1449", "OK")?;
        check(&mut client, "LLEN jobs", "(integer) 1450")?;
        let bytes = logged()? - before;
        ensure!(bytes < 83.0 * f64::from(item_bytes), "the trim has logged {bytes} bytes");
        check(&mut client, "DEL jobs", "(integer) 1")?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_trim_of_small_items_does_not_write_the_items_that_it_keeps() -> Result<()> {
    trim_half_of_a_list(3_000)
}

#[test]
#[ignore = "release, alone"]
fn a_trim_does_not_write_the_items_that_it_keeps() -> Result<()> {
    trim_half_of_a_list(60_000)
}

#[test]
#[ignore = "long"]
fn one_entry_does_not_wake_all_consumers_of_a_group() -> Result<()> {
    const CONSUMERS: usize = 200;
    let cluster = start(256 << 20)?;
    let mut client = cluster.redis(1)?;
    client.expect(&words("XGROUP CREATE jobs workers $ MKSTREAM"))?;
    let mut consumers = Vec::new();
    for number in 0..CONSUMERS {
        let line = format!("XREADGROUP GROUP workers c{number} COUNT 1 BLOCK 0 STREAMS jobs >");
        let mut consumer = cluster.redis(1)?;
        consumer.send(&command(&words(&line)))?;
        consumers.push(consumer);
    }
    let await_blocked = |count: usize| {
        wait_until(&format!("{count} consumers wait"), || {
            let info = cluster.call(1, &["INFO", "clients"])?.text().unwrap_or_default();
            Ok(info.contains(&format!("blocked_clients:{count}\r")))
        })
    };
    await_blocked(CONSUMERS)?;

    let before = cluster.metric(1, "moim_writes_total")?;
    for left in (CONSUMERS - 5..CONSUMERS).rev() {
        client.expect(&words("XADD jobs * job 1"))?;
        await_blocked(left)?;
    }
    let attempts = cluster.metric(1, "moim_writes_total")? - before;
    step!("five entries have caused {attempts} requests");
    ensure!((10.0..200.0).contains(&attempts), "five entries have caused {attempts} requests");

    transaction(&mut client, (5..CONSUMERS).map(|_| "XADD jobs * job 1".to_owned()))?;
    for consumer in &mut consumers {
        ensure!(array_length(consumer.receive()?)? == 1);
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_flush_resumes_after_a_failure() -> Result<()> {
    // A sloppy namespace deletes so few keys one by one.
    const KEYS: usize = 250;
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.moim(&["namespace", "set", "0", "sloppy=true"])?.successful()?;
    let mut client = cluster.redis_at(1, "ALL")?;
    fill(&mut client, "MSET", KEYS, 50, |at| format!("{{{}}}{at} value", at % 30))?;
    ensure!(array_length(client.expect(&["KEYS", "*"])?)? == KEYS);
    cluster.slow_disks("commit=200ms")?;
    thread::scope(|scope| {
        let flush = scope.spawn(|| client.call(&["FLUSHDB"]));
        wait_until("the flush has finished a page", || {
            Ok(matches!(cluster.call(2, &["DBSIZE"])?, Reply::Integer(..225)))
        })?;
        cluster.cut(3)?;
        eventually("a request of the flush has failed", || {
            ensure!(cluster.metric(1, "moim_unavailable_total")? > 0.0 || flush.is_finished());
            Ok(())
        })?;
        cluster.heal()?;
        cluster.slow_disks("")?;
        let reply = flush.join().expect("the client does not panic")?;
        ensure!(reply.is_ok(), "FLUSHDB returned {reply}");
        Ok(())
    })?;
    cluster.await_all_up(&[1, 2, 3])?;
    check(&mut client, "DBSIZE", "(integer) 0")
}

fn list_keys(count: usize, memory_bytes: u64) -> Result<()> {
    let cluster = start(memory_bytes)?;
    let mut client = cluster.redis(1)?;
    fill(&mut client, "MSET", count, 250, |at| format!("{{{}}}{at} value", at / 250))?;
    ensure!(array_length(client.expect(&["KEYS", "*"])?)? == count);
    ensure_within_budget(&cluster, memory_bytes)
}

#[test]
#[ignore = "long"]
fn listing_many_keys_stays_within_the_memory_budget() -> Result<()> {
    list_keys(50_000, 64 << 20)
}

#[test]
#[ignore = "release, alone"]
fn listing_a_million_keys_stays_within_the_memory_budget() -> Result<()> {
    list_keys(1_000_000, 256 << 20)
}

#[test]
#[ignore = "long"]
fn the_names_of_keys_count_towards_the_memory_of_a_command() -> Result<()> {
    let memory_bytes = 256 << 20;
    let cluster = start(memory_bytes)?;
    let pattern = "p".repeat(1 << 20) + "*";
    let script = "for i = 1, 3000 do redis.call('GET', ARGV[1] .. i) end";
    for database in ["0", "1", "2"] {
        let mut client = connect(&cluster, database)?;
        fill(&mut client, "RPUSH list", 3_000, 1_000, |number| number.to_string())?;
        for words in [
            &["SORT", "list", "BY", &pattern][..],
            &["SORT", "list", "GET", &pattern],
            &["EVAL", script, "1", "list", &pattern],
        ] {
            let reply = client.call(words)?;
            ensure!(
                reply.error_code() == Some("TOOLARGE"),
                "{}: {:.200}",
                words[0],
                reply.to_string()
            );
        }
    }
    ensure_within_budget(&cluster, memory_bytes)
}

#[test]
fn a_connection_watches_exactly_ten_thousand_keys() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let mut client = cluster.redis(1)?;
    fill(&mut client, "WATCH", 10_000, 10_000, |number| format!("key:{number}"))?;
    check(&mut client, "WATCH key:0 key:0", "OK")?;
    let reply = client.call(&["WATCH", "another"])?;
    ensure!(reply.error() == Some("ERR more than 10000 keys watched"), "{reply}");
    Ok(())
}
