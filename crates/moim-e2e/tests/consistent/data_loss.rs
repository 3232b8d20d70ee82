//! Restarts, lost disks and lost majorities with a consistent namespace.

use std::fs;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, eventually};

use crate::consistent::{ALL, check, connect, sample, start, with_namespace};

fn await_sample(cluster: &Cluster, server: u16) -> Result<()> {
    eventually("all keys can be read", || sample::verify(&mut connect(cluster, server)?))
}

/// Deletes all files of a server but its identity, and starts it again.
fn replace_disk(cluster: &Cluster, server: u16) -> Result<()> {
    let directory = cluster.directory(server);
    let identity = fs::read(directory.join("identity.toml"))?;
    cluster.kill(&[server])?;
    fs::remove_dir_all(&directory)?;
    fs::create_dir(&directory)?;
    fs::write(directory.join("identity.toml"), identity)?;
    cluster.restart(&[server])?;
    cluster.await_all_up(&ALL)
}

#[test]
#[ignore = "long"]
fn all_types_survive_a_restart_of_all_servers_and_lost_disks() -> Result<()> {
    let cluster = start()?;
    sample::write(&mut connect(&cluster, 1)?)?;
    cluster.kill(&ALL)?;
    cluster.start_founders()?;
    sample::verify(&mut connect(&cluster, 2)?)?;
    // In the end no disk is left that took part in the writes.
    for server in ALL {
        replace_disk(&cluster, server)?;
        sample::verify(&mut connect(&cluster, server)?)?;
    }
    cluster.kill(&[1])?;
    await_sample(&cluster, 3)?;
    check(&mut connect(&cluster, 2)?, "RPUSH large last", "(integer) 2001")
}

#[test]
#[ignore = "long"]
fn a_removal_that_takes_away_a_majority_is_refused() -> Result<()> {
    // Three of five servers can still change the ring, but some groups have both of the others as owners.
    let cluster = Cluster::start_with(5, with_namespace)?;
    eventually("the namespace is writable", || connect(&cluster, 1)?.expect(&["SET", "key", "1"]))?;
    let lost = cluster.node_id(5)?;
    cluster.kill(&[4, 5])?;
    cluster.await_connected(&[1, 2, 3], 3)?;
    eventually("the servers are considered down", || {
        let plan = cluster.moim(&["node", "remove", &lost, "--dry-run"])?.output();
        ensure!(!plan.contains("is not down"), "{plan}");
        Ok(())
    })?;
    let refusal = cluster.moim(&["node", "remove", &lost, "--detach"])?.exited_with(1)?.output();
    ensure!(refusal.contains("majority") && refusal.contains("consistent"), "{refusal}");
    ensure!(cluster.ring_change(1)?["members_after"] == 5, "the ring has changed");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_recovery_reopens_the_groups_and_warns_of_lost_writes() -> Result<()> {
    let cluster = start()?;
    // Server 3 is down, so the survivor is in the majority of every write.
    let lost = format!("{},{}", cluster.node_id(2)?, cluster.node_id(3)?);
    cluster.kill(&[3])?;
    cluster.await_connected(&[1, 2], 2)?;
    sample::write(&mut connect(&cluster, 1)?)?;
    cluster.kill(&[2])?;
    cluster.await_connected(&[1], 1)?;
    let refusal = connect(&cluster, 1)?.call(&["GET", "string"])?;
    ensure!(refusal.error_code() == Some("NOQUORUM"), "{refusal}");

    let recover = ["cluster", "recover", "--accept-data-loss", "--lost", &lost];
    let warning = cluster.moim(&recover)?.successful()?.output();
    cluster.restart(&[4, 5])?;
    cluster.await_stable_ring(&[1, 4, 5], 3)?;
    await_sample(&cluster, 4)?;
    check(&mut connect(&cluster, 5)?, "INCR counter", "(integer) 8")?;
    ensure!(warning.contains("consistent") && warning.contains("lost"), "{warning}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_recovery_applies_when_only_some_groups_have_lost_their_majority() -> Result<()> {
    let cluster = Cluster::start_with(5, with_namespace)?;
    eventually("the namespace is writable", || connect(&cluster, 1)?.expect(&["SET", "key", "1"]))?;
    let lost = format!("{},{}", cluster.node_id(4)?, cluster.node_id(5)?);
    // Server 5 is down, so a survivor is in the majority of every write.
    cluster.kill(&[5])?;
    cluster.await_connected(&[1, 2, 3, 4], 4)?;
    let keys: Vec<_> = (0..100).map(|number| format!("key:{number}")).collect();
    let mut client = connect(&cluster, 1)?;
    keys.iter().try_for_each(|key| check(&mut client, &format!("INCR {key}"), "(integer) 1"))?;
    cluster.kill(&[4])?;
    cluster.await_connected(&[1, 2, 3], 3)?;
    let mut refused = 0;
    for key in &keys {
        refused += usize::from(client.call(&["GET", key])?.error_code() == Some("NOQUORUM"));
    }
    ensure!((1..keys.len()).contains(&refused), "{refused} reads were refused");

    cluster.moim(&["cluster", "recover", "--accept-data-loss", "--lost", &lost])?.successful()?;
    cluster.await_stable_ring(&[1, 2, 3], 3)?;
    let mut client = connect(&cluster, 2)?;
    keys.iter().try_for_each(|key| check(&mut client, &format!("INCR {key}"), "(integer) 2"))
}
