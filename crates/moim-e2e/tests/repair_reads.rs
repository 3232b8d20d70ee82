//! Repairs and refills read little more from the disks than they send.

use std::fs;
use std::ops::Range;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, step};

const SESSIONS: u32 = 16_000;
const SESSION_BYTES: u32 = 2_048;
const DATA_BYTES: f64 = (SESSIONS * SESSION_BYTES) as f64;

/// Starts three servers whose sessions are all in one partition.
fn filled() -> Result<Cluster> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.memtable_bytes", 4 << 20);
    })?;
    write(&cluster, "ALL", 0..SESSIONS)?;
    Ok(cluster)
}

/// Returns a value that does not compress.
fn value(session: u32) -> Vec<u8> {
    let mut bits = u64::from(session);
    let next = || {
        bits = bits.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        bits.to_be_bytes()[0]
    };
    std::iter::repeat_with(next).take(SESSION_BYTES as usize).collect()
}

fn key(session: u32) -> String {
    format!("{{tag}}{session}")
}

fn write(cluster: &Cluster, level: &str, sessions: Range<u32>) -> Result<()> {
    let mut connection = cluster.redis_at(1, level)?;
    for batch in sessions.collect::<Vec<_>>().chunks(100) {
        let set =
            |&at: &u32| command(&[&b"SET"[..], key(at).as_bytes(), &value(at), b"EX", b"86400"]);
        connection.send(&batch.iter().flat_map(set).collect::<Vec<_>>())?;
        for _ in batch {
            let reply = connection.receive()?;
            ensure!(reply.error().is_none(), "{reply}");
        }
    }
    Ok(())
}

/// Returns the bytes of the servers' read calls, without those of compactions.
fn read_bytes(cluster: &Cluster, servers: &[u16]) -> Result<f64> {
    let rchar = |directory: &Path| -> Result<f64> {
        let io = fs::read_to_string(directory.join("io"))?;
        Ok(io.lines().find_map(|line| line.strip_prefix("rchar: ")).context("no rchar")?.parse()?)
    };
    let mut bytes = 0.0;
    for &server in servers {
        for thread in fs::read_dir(format!("/proc/{}/task", cluster.pid(server)?))? {
            let thread = thread?.path();
            let name = fs::read_to_string(thread.join("comm")).unwrap_or_default();
            // The loop and the readers do all reads of a node.
            if name.starts_with("moim-read") || thread.ends_with(cluster.pid(server)?.to_string()) {
                bytes += rchar(&thread)?;
            }
        }
    }
    Ok(bytes)
}

fn total(cluster: &Cluster, servers: &[u16], metric: &str) -> Result<f64> {
    servers.iter().map(|&server| cluster.metric(server, metric)).sum()
}

fn paid_bytes(cluster: &Cluster, servers: &[u16], reason: &str) -> Result<f64> {
    total(cluster, servers, &format!("moim_background_bytes_total{{reason=\"{reason}\"}}"))
}

/// Restarts servers, so that they lose their caches and write retries. Returns their reads so far.
fn restart_cold(cluster: &Cluster, servers: &[u16]) -> Result<f64> {
    cluster.kill(servers)?;
    cluster.restart(servers)?;
    read_bytes(cluster, servers)
}

#[test]
#[ignore = "long"]
fn the_repair_of_forty_missed_writes_reads_no_other_values() -> Result<()> {
    let cluster = filled()?;
    cluster.kill(&[3])?;
    // A pipeline would be a step, which the owners resend by themselves.
    for session in SESSIONS..SESSIONS + 40 {
        write(&cluster, "QUORUM", session..session + 1)?;
    }
    let before = restart_cold(&cluster, &[1, 2])?;
    cluster.restart(&[3])?;
    // Requests for metrics would add their own reads of /proc.
    for session in SESSIONS..SESSIONS + 40 {
        cluster.await_equal_replicas(&[format!("%7Btag%7D{session}")])?;
    }
    let read = (read_bytes(&cluster, &[1, 2])? - before) / DATA_BYTES;
    let paid = paid_bytes(&cluster, &[1, 2], "repair")? / DATA_BYTES;
    step!("the peers read {read:.2} of the partition, and paid for {paid:.2}");
    ensure!(read <= 0.3, "the peers read {read} of the partition");
    // The summaries take more than a hundredth of the data, and the messages take less.
    ensure!(paid >= 0.01, "the rate limiter counted {paid} of the partition");
    let repaired = total(&cluster, &[1, 2, 3], "moim_exchanged_keys_total")?;
    ensure!(repaired >= 40.0, "comparisons sent only {repaired} keys");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_refill_reads_and_sends_each_value_once() -> Result<()> {
    let cluster = filled()?;
    cluster.kill(&[3])?;
    let before = restart_cold(&cluster, &[1, 2])?;
    crate::long_transfers::wipe(&cluster, 3)?;
    cluster.await_ready(3)?;
    let read = (read_bytes(&cluster, &[1, 2])? - before) / DATA_BYTES;
    let received = paid_bytes(&cluster, &[3], "refill")? / DATA_BYTES;
    let repaired = total(&cluster, &cluster.running(), "moim_exchanged_keys_total")?;
    step!("the sources read {read:.2} of the data, and sent {received:.2}");
    ensure!((0.5..=1.5).contains(&read), "the sources read {read} of the data");
    ensure!((1.0..1.1).contains(&received), "the sources sent {received} of the data");
    ensure!(repaired < 1.0, "comparisons sent {repaired} keys");
    Ok(())
}
