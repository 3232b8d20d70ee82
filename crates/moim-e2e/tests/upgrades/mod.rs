//! Upgrades from earlier releases. The variables `RELEASE_1` to `RELEASE_4` name the binaries of those releases.
//!
//! | module | contents |
//! |---|---|
//! | `previous_release` | clusters that this version shares with the release before it |
//! | `stopped_clusters` | the stopped cluster of each earlier release |
//! | `load` | clients that write during an upgrade |

mod load;
mod previous_release;
mod stopped_clusters;

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use moim_e2e::Cluster;

const ALL: [u16; 3] = [1, 2, 3];

fn set_program(cluster: &Cluster, servers: &[u16], program: &Path) {
    for &server in servers {
        cluster.configure(server, |it| it.program = program.into());
    }
}

fn stop(cluster: &Cluster, servers: &[u16]) -> Result<()> {
    servers.iter().try_for_each(|&server| cluster.stop(server))
}

fn ensure_disk_format(cluster: &Cluster, servers: &[u16], format: u32) -> Result<()> {
    servers.iter().try_for_each(|&server| {
        let text = fs::read_to_string(cluster.directory(server).join("format.toml"))?;
        ensure!(text.contains(&format!("disk_format = {format}\n")), "server {server}: {text}");
        Ok(())
    })
}
