//! Tests of the nodes' behaviour in a cluster whose turns take time.

mod background;
mod capacity;
mod commands;
mod growth;
mod repair;
mod stalls;

use moim_core::ring::PartitionCount;

use super::cluster::Cluster;
use super::{Costs, Layout};

fn layout(servers: usize, shards: usize) -> Layout {
    let partitions = PartitionCount::new(256).unwrap();
    Layout { servers, shards, partitions, hop_us: 100, shared_cores: 0 }
}

/// Fixed costs, so that a new fit changes no test.
fn costs() -> Costs {
    Costs {
        source: String::new(),
        prices_us: [4.0, 2.0, 10.0, 10.0, 0.5, 2.0, 25.0, 0.0],
        sync_waits_us: [200, 400, 600, 800, 1_000],
    }
}

fn founded(servers: usize, shards: usize) -> Cluster {
    Cluster::found(layout(servers, shards), costs(), 1)
}
