//! The commit log on a real file system: its writes are durable, and sync no more than they must.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Server, Workload, Writer, needs};

/// The flags of `open` on x86-64 and 64-bit Arm. `O_SYNC` has the bit of `O_DSYNC` and one more.
const O_DSYNC: u32 = 0o10_000;
const O_SYNC: u32 = 0o4_010_000;

/// Stops the ext4 at a path like a power failure: `EXT4_IOC_SHUTDOWN` without a flush of the journal.
const CUT_POWER: &str = "import fcntl, os, struct, sys; \
    fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587d, struct.pack('I', 2))";

fn start_on_ext4() -> Result<Cluster> {
    let cluster = Cluster::new(1)?;
    cluster.mount_failing_disk(1, 400)?;
    cluster.configure_all(Server::long_timeouts);
    cluster.start_founders()?;
    Ok(cluster)
}

#[test]
#[ignore = "long"]
fn segments_are_opened_with_o_dsync_and_not_with_o_sync() -> Result<()> {
    let cluster = start_on_ext4()?;
    cluster.call(1, &["SET", "k", "v"])?;
    let mut synchronous = Vec::new();
    for entry in fs::read_dir(format!("/proc/{}/fdinfo", cluster.pid(1)?))? {
        let Ok(info) = fs::read_to_string(entry?.path()) else { continue };
        let flags =
            info.lines().find_map(|line| line.strip_prefix("flags:")).context("no flags")?;
        synchronous.push(u32::from_str_radix(flags.trim(), 8)? & O_SYNC);
    }
    ensure!(synchronous.contains(&O_DSYNC) && !synchronous.contains(&O_SYNC), "{synchronous:?}");
    Ok(())
}

/// A write to a new segment changes the state of preallocated blocks, which only the journal records.
#[test]
#[ignore = "long"]
fn writes_to_new_and_to_prepared_segments_survive_a_power_failure() -> Result<()> {
    needs::program("python3")?;
    let cluster = start_on_ext4()?;
    let directory = cluster.directory(1).display().to_string();
    let image = cluster.root().join("backing-disk/image").display().to_string();
    let mut all = Vec::new();
    for (prefix, keys, value_bytes) in [("new", 200, 100), ("prepared", 1_000, 40_000)] {
        let workload = Workload { prefix, keys, value_bytes, ..Workload::default() };
        all.push(Writer::fill(&cluster, &[1], workload)?);
        cluster.shell(1, &format!("python3 -c \"{CUT_POWER}\" {directory}"))?.successful()?;
        cluster.kill(&[1])?;
        let remount = format!("umount {directory} && mount -o loop {image} {directory}");
        cluster.shell(1, &remount)?.successful()?;
        cluster.restart(&[1])?;
        all.iter().try_for_each(|written| written.verify(&cluster, &[1]))?;
    }
    Ok(())
}
