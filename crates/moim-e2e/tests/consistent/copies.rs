//! Owners that copy a group: slowly, with interruptions, and because their history differs.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, eventually, eventually_within, wait_until};

use crate::consistent::{ALL, NAMESPACE, await_reply, check, connect};

const STALLED: &str = "moim_transfers_stalled{reason=\"group\"}";
const WRITTEN: &str = "moim_storage_log_bytes_total";

fn start() -> Result<Cluster> {
    Cluster::start_with(3, |server| {
        server.flag("--namespace", format!("{NAMESPACE}:mode=consistent,slots=one"));
    })
}

/// Delays the reads of servers 1 and 2, which supply the pages.
fn slow_sources(cluster: &Cluster, delays: &str) -> Result<()> {
    for server in [1, 2] {
        ensure!(cluster.post(server, &format!("/v1/dev/slow-disk?{delays}"))?.status == 204);
    }
    Ok(())
}

#[test]
#[ignore = "long, idle"]
fn a_copy_is_reported_while_it_is_stalled_and_continues_after_a_restart() -> Result<()> {
    const BYTES: f64 = 400.0 * 10_000.0;
    let cluster = start()?;
    cluster.kill(&[3])?;
    let value = "v".repeat(10_000);
    for key in 0..400 {
        eventually("the write succeeds", || {
            connect(&cluster, 1)?.expect(&["SET", &key.to_string(), &value])
        })?;
    }
    // The restart empties the logs, so that server 3 needs a copy.
    cluster.kill(&[1, 2])?;
    cluster.launch(1)?;
    cluster.launch(2)?;
    await_reply(&cluster, 1, "EXISTS 399", "(integer) 1")?;
    // Each page takes longer than the first timeout.
    slow_sources(&cluster, "read=1200ms")?;
    cluster.launch(3)?;
    let written = || cluster.metric(3, WRITTEN).unwrap_or(0.0);
    wait_until("half of the group is copied", || Ok(written() > BYTES * 0.6))?;

    cluster.pause(1)?;
    cluster.pause(2)?;
    eventually_within(Duration::from_mins(3), "the stall is reported", || {
        ensure!(cluster.metric(3, STALLED)? > 0.0, "the metric is 0");
        let doctor = cluster.moim_at(3, &["doctor"])?.output();
        ensure!(doctor.contains("copy of consistent groups has made no progress"), "{doctor}");
        ensure!(cluster.log(3).contains("ALARM: the group job"), "the log has no alarm");
        Ok(())
    })?;

    cluster.kill(&[3])?;
    cluster.resume(1)?;
    cluster.resume(2)?;
    slow_sources(&cluster, "")?;
    cluster.launch(3)?;
    wait_until("the copy ends", || {
        Ok(cluster.metric(3, "moim_groups_copied_total").is_ok_and(|it| it > 0.0))
    })?;
    ensure!(written() < BYTES * 0.6, "server 3 has written {} bytes since its restart", written());
    ensure!(cluster.metric(3, STALLED)? < 1.0, "the copy is still reported as stalled");
    cluster.await_all_up(&ALL)?;
    cluster.await_connected(&ALL, 3)?;
    await_reply(&cluster, 3, "DBSIZE", "(integer) 400")
}

#[test]
#[ignore = "long"]
fn queued_copies_keep_their_old_keys_when_the_sources_are_lost() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.flag("--namespace", format!("{NAMESPACE}:mode=consistent"));
        server.long_timeouts();
    })?;
    let write_all =
        || (0..200).try_for_each(|key| await_reply(&cluster, 1, &format!("SET {key} v"), "OK"));
    (0..2).try_for_each(|_| write_all())?;
    cluster.kill(&[3])?;
    (0..3).try_for_each(|_| write_all())?;
    // The restart empties the logs, so that server 3 needs a copy of every group.
    cluster.kill(&[1, 2])?;
    cluster.launch(1)?;
    cluster.launch(2)?;
    await_reply(&cluster, 1, "DBSIZE", "(integer) 200")?;
    slow_sources(&cluster, "read=1200ms")?;
    cluster.launch(3)?;
    wait_until("most copies are queued", || {
        Ok(cluster.metric(3, "moim_groups_copying").is_ok_and(|it| it > 100.0))
    })?;

    cluster.kill(&[1, 2])?;
    eventually("the recovery is accepted", || {
        cluster.moim_at(3, &["cluster", "recover", "--accept-data-loss"])?.successful()
    })?;
    let count = eventually("the groups reopen", || connect(&cluster, 3)?.expect(&["DBSIZE"]))?;
    // Only the sixteen copies that had begun have dropped their keys.
    ensure!(matches!(count, Reply::Integer(160..)), "DBSIZE returns {count}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn writes_continue_while_most_of_the_next_owners_copy_the_group() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.flag("--namespace", format!("{NAMESPACE}:mode=consistent,slots=one,n=1"));
        server.long_timeouts();
    })?;
    let value = "v".repeat(100_000);
    for key in 0..400 {
        await_reply(&cluster, 1, &format!("SET {key} {value}"), "OK")?;
    }
    // The restart empties the log, so that the new owners need a copy.
    cluster.kill(&ALL)?;
    cluster.restart(&ALL)?;
    cluster.await_all_up(&ALL)?;
    await_reply(&cluster, 1, "SET count 0", "OK")?;
    cluster.slow_disks("read=1200ms")?;
    cluster.moim(&["namespace", "set", NAMESPACE, "n=3"])?.successful()?;

    let mut connection = connect(&cluster, 1)?;
    for count in 1..=200 {
        check(&mut connection, "INCR count", &format!("(integer) {count}"))?;
    }
    for server in ALL {
        ensure!(cluster.metric(server, "moim_groups_copied_total")? < 1.0, "a write has waited");
    }
    cluster.slow_disks("")?;
    cluster.await_stable_ring(&ALL, 3)?;
    for server in ALL {
        cluster.kill(&[server])?;
        await_reply(&cluster, server % 3 + 1, "INCRBY count 0", "(integer) 200")?;
        cluster.restart(&[server])?;
    }
    await_reply(&cluster, 1, "DBSIZE", "(integer) 401")
}

#[test]
#[ignore = "long"]
fn different_histories_raise_an_alarm_and_the_discarded_writes_are_saved() -> Result<()> {
    let cluster = start()?;
    await_reply(&cluster, 1, "SET first 1", "OK")?;
    let (directory, snapshot) = (cluster.directory(1), cluster.root().join("snapshot"));
    cluster.kill(&[1, 3])?;
    let mut copy = cluster.command("cp");
    ensure!(copy.arg("-a").arg(&directory).arg(&snapshot).status()?.success());
    cluster.launch(1)?;
    // Server 2 may have only voted for the last write, and one vote does not bind the others.
    for key in 0..=20 {
        await_reply(&cluster, 2, &format!("SET before{key} 1"), "OK")?;
    }
    // Servers 1 and 3 are a majority, and neither has those writes.
    cluster.kill(&[1, 2])?;
    fs::remove_dir_all(&directory)?;
    fs::rename(&snapshot, &directory)?;
    cluster.launch(1)?;
    cluster.launch(3)?;
    await_reply(&cluster, 1, "SET discarded value", "OK")?;
    cluster.launch(2)?;
    eventually("the alarm is raised", || {
        ensure!(cluster.metric(1, "moim_groups_diverged")? > 0.0, "the metric is 0");
        ensure!(cluster.log(1).contains("have different histories"), "the log has no alarm");
        let doctor = cluster.moim(&["doctor"])?.output();
        ensure!(doctor.contains("had different histories"), "{doctor}");
        Ok(())
    })?;
    let files =
        fs::read_dir(directory.join("diverged"))?.map(|file| fs::read_to_string(file?.path()));
    let saved = files.collect::<Result<String, _>>()?;
    ensure!(
        saved.contains(r#""key":"discarded""#) && saved.contains(r#""value":"value""#),
        "{saved}"
    );
    await_reply(&cluster, 1, "EXISTS before19", "(integer) 1")?;
    check(&mut connect(&cluster, 3)?, "EXISTS discarded", "(integer) 0")
}
