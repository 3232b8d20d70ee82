//! The hit ratio of an evicting namespace beside a real Redis, and the CPU time of its reads.

use std::collections::BTreeMap;
use std::iter;

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::process::Background;
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, eventually, needs};

use crate::cpu::total_cpu_seconds;
use crate::report::quartiles;

/// With values of this size, both servers count about [`ENTRY_BYTES`] for a key.
const VALUE: [u8; 500] = [b'.'; 500];
const ENTRY_BYTES: u64 = 576;
/// The number of requests in a pipeline.
const BATCH: u32 = 100;
/// The cache holds one in this many keys.
const KEYS_PER_ENTRY: u32 = 10;
const ZIPF_EXPONENT: f64 = 0.99;
/// A round has as many reads as the cache has entries. The first rounds are not counted.
const WARM_ROUNDS: u32 = 8;
const ROUNDS: u32 = 20;
/// A scan reads half a cache of new keys, once in this many rounds.
const ROUNDS_PER_SCAN: u32 = 2;

/// Starts three servers whose namespace 1 is a cache for this many keys.
fn start(entries: u32) -> Result<Cluster> {
    Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.flag(
            "--namespace",
            format!("1:max_bytes={},when_full=evict", u64::from(entries) * ENTRY_BYTES),
        );
    })
}

fn connect(cluster: &Cluster, namespace: &str) -> Result<Connection> {
    let mut connection = cluster.redis(1)?;
    connection.expect(&["SELECT", namespace])?;
    Ok(connection)
}

/// Starts Redis with room for this many keys beside its own needs.
fn start_redis(cluster: &Cluster, entries: u32) -> Result<(Background, Connection)> {
    let address = cluster.addresses(4).redis;
    let mut program = cluster.command("redis-server");
    program.args(["--port", &address.port().to_string(), "--bind", "127.0.0.1", "--save", ""]);
    let process = Background::start(program.args(["--maxmemory-policy", "allkeys-lru"]))?;
    let mut redis = eventually("Redis serves", || Ok(Connection::open(address)?))?;
    read_all(&mut redis, 0..entries)?;
    let info = redis.expect(&["INFO", "memory"])?.text().unwrap_or_default();
    let used = info
        .lines()
        .find_map(|it| it.strip_prefix("used_memory:"))
        .context("INFO lacks used_memory")?;
    redis.expect(&["CONFIG", "SET", "maxmemory", used])?;
    redis.expect(&["FLUSHALL"])?;
    Ok((process, redis))
}

/// Reads keys in one pipeline, and writes the missing ones in another. Returns the number of hits.
fn read_through(connection: &mut Connection, keys: &[u32]) -> Result<u32> {
    let keys: Vec<_> = keys.iter().map(|key| format!("key:{key:08}")).collect();
    connection.send(&keys.iter().flat_map(|key| command(&["GET", key])).collect::<Vec<_>>())?;
    let mut writes = Vec::new();
    for key in &keys {
        match connection.receive()? {
            Reply::Nil => writes.push(command(&[b"SET", key.as_bytes(), &VALUE])),
            reply => ensure!(reply.bytes().is_some(), "GET has failed: {reply}"),
        }
    }
    connection.send(&writes.concat())?;
    for _ in &writes {
        let reply = connection.receive()?;
        ensure!(reply.is_ok(), "SET has failed: {reply}");
    }
    Ok(u32::try_from(keys.len() - writes.len())?)
}

fn read_all(connection: &mut Connection, keys: impl Iterator<Item = u32>) -> Result<u32> {
    keys.collect::<Vec<_>>().chunks(BATCH as usize).map(|keys| read_through(connection, keys)).sum()
}

/// An exact LRU cache. Redis measures idle times in seconds, so it falls short of this in a fast run.
#[derive(Default)]
struct ExactLru {
    times: BTreeMap<u32, u64>,
    keys: BTreeMap<u64, u32>,
}

impl ExactLru {
    fn read_through(&mut self, keys: &[u32], entries: u32) -> u32 {
        let hits = keys.iter().map(|key| u32::from(self.times.contains_key(key))).sum();
        for &key in keys {
            let now = self.keys.last_key_value().map_or(0, |(time, _)| time + 1);
            self.keys.insert(now, key);
            if let Some(before) = self.times.insert(key, now) {
                self.keys.remove(&before);
            } else if self.keys.len() > entries as usize
                && let Some((_, oldest)) = self.keys.pop_first()
            {
                self.times.remove(&oldest);
            }
        }
        hits
    }
}

/// The bound: Moim's hit ratio is at most 3 points below that of Redis with `allkeys-lru`.
pub(crate) fn hit_ratio(entries: u32) -> Result<()> {
    needs::program("redis-server")?;
    let shortfall = compare(entries, false)?.max(compare(entries, true)?);
    ensure!(shortfall <= 3.0, "the hit ratio is {shortfall:.1} points below that of Redis");
    Ok(())
}

/// Sends the same reads to both servers, and returns Redis's lead in points. The reads of scans are not counted.
fn compare(entries: u32, has_scans: bool) -> Result<f64> {
    let cluster = start(entries)?;
    let (_process, mut redis) = start_redis(&cluster, entries)?;
    let (mut moim, mut exact) = (connect(&cluster, "1")?, ExactLru::default());
    let mut read = |keys: Vec<u32>| -> Result<[u32; 3]> {
        Ok([
            read_through(&mut moim, &keys)?,
            read_through(&mut redis, &keys)?,
            exact.read_through(&keys, entries),
        ])
    };
    let (mut popular, mut scanned) = (zipf(entries * KEYS_PER_ENTRY), entries * KEYS_PER_ENTRY..);
    let mut counted = Vec::new();
    for round in 0..ROUNDS {
        if has_scans && round % ROUNDS_PER_SCAN == 0 {
            for _ in 0..entries / 2 / BATCH {
                read(scanned.by_ref().take(BATCH as usize).collect())?;
            }
        }
        for _ in 0..entries / BATCH {
            let hits = read(popular.by_ref().take(BATCH as usize).collect())?;
            counted.extend((round >= WARM_ROUNDS).then_some(hits));
        }
    }
    let reads = f64::from(u32::try_from(counted.len())? * BATCH);
    let [ours, theirs, best] =
        [0, 1, 2].map(|at| 100.0 * counted.iter().map(|it| f64::from(it[at])).sum::<f64>() / reads);
    println!(
        "Zipf {} scans: Moim {ours:.1} % with {} keys, Redis {theirs:.1} % with {} keys, exact LRU {best:.1} %",
        if has_scans { "with" } else { "without" },
        key_count(&mut moim)?,
        key_count(&mut redis)?
    );
    Ok(theirs - ours)
}

fn key_count(connection: &mut Connection) -> Result<i64> {
    match connection.expect(&["DBSIZE"])? {
        Reply::Integer(count) => Ok(count),
        reply => bail!("DBSIZE has returned {reply}"),
    }
}

/// An endless sequence of keys below `count`, which is the same in every run.
fn zipf(count: u32) -> impl Iterator<Item = u32> {
    let (mut sums, mut total, mut random) = (Vec::new(), 0.0, fastrand::Rng::with_seed(1));
    for key in 0..count {
        total += f64::from(key + 1).powf(-ZIPF_EXPONENT);
        sums.push((total, key));
    }
    iter::repeat_with(move || {
        let drawn = random.f64() * total;
        sums[sums.partition_point(|&(sum, _)| sum < drawn)].1
    })
}

/// The bound: a `GET` that hits costs at most 5 % more CPU time in an evicting namespace than in an ordinary one.
pub(crate) fn read_cpu(reads: u32) -> Result<()> {
    const KEYS: u32 = 2_000;
    const PAIRS: usize = 9;
    let cluster = start(KEYS)?;
    let mut connections = [connect(&cluster, "0")?, connect(&cluster, "1")?];
    // The cache has evicted in all partitions, and then gets room for the keys that are read.
    read_all(&mut connections[1], KEYS..4 * KEYS)?;
    connections[1].expect(&["CONFIG", "SET", "maxmemory", "10mb"])?;
    for connection in &mut connections {
        read_all(connection, 0..KEYS)?;
    }
    let mut ratios = Vec::new();
    for pair in 0..PAIRS {
        let mut micros = [0.0; 2];
        for at in [pair % 2, 1 - pair % 2] {
            let before = total_cpu_seconds(&cluster)?;
            let hits = read_all(&mut connections[at], (0..reads).map(|it| it % KEYS))?;
            ensure!(hits == reads, "only {hits} of {reads} reads have hit");
            micros[at] = (total_cpu_seconds(&cluster)? - before) * 1e6 / f64::from(reads);
        }
        println!(
            "CPU time for a GET: {:.2} µs without a limit, {:.2} µs with eviction",
            micros[0], micros[1]
        );
        ratios.push(100.0 * (micros[1] / micros[0] - 1.0));
    }
    let [low, median, high] = quartiles(ratios);
    println!("eviction adds {median:+.1} % (quartiles {low:+.1} % and {high:+.1} %)");
    ensure!(median <= 5.0, "a GET costs {median:.1} % more with eviction");
    Ok(())
}
