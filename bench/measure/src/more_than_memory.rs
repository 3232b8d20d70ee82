//! Latency and memory use with many times as much data as memory. Values are half compressible.
//!
//! The bounds: no request fails or takes more than a second, even during compactions, and each
//! process stays within its memory budget. If three replicas do not fit on the disk, two are used.

use std::time::Instant;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::Cluster;

use crate::gigabytes;
use crate::report::Report;

/// The smallest memory budget that a server accepts.
const MEMORY_BYTES_MIN: u64 = 64 << 20;
/// The disk space of one replica of a key during a compaction: twice 1.1 KB, plus the commit log.
const REPLICA_BYTES: u64 = 2_600;
/// How far a process may exceed a budget of 256 MiB or more.
const EXCESS_BYTES_MAX: u64 = 48 << 20;
const LOAD: &str = "--connections 24 --duration 30s --compressible 50";

pub(crate) fn measure(keys: u64, total_memory: u64) -> Result<()> {
    let budget = (total_memory / 3).max(MEMORY_BYTES_MIN);
    let disk = rustix::fs::statvfs(env::temp_dir())?;
    let free = disk.f_bavail * disk.f_frsize;
    let replicas = [3, 2].into_iter().find(|replicas| keys * REPLICA_BYTES * replicas < free);
    let replicas =
        replicas.with_context(|| format!("{:.1} GB of disk are too few", gigabytes(free)))?;
    println!("{keys} keys of 2 KB, {replicas} replicas, {} MiB for each server", budget >> 20);
    let cluster = Cluster::start_with(3, |server| {
        server.set("node.memory_bytes", budget);
        server.set("cluster.n", replicas);
    })?;
    let began = Instant::now();
    let fill = ["--fill", "--duration", "0s", "--connections", "16", "--compressible", "50"];
    cluster.bench(keys, &fill)?;
    println!("filled in {:.0?}", began.elapsed());
    ensure_within_budget(&cluster, budget)?;

    let mut slowest_ms = 0.0_f64;
    for (name, mix) in [
        ("uniform reads", "--writes 0 --zipf 0"),
        ("skewed reads", "--writes 0 --zipf 0.9"),
        ("as many writes as reads", "--reads 1 --writes 1 --zipf 0"),
    ] {
        let stolen = stolen_seconds()?;
        let report = Report::of(&cluster, keys, &format!("{LOAD} {mix}"))?;
        println!("{name}: {:.0} requests/s", report.figure("/requests_per_second")?);
        println!("  the hypervisor took {:.1} s of CPU time", stolen_seconds()? - stolen);
        for kind in ["reads", "served/from_memory", "served/from_disk", "writes"] {
            let figure = |name: &str| report.figure(&format!("/{kind}/{name}"));
            let count = figure("count")?;
            if count > 0.0 {
                let (p50, p99, max) = (figure("p50_ms")?, figure("p99_ms")?, figure("max_ms")?);
                println!(
                    "  {kind:<18} {count:>8.0}  p50 {p50:.2} ms, p99 {p99:.2} ms, max {max:.0} ms"
                );
                slowest_ms = slowest_ms.max(max);
            }
        }
        ensure!(report.failed() == 0, "{} requests failed", report.failed());
        ensure!(report.figure("/misses")? < 1.0, "some reads found no value");
        ensure_within_budget(&cluster, budget)?;
    }
    ensure!(slowest_ms <= 1_000.0, "a request took {slowest_ms:.0} ms");
    Ok(())
}

/// CPU time that the hypervisor has withheld from this machine. It explains stalls that are not ours.
fn stolen_seconds() -> Result<f64> {
    let stat = fs::read_to_string("/proc/stat")?;
    Ok(stat.split_whitespace().nth(8).context("/proc/stat is too short")?.parse::<f64>()? / 100.0)
}

fn ensure_within_budget(cluster: &Cluster, budget: u64) -> Result<()> {
    for server in cluster.running() {
        let resident = cluster.resident_bytes(server)?;
        println!("  server {server} uses {} of {} MiB", resident >> 20, budget >> 20);
        ensure!(resident <= budget + EXCESS_BYTES_MAX, "server {server} exceeds its memory budget");
    }
    Ok(())
}
