//! Three nodes that each hold and serve as much as a node of the planned session store. Nothing is scaled.
//!
//! The bounds: no request fails, and the caches hold all sessions.

use std::time::Instant;

use anyhow::{Result, ensure};
use moim_e2e::Cluster;

use crate::cpu::total_cpu_seconds;
use crate::gigabytes;
use crate::pages::Table;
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
    /// Write the results into the manual and the guide
    #[arg(long)]
    document: bool,
}

pub(crate) fn measure(&Options { keys, memory, rate, seconds, document }: &Options) -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.store_sessions();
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
    let mut table = Table::new();
    table.add("sessions", format!("{keys}, {data_gb:.2} GB, written in {:.0?}", began.elapsed()));

    let (cpu_before, misses_before) =
        (total_cpu_seconds(&cluster)?, sum("moim_cache_misses_total")?);
    let load = format!("{values} --connections 96 --rate {} --duration {seconds}s", 3 * rate);
    let report = Report::of(&cluster, keys, &load)?;
    let requests = report.figure("/requests_answered")?;
    let cpu_us = (total_cpu_seconds(&cluster)? - cpu_before) * 1e6 / requests;
    let misses = sum("moim_cache_misses_total")? - misses_before;
    let reached = report.figure("/requests_per_second")?;
    table.add("load", format!("{reached:.0} requests/s, {report}"));
    table.add("CPU time of a request", format!("{cpu_us:.0} µs"));
    table.add("cache misses", misses);

    let resident = (1..=3).map(|server| cluster.resident_bytes(server)).sum::<Result<u64>>()?;
    for (name, gb) in [
        ("caches", sum("moim_cache_bytes")? / 1e9),
        ("resident memory", gigabytes(resident)),
        ("memory budgets", gigabytes(3 * memory)),
    ] {
        table.add(name, format!("{gb:.2} GB, {:.2} times the data", gb / data_gb));
    }
    let log = sum("moim_storage_log_bytes_total")?;
    let amplification = 1.0 + sum("moim_storage_compaction_written_bytes_total")? / log;
    table.add("disk writes so far", format!("{amplification:.1} times the commit log"));
    cluster.kill(&[3])?;
    let began = Instant::now();
    cluster.restart(&[3])?;
    table.add("ready after a kill, with an empty cache", format!("{:.1?}", began.elapsed()));
    if document {
        let [used, budget] = [resident, 3 * memory].map(|bytes| gigabytes(bytes) / data_gb);
        let (p99_ms, cores) = (report.latency_ms("p99"), std::thread::available_parallelism()?);
        let english = format!(
            "With {data_gb:.2} GB of sessions, they used {used:.1} times that much memory, within budgets of {budget:.1} times.\n\
             They served {reached:.0} requests a second with a p99 of {p99_ms:.1} ms, on {cores} cores that they shared with the clients."
        );
        let korean = format!(
            "세션 {data_gb:.2} GB를 담는 데 그 {used:.1}배의 메모리를 썼고, 메모리 예산은 {budget:.1}배였습니다.\n\
             클라이언트와 코어 {cores}개를 나눠 쓰면서 초당 {reached:.0}건을 처리했고, p99는 {p99_ms:.1} ms였습니다."
        );
        table.document("full-size", &english, &korean)?;
    }
    ensure!(report.failed() == 0, "{} requests failed", report.failed());
    ensure!(misses < requests / 1e3, "the caches do not hold all sessions; raise --memory");
    Ok(())
}
