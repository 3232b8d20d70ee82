//! The clients' latency during a backup, and the memory of the backup commands.
//!
//! Windows with a backup alternate with windows without one. The commands run at a tenth of the keys
//! and at all of them. The bounds: the median p99 grows by at most a half, and no command needs over
//! a quarter more memory for ten times the data.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::run;
use moim_e2e::{Cluster, needs, wait_until};

use crate::report::{Report, quartiles};

const WINDOW: &str = "--zipf 0 --reads 4 --writes 1 --connections 24 --duration 3s";
/// The clients' rate, as a share of the highest rate that the cluster reaches.
const LOAD_SHARE: f64 = 0.3;
const P99_GROWTH_MAX: f64 = 1.5;
const MEMORY_GROWTH_MAX: f64 = 1.25;
const COMMAND_TIMEOUT: Duration = Duration::from_hours(1);

/// The arguments of each command. The restore goes into a new namespace of the same cluster.
const COMMANDS: [&str; 5] = [
    "create --to backups",
    "list --from backups",
    "verify --from backups",
    "restore --from backups -n 0 --into copy",
    "prune --from backups --keep-last 1 --yes",
];

/// Measures with this many keys of 2 KB, and this many pairs of windows.
pub(crate) fn measure(keys: u64, pairs: u32) -> Result<()> {
    needs::program("/usr/bin/time")?;
    let cluster = Cluster::start(3)?;
    let (small, large) = (peak_memory(&cluster, keys / 10)?, peak_memory(&cluster, keys)?);
    let p99_growth = p99_growth(&cluster, keys, pairs)?;
    ensure!(p99_growth <= P99_GROWTH_MAX, "the p99 grows {p99_growth:.2} times");
    for (command, (small, large)) in COMMANDS.iter().zip(small.into_iter().zip(large)) {
        ensure!(
            large / small <= MEMORY_GROWTH_MAX,
            "the memory of `{command}` grows with the data"
        );
    }
    Ok(())
}

/// Fills the cluster, runs each command, and returns their peak resident memory in MiB.
fn peak_memory(cluster: &Cluster, keys: u64) -> Result<Vec<f64>> {
    cluster.fill(keys)?;
    let mut peaks = Vec::new();
    for arguments in COMMANDS {
        let mut command = cluster.command("/usr/bin/time");
        command.args(["--format=%M", "--output=peak", "moim", "backup"]).args(arguments.split(' '));
        command.env("MOIM_ADDR", cluster.addresses(1).http.to_string());
        let began = Instant::now();
        run(&mut command, COMMAND_TIMEOUT)?.successful()?;
        let seconds = began.elapsed().as_secs_f64();
        let mib = fs::read_to_string(cluster.root().join("peak"))?.trim().parse::<f64>()? / 1_024.0;
        println!("{keys} keys, {arguments}: {seconds:.1} s, {mib:.1} MiB");
        peaks.push(mib);
    }
    cluster.moim(&["namespace", "delete", "copy", "--yes"])?.successful()?;
    fs::remove_dir_all(cluster.root().join("backups"))?;
    Ok(peaks)
}

fn p99_growth(cluster: &Cluster, keys: u64, pairs: u32) -> Result<f64> {
    let capacity = Report::of(cluster, keys, WINDOW)?.figure("/requests_per_second")?;
    let window = format!("{WINDOW} --rate {:.0}", (capacity * LOAD_SHARE).max(1.0));
    println!("the cluster reaches {capacity:.0} requests/s; each window runs {window}");
    let (mut usual, mut during) = (Vec::new(), Vec::new());
    for pair in 0..pairs {
        // The Thue-Morse order keeps a periodic disturbance from hitting only one kind of window.
        let first = pair.count_ones().is_multiple_of(2);
        for has_backup in [first, !first] {
            let report = if has_backup {
                during_backup(cluster, keys, &window)?
            } else {
                Report::of(cluster, keys, &window)?
            };
            println!("{}: {report}", if has_backup { "during a backup" } else { "usual" });
            ensure!(report.failed() == 0, "requests failed");
            if has_backup { &mut during } else { &mut usual }.push(report.latency_ms("p99"));
        }
    }
    let (usual, during) = (quartiles(usual)[1], quartiles(during)[1]);
    println!("median p99: {usual:.2} ms, during a backup {during:.2} ms");
    Ok(during / usual)
}

fn during_backup(cluster: &Cluster, keys: u64, window: &str) -> Result<Report> {
    let place = cluster.root().join("backups");
    let mut backup = cluster.spawn_moim(1, &["backup", "create", "--to", "backups"])?;
    wait_until("the backup begins", || backup.ensure_running().map(|()| place.exists()))?;
    let report = Report::of(cluster, keys, window)?;
    backup.ensure_running().context("the backup was shorter than a window; use more --keys")?;
    drop(backup);
    fs::remove_dir_all(place)?;
    Ok(report)
}
