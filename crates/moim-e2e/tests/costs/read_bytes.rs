//! The bytes that a server reads from its files for work that needs no values. Small memory tables
//! give little data several levels, and a hash tag makes one partition as dense as on a large node.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::{Duration, SystemTime};
use std::{fs, thread};

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Reply, step, wait_until, wait_until_within};

const SESSIONS: u64 = 8_000;
const DATA_BYTES: u64 = SESSIONS * 2_048;
const TOMBSTONES: u64 = 10_000;

/// The number of small keys that expire one after another, and the time between their deadlines.
const EXPIRING: u64 = 1_000;
const EXPIRY_STEP_MS: u64 = 100;

fn start(servers: u16) -> Result<Cluster> {
    Cluster::start_with(servers, |server| {
        server.long_timeouts();
        server.set("node.memtable_bytes", 1 << 20);
    })
}

/// Returns 1 KiB of text that does not compress.
fn noise(seed: u64) -> String {
    let mut hasher = DefaultHasher::new();
    let words = (0..128).flat_map(|_| {
        seed.hash(&mut hasher);
        hasher.finish().to_le_bytes()
    });
    words.map(|byte| char::from(b'!' + byte % 90)).collect()
}

fn string(number: u64) -> Vec<String> {
    vec![format!("SET {{s}}{number} {}{} EX 86400", noise(number), noise(!number))]
}

fn hash(number: u64) -> Vec<String> {
    vec![
        format!("HSET {{s}}{number} a {} b {}", noise(number), noise(!number)),
        format!("EXPIRE {{s}}{number} 86400"),
    ]
}

fn send(cluster: &Cluster, lines: impl Iterator<Item = String>) -> Result<()> {
    let mut client = cluster.redis(1)?;
    for lines in lines.collect::<Vec<_>>().chunks(100) {
        let commands = lines.iter().map(|it| command(&it.split(' ').collect::<Vec<_>>()));
        client.send(&commands.collect::<Vec<_>>().concat())?;
        for _ in lines {
            let reply = client.receive()?;
            ensure!(reply.error().is_none(), "{reply}");
        }
    }
    Ok(())
}

fn await_compactions(cluster: &Cluster) -> Result<()> {
    let written = || cluster.metric(1, "moim_storage_compaction_written_bytes_total");
    wait_until("compactions end", || {
        let before = written()?;
        thread::sleep(Duration::from_secs(3));
        Ok(written()? <= before)
    })
}

/// Runs `work`, and fails if server 1 reads more than `bytes_max` meanwhile.
fn within<T>(
    cluster: &Cluster,
    what: &str,
    bytes_max: u64,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let read_bytes = || -> Result<u64> {
        let counters = fs::read_to_string(format!("/proc/{}/io", cluster.pid(1)?))?;
        let count = counters.lines().find_map(|line| line.strip_prefix("rchar: "));
        Ok(count.context("the kernel does not count reads")?.parse()?)
    };
    let before = read_bytes()?;
    let result = work()?;
    let bytes = read_bytes()? - before;
    step!("{what} read {bytes} bytes");
    ensure!(bytes <= bytes_max, "{what} read {bytes} bytes, and the budget is {bytes_max}");
    Ok(result)
}

/// The time covers three periods of the sweep.
fn check_idle(cluster: &Cluster) -> Result<()> {
    within(cluster, "the idle server", 30 * 50_000, || {
        thread::sleep(Duration::from_secs(30));
        Ok(())
    })
}

/// Runs a whole scan, and returns the number of its keys.
fn scan(cluster: &Cluster, count: &str) -> Result<u64> {
    let mut client = cluster.redis(1)?;
    let mut cursor = "0".to_owned();
    let mut found = 0;
    loop {
        let reply = client.call(&["SCAN", &cursor, "COUNT", count])?;
        let Reply::Array(parts) = &reply else { bail!("{reply}") };
        let [next, Reply::Array(keys)] = &parts[..] else { bail!("{reply}") };
        found += keys.len() as u64;
        cursor = next.text().context("the reply has no cursor")?;
        if cursor == "0" {
            return Ok(found);
        }
    }
}

fn now_ms() -> Result<u64> {
    Ok(SystemTime::UNIX_EPOCH.elapsed()?.as_millis().try_into()?)
}

/// Sends `DBSIZE` while keys expire. Its reply may be wrong by `error_max` keys.
fn check_dbsize(cluster: &Cluster, bytes_max: u64, error_max: u64) -> Result<()> {
    let start_ms = now_ms()?;
    let deadlines = (0..EXPIRING).map(|number| (number, start_ms + number * EXPIRY_STEP_MS));
    send(
        cluster,
        deadlines.clone().map(|(number, ms)| format!("SET {{s}}brief{number} v PXAT {ms}")),
    )?;
    await_compactions(cluster)?;
    let live_at = |ms| SESSIONS + deadlines.clone().filter(|it| it.1 > ms).count() as u64;
    let most = live_at(now_ms()? - 1) + error_max;
    let reply = within(cluster, "DBSIZE", bytes_max, || cluster.call(1, &["DBSIZE"]))?;
    let expected = live_at(now_ms()? + 1) - error_max..=most;
    let Reply::Integer(count) = reply else { bail!("{reply}") };
    ensure!(expected.contains(&count.unsigned_abs()), "{count} is not in {expected:?}");
    Ok(())
}

fn check_sessions(session: fn(u64) -> Vec<String>) -> Result<()> {
    let cluster = start(1)?;
    send(&cluster, (0..SESSIONS).flat_map(session))?;
    await_compactions(&cluster)?;
    check_idle(&cluster)?;
    let found = within(&cluster, "SCAN", DATA_BYTES * 3 / 10, || scan(&cluster, "100"))?;
    ensure!(found == SESSIONS, "SCAN found {found} keys");
    check_dbsize(&cluster, DATA_BYTES / 5, 0)?;

    step!("beyond its limit, DBSIZE lists nothing");
    cluster.stop(1)?;
    cluster.configure(1, |server| server.set("node.dbsize_keys_max", SESSIONS - 1));
    cluster.restart(&[1])?;
    // A pass of the sweep can fall into one measurement.
    check_dbsize(&cluster, 50_000, 50).or_else(|_| check_dbsize(&cluster, 50_000, 50))
}

#[test]
#[ignore = "long"]
fn listing_and_counting_strings_reads_no_values() -> Result<()> {
    check_sessions(string)
}

#[test]
#[ignore = "long"]
fn listing_and_counting_hashes_reads_no_values() -> Result<()> {
    check_sessions(hash)
}

/// A server that is near its budget watches its own size.
#[test]
#[ignore = "long"]
fn an_idle_server_with_a_small_budget_reads_little() -> Result<()> {
    let cluster = Cluster::start_with(1, |server| {
        server.long_timeouts();
        server.set("node.memory_bytes", 64 << 20);
    })?;
    send(&cluster, (0..3 * SESSIONS).flat_map(string))?;
    await_compactions(&cluster)?;
    check_idle(&cluster)
}

#[test]
#[ignore = "long"]
fn tombstones_cost_few_reads_while_a_server_is_down() -> Result<()> {
    let cluster = start(3)?;
    cluster.kill(&[3])?;
    send(&cluster, (0..TOMBSTONES).map(|number| format!("SET {{s}}{number} v")))?;
    send(&cluster, (0..TOMBSTONES).map(|number| format!("DEL {{s}}{number}")))?;
    send(&cluster, string(TOMBSTONES).into_iter())?;
    await_compactions(&cluster)?;
    let found = within(&cluster, "SCAN", 5_000_000, || scan(&cluster, "10"))?;
    ensure!(found == 1, "SCAN found {found} keys");
    check_idle(&cluster)?;
    cluster.restart(&[3])?;
    let tombstones = f64::from(u32::try_from(TOMBSTONES)?);
    wait_until_within(Duration::from_mins(5), "the tombstones are removed", || {
        Ok(cluster.metric(1, "moim_forgotten_total")? >= tombstones)
    })
}

#[test]
#[ignore = "long"]
fn a_scan_of_sparse_partitions_reads_no_values() -> Result<()> {
    let cluster = start(1)?;
    send(&cluster, (0..SESSIONS).flat_map(string).map(|line| line.replacen("{s}", "s", 1)))?;
    await_compactions(&cluster)?;
    let found = within(&cluster, "SCAN", DATA_BYTES * 3 / 10, || scan(&cluster, "100"))?;
    ensure!(found == SESSIONS, "SCAN found {found} keys");
    Ok(())
}
