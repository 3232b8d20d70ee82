//! Upgrades from earlier releases. The variables `RELEASE_1` to `RELEASE_7` name the binaries of those releases.
//!
//! | module | contents |
//! |---|---|
//! | `previous_release` | clusters that this version shares with release 7 |
//! | `retired_levels` | running clusters below feature level 6, which this version rejects |
//! | `stopped_clusters` | the stopped cluster of each release up to 6 |
//! | `killed_cluster` | clusters of releases 4 to 6 that were killed under load |
//! | `killed_regions` | two data centres of release 5 that were killed during a split |
//! | `old_tables` | the sorted tables of release 5 |
//! | `scripts_and_scans` | the texts that scripts store, and scans, on release 7 and on this version |
//! | `sloppy_databases` | the databases that the upgrade makes strict |
//! | `load` | clients that write during an upgrade |

mod killed_cluster;
mod killed_regions;
mod load;
mod old_tables;
mod previous_release;
mod retired_levels;
mod scripts_and_scans;
mod sloppy_databases;
mod stopped_clusters;

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, eventually};

const ALL: [u16; 3] = [1, 2, 3];

/// This version's highest feature level, and the disk format of that level. A node that
/// starts under a record of a retired level writes that format too.
const LATEST_LEVEL: u8 = 7;
const LATEST_FORMAT: u32 = 8;

/// The level at which this version shares a cluster with release 7, and the disk format
/// of that level.
const BASE_LEVEL: u8 = 6;
pub(crate) const BASE_FORMAT: u32 = 7;

fn set_program(cluster: &Cluster, servers: &[u16], program: &Path) {
    for &server in servers {
        cluster.configure(server, |it| it.program = program.into());
    }
}

fn stop(cluster: &Cluster, servers: &[u16]) -> Result<()> {
    servers.iter().try_for_each(|&server| cluster.stop(server))
}

/// Restarts a server with another program.
fn replace(cluster: &Cluster, server: u16, program: &Path) -> Result<()> {
    cluster.stop(server)?;
    set_program(cluster, &[server], program);
    cluster.restart(&[server])?;
    cluster.await_all_up(&cluster.founders())
}

pub(crate) fn ensure_disk_format(cluster: &Cluster, servers: &[u16], format: u32) -> Result<()> {
    servers.iter().try_for_each(|&server| {
        let text = fs::read_to_string(cluster.directory(server).join("format.toml"))?;
        ensure!(text.contains(&format!("disk_format = {format}\n")), "server {server}: {text}");
        Ok(())
    })
}

fn ensure_level(cluster: &Cluster, level: u8) -> Result<()> {
    let status = cluster.moim(&["upgrade", "status", "--json"])?.json()?;
    ensure!(status["level"] == level, "{status}");
    Ok(())
}

/// Raises the base level to the latest one, and waits until the first three servers have marked their directories.
pub(crate) fn finish(cluster: &Cluster) -> Result<()> {
    ensure_level(cluster, BASE_LEVEL)?;
    cluster.moim(&["upgrade", "finish"])?.successful()?;
    ensure_level(cluster, LATEST_LEVEL)?;
    eventually("all directories are marked", || ensure_disk_format(cluster, &ALL, LATEST_FORMAT))
}

/// Starts an older program on the directory of a stopped server. The program must exit and name the disk format.
pub(crate) fn ensure_refused(cluster: &Cluster, server: u16, program: &Path) -> Result<()> {
    let logged = cluster.log(server).len();
    set_program(cluster, &[server], program);
    cluster.launch(server)?;
    ensure!(!cluster.await_exit(server)?.success(), "{} has started", program.display());
    let log = cluster.log(server);
    ensure!(log[logged..].contains(&format!("disk format {LATEST_FORMAT}")), "{}", &log[logged..]);
    Ok(())
}
