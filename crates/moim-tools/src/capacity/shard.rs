//! The capacity of a shard, which is the highest rate that it serves within 10 ms in `moim-sim large`.
//!
//! A shard's loop runs a pass for each input until it has no idle time left. Only then do requests share passes. So its
//! CPU time says little about its remaining capacity. The planner prices requests as in a full shard, and looks up the CPU time.

use serde::Serialize;

use super::figures;

/// The simulation has one write for this many reads.
const READS_PER_WRITE: f64 = 5.0;

/// In the simulation, a plain client's server has no copy of the key in this share of the requests.
const FOREIGN_SHARE: f64 = 2.0 / 3.0;

/// Earlier plans had a fixed cost for each node. Its fields stay zero, for the readers of their JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(super) struct NodeCost {
    idle: f64,
    fixed: f64,
    half_at: f64,
}

/// The mean price of a request in the simulation's mix.
pub(super) fn mix_us(read_us: f64, write_us: f64) -> f64 {
    (READS_PER_WRITE * read_us + write_us) / (READS_PER_WRITE + 1.0)
}

/// The factor by which the measured prices become those of a full shard.
pub(super) fn price_factor() -> f64 {
    let [read_us, write_us] = ["string_read_us", "string_write_us"].map(figures::price);
    1e6 / figures::capacities()[0] / mix_us(read_us, write_us)
}

/// The additional price of a request whose server has no copy of its key, in a full shard.
pub(super) fn forward_us() -> f64 {
    let [cluster_us, plain_us] = figures::capacities().map(|rate| 1e6 / rate);
    (plain_us - cluster_us).max(0.0) / FOREIGN_SHARE
}
