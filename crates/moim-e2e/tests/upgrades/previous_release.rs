//! This version shares a cluster with release 7 at feature level 6.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Result, ensure};
use moim_e2e::libraries::restart_in_turn;
use moim_e2e::{Cluster, Reply, Workload, Writer, eventually, moim_binary, needs, wait_until};

use super::load::under_load;
use super::{
    ALL, BASE_FORMAT, BASE_LEVEL, LATEST_FORMAT, LATEST_LEVEL, ensure_disk_format, ensure_level,
    finish, replace, set_program,
};
use crate::regions::{RECEIVERS, SENDERS};

fn programs() -> Result<(PathBuf, PathBuf)> {
    Ok((needs::release(7)?, moim_binary()?))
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
fn both_versions_found_a_cluster_join_it_and_copy_keys() -> Result<()> {
    let (old, new) = programs()?;
    let cluster = Cluster::new(3)?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.program.clone_from(if server.number % 2 == 0 { &old } else { &new });
    });
    cluster.start_founders()?;
    ensure_level(&cluster, BASE_LEVEL)?;
    // Each version must run the requests that the other one sends for `COPY … DB`.
    for (number, server) in [1, 2].into_iter().cycle().take(40).enumerate() {
        let key = format!("key-{number}");
        cluster.call(server, &["SET", &key, "value", "EX", "86400"])?;
        ensure!(cluster.call(server, &["COPY", &key, &key, "DB", "1"])? == Reply::Integer(1));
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
