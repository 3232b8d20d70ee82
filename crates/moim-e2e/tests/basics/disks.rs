//! Damaged and lost disks.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, wait_until};

use super::{await_served, ensure_start_fails, ensure_value, on_disk, put, rotate};

/// The file that lists the live tables.
const MANIFEST: &str = "tables/manifest";

fn data(cluster: &Cluster, server: u16) -> PathBuf {
    cluster.directory(server).join("data")
}

/// Stops server 3, and overwrites one of its files.
fn stop_and_damage(cluster: &Cluster, file: &str) -> Result<()> {
    cluster.stop(3)?;
    Ok(fs::write(data(cluster, 3).join(file), [7; 8_192])?)
}

/// Starts server 3, and waits until it serves the key `k` with this value.
fn restart_and_read(cluster: &Cluster, value: &str) -> Result<()> {
    cluster.launch(3)?;
    await_served(cluster, 3, "k")?;
    ensure_value(cluster, 3, "k", value)
}

/// Counts the damaged directories that a server has set aside.
fn set_aside(cluster: &Cluster, server: u16) -> Result<usize> {
    let names = fs::read_dir(cluster.directory(server))?.flatten().map(|it| it.file_name());
    Ok(names.filter(|name| name.to_string_lossy().starts_with("data.corrupt-")).count())
}

#[test]
fn damage_found_at_the_start_is_set_aside() -> Result<()> {
    let cluster = Cluster::start_with(3, on_disk)?;
    put(&cluster, 1, "k", "v")?;
    stop_and_damage(&cluster, MANIFEST)?;
    restart_and_read(&cluster, "v")?;
    ensure!(set_aside(&cluster, 3)? == 1);
    ensure!((cluster.metric(3, "moim_storage_set_aside")? - 1.0).abs() < 0.1);
    let status = cluster.get(3, "/v1/status")?.text();
    ensure!(!status.contains("\"set_aside_s\":[]"), "{status}");
    Ok(())
}

#[test]
fn a_damaged_commit_log_is_set_aside_and_an_intact_one_is_replayed() -> Result<()> {
    let cluster = Cluster::start_with(3, on_disk)?;
    put(&cluster, 1, "k", "v")?;
    cluster.stop(3)?;
    restart_and_read(&cluster, "v")?;
    ensure!(set_aside(&cluster, 3)? == 0);
    put(&cluster, 1, "k", "w")?;
    stop_and_damage(&cluster, "commit-log/control")?;
    restart_and_read(&cluster, "w")?;
    ensure!(set_aside(&cluster, 3)? == 1);
    Ok(())
}

#[test]
fn damage_found_while_serving_is_set_aside_without_a_restart() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        on_disk(server);
        server.set("node.log_rest_ms", 2_000);
        server.set("node.memtable_bytes", 1 << 20);
    })?;
    // The values span several blocks, so that reading one key does not cache the others.
    let value = |key: u16| format!("{key:_>2000}");
    for key in 0..100 {
        put(&cluster, rotate(key), &format!("k{key}"), &value(key))?;
    }
    // Idle data is flushed to tables. After a restart it exists only there.
    wait_until("the memory table is flushed", || {
        Ok(cluster.metric(3, "moim_storage_memtable_bytes")? < 1e5)
    })?;
    cluster.stop(3)?;
    cluster.launch(3)?;
    await_served(&cluster, 3, "k0")?;
    for table in fs::read_dir(data(&cluster, 3).join("tables"))? {
        let table = table?.path();
        if table.extension().is_some_and(|kind| kind == "table") {
            let mut bytes = fs::read(&table)?;
            let half = bytes.len() / 2;
            bytes[..half].iter_mut().for_each(|byte| *byte ^= 0x55);
            // The engine has the file open, so it is overwritten in place.
            fs::write(&table, bytes)?;
        }
    }
    // Reads stay correct: this server reports a disk failure, and the others answer.
    for key in 0..100 {
        let response = cluster.get(1, &format!("/v1/kv/0/k{key}?r=ALL"))?;
        ensure!(response.status != 200 || response.text() == value(key), "{response:?}");
    }
    wait_until("the data is set aside", || Ok(set_aside(&cluster, 3)? == 1))?;
    await_served(&cluster, 3, "k0")?;
    (0..100).try_for_each(|key| ensure_value(&cluster, 3, &format!("k{key}"), &value(key)))
}

#[test]
fn a_server_that_has_lost_its_data_keeps_its_identity() -> Result<()> {
    let cluster = Cluster::start_with(3, on_disk)?;
    put(&cluster, 1, "k", "v")?;
    let identity = || fs::read(cluster.directory(3).join("identity.toml"));
    let before = identity()?;
    cluster.stop(3)?;
    fs::remove_dir_all(data(&cluster, 3))?;
    restart_and_read(&cluster, "v")?;
    ensure!(identity()? == before);
    Ok(())
}

#[test]
fn a_single_server_leaves_its_data_in_place_if_the_record_is_lost() -> Result<()> {
    let cluster = Cluster::start_with(1, on_disk)?;
    put(&cluster, 1, "k", "v")?;
    cluster.stop(1)?;
    fs::remove_dir_all(data(&cluster, 1).join("commit-log"))?;
    ensure_start_fails(&cluster, 1, "no other server to refill from")?;
    ensure!(set_aside(&cluster, 1)? == 0);
    Ok(())
}

#[test]
fn a_server_refuses_to_start_after_the_fourth_damage() -> Result<()> {
    let cluster = Cluster::start_with(3, on_disk)?;
    put(&cluster, 1, "k", "v")?;
    for _ in 0..3 {
        stop_and_damage(&cluster, MANIFEST)?;
        restart_and_read(&cluster, "v")?;
    }
    stop_and_damage(&cluster, MANIFEST)?;
    ensure_start_fails(&cluster, 3, "3 times")?;
    ensure!(set_aside(&cluster, 3)? == 3);
    Ok(())
}
