//! Copies of data directories stay out of the cluster of their originals, and servers can still move.

use std::fs;

use anyhow::{Result, ensure};
use moim_e2e::process::run;
use moim_e2e::{
    Cluster, Server, TIMEOUT, Workload, Writer, Written, eventually, moim_binary, needs, step,
    wait_until,
};

const ORIGINALS: [u16; 3] = [1, 2, 3];
const COPIES: [u16; 3] = [4, 5, 6];
const STAGING_ADVICE: &str = "a new secret, and restore a backup";

fn production(server: &mut Server) {
    server.long_timeouts();
    server.set("cluster.partitions", 256);
    server.set("cluster.name", "production");
    server.password = Some("the secret of production".to_owned());
}

fn fill(cluster: &Cluster) -> Result<Written> {
    Writer::fill(cluster, &[1], Workload { keys: 100, ..Workload::default() })
}

fn stop(cluster: &Cluster, servers: &[u16]) -> Result<()> {
    servers.iter().try_for_each(|&server| cluster.stop(server))
}

fn copy_directory(cluster: &Cluster, from: u16, to: u16) -> Result<()> {
    let mut copy = cluster.command("cp");
    copy.arg("-a").arg(cluster.directory(from)).arg(cluster.directory(to));
    run(&mut copy, TIMEOUT)?.successful().map(drop)
}

/// Makes `found` name these servers, on each of them.
fn name_each_other(cluster: &Cluster, servers: &[u16]) {
    let found: Vec<_> = servers.iter().map(|&server| cluster.addresses(server).peer).collect();
    for &server in servers {
        cluster.configure(server, |it| {
            it.found.clone_from(&found);
            it.join.clear();
        });
    }
}

/// Makes every server run this version from its next start on.
fn use_this_version(cluster: &Cluster) -> Result<()> {
    let program = moim_binary()?;
    cluster.configure_all(|server| server.program.clone_from(&program));
    Ok(())
}

/// Fills and stops the originals, and copies their directories. The copies name only each other.
/// All servers then run this version.
fn fill_and_copy(cluster: &Cluster, name_of_copies: &str) -> Result<Written> {
    cluster.start_founders()?;
    let written = fill(cluster)?;
    stop(cluster, &ORIGINALS)?;
    name_each_other(cluster, &COPIES);
    use_this_version(cluster)?;
    for (original, copy) in ORIGINALS.into_iter().zip(COPIES) {
        copy_directory(cluster, original, copy)?;
        cluster.configure(copy, |server| server.set("cluster.name", name_of_copies));
    }
    Ok(written)
}

/// Starts servers that must exit without serving, and must log `text`.
fn ensure_refused(cluster: &Cluster, servers: &[u16], text: &str) -> Result<()> {
    let logged: Vec<_> = servers.iter().map(|&server| cluster.log(server).len()).collect();
    servers.iter().try_for_each(|&server| cluster.launch(server))?;
    for (&server, before) in servers.iter().zip(logged) {
        let (status, log) = (cluster.await_exit(server)?, cluster.log(server).split_off(before));
        ensure!(status.code() == Some(1) && log.contains(text), "{status}: {log}");
        ensure!(!log.contains(" serving "), "{log}");
    }
    Ok(())
}

/// The copies start while one original is stopped. That original must be able to return.
fn staging_stays_out(cluster: &Cluster) -> Result<()> {
    let written = fill_and_copy(cluster, "staging")?;
    cluster.restart(&[1, 2])?;
    ensure_refused(cluster, &COPIES, STAGING_ADVICE)?;
    step!("the copy of one server stays out too");
    cluster.configure(6, |server| server.found.clear());
    ensure_refused(cluster, &[6], STAGING_ADVICE)?;
    cluster.restart(&[3])?;
    cluster.await_all_up(&ORIGINALS)?;
    written.verify(cluster, &ORIGINALS)
}

#[test]
#[ignore = "long"]
fn a_clone_with_another_name_does_not_join_production() -> Result<()> {
    let cluster = Cluster::new(3)?;
    cluster.configure_all(production);
    staging_stays_out(&cluster)?;
    let status = cluster.moim(&["status"])?.successful()?.stdout;
    ensure!(status.contains("\ncluster  production\n"), "{status}");
    ensure!(cluster.json(1, "/v1/cluster")?["status"]["cluster_name"] == "production");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_clone_with_shards_does_not_join_production() -> Result<()> {
    let cluster = Cluster::with_shards(3, 2)?;
    cluster.configure_all(production);
    staging_stays_out(&cluster)
}

#[test]
#[ignore = "long"]
fn a_clone_of_release_5_does_not_join_production() -> Result<()> {
    let cluster = Cluster::with_program(&needs::release(5)?, 3, 1)?;
    cluster.configure_all(production);
    staging_stays_out(&cluster)
}

#[test]
#[ignore = "long"]
fn a_copy_that_has_met_its_original_does_not_take_its_place_in_a_restart() -> Result<()> {
    let cluster = Cluster::new(3)?;
    cluster.configure_all(production);
    let written = fill_and_copy(&cluster, "production")?;
    cluster.start_founders()?;
    ensure_refused(&cluster, &COPIES, "a data directory was copied")?;
    for (original, copy) in ORIGINALS.into_iter().zip(COPIES) {
        cluster.stop(original)?;
        ensure_refused(&cluster, &[copy], "copied.txt")?;
        cluster.restart(&[original])?;
    }
    written.verify(&cluster, &ORIGINALS)?;

    step!("the operator lets a copy replace its original");
    cluster.stop(3)?;
    fs::remove_file(cluster.directory(6).join("copied.txt"))?;
    cluster.restart(&[6])?;
    cluster.await_all_up(&[1, 2, 6])?;
    written.verify(&cluster, &[6])
}

/// The old directory has its usual address, so it learns of the other process only while it runs.
#[test]
#[ignore = "long"]
fn the_old_directory_of_a_moved_server_does_not_take_its_place_back() -> Result<()> {
    let cluster = Cluster::start_with(3, production)?;
    cluster.stop(3)?;
    copy_directory(&cluster, 3, 4)?;
    cluster.restart(&[4])?;
    cluster.await_all_up(&[1, 2, 4])?;
    cluster.launch(3)?;
    wait_until("it is marked", || Ok(cluster.directory(3).join("copied.txt").exists()))?;
    cluster.kill(&[3, 4])?;
    ensure_refused(&cluster, &[3], "copied.txt")?;
    cluster.restart(&[4])?;
    cluster.await_all_up(&[1, 2, 4])
}

/// Moves one server and then all servers, and renames the cluster afterwards.
fn moves_and_is_renamed(cluster: &Cluster) -> Result<()> {
    cluster.configure_all(production);
    cluster.start_founders()?;
    let written = fill(cluster)?;
    let program = moim_binary()?;
    let move_server = |from, to| {
        cluster.configure(to, |server| server.program.clone_from(&program));
        fs::rename(cluster.directory(from), cluster.directory(to))
    };
    cluster.stop(3)?;
    move_server(3, 7)?;
    cluster.restart(&[7])?;
    cluster.await_all_up(&[1, 2, 7])?;

    step!("all servers move");
    stop(cluster, &[1, 2, 7])?;
    [1, 2, 7].into_iter().zip(COPIES).try_for_each(|(from, to)| move_server(from, to))?;
    name_each_other(cluster, &COPIES);
    cluster.restart(&COPIES)?;
    cluster.await_all_up(&COPIES)?;

    step!("one server gets another name, and later another address");
    cluster.configure_all(|server| server.set("cluster.name", "shop"));
    cluster.stop(6)?;
    cluster.restart(&[6])?;
    cluster.stop(6)?;
    move_server(6, 8)?;
    // It finds the others through their stored addresses.
    name_each_other(cluster, &[8]);
    cluster.restart(&[8])?;
    cluster.await_all_up(&[4, 5, 8])?;
    written.verify(cluster, &[4, 5, 8])
}

#[test]
#[ignore = "long"]
fn servers_can_move_and_be_renamed() -> Result<()> {
    moves_and_is_renamed(&Cluster::new(3)?)
}

#[test]
#[ignore = "long"]
fn servers_of_release_7_can_move_during_their_upgrade() -> Result<()> {
    moves_and_is_renamed(&Cluster::with_program(&needs::release(7)?, 3, 1)?)
}

/// Release 5 stores a server's own new address only with the next change of the cluster record.
#[test]
#[ignore = "long"]
fn a_server_that_has_moved_under_release_5_can_be_upgraded() -> Result<()> {
    let cluster = Cluster::with_program(&needs::release(5)?, 3, 1)?;
    cluster.configure_all(production);
    cluster.start_founders()?;
    cluster.stop(3)?;
    fs::rename(cluster.directory(3), cluster.directory(4))?;
    name_each_other(&cluster, &[4]);
    cluster.restart(&[4])?;
    cluster.await_all_up(&[1, 2, 4])?;
    stop(&cluster, &[4, 1, 2])?;
    use_this_version(&cluster)?;
    cluster.restart(&[1, 2])?;
    cluster.restart(&[4])?;
    cluster.await_all_up(&[1, 2, 4])
}

#[test]
#[ignore = "long"]
fn a_clone_of_a_lone_server_is_a_separate_cluster() -> Result<()> {
    let cluster = Cluster::start_with(1, production)?;
    let written = fill(&cluster)?;
    cluster.stop(1)?;
    copy_directory(&cluster, 1, 2)?;
    cluster.configure(2, |server| server.set("cluster.name", "staging"));
    ensure_refused(&cluster, &[2], STAGING_ADVICE)?;

    step!("it serves if it is not told to join");
    name_each_other(&cluster, &[2]);
    cluster.restart(&[1, 2])?;
    written.verify(&cluster, &[2])?;
    eventually("the copy is flushed", || cluster.call(2, &["FLUSHALL"]))?;
    written.verify(&cluster, &[1])
}

/// The copy of the running server finds no other member, and dials the copy of the stopped one.
#[test]
#[ignore = "long"]
fn clones_of_release_5_do_not_vouch_for_each_other() -> Result<()> {
    let cluster = Cluster::with_program(&needs::release(5)?, 2, 1)?;
    cluster.configure_all(production);
    cluster.start_founders()?;
    stop(&cluster, &[1, 2])?;
    name_each_other(&cluster, &[4, 5]);
    use_this_version(&cluster)?;
    for (original, copy) in [(1, 4), (2, 5)] {
        copy_directory(&cluster, original, copy)?;
        cluster.configure(copy, |server| server.set("cluster.name", "staging"));
    }
    cluster.launch(2)?;
    eventually("the original answers", || cluster.status(2))?;
    ensure_refused(&cluster, &[4, 5], STAGING_ADVICE)
}
