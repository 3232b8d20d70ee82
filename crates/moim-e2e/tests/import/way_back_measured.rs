//! Measures `moim export --follow` for docs/performance.md. It prints the figures, and asserts only that no key differs.
//!
//! `MOIM_E2E_KEYS` sets the number of sessions, `MOIM_E2E_RATES` the write rates, and `MOIM_E2E_SECONDS` the time of each rate.

use std::env;
use std::time::{Duration, Instant};

use anyhow::Result;
use moim_e2e::process::{Background, Signal};
use moim_e2e::{Cluster, step, wait_until_within};

use super::redis::Redis;
use super::start_import;
use super::way_back::start_export;

const TIME_MAX: Duration = Duration::from_hours(1);

/// The write rate before the cut-over.
const USUAL_RATE: &str = "500";

/// Waits until the export has made its first copy, and has caught up since its last warning.
fn await_current(export: &mut Background) -> Result<()> {
    wait_until_within(TIME_MAX, "the export has caught up", || {
        export.ensure_running()?;
        let log = export.stderr()?;
        let caught_up = log.rfind("the first copy is complete").max(log.rfind("caught up again"));
        Ok(caught_up > log.rfind("cannot keep up").max(log.rfind("copied again")))
    })
}

/// Writes evenly to all keys, and prints the lags that the export reports meanwhile.
fn write(cluster: &Cluster, export: &Background, keys: u64, rate: &str) -> Result<()> {
    let seconds = env::var("MOIM_E2E_SECONDS").unwrap_or_else(|_| "30".to_owned());
    let known = export.stderr()?.len();
    let load = format!("--reads 0 --zipf 0 --pipeline 4 --rate {rate} --duration {seconds}s");
    let report = cluster.bench(keys, &load.split(' ').collect::<Vec<_>>())?;
    let log = export.stderr()?.split_off(known);
    let lags =
        log.lines().filter_map(|line| line.strip_suffix(" ms behind Moim")?.rsplit(' ').next());
    step!(
        "FIGURE {:.0} of {rate} writes a second: lags {:?} ms, {} warnings that it cannot keep up, {} full copies, peak memory {} MiB",
        report["requests_per_second"].as_f64().unwrap_or(0.0),
        lags.collect::<Vec<_>>(),
        log.matches("cannot keep up").count(),
        log.matches("copied again").count() + log.matches("; retrying").count(),
        export.peak_memory_mib().unwrap_or(0)
    );
    Ok(())
}

#[test]
#[ignore = "release, alone"]
fn a_million_sessions_move_back_to_redis() -> Result<()> {
    let keys = env::var("MOIM_E2E_KEYS").map_or(Ok(1_000_000), |keys| keys.parse())?;
    let rates = env::var("MOIM_E2E_RATES").unwrap_or_else(|_| "2000 5000 10000 20000".to_owned());
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.memory_bytes", 512 << 20);
    })?;
    cluster.fill(keys)?;
    let target = Redis::start(&cluster, 11, "")?;

    let load = ["--reads", "0", "--zipf", "0", "--rate", USUAL_RATE, "--duration", "1h"];
    let (writers, began) = (cluster.spawn_bench(keys, &load)?, Instant::now());
    let mut export = start_export(&cluster, &target.url(), "--follow")?;
    await_current(&mut export)?;
    let peak_mib = export.peak_memory_mib().unwrap_or(0);
    step!("FIGURE first copy of {keys} keys: {:.1?}, peak memory {peak_mib} MiB", began.elapsed());
    drop(writers);
    for rate in rates.split_whitespace() {
        write(&cluster, &export, keys, rate)?;
        await_current(&mut export)?;
    }
    write(&cluster, &export, keys, USUAL_RATE)?;
    let began = Instant::now();
    export.signal(Signal::TERM)?;
    export.wait(TIME_MAX)?.successful()?;
    step!("FIGURE cut-over after {USUAL_RATE} writes a second: {:.2?}", began.elapsed());
    start_import(&cluster, &target.url(), "--verify")?.wait(TIME_MAX)?.successful().map(drop)
}
