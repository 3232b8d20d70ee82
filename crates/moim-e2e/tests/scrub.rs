//! Damage in tables that no client reads.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, eventually, needs, wait_until};

fn start(cluster: Cluster) -> Result<Cluster> {
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.set("node.memtable_bytes", 1 << 20);
    });
    cluster.start_founders()?;
    let mut client = cluster.redis_at(1, "ALL")?;
    // Tables compress values that repeat.
    let number = |index: u64| (index.pow(3).wrapping_mul(0x9e37_79b9_7f4a_7c15)).to_string();
    let value: String = (0..1_000).map(number).collect();
    for key in 0..150 {
        client.expect(&["SET", &key.to_string(), &value])?;
    }
    wait_until("server 3 has a table", || {
        Ok(cluster.metric(3, "moim_storage_tables_bytes")? > 100_000.0)
    })?;
    Ok(cluster)
}

fn largest_table(cluster: &Cluster) -> Result<PathBuf> {
    let files = fs::read_dir(cluster.directory(3).join("data/tables"))?.flatten();
    let largest = files.max_by_key(|file| file.metadata().map_or(0, |it| it.len()));
    Ok(largest.context("there is no table")?.path())
}

fn flip_bit(cluster: &Cluster) -> Result<()> {
    let path = largest_table(cluster)?;
    let bytes = fs::read(&path)?;
    let middle = bytes.len() / 2;
    File::options().write(true).open(path)?.write_all_at(&[bytes[middle] ^ 1], middle as u64)?;
    Ok(())
}

fn await_scrub(cluster: &Cluster) -> Result<()> {
    eventually("the scrub has finished", || {
        let scrub = &cluster.status(3)?["shards"][0]["scrub"];
        ensure!(scrub["finished_ms"].is_u64() && scrub["error"].is_null(), "{scrub}");
        Ok(())
    })
}

fn await_repair(cluster: &Cluster) -> Result<()> {
    eventually("server 3 has salvaged its data and has all keys", || {
        let local = &cluster.status(3)?["local"];
        ensure!(local["set_aside_s"][0].is_u64() && local["keys"] == 150, "{local}");
        Ok(())
    })?;
    cluster.await_ready(3)?;
    cluster.await_equal_replicas(&(0..150).map(|key| key.to_string()).collect::<Vec<_>>())
}

#[test]
#[ignore = "long"]
fn a_scrub_finds_and_repairs_a_flipped_bit() -> Result<()> {
    let cluster = start(Cluster::new(3)?)?;
    let scrub = || cluster.moim_at(3, &["scrub", "--json"])?.successful()?.json();
    let clean = scrub()?;
    ensure!(clean["found_damage"] == false && clean["read_bytes"].as_u64() > Some(1_500_000));
    flip_bit(&cluster)?;
    let result = scrub()?;
    ensure!(cluster.status(3)?["local"]["set_aside_s"][0].is_u64(), "{result}");
    moim_e2e::step!("{result}");
    await_repair(&cluster)
}

#[test]
#[ignore = "long"]
fn a_deleted_table_is_noticed_and_refilled() -> Result<()> {
    let cluster = start(Cluster::new(3)?)?;
    fs::remove_file(largest_table(&cluster)?)?;
    await_repair(&cluster)
}

#[test]
#[ignore = "long"]
fn a_scrub_starts_when_it_is_due_and_is_remembered_after_a_restart() -> Result<()> {
    let cluster = Cluster::start_with(1, |server| server.set("node.scrub_interval_ms", 1_000))?;
    let has_finished = || Ok(cluster.status(1)?["shards"][0]["scrub"]["finished_ms"].is_u64());
    wait_until("a scrub has finished", has_finished)?;
    cluster.kill(&[1])?;
    cluster.configure(1, |server| server.set("node.scrub_interval_ms", 0));
    cluster.restart(&[1])?;
    ensure!(has_finished()? && cluster.metric(1, "moim_scrub_age_seconds")? > 0.0);
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_scrub_repairs_an_unreadable_sector_and_continues() -> Result<()> {
    let cluster = Cluster::new(3)?;
    let library = needs::preloaded_library(&cluster, "bad_sector")?;
    let link = cluster.root().join("bad-table");
    cluster.configure(3, |server| {
        server.env("LD_PRELOAD", library.display());
        server.set("node.disk_timeout_ms", 10_000);
        server.env("BAD_SECTOR_LINK", link.display());
    });
    let cluster = start(cluster)?;
    fs::hard_link(largest_table(&cluster)?, link)?;
    ensure!(cluster.post(3, "/v1/scrub")?.status == 202);
    await_repair(&cluster)?;
    await_scrub(&cluster)
}

#[test]
#[ignore = "long"]
fn a_scrub_on_a_full_disk_reports_damage_and_repairs_it_when_there_is_room() -> Result<()> {
    let cluster = Cluster::new(3)?;
    let disk = cluster.mount_small_disk(3, 200)?;
    let cluster = start(cluster)?;
    wait_until("the disk is full", || {
        disk.fill(0)?;
        Ok(cluster.metric(3, "moim_disk_low")? > 0.0)
    })?;
    ensure!(
        cluster.moim_at(3, &["scrub", "--json"])?.successful()?.json()?["found_damage"] == false
    );
    flip_bit(&cluster)?;
    ensure!(cluster.post(3, "/v1/scrub")?.status == 202);
    wait_until("the scrub waits for room", || {
        Ok(cluster.status(3)?["shards"][0]["scrub"]["error"].to_string().contains("disk space"))
    })?;
    cluster.call(3, &["GET", "1"])?;
    disk.empty()?;
    await_repair(&cluster)?;
    await_scrub(&cluster)
}
