//! Measures real clusters in particular situations: idle, growing, and with much data.
//!
//! Run `make measure ARGS=NAME` on an idle machine. Each measurement prints its figures, and exits
//! with an error if they miss its bound. The figures depend on the machine, so these are not tests.
//! Clusters are started by the harness of `moim-e2e`.

#![expect(clippy::print_stdout, reason = "a command line tool")]

mod costs;
mod cpu;
mod eviction;
mod full_disks;
mod full_size;
mod growth;
mod large_node;
mod latencies;
mod pages;
mod plain_disk;
mod report;
mod sessions;
mod steady_load;
mod usage;
mod verdict;

use anyhow::Result;
use clap::Parser;

/// Measures a Moim cluster on this machine. The variable MOIM names another binary to measure.
#[derive(Parser)]
enum Measurement {
    /// CPU time and wakeups of an idle cluster
    IdleCpu,
    /// CPU time for each request, with one shard and with two shards in a server
    Shards,
    /// CPU time at several rates and cluster sizes, as input for `moim-sim large --fit`
    Costs(costs::Options),
    /// Memory, disk writes and restart time of three nodes that each hold and serve the share of a planned one
    FullSize(full_size::Options),
    /// How long five servers take to grow to ten under load, beside the prediction of `moim plan`
    Growth(growth::Options),
    /// Errors, disk use and the rate of the move when five servers with full disks grow to ten; needs root
    FullDisks(full_disks::Options),
    /// Write waits, memory, scans and restart time of one server with 30 GB of sessions
    LargeNode(large_node::Options),
    /// Hit ratio of an evicting namespace and of a real Redis of the same size
    HitRatio {
        /// The number of keys that fit into the cache
        #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(2_000..=5_000_000))]
        entries: u32,
    },
    /// CPU time of a GET with and without eviction
    EvictionCpu {
        /// Reads in each of the 18 windows
        #[arg(long, default_value_t = 300_000, value_parser = clap::value_parser!(u32).range(1..))]
        reads: u32,
    },
}

fn main() -> Result<()> {
    let measurement = Measurement::parse();
    moim_e2e::hide_steps();
    match measurement {
        Measurement::IdleCpu => cpu::idle(),
        Measurement::Shards => cpu::shards(),
        Measurement::Costs(options) => costs::measure(&options),
        Measurement::FullSize(options) => full_size::measure(&options),
        Measurement::Growth(options) => growth::measure(&options),
        Measurement::FullDisks(options) => full_disks::measure(&options),
        Measurement::LargeNode(options) => large_node::measure(&options),
        Measurement::HitRatio { entries } => eviction::hit_ratio(entries),
        Measurement::EvictionCpu { reads } => eviction::read_cpu(reads),
    }
}

#[expect(clippy::cast_precision_loss, reason = "shown with one decimal")]
fn gigabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e9
}
