//! Upgrades from earlier releases. The variables `RELEASE_1` to `RELEASE_7` name the binaries of those releases.
//!
//! | module | contents |
//! |---|---|
//! | `previous_release` | clusters that this version shares with releases 5 to 7 |
//! | `stopped_clusters` | the stopped cluster of each release up to 5 |
//! | `killed_cluster` | a cluster of release 4 that was killed under load |
//! | `old_tables` | the sorted tables of release 5 |
//! | `scripts_and_scans` | the texts that scripts store, and scans, on release 6 and on this version |
//! | `sloppy_databases` | the databases that the upgrade makes strict |
//! | `load` | clients that write during an upgrade |

mod killed_cluster;
mod load;
mod old_tables;
mod previous_release;
mod scripts_and_scans;
mod sloppy_databases;
mod stopped_clusters;

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, eventually};

const ALL: [u16; 3] = [1, 2, 3];

/// This version's highest feature level, and the disk format of that level.
const LATEST_LEVEL: u8 = 7;
const LATEST_FORMAT: u32 = 8;

/// The disk format of level 5, and of a node that runs under a record of a retired level.
const FORMAT_OF_RELEASE_6: u32 = 6;

/// The level at which this version shares a cluster with release 5, and the disk format
/// of that level.
const BASE_LEVEL: u8 = 4;
pub(crate) const BASE_FORMAT: u32 = 5;

fn set_program(cluster: &Cluster, servers: &[u16], program: &Path) {
    for &server in servers {
        cluster.configure(server, |it| it.program = program.into());
    }
}

fn stop(cluster: &Cluster, servers: &[u16]) -> Result<()> {
    servers.iter().try_for_each(|&server| cluster.stop(server))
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

/// Raises a cluster of three servers from the base level to the latest one.
pub(crate) fn finish(cluster: &Cluster) -> Result<()> {
    finish_from(cluster, BASE_LEVEL)
}

/// Raises the level, and waits until all three servers have marked their directories.
fn finish_from(cluster: &Cluster, level: u8) -> Result<()> {
    ensure_level(cluster, level)?;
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
