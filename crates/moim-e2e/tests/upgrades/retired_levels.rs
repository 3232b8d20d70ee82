//! This version does not run beside the older members of a cluster below feature level 6.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, eventually, moim_binary, needs, step, wait_until};

use super::{
    ALL, BASE_FORMAT, BASE_LEVEL, LATEST_FORMAT, ensure_disk_format, ensure_level, replace,
    set_program, stop,
};

const REMEDY: &str = "`moim upgrade finish`";

/// The disk format of feature level 5.
const FORMAT_OF_RELEASE_6: u32 = 6;

/// Returns a stopped cluster at feature level 5, whose servers are set to run `release`.
fn at_level_5(release: u32) -> Result<Cluster> {
    let (founder, program) = (needs::release(6)?, needs::release(release)?);
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.program.clone_from(&founder);
    })?;
    eventually("a write succeeds", || cluster.call(1, &["SET", "key", "value"]))?;
    stop(&cluster, &ALL)?;
    set_program(&cluster, &ALL, &program);
    Ok(cluster)
}

fn ensure_key(cluster: &Cluster) -> Result<()> {
    ALL.into_iter().try_for_each(|server| {
        ensure!(cluster.call(server, &["GET", "key"])? == Reply::from("value"));
        Ok(())
    })
}

/// Starts a cluster of `release` at level 5, and tries to upgrade one member. That member must
/// exit, and must then run its own release again.
fn upgrade_too_early(release: u32) -> Result<Cluster> {
    let cluster = at_level_5(release)?;
    cluster.start_founders()?;

    step!("a member exits, names the remedy, and keeps its disk format");
    cluster.stop(3)?;
    let logged = cluster.log(3).len();
    set_program(&cluster, &[3], &moim_binary()?);
    cluster.launch(3)?;
    let (status, log) = (cluster.await_exit(3)?, cluster.log(3).split_off(logged));
    ensure!(status.code() == Some(1), "{status}: {log}");
    ensure!(log.contains(REMEDY) && log.contains("0.7.0"), "{log}");
    ensure_disk_format(&cluster, &[3], FORMAT_OF_RELEASE_6)?;

    step!("the member goes back");
    set_program(&cluster, &[3], &needs::release(release)?);
    cluster.restart(&[3])?;
    cluster.await_all_up(&ALL)?;
    ensure_key(&cluster)?;
    Ok(cluster)
}

#[test]
#[ignore = "long"]
fn a_member_exits_beside_release_6_until_all_servers_are_stopped() -> Result<()> {
    let cluster = upgrade_too_early(6)?;
    stop(&cluster, &ALL)?;
    set_program(&cluster, &ALL, &moim_binary()?);
    cluster.start_founders()?;
    ensure_level(&cluster, BASE_LEVEL)?;
    ensure_key(&cluster)
}

#[test]
#[ignore = "long"]
fn a_member_exits_beside_release_7_until_its_upgrade_is_finished() -> Result<()> {
    let cluster = upgrade_too_early(7)?;

    step!("a new server does not join");
    set_program(&cluster, &[4], &moim_binary()?);
    cluster.launch(4)?;
    wait_until("its log names the remedy", || Ok(cluster.log(4).contains(REMEDY)))?;
    ensure!(cluster.members(1)?.len() == 3, "it has joined");

    step!("after the remedy, the new server joins and the member is upgraded");
    let remedy = format!("{} upgrade finish", needs::release(7)?.display());
    eventually("the level is raised", || cluster.shell(1, &remedy)?.successful())?;
    cluster.await_ready(4)?;
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    replace(&cluster, 3, &moim_binary()?)?;
    ensure_disk_format(&cluster, &ALL, BASE_FORMAT)?;
    ensure_key(&cluster)
}

#[test]
#[ignore = "long"]
fn older_members_that_start_later_are_rejected_until_they_are_upgraded() -> Result<()> {
    let (cluster, new) = (at_level_5(7)?, moim_binary()?);
    set_program(&cluster, &[1], &new);
    cluster.launch(1)?;
    eventually("the directory is marked", || ensure_disk_format(&cluster, &[1], LATEST_FORMAT))?;
    cluster.restart(&[2, 3])?;
    wait_until("its log names the remedy", || Ok(cluster.log(1).contains(REMEDY)))?;
    ensure!(cluster.status(1)?["nodes_up"] == 1, "a member at level 5 was admitted");

    stop(&cluster, &[2, 3])?;
    set_program(&cluster, &[2, 3], &new);
    cluster.restart(&[2, 3])?;
    cluster.await_all_up(&ALL)?;
    ensure_key(&cluster)
}
