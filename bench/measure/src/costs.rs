//! Measures the runs on which `moim-sim large --fit` fits its cost model, and those with which it checks the model.

use std::path::PathBuf;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, eventually};

use crate::cpu::total_cpu_seconds;
use crate::plain_disk;
use crate::report::Report;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The file for the results
    #[arg(long, default_value = "target/real-runs.txt")]
    output: PathBuf,
    /// The highest rate of a node, in requests a second
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(200..))]
    rate: u32,
    /// The length of each run
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// The numbers of servers in the larger clusters, which have two nodes each
    #[arg(long, default_value = "3,6", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(3..=19))]
    servers: Vec<u16>,
}

/// The parts of reads and of writes, the size of a value, and the divisor of the highest rate.
type Load = (u32, u32, u32, u32);

/// The loads of three nodes. Those with one kind of request or with small values tell the prices apart.
/// The high rates show the prices of a full node.
const FITTED: [Load; 10] = [
    (5, 1, 2_000, 20),
    (5, 1, 2_000, 5),
    (5, 1, 2_000, 2),
    (5, 1, 2_000, 1),
    (1, 0, 2_000, 5),
    (1, 0, 2_000, 1),
    (0, 1, 2_000, 30),
    (0, 1, 2_000, 6),
    (0, 1, 2_000, 2),
    (0, 1, 20, 2),
];

/// The loads of nine nodes with plain clients, which show the price of a write to a peer.
const SPREAD: [Load; 3] = [(5, 1, 2_000, 12), (5, 1, 2_000, 5), (5, 1, 2_000, 2)];

/// The load of the clusters with shards. They batch less, so the machine sustains only a lower rate.
const CHECKED: [Load; 2] = [(5, 1, 2_000, 8), (5, 1, 2_000, 3)];

pub(crate) fn measure(options: &Options) -> Result<()> {
    let (noise, scratch) = (vec![1; 1 << 20], tempfile::tempdir()?);
    let lasts = Duration::from_secs(options.seconds);
    let syncs = plain_disk::sync_often(scratch.path(), &noise, 4_096, lasts)?;
    let waits = syncs.quantiles_ms([0, 500, 900, 990, 999]).map(|ms| format!("{:.0}", ms * 1e3));
    let mut text =
        format!("cores {}\nsync_waits_us {}\n", thread::available_parallelism()?, waits.join(" "));
    println!(
        "{text}# servers, shards, plain clients, requests/s, reads, writes, value bytes, CPU µs, p99 ms"
    );
    let larger = options.servers.iter().map(|&servers| (servers, 2, &CHECKED[..]));
    for (servers, shards, loads) in
        [(3, 1, &FITTED[..]), (9, 1, &SPREAD[..])].into_iter().chain(larger)
    {
        let cluster = Cluster::with_shards(servers, shards)?;
        cluster.start_founders()?;
        let fill = ["--fill", "--duration", "0s", "--value-size", "2000", "--connections", "4"];
        eventually("all keys are written", || cluster.bench(options.rate.into(), &fill))?;
        if servers * shards == 3 {
            text.push_str(&idle(&cluster, lasts)?);
            text.push_str(&full(&cluster, options)?);
        }
        for &load in loads {
            let line = run(&cluster, (servers, shards), load, options)?;
            print!("{line}");
            text.push_str(&line);
            fs::write(&options.output, &text)
                .with_context(|| format!("write {}", options.output.display()))?;
        }
    }
    Ok(())
}

/// Measures the CPU time that each of three idle nodes takes in a second.
fn idle(cluster: &Cluster, lasts: Duration) -> Result<String> {
    thread::sleep(lasts);
    let before = total_cpu_seconds(cluster)?;
    thread::sleep(3 * lasts);
    let node_seconds = 9.0 * lasts.as_secs_f64();
    Ok(format!("idle_us {:.0}\n", (total_cpu_seconds(cluster)? - before) * 1e6 / node_seconds))
}

/// Measures the CPU time of a request of the first load on saturated nodes.
fn full(cluster: &Cluster, options: &Options) -> Result<String> {
    let ((reads, writes, value_bytes, _), seconds) = (FITTED[0], options.seconds);
    let arguments = format!(
        "--cluster --zipf 0 --connections 600 --reads {reads} --writes {writes} --value-size {value_bytes} --duration {seconds}s"
    );
    let report = Report::of(cluster, options.rate.into(), &arguments)?;
    let cpu_us = report.figure("/cpu/seconds")? * 1e6 / report.figure("/requests_answered")?;
    Ok(format!("full_us {cpu_us:.1}\n"))
}

fn run(
    cluster: &Cluster,
    (servers, shards): (u16, u16),
    load: Load,
    options: &Options,
) -> Result<String> {
    let (reads, writes, value_bytes, divisor) = load;
    let (rate, seconds) = (3 * options.rate / divisor, options.seconds);
    let is_plain = servers * shards > 3;
    let clients = if is_plain { "" } else { "--cluster " };
    let arguments = format!(
        "{clients}--zipf 0 --connections 96 --reads {reads} --writes {writes} --value-size {value_bytes} \
         --rate {rate} --duration {seconds}s"
    );
    let report = Report::of(cluster, options.rate.into(), &arguments)?;
    let cpu_us = report.figure("/cpu/seconds")? * 1e6 / report.figure("/requests_answered")?;
    ensure!(report.failed() == 0, "requests failed at {rate} a second; lower --rate");
    let (reached, p99_ms) = (report.figure("/requests_per_second")?, report.latency_ms("p99"));
    Ok(format!(
        "run {servers} {shards} {} {reached:.0} {reads} {writes} {value_bytes} {cpu_us:.1} {p99_ms:.2}\n",
        u8::from(is_plain)
    ))
}
