//! The runbook for a lost disk restores all copies, with and without a backup of the node's identity.

use std::fs;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Runbook, Server, Workload, Writer, eventually};

const ALL: [u16; 3] = [1, 2, 3];

#[test]
#[ignore = "long"]
fn a_node_with_its_identity_is_refilled() -> Result<()> {
    lose_a_disk(|cluster, runbook, lost_id| {
        runbook.run_next(cluster)?;
        runbook.launch_next(cluster, 3)?;
        cluster.await_ready(3)?;
        ensure!(cluster.node_id(3)? == lost_id, "the node has a new identity");
        skip_branch(runbook)
    })
}

#[test]
#[ignore = "long"]
fn a_node_without_its_identity_is_replaced() -> Result<()> {
    lose_a_disk(|cluster, runbook, lost_id| {
        skip_branch(runbook)?;
        runbook.launch_next(cluster, 3)?;
        let remove = runbook.take_next()?;
        eventually("the lost node is removed", || cluster.shell(1, &remove)?.successful())?;
        cluster.await_ready(3)?;
        ensure!(cluster.node_id(3)? != lost_id, "the node has its old identity");
        Ok(())
    })
}

/// Skips the two blocks of the branch that does not apply.
fn skip_branch(runbook: &mut Runbook) -> Result<()> {
    runbook.take_next()?;
    runbook.take_next().map(drop)
}

/// Empties the directory of server 3 under writes, and follows the runbook with one of its branches.
fn lose_a_disk(branch: impl Fn(&Cluster, &mut Runbook, &str) -> Result<()>) -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let writer = Writer::start(&cluster, &[1, 2], Workload::default());
    writer.await_writes(500)?;
    let (lost_id, directory) = (cluster.node_id(3)?, cluster.directory(3));
    cluster.write_file("identity.toml", fs::read(directory.join("identity.toml"))?)?;
    cluster.kill(&[3])?;
    fs::remove_dir_all(&directory)?;
    fs::create_dir(&directory)?;

    let mut runbook = Runbook::open("lost-disk")?;
    runbook.substitute("BACKUP_DIR", cluster.root().display());
    runbook.substitute("DATA_DIR", directory.display());
    runbook.substitute("PEER_ADDRESS", cluster.addresses(1).peer);
    runbook.substitute("LOST_NODE_ID", &lost_id);
    ensure!(runbook.try_next(&cluster)?.stdout.contains(&lost_id), "the lost node is not listed");
    branch(&cluster, &mut runbook, &lost_id)?;
    cluster.await_stable_ring(&ALL, 3)?;
    cluster.await_all_up(&ALL)?;
    let written = writer.finish()?;
    runbook.run_rest(&cluster)?;

    // The restored node alone has every write.
    written.verify(&cluster, &ALL)?;
    cluster.kill(&[1, 2])?;
    written.verify_at(&cluster, &[3], "ONE")
}
