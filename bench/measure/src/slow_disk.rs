//! A slow disk must delay only the requests that need it.
//!
//! Clients read more keys than fit into memory, while others write to another namespace. Windows
//! with and without a disk delay alternate. The bound: with slow disks, the p99 of reads from memory
//! grows by at most a half (two histogram buckets) plus 1 ms.

use std::process::Command;

use anyhow::{Result, ensure};
use moim_e2e::process::run;
use moim_e2e::{Cluster, TIMEOUT};

use crate::report::{Report, quartiles};

const KEYS: u64 = 60_000;
/// A fifth of a server's data fits into this.
const MEMORY_BYTES: u64 = 96 << 20;
const READS: &str = "--rate 400 --connections 64 --duration 6s --writes 0";
const WRITES: &str = "--rate 100 --connections 16 --duration 8s --reads 0 --namespace 1";
const DELAY_MS: f64 = 20.0;

pub(crate) fn measure() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| server.set("node.memory_bytes", MEMORY_BYTES))?;
    cluster.fill(KEYS)?;
    window(&cluster, "warm-up")?;
    let (mut fast, mut slow) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        fast.push(window(&cluster, "fast disks")?);
        cluster.slow_disks(&format!("read={DELAY_MS}ms&commit={DELAY_MS}ms"))?;
        slow.push(window(&cluster, "slow disks")?);
        cluster.slow_disks("")?;
    }
    let median =
        |windows: &[Window], figure: fn(&Window) -> f64| quartiles(windows.iter().map(figure))[1];
    let (before, after) = (median(&fast, |it| it.memory_p99), median(&slow, |it| it.memory_p99));
    println!("median p99 of reads from memory: {before:.2} ms, with slow disks {after:.2} ms");
    ensure!(median(&slow, |it| it.disk_p50) >= DELAY_MS, "the disks were not slow");
    ensure!(after <= 1.5 * before + 1.0, "reads from memory wait for the disk");
    Ok(())
}

/// Read latencies in milliseconds.
struct Window {
    memory_p99: f64,
    disk_p50: f64,
}

fn window(cluster: &Cluster, name: &str) -> Result<Window> {
    // Tables in the operating system's page cache would be read as fast as memory.
    let mut evict = Command::new("find");
    evict.arg(cluster.root()).args(["-ignore_readdir_race", "-name", "*.table", "-exec"]);
    evict.args(["dd", "if={}", "iflag=nocache", "count=0", "status=none", ";"]);
    run(&mut evict, TIMEOUT)?.successful()?;

    let writers = cluster.spawn_bench(KEYS, &WRITES.split(' ').collect::<Vec<_>>())?;
    let report = Report::of(cluster, KEYS, READS)?;
    writers.wait(TIMEOUT)?;
    ensure!(report.failed() == 0, "{} reads failed", report.failed());
    let figure = |source: &str, name: &str| report.figure(&format!("/served/from_{source}/{name}"));
    for source in ["memory", "disk"] {
        let (count, p50) = (figure(source, "count")?, figure(source, "p50_ms")?);
        let p99 = figure(source, "p99_ms")?;
        println!("{name}: {count:.0} reads from {source}, p50 {p50:.2} ms, p99 {p99:.2} ms");
        ensure!(count > 0.0, "there were no reads from {source}");
    }
    Ok(Window { memory_p99: figure("memory", "p99_ms")?, disk_p50: figure("disk", "p50_ms")? })
}
