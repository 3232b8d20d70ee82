//! Checks that the harness itself notices lost writes and cleans up after a scenario.

use std::fs;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Server, Workload, Writer, wait_until};

#[test]
fn the_writer_notices_lost_and_changed_values() -> Result<()> {
    let cluster = Cluster::start_with(1, |server| {
        server.long_timeouts();
        server.password = Some("secret".to_owned());
    })?;
    let workload = Workload { keys: 50, read_back: true, ..Workload::default() };
    let written = Writer::fill(&cluster, &[1], workload)?;
    written.verify(&cluster, &[1])?;

    cluster.call(1, &["DEL", "key:7"])?;
    cluster.moim(&["put", "key:8", "other"])?.successful()?;
    ensure!(written.verify(&cluster, &[1]).is_err());
    ensure!(written.lost_keys(&cluster, 1, "ONE")?.iter().eq(["key:7", "key:8"]));
    Ok(())
}

#[test]
fn servers_and_files_are_removed_with_the_cluster() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    cluster.launch_shell(2, "MOIM_NODE_ZONE=z moim server --engine memory")?;
    cluster.await_ready(2)?;
    let background = cluster.shell(1, "sleep 600 & echo $!")?.successful()?.stdout;
    let pids = [cluster.pid(1)?, cluster.pid(2)?, background.trim().parse()?];
    let root = cluster.root().to_owned();
    drop(cluster);

    ensure!(!root.exists(), "{} still exists", root.display());
    // The command line of a process is empty once it has exited, even before it is reaped.
    let is_gone =
        |pid: &u32| fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default().is_empty();
    wait_until("all processes are gone", || Ok(pids.iter().all(is_gone)))
}
