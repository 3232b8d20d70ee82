//! A flooded cache beside a queue and sessions, on disks that are smaller than the flood.

use std::time::Duration;

use anyhow::{Result, ensure};
use moim_e2e::process::Background;
use moim_e2e::{
    Cluster, SmallDisk, TIMEOUT, Workload, Writer, needs, step, wait_until, wait_until_within,
};

use crate::limits::{BOUNDED, MIB, await_size, configure};

const LIMIT: u64 = 4 * MIB;
const FLOOD_BYTES: u64 = 20 * LIMIT;
const DISK_MIB: u32 = 128;
const QUEUE: &str = "2";

/// Writes 20 times the limit. No disk may ever hold that much.
fn flood(cluster: &Cluster, disks: &[SmallDisk]) -> Result<()> {
    let mut command = cluster.command(needs::python(&["django", "django-redis", "pymemcache"])?);
    command.arg(needs::client_file("size_limits/flood.py"));
    command.arg(format!("redis://{}/{BOUNDED}", cluster.addresses(1).redis));
    command.args([cluster.addresses(2).memcached().to_string(), FLOOD_BYTES.to_string()]);
    let (mut program, mut most_bytes) = (Background::start(&mut command)?, 0);
    wait_until_within(10 * TIMEOUT, "the flood ends", || {
        for disk in disks {
            most_bytes = most_bytes.max(disk.total_bytes()? - disk.free_bytes()?);
        }
        Ok(!program.is_running()?)
    })?;
    program.wait(TIMEOUT)?.successful()?;
    step!("the fullest disk has held {} MiB", most_bytes / MIB);
    ensure!(most_bytes < FLOOD_BYTES, "a disk has held {most_bytes} bytes");
    await_size(cluster, LIMIT)
}

#[test]
#[ignore = "long"]
fn a_flooded_cache_fails_no_write_of_its_neighbours() -> Result<()> {
    let modules = needs::node_modules(&["bullmq", "ioredis"])?;
    let cluster = Cluster::new(3)?;
    let disks =
        (1..=3).map(|it| cluster.mount_small_disk(it, DISK_MIB)).collect::<Result<Vec<_>>>()?;
    cluster.configure_all(|server| {
        configure(server, &format!("max_bytes={LIMIT},when_full=evict"));
        server.flag("--namespace", format!("{QUEUE}:slots=one"));
        server.set("node.memtable_bytes", 2 * MIB);
    });
    cluster.start_founders()?;
    let mut command = cluster.command("node");
    command.arg(needs::client_file("size_limits/jobs.js")).env("NODE_PATH", modules);
    let mut jobs =
        Background::start(command.args([&cluster.addresses(1).redis.port().to_string(), QUEUE]))?;
    wait_until("a job has run", || Ok(!jobs.stdout()?.is_empty() || !jobs.is_running()?))?;
    let workload = Workload {
        keys: 200,
        clients: 2,
        pause: Duration::from_millis(500),
        ..Workload::default()
    };
    let sessions = Writer::start(&cluster, &[1, 2], workload);

    flood(&cluster, &disks)?;
    cluster.stop(3)?;
    flood(&cluster, &disks)?;
    cluster.restart(&[3])?;
    flood(&cluster, &disks)?;

    step!("{} jobs have run", jobs.wait(TIMEOUT)?.successful()?.stdout.lines().count());
    let sessions = sessions.stop()?;
    sessions.ensure_no_errors()?;
    sessions.verify(&cluster, &[1, 2, 3])
}
