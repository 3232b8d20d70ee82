//! The cost of one damaged block in a table.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, eventually};

const KEYS: u64 = 1_500;
const VALUE_BYTES: usize = 32 << 10;

fn value(key: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    fastrand::Rng::with_seed(key).fill(&mut value);
    value
}

/// Fills a cluster, and stops server 3. Its disk is small, so it has many tables.
fn filled() -> Result<Cluster> {
    let cluster = Cluster::new(3)?;
    cluster.mount_small_disk(3, 200)?;
    cluster.configure_all(moim_e2e::Server::long_timeouts);
    cluster.configure(3, |server| {
        server.set("node.memtable_bytes", 1 << 20);
        server.set("node.log_rest_ms", 2_000);
    });
    cluster.start_founders()?;
    let mut client = cluster.redis_at(1, "ALL")?;
    for key in 0..KEYS {
        let reply = client.call(&[b"SET", key.to_string().as_bytes(), &value(key)])?;
        ensure!(reply.is_ok(), "{reply}");
    }
    // A salvage reads the commit log several times, but the log does not grow with the data.
    eventually("server 3 has freed its log and finished its compactions", || {
        let log = fs::read_dir(cluster.directory(3).join("data/commit-log"))?.flatten();
        let log_bytes: u64 = log.flat_map(|file| file.metadata()).map(|it| it.len()).sum();
        ensure!(log_bytes < 1 << 20, "the log has {log_bytes} bytes");
        ensure!(cluster.metric(3, "moim_storage_compaction_pending_bytes")? < 1.0);
        Ok(())
    })?;
    cluster.stop(3)?;
    Ok(cluster)
}

/// Overwrites some bytes of each of these keys' values in the tables of server 3.
fn damage(cluster: &Cluster, keys: &[u64]) -> Result<()> {
    let values: Vec<_> = keys.iter().copied().map(value).collect();
    let mut damaged = 0;
    for entry in fs::read_dir(cluster.directory(3).join("data/tables"))? {
        let path = entry?.path();
        let content = fs::read(&path)?;
        for value in &values {
            if let Some(at) = content.windows(16).position(|it| it == &value[100..116]) {
                File::options().write(true).open(&path)?.write_all_at(&[0x55; 16], at as u64)?;
                damaged += 1;
            }
        }
    }
    ensure!(damaged >= keys.len(), "the tables have {damaged} of the values");
    Ok(())
}

/// Starts server 3, and reads key 0 until the server has salvaged its data and refilled it.
fn restart_and_repair(cluster: &Cluster) -> Result<()> {
    cluster.restart(&[3])?;
    eventually("server 3 has repaired key 0", || {
        ensure!(cluster.redis_at(3, "ALL")?.call(&["GET", "0"])?.bytes() == Some(&value(0)[..]));
        let local = &cluster.status(3)?["local"];
        ensure!(local["set_aside_s"][0].is_u64() && local["keys"] == KEYS, "{local}");
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn the_repair_of_one_block_reads_a_small_part_of_the_data() -> Result<()> {
    let cluster = filled()?;
    damage(&cluster, &[0])?;
    cluster.configure(3, |server| server.set("node.scrub_interval_ms", 0));
    restart_and_repair(&cluster)?;
    let io = fs::read_to_string(format!("/proc/{}/io", cluster.pid(3)?))?;
    let read = io.lines().find_map(|line| line.strip_prefix("rchar: ")).context("no rchar")?;
    let percent = read.parse::<u64>()? * 100 / (KEYS * VALUE_BYTES as u64);
    moim_e2e::step!("two starts and the salvage have read {percent} % of the data");
    ensure!(percent < 50, "server 3 has read {percent} % of its data");
    ensure!(cluster.call(3, &["DBSIZE"])? == moim_e2e::Reply::Integer(KEYS.cast_signed()));
    Ok(())
}

#[test]
#[ignore = "long"]
fn damage_in_other_tables_is_repaired_by_one_more_salvage() -> Result<()> {
    let cluster = filled()?;
    damage(&cluster, &[0, 1, 2, 3, 4])?;
    restart_and_repair(&cluster)?;
    eventually("a salvage has found the other four blocks", || {
        ensure!(cluster.log(3).matches("a block is lost").count() >= 5);
        let local = &cluster.status(3)?["local"];
        ensure!(local["keys"] == KEYS && local["set_aside_s"][2].is_null(), "{local}");
        Ok(())
    })?;
    cluster.await_equal_replicas(&(0..5).map(|key| key.to_string()).collect::<Vec<_>>())
}
