//! Grows a cluster from five servers to ten under load, at a fixed rate of background work.
//!
//! The bounds: no acknowledged write is lost, and `moim plan` predicts the duration within 30 %.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Workload, Writer, eventually};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Keys of 2 KB. The default makes 1 GB with all copies
    #[arg(long, default_value_t = 160_000)]
    keys: u64,
    /// The bytes that a server may move each second
    #[arg(long, default_value_t = 2 << 20)]
    rate: u64,
}

pub(crate) fn measure(&Options { keys, rate }: &Options) -> Result<()> {
    let cluster = Cluster::start_with(5, |server| {
        server.set("node.background_bytes_per_second_max", rate);
        server.set("node.background_bytes_per_second_min", rate);
        server.set("node.refill_bytes_per_second_min", rate / 64);
    })?;
    let plan = format!(
        "plan --keys {keys} --value-size 2KiB --from 5 --servers 10 --background-rate {rate} --json"
    );
    let plan = cluster.moim(&plan.split(' ').collect::<Vec<_>>())?.successful()?.json()?;
    let predicted = plan["growth"]["seconds"].as_f64().context("the plan has no duration")?;
    let fill = ["--fill", "--duration", "0s", "--connections", "5", "--pipeline", "16"];
    eventually("all keys are written", || cluster.bench(keys, &fill))?;
    println!(
        "| measured | |\n|---|---|\n| data | {keys} keys of 2 KB |\n| rate of a server | {rate} B/s |"
    );
    let workload = Workload { clients: 1, ..Workload::default() };
    let writer = Writer::start(&cluster, &[1, 2, 3], workload);
    let began = Instant::now();
    (6..=10).try_for_each(|server| cluster.launch(server))?;
    loop {
        thread::sleep(Duration::from_secs(1));
        let ring = cluster.ring_change(1)?;
        if ring["stage"] == "rests" && ring["members_after"] == 10 {
            break;
        }
        ensure!(
            began.elapsed().as_secs_f64() < 60.0 + 4.0 * predicted,
            "the growth has not ended: {ring}"
        );
    }
    let seconds = began.elapsed().as_secs_f64();
    let (written, error) = (writer.stop()?, (predicted / seconds - 1.0) * 100.0);
    println!("| duration | {seconds:.0} s |\n| prediction | {predicted:.0} s, {error:+.0} % |");
    println!("| writes meanwhile | {}, and {} errors |", written.writes(), written.errors().len());
    written.verify(&cluster, &[10])?;
    ensure!(error.abs() <= 30.0, "the prediction is off by more than 30 %");
    Ok(())
}
