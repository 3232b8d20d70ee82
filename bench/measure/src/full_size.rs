//! Three nodes that each hold and serve as much as a node of the planned session store. Nothing is scaled.
//!
//! The bounds: no request fails, and the caches hold all sessions.

use std::time::Instant;

use anyhow::{Result, ensure};
use moim_e2e::Cluster;

use crate::cpu::total_cpu_seconds;
use crate::gigabytes;
use crate::report::Report;

const VALUE_BYTES: u64 = 2_000;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The sessions, of which each node has a copy
    #[arg(long, default_value_t = 781_250)]
    keys: u64,
    /// The memory budget of each node, in bytes
    #[arg(long, default_value_t = 3_200_000_000)]
    memory: u64,
    /// The requests that each node coordinates in a second
    #[arg(long, default_value_t = 6_250)]
    rate: u64,
    /// How long the load lasts
    #[arg(long, default_value_t = 20)]
    seconds: u64,
}

pub(crate) fn measure(&Options { keys, memory, rate, seconds }: &Options) -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.set("node.memory_bytes", memory);
        // Three nodes share one disk here, so the fill can stall.
        server.set("node.request_timeout_ms", 10_000);
    })?;
    let sum = |name| (1..=3).map(|server| cluster.metric(server, name)).sum::<Result<f64>>();
    let values = format!("--value-size {VALUE_BYTES} --zipf 0 --cluster");
    let began = Instant::now();
    let fill = format!("{values} --fill --duration 0s --connections 12 --pipeline 16");
    cluster.bench(keys, &fill.split(' ').collect::<Vec<_>>())?;
    let data_gb = gigabytes(keys * VALUE_BYTES);
    println!("| measured | |\n|---|---|");
    println!("| sessions | {keys}, {data_gb:.2} GB, written in {:.0?} |", began.elapsed());

    let (cpu_before, misses_before) =
        (total_cpu_seconds(&cluster)?, sum("moim_cache_misses_total")?);
    let load = format!("{values} --connections 96 --rate {} --duration {seconds}s", 3 * rate);
    let report = Report::of(&cluster, keys, &load)?;
    let requests = report.figure("/requests_answered")?;
    let cpu_us = (total_cpu_seconds(&cluster)? - cpu_before) * 1e6 / requests;
    let misses = sum("moim_cache_misses_total")? - misses_before;
    println!("| load | {:.0} requests/s, {report} |", report.figure("/requests_per_second")?);
    println!("| CPU time of a request | {cpu_us:.0} µs |\n| cache misses | {misses} |");

    let resident = (1..=3).map(|server| cluster.resident_bytes(server)).sum::<Result<u64>>()?;
    for (name, gb) in [
        ("caches", sum("moim_cache_bytes")? / 1e9),
        ("resident memory", gigabytes(resident)),
        ("memory budgets", gigabytes(3 * memory)),
    ] {
        println!("| {name} | {gb:.2} GB, {:.2} times the data |", gb / data_gb);
    }
    let log = sum("moim_storage_log_bytes_total")?;
    let amplification = 1.0 + sum("moim_storage_compaction_written_bytes_total")? / log;
    println!("| disk writes so far | {amplification:.1} times the commit log |");
    cluster.kill(&[3])?;
    let began = Instant::now();
    cluster.restart(&[3])?;
    println!("| ready after a kill, with an empty cache | {:.1?} |", began.elapsed());
    ensure!(report.failed() == 0, "{} requests failed", report.failed());
    ensure!(misses < requests / 1e3, "the caches do not hold all sessions; raise --memory");
    Ok(())
}
