//! Grows a cluster from five servers to ten under load, at a fixed rate of background work.
//!
//! The bounds: no acknowledged write is lost, and `moim plan` predicts the duration within 30 %.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Workload, Writer, eventually};

use crate::pages::Table;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Keys of 2 KB. The default makes 1 GB with all copies
    #[arg(long, default_value_t = 160_000)]
    keys: u64,
    /// The bytes that a server may move each second
    #[arg(long, default_value_t = 2 << 20)]
    rate: u64,
    /// Write the results into the manual and the guide
    #[arg(long)]
    document: bool,
}

/// Whether the ring has ten members, and no data is moving.
pub(crate) fn has_ten_members(cluster: &Cluster) -> Result<bool> {
    let ring = cluster.ring_change(1)?;
    Ok(ring["stage"] == "rests" && ring["members_after"] == 10)
}

pub(crate) fn measure(&Options { keys, rate, document }: &Options) -> Result<()> {
    let cluster = Cluster::start_with(5, |server| {
        server.store_sessions();
        server.set("node.background_bytes_per_second_max", rate);
        server.set("node.background_bytes_per_second_min", rate);
        server.set("node.refill_bytes_per_second_min", rate / 2);
    })?;
    let plan = format!(
        "plan --keys {keys} --value-size 2KiB --from 5 --servers 10 --background-rate {rate} --json"
    );
    let plan = cluster.moim(&plan.split(' ').collect::<Vec<_>>())?.successful()?.json()?;
    let predicted = plan["growth"]["seconds"].as_f64().context("the plan has no duration")?;
    let fill = ["--fill", "--duration", "0s", "--connections", "5", "--pipeline", "16"];
    eventually("all keys are written", || cluster.bench(keys, &fill))?;
    let mut table = Table::new();
    table.add("data", format!("{keys} keys of 2 KB"));
    table.add("rate of a server", format!("{rate} B/s"));
    let workload = Workload { clients: 1, ..Workload::default() };
    let writer = Writer::start(&cluster, &[1, 2, 3], workload);
    let began = Instant::now();
    (6..=10).try_for_each(|server| cluster.launch(server))?;
    while !has_ten_members(&cluster)? {
        thread::sleep(Duration::from_secs(1));
        ensure!(
            began.elapsed().as_secs_f64() < 60.0 + 4.0 * predicted,
            "the growth has not ended: {}",
            cluster.ring_change(1)?
        );
    }
    let seconds = began.elapsed().as_secs_f64();
    let (written, error) = (writer.stop()?, (predicted / seconds - 1.0) * 100.0);
    table.add("duration", format!("{seconds:.0} s"));
    table.add("prediction", format!("{predicted:.0} s, {error:+.0} %"));
    table.add(
        "writes meanwhile",
        format!("{}, and {} errors", written.writes(), written.errors().len()),
    );
    written.verify(&cluster, &[10])?;
    if document {
        let english = format!(
            "With {keys} sessions, the move took {seconds:.0} s. `moim plan` had predicted {predicted:.0} s."
        );
        let korean = format!(
            "세션 {keys}개를 재배치하는 데 {seconds:.0}초가 걸렸습니다. `moim plan`의 예측은 {predicted:.0}초였습니다."
        );
        table.document("growth", &english, &korean)?;
    }
    ensure!(error.abs() <= 30.0, "the prediction is off by more than 30 %");
    Ok(())
}
