//! `moim dev`: a whole cluster on this machine, each node a process of its own, to try things out and to break.
//!
//! The cluster lives in a directory: `node-N` holds data and log of node N, `dev.json` what was started. Any terminal
//! can play with it: nothing is kept in the process that started it, which only waits, and stops all at the end.
//!
//! Invariant: no signal goes to a process that was not started here. A process is known by its number *and* the
//! moment it began (numbers are reused), and signals go through a handle that was taken before that was checked.

mod launch;
mod members;
mod plan;
mod play;
mod process;
mod state;
mod up;

use std::path::PathBuf;

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Args, Subcommand};
use moim_api::duration::parse_ms;

pub(crate) use self::members::numbers;
use self::plan::FORGETFUL;
use crate::Ended;
use crate::ending::Trouble;
use crate::options::Output;

/// Where a cluster is kept, if nobody says.
const DATA_DEFAULT: &str = "moim-data";

/// `moim dev`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Keep the cluster here.
    #[arg(long, value_name = "DIR", default_value = DATA_DEFAULT, global = true)]
    data: PathBuf,
    #[command(flatten)]
    wishes: Wishes,
    /// Leave the cluster running and return.
    #[arg(long)]
    detach: bool,
    #[command(subcommand)]
    play: Option<Play>,
}

/// What a cluster is to be like. What is not said is as it was, or the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
struct Wishes {
    /// Nodes [default: 3 in each data centre]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=32))]
    nodes: Option<u16>,
    /// Nodes in each of them, sharing a process and a machine; each has ports of its own for Redis Cluster clients and
    /// other nodes, in a row [default: 1]
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u16).range(1..=16))]
    shards: Option<u16>,
    /// Spread them over so many zones [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=32))]
    zones: Option<u16>,
    /// Spread them over so many data centres, each with up to three copies of everything; a request is done when its own has a
    /// majority of them [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=5))]
    dcs: Option<u16>,
    /// How far apart data centres are: what a message there and the answer take together [default: 0ms]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    delay: Option<u64>,
    /// Node i listens for Redis on this plus i, for Redis Cluster clients on 100 more, for HTTP on 1000 more, for
    /// other nodes on 2000 more [default: 7000]
    #[arg(long, value_name = "PORT")]
    base_port: Option<u16>,
    /// Define a namespace; may be repeated [default: carts:conflict=siblings,sloppy=false]
    #[arg(long, value_name = "NAME:KEY=VALUE,…")]
    namespace: Vec<String>,
    /// Where data is kept: on disk (lsm), or nowhere (memory) [default: lsm]
    #[arg(long, value_name = "ENGINE", value_parser = engines())]
    engine: Option<String>,
}

/// Engines of earlier versions can still be named.
fn engines() -> PossibleValuesParser {
    [PossibleValue::new("lsm").alias("rocksdb"), PossibleValue::new(FORGETFUL)].into()
}

/// What can be done to a running cluster.
#[derive(Debug, Subcommand)]
enum Play {
    /// Stop the cluster; `moim dev` starts it again.
    Stop,
    /// Show what runs.
    Status(Output),
    /// Kill nodes at once, as `kill -9` does.
    Kill(Numbers),
    /// Start nodes that were stopped or killed, and let paused ones go on.
    Start(Numbers),
    /// Freeze nodes: they keep their connections and answer nothing.
    Pause(Numbers),
    /// Add a node on the next ports; it joins and gets its share.
    Add,
    /// Take nodes out of the cluster: they hand over what they have, and end. Those that are gone are given up.
    Remove(Numbers),
    /// Cut nodes off from the others; clients still reach them.
    Cut(Cuts),
    /// Let nodes that were cut off reach the others again.
    Heal(AnyNumbers),
}

/// Which nodes.
#[derive(Debug, Args)]
struct Numbers {
    /// Numbers of nodes, from 1.
    #[arg(value_name = "N", required = true)]
    nodes: Vec<u16>,
}

/// Which nodes, and from whom.
#[derive(Debug, Args)]
struct Cuts {
    /// Numbers of nodes, from 1; with --dc, none means all.
    #[arg(value_name = "N", required_unless_present = "dc")]
    nodes: Vec<u16>,
    /// Cut them off from other data centres only.
    #[arg(long)]
    dc: bool,
}

/// Which nodes, or all.
#[derive(Debug, Args)]
struct AnyNumbers {
    /// Numbers of nodes, from 1; none means all.
    #[arg(value_name = "N")]
    nodes: Vec<u16>,
}

impl Arguments {
    pub(crate) fn run(self) -> Ended {
        let Self { data, wishes, detach, play } = self;
        let Some(play) = play else { return up::run(&data, &wishes, detach) };
        if wishes != Wishes::default() || detach {
            return Err(Trouble::usage("flags other than --data belong to `moim dev` alone"));
        }
        match play {
            Play::Stop => play::stop(&data),
            Play::Status(output) => play::status(&data, output),
            Play::Kill(Numbers { nodes }) => play::kill(&data, &nodes),
            Play::Start(Numbers { nodes }) => play::start(&data, &nodes),
            Play::Pause(Numbers { nodes }) => play::pause(&data, &nodes),
            Play::Add => members::add(&data),
            Play::Remove(Numbers { nodes }) => members::remove(&data, &nodes),
            Play::Cut(Cuts { nodes, dc }) => play::cut(&data, &nodes, dc),
            Play::Heal(AnyNumbers { nodes }) => play::heal(&data, &nodes),
        }
    }
}
