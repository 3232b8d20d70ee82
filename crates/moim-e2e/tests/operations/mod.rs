//! An operator's commands work while servers are down, and mistakes stay repairable.

mod back_to_redis;
mod data_centres;
mod distance;
mod load_balancer;
mod lost_keys;
mod password;
mod reload;
mod servers_down;

use anyhow::Result;
use moim_e2e::Cluster;
use moim_e2e::process::Finished;

/// Runs `moim` with the words of a line.
fn moim(cluster: &Cluster, line: &str) -> Result<Finished> {
    cluster.moim(&line.split(' ').collect::<Vec<_>>())
}
