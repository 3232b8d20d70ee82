//! CPU time of an idle cluster, and of servers with several shards.

use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, eventually};

use crate::report::Report;

/// `/proc` counts CPU time in hundredths of a second, whatever the kernel's own clock rate is.
const TICKS_PER_SECOND: f64 = 100.0;
const KEYS: u64 = 20_000;

/// The bound: an idle server uses less than 1 % of a core.
pub(crate) fn idle() -> Result<()> {
    let cluster = Cluster::start(3)?;
    thread::sleep(Duration::from_secs(10));
    let sample = || -> Result<Vec<(f64, f64)>> {
        let of = |server| Ok((cpu_seconds(cluster.pid(server)?)?, wakeups(cluster.pid(server)?)?));
        (1..=3).map(of).collect()
    };
    let (before, began) = (sample()?, Instant::now());
    thread::sleep(Duration::from_secs(30));
    let seconds = began.elapsed().as_secs_f64();
    let mut highest = 0.0_f64;
    for (server, (before, after)) in (1..).zip(before.iter().zip(sample()?)) {
        let (percent, rate) =
            ((after.0 - before.0) / seconds * 100.0, (after.1 - before.1) / seconds);
        println!("server {server}: {percent:.2} % of a core, {rate:.0} wakeups a second");
        highest = highest.max(percent);
    }
    ensure!(highest < 1.0, "an idle server uses {highest:.2} % of a core");
    Ok(())
}

/// There is no bound: with more nodes than cores, each node handles smaller batches.
pub(crate) fn shards() -> Result<()> {
    for (round, shards) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        let cluster = Cluster::with_shards(3, shards)?;
        cluster.start_founders()?;
        eventually("all keys are written", || cluster.fill(KEYS))?;
        for (command, mix) in [("SET", "--reads 0 --writes 1"), ("GET", "--reads 1 --writes 0")] {
            for (target, flag) in [("any node", ""), ("the key's node", " --cluster")] {
                let before = total_cpu_seconds(&cluster)?;
                let arguments = format!("--zipf 0 --connections 48 --duration 4s {mix}{flag}");
                let report = Report::of(&cluster, KEYS, &arguments)?;
                let spent = total_cpu_seconds(&cluster)? - before;
                println!(
                    "round {round}, {shards} shards, {command} of 2 KB through {target}: \
                     {:.1} µs of CPU time, {:.0} requests/s, {} failed",
                    spent / report.figure("/requests_answered")? * 1e6,
                    report.figure("/requests_per_second")?,
                    report.failed()
                );
            }
        }
    }
    Ok(())
}

/// The CPU time that all running servers have used.
pub(crate) fn total_cpu_seconds(cluster: &Cluster) -> Result<f64> {
    cluster.running().into_iter().map(|server| cpu_seconds(cluster.pid(server)?)).sum()
}

pub(crate) fn cpu_seconds(pid: u32) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The program's name in parentheses may contain spaces, so fields are counted from its end.
    let fields = stat.rsplit(')').next().context("an empty stat file")?.split_whitespace();
    let ticks: f64 = fields.skip(11).take(2).map(str::parse::<f64>).sum::<Result<_, _>>()?;
    Ok(ticks / TICKS_PER_SECOND)
}

/// The voluntary context switches of all threads.
fn wakeups(pid: u32) -> Result<f64> {
    let mut sum = 0.0;
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let status = fs::read_to_string(thread?.path().join("status")).unwrap_or_default();
        let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        sum += count.and_then(|count| count.trim().parse::<f64>().ok()).unwrap_or(0.0);
    }
    Ok(sum)
}
