//! This version shares a cluster with release 7 at feature level 6, and with release 6 at level 5.
//! It shares one with release 5 at level 4, and rejects that release at level 3.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Result, ensure};
use moim_e2e::libraries::restart_in_turn;
use moim_e2e::{
    Cluster, Reply, Workload, Writer, eventually, moim_binary, needs, step, wait_until,
};

use super::load::under_load;
use super::{
    ALL, BASE_FORMAT, BASE_LEVEL, FORMAT_OF_RELEASE_6, LATEST_FORMAT, LATEST_LEVEL,
    ensure_disk_format, ensure_level, finish, finish_from, set_program, stop,
};
use crate::regions::{RECEIVERS, SENDERS};

const REMEDY: &str = "`moim upgrade finish`";

fn programs() -> Result<(PathBuf, PathBuf)> {
    Ok((needs::release(5)?, moim_binary()?))
}

/// Restarts a server with another program.
pub(super) fn replace(cluster: &Cluster, server: u16, program: &Path) -> Result<()> {
    cluster.stop(server)?;
    set_program(cluster, &[server], program);
    cluster.restart(&[server])?;
    cluster.await_all_up(&cluster.founders())
}

#[test]
#[ignore = "long"]
fn a_cluster_is_upgraded_under_load_goes_back_and_is_upgraded_again() -> Result<()> {
    let (old, new) = programs()?;
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.program.clone_from(&old);
        server.password = Some("a password that is long".to_owned());
    })?;
    under_load(&cluster, |load| {
        load.await_progress()?;
        for program in [&new, &old, &new] {
            for server in ALL {
                replace(&cluster, server, program)?;
                load.await_progress()?;
            }
            ensure_disk_format(&cluster, &ALL, BASE_FORMAT)?;
        }
        finish(&cluster)?;
        load.await_progress()
    })
}

#[test]
#[ignore = "long"]
fn a_cluster_of_release_6_is_upgraded_under_load_goes_back_and_is_upgraded_again() -> Result<()> {
    upgrade_go_back_and_upgrade_again(6, 5, FORMAT_OF_RELEASE_6)
}

#[test]
#[ignore = "long"]
fn a_cluster_of_release_7_is_upgraded_under_load_goes_back_and_is_upgraded_again() -> Result<()> {
    upgrade_go_back_and_upgrade_again(7, 6, 7)
}

/// The cluster must keep the release's level and disk format until the upgrade is finished.
fn upgrade_go_back_and_upgrade_again(release: u32, level: u8, format: u32) -> Result<()> {
    let (old, new) = (needs::release(release)?, moim_binary()?);
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.program.clone_from(&old);
    })?;
    under_load(&cluster, |load| {
        load.await_progress()?;
        for program in [&new, &old, &new] {
            for server in ALL {
                replace(&cluster, server, program)?;
                load.await_progress()?;
            }
            ensure_disk_format(&cluster, &ALL, format)?;
        }
        finish_from(&cluster, level)?;
        load.await_progress()
    })
}

#[test]
#[ignore = "long"]
fn two_regions_are_upgraded_under_load() -> Result<()> {
    let (old, new) = programs()?;
    let cluster = Cluster::start_with(6, |server| {
        server.long_timeouts();
        server.in_two_data_centres(100);
        server.program.clone_from(&old);
    })?;
    let writers = [(SENDERS, "east"), (RECEIVERS, "west")].map(|(servers, prefix)| {
        // Each key is written once, so that no later write hides a lost one.
        let workload = Workload { prefix, keys: 200_000, clients: 1, ..Workload::default() };
        Writer::start(&cluster, &servers, Workload { read_back: true, ..workload })
    });
    let await_progress = || writers.iter().try_for_each(|writer| writer.await_writes(50));
    await_progress()?;
    let mut restarts = Vec::new();
    for server in SENDERS.into_iter().chain(RECEIVERS) {
        let began = Instant::now();
        replace(&cluster, server, &new)?;
        await_progress()?;
        restarts.push((server, began..Instant::now()));
    }
    finish(&cluster)?;
    await_progress()?;
    for written in writers.map(Writer::stop) {
        let written = written?;
        for error in written.errors() {
            let was_restarting = restarts
                .iter()
                .any(|(server, time)| *server == error.server && time.contains(&error.at));
            ensure!(was_restarting, "server {}: {}", error.server, error.message);
        }
        let verify = || written.verify_at(&cluster, &cluster.founders(), "LOCAL_ONE");
        eventually("all servers have all writes", verify)?;
    }
    Ok(())
}

#[test]
#[ignore = "long, timed"]
fn no_command_of_a_client_library_fails_in_a_rolling_upgrade() -> Result<()> {
    let (old, new) = programs()?;
    let cluster = Cluster::start_with(3, |server| {
        server.program.clone_from(&old);
        server.flag("--namespace", "carts:conflict=siblings");
    })?;
    restart_in_turn(&cluster, |server| server.program.clone_from(&new))
}

#[test]
#[ignore = "long"]
fn both_versions_found_a_cluster_join_it_and_move_keys() -> Result<()> {
    let (old, new) = programs()?;
    let cluster = Cluster::new(3)?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.program.clone_from(if server.number % 2 == 0 { &old } else { &new });
    });
    cluster.start_founders()?;
    ensure_level(&cluster, BASE_LEVEL)?;
    // Each version must run the requests that the other one sends for `MOVE`.
    for (number, server) in [1, 2].into_iter().cycle().take(40).enumerate() {
        let key = format!("key-{number}");
        cluster.call(server, &["SET", &key, "value", "EX", "86400"])?;
        ensure!(cluster.call(server, &["MOVE", &key, "1"])? == Reply::Integer(1));
    }
    cluster.join(&[4, 5])?;
    let status = cluster.moim(&["upgrade", "status", "--json"])?.json()?;
    ensure!(status["can_finish"] == false, "older servers do not block the next level: {status}");
    for server in [4, 5] {
        let mut connection = cluster.redis(server)?;
        connection.expect(&["SELECT", "1"])?;
        for key in (0..40).map(|number| format!("key-{number}")) {
            ensure!(connection.call(&["GET", &key])? == Reply::from("value"), "{key} is missing");
            ensure!(matches!(connection.call(&["TTL", &key])?, Reply::Integer(1..)));
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_cluster_at_the_latest_level_rejects_a_new_server() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
    })?;
    ensure_level(&cluster, LATEST_LEVEL)?;
    ensure_disk_format(&cluster, &ALL, LATEST_FORMAT)?;
    set_program(&cluster, &[4], &needs::release(7)?);
    cluster.launch(4)?;
    let names_remedy = |server| cluster.log(server).contains("upgrade that node");
    wait_until("a member's log names the remedy", || Ok(ALL.into_iter().any(names_remedy)))?;
    ensure!(cluster.members(1)?.len() == 3, "it has joined");
    Ok(())
}

/// Returns a stopped cluster at feature level 3, whose servers are set to run `old`.
fn unfinished_upgrade(old: &Path) -> Result<Cluster> {
    let founder = needs::release(4)?;
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.program.clone_from(&founder);
    })?;
    eventually("a write succeeds", || cluster.call(1, &["SET", "key", "value"]))?;
    stop(&cluster, &ALL)?;
    set_program(&cluster, &ALL, old);
    Ok(cluster)
}

fn ensure_key(cluster: &Cluster) -> Result<()> {
    ALL.into_iter().try_for_each(|server| {
        ensure!(cluster.call(server, &["GET", "key"])? == Reply::from("value"));
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn a_server_that_is_upgraded_too_early_names_a_remedy_that_works() -> Result<()> {
    let (old, new) = programs()?;
    let cluster = unfinished_upgrade(&old)?;
    cluster.start_founders()?;

    step!("a member refuses to start, and keeps its disk format");
    cluster.stop(3)?;
    set_program(&cluster, &[3, 4], &new);
    cluster.launch(3)?;
    ensure!(!cluster.await_exit(3)?.success() && cluster.log(3).contains(REMEDY));
    ensure_disk_format(&cluster, &[3], 4)?;
    set_program(&cluster, &[3], &old);
    cluster.restart(&[3])?;
    cluster.await_all_up(&ALL)?;

    step!("a new server does not join");
    cluster.launch(4)?;
    wait_until("its log names the remedy", || Ok(cluster.log(4).contains(REMEDY)))?;
    ensure!(cluster.members(1)?.len() == 3, "it has joined");

    step!("after the remedy, the new server joins and the member is upgraded");
    eventually("the level is raised", || cluster.moim(&["upgrade", "finish"])?.successful())?;
    cluster.await_ready(4)?;
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    replace(&cluster, 3, &new)?;
    ensure_disk_format(&cluster, &ALL, BASE_FORMAT)?;
    ensure_key(&cluster)
}

#[test]
#[ignore = "long"]
fn a_running_member_at_level_3_is_rejected_until_it_is_upgraded() -> Result<()> {
    let (old, new) = programs()?;
    let cluster = unfinished_upgrade(&old)?;
    set_program(&cluster, &[1], &new);
    cluster.launch(1)?;
    eventually("server 1 runs at level 4", || {
        ensure_disk_format(&cluster, &[1], FORMAT_OF_RELEASE_6)
    })?;
    cluster.restart(&[2, 3])?;
    wait_until("its log names the remedy", || Ok(cluster.log(1).contains(REMEDY)))?;
    ensure!(cluster.status(1)?["nodes_up"] == 1, "a member at level 3 was admitted");

    stop(&cluster, &[2, 3])?;
    set_program(&cluster, &[2, 3], &new);
    cluster.restart(&[2, 3])?;
    cluster.await_all_up(&ALL)?;
    ensure_key(&cluster)
}
