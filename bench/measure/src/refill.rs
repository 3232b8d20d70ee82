//! Request latency while a wiped server is refilled, and the speed of a refill without clients.
//!
//! Windows with a refill alternate with windows in which the server is just as empty but its refill
//! is throttled to nothing. One of three replicas is missing in both, so only the refill differs.
//! The bounds: the refill adds no failed requests, and at most a tenth to the median p99.9.

use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, wait_until};

use crate::cpu::total_cpu_seconds;
use crate::report::{Report, quartiles};

/// Keys of 2 KB. With this many, a refill outlasts a window.
const KEYS: u32 = 60_000;
const WINDOW: &str = "--zipf 0 --reads 1 --writes 1 --connections 24 --duration 4s";
const PAIRS: u32 = 12;
/// The clients' rate, as a share of the highest rate that the cluster reaches.
const LOAD_SHARE: f64 = 0.3;
const GROWTH_MAX: f64 = 1.1;
/// If the quartiles without a refill are further apart, the machine is too noisy for a verdict.
const SPREAD_MAX: f64 = 1.5;
const THROTTLES: [&str; 3] = [
    "node.background_bytes_per_second_min",
    "node.background_bytes_per_second_max",
    "node.refill_bytes_per_second_min",
];

pub(crate) fn measure() -> Result<()> {
    let cluster = Cluster::start(3)?;
    cluster.fill(KEYS.into())?;
    let capacity = Report::of(&cluster, KEYS.into(), WINDOW)?.figure("/requests_per_second")?;
    let window = format!("{WINDOW} --rate {:.0}", (capacity * LOAD_SHARE).max(1.0));
    println!("the cluster reaches {capacity:.0} requests/s; each window runs {window}");
    let (mut throttled, mut refilling) = (Vec::new(), Vec::new());
    for pair in 0..PAIRS {
        // The Thue-Morse order keeps a periodic disturbance from hitting only one kind of window.
        let first = pair.count_ones().is_multiple_of(2);
        for is_throttled in [first, !first] {
            wipe(&cluster, is_throttled)?;
            // The peers reconnect, and learn that the server is not ready.
            thread::sleep(Duration::from_secs(1));
            let before = refilled_bytes(&cluster)?;
            let report = Report::of(&cluster, KEYS.into(), &window)?;
            let megabytes = (refilled_bytes(&cluster)? - before) / 1e6;
            let kind = if is_throttled { "throttled" } else { "refilling" };
            println!("{kind}: {report}, {megabytes:.1} MB refilled");
            ensure!(is_throttled || megabytes > 0.0, "nothing was refilled in this window");
            if is_throttled { &mut throttled } else { &mut refilling }.push(report);
        }
    }
    without_clients(&cluster)?;
    judge(&throttled, &refilling)
}

fn judge(throttled: &[Report], refilling: &[Report]) -> Result<()> {
    let summary = |kind: &str, reports: &[Report]| {
        let [low, median, high] = quartiles(reports.iter().map(|it| it.latency_ms("p999")));
        let failed: u64 = reports.iter().map(Report::failed).sum();
        println!("{kind}: median p99.9 {median:.2} ms ({low:.2} to {high:.2}), {failed} failed");
        (median, high / low, failed)
    };
    let (usual, spread, failed_usually) = summary("throttled", throttled);
    let (median, _, failed) = summary("refilling", refilling);
    ensure!(failed <= failed_usually, "more requests fail during a refill");
    ensure!(spread <= SPREAD_MAX, "no verdict: the machine is too noisy");
    ensure!(median / usual <= GROWTH_MAX, "the p99.9 grows {:.2} times", median / usual);
    Ok(())
}

fn without_clients(cluster: &Cluster) -> Result<()> {
    let began = wipe(cluster, false)?;
    let before = total_cpu_seconds(cluster)?;
    wait_until("the refill ends", || Ok(cluster.metric(3, "moim_unfilled_partitions")? < 1.0))?;
    let (seconds, megabytes) = (began.elapsed().as_secs_f64(), f64::from(KEYS) * 2_048.0 / 1e6);
    println!(
        "without clients: {megabytes:.0} MB in {seconds:.1} s, {:.1} MB/s, {:.1} ms of CPU time \
         for each MB on all servers together",
        megabytes / seconds,
        (total_cpu_seconds(cluster)? - before) * 1e3 / megabytes
    );
    Ok(())
}

/// Restarts server 3 without its data, waits until its refill begins, and returns the start time.
fn wipe(cluster: &Cluster, is_throttled: bool) -> Result<Instant> {
    cluster.kill(&[3])?;
    fs::remove_dir_all(cluster.directory(3).join("data"))?;
    cluster.configure(3, |server| {
        server.settings.retain(|key, _| !THROTTLES.contains(&key.as_str()));
        THROTTLES.iter().filter(|_| is_throttled).for_each(|key| server.set(key, 1));
    });
    cluster.launch(3)?;
    let began = Instant::now();
    wait_until("the refill begins", || {
        Ok(cluster.metric(3, "moim_unfilled_partitions").is_ok_and(|left| left > 0.0))
    })?;
    Ok(began)
}

fn refilled_bytes(cluster: &Cluster) -> Result<f64> {
    let sent = |server| cluster.metric(server, "moim_background_bytes_total{reason=\"refill\"}");
    Ok(sent(1)? + sent(2)?)
}
