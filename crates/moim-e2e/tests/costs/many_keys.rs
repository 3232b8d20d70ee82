//! Jobs on databases with many keys: more hashes than the cache holds, a flush, and one deadline for all keys.

use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Reply, Server, wait_until_within};

use crate::costs::meter;

fn start() -> Result<Cluster> {
    Cluster::start_with(3, Server::long_timeouts)
}

/// Sends `count` commands in pipelines of `depth`.
fn pipeline(
    cluster: &Cluster,
    count: usize,
    depth: usize,
    line: impl Fn(usize) -> String,
) -> Result<()> {
    let mut client = cluster.redis(1)?;
    for first in (0..count).step_by(depth) {
        let batch = first..count.min(first + depth);
        let encode = |at| command(&line(at).split(' ').collect::<Vec<_>>());
        client.send(&batch.clone().flat_map(encode).collect::<Vec<_>>())?;
        for _ in batch {
            let reply = client.receive()?;
            ensure!(reply.error().is_none(), "{reply}");
        }
    }
    Ok(())
}

/// Fills twice the cache with hashes of one size. Returns the bytes that a write of one field logs.
fn write_to_hashes(total_kib: usize, hash_kib: usize) -> Result<f64> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.memory_bytes", 128 << 20);
        server.set("node.cache_bytes", total_kib / 2 * 1_024);
    })?;
    let (hashes, fields) = (total_kib / hash_kib, hash_kib * 5);
    let pairs: Vec<_> = (0..fields).map(|at| format!("f{at} {at:0180}")).collect();
    pipeline(&cluster, hashes, 2, |at| format!("HSET h{at} {}", pairs.join(" ")))?;
    let write = |at: usize| format!("HSET h{} f{} {at:0180}", at % hashes, at * 7_919 % fields);
    meter::commands(&cluster, &format!("HSET on hashes of {hash_kib} KiB"), 500, write)
}

fn write_to_medium_hashes(total_kib: usize, hash_sizes_kib: &[usize]) -> Result<()> {
    for &hash_kib in hash_sizes_kib {
        let bytes = write_to_hashes(total_kib, hash_kib)?;
        ensure!(bytes < 16_384.0, "a write to {hash_kib} KiB has logged {bytes} bytes");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_write_to_a_medium_hash_logs_little_with_a_small_cache() -> Result<()> {
    // Each hash of 15 KiB gets at most three writes. A fourth would convert it to pages.
    write_to_medium_hashes(2_600, &[15, 200])
}

#[test]
#[ignore = "release, alone"]
fn a_write_to_a_medium_hash_logs_less_than_a_small_hash_can_hold() -> Result<()> {
    write_to_medium_hashes(40_000, &[15, 20, 200, 2_000])
}

fn count_and_flush(sizes: &[usize]) -> Result<()> {
    for &keys in sizes {
        let cluster = start()?;
        pipeline(&cluster, keys, 1_000, |at| format!("SET k{at} value"))?;
        meter::commands(&cluster, &format!("INFO at {keys}"), 100, |_| "INFO".into())?;
        let mut client = cluster.redis(1)?;
        meter::stall(&cluster, &format!("FLUSHDB at {keys}"), || {
            client.send(&command(&["FLUSHDB"]))?;
            await_empty(&cluster)?;
            let reply = client.receive()?;
            ensure!(reply.is_ok(), "FLUSHDB returned {reply}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn many_keys_are_counted_and_flushed() -> Result<()> {
    count_and_flush(&[50_000])
}

#[test]
#[ignore = "release, alone"]
fn a_million_keys_are_counted_and_flushed() -> Result<()> {
    count_and_flush(&[100_000, 1_000_000])
}

fn await_empty(cluster: &Cluster) -> Result<()> {
    wait_until_within(Duration::from_mins(30), "the database is empty", || {
        // Frequent counts would add to the measured time.
        std::thread::sleep(Duration::from_secs(1));
        Ok(cluster.call(2, &["DBSIZE"])? == Reply::Integer(0))
    })
}

fn announce_one_deadline(sizes: &[usize]) -> Result<()> {
    for &keys in sizes {
        let cluster = start()?;
        cluster.call(1, &["CONFIG", "SET", "notify-keyspace-events", "Ex"])?;
        let mut subscriber = cluster.redis(2)?;
        subscriber.expect(&["SUBSCRIBE", "__keyevent@0__:expired"])?;
        // The first round shows how long this machine needs to write the keys.
        let began = Instant::now();
        pipeline(&cluster, keys, 1_000, |at| format!("SET k{at} value"))?;
        let deadline = SystemTime::now() + began.elapsed() * 2 + Duration::from_secs(5);
        let deadline_ms = deadline.duration_since(UNIX_EPOCH)?.as_millis();
        pipeline(&cluster, keys, 1_000, |at| format!("SET k{at} value PXAT {deadline_ms}"))?;
        std::thread::sleep(deadline.duration_since(SystemTime::now()).unwrap_or_default());
        meter::stall(&cluster, &format!("announcing {keys} expiries"), || {
            let mut announced = BTreeSet::new();
            while announced.len() < keys {
                let Reply::Array(message) = subscriber.receive()? else { bail!("no message") };
                ensure!(announced.insert(message[2].text()), "{} was announced twice", message[2]);
            }
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn ten_thousand_keys_with_one_deadline_are_announced() -> Result<()> {
    announce_one_deadline(&[10_000])
}

#[test]
#[ignore = "release, alone"]
fn all_keys_with_one_deadline_are_announced() -> Result<()> {
    announce_one_deadline(&[20_000, 200_000])
}
