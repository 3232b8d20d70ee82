//! `moim dev`: runs a cluster on this machine for experiments, with one process for each node.
//!
//! The cluster's state is in a directory. `node-N` holds the data and log of node N, and `dev.json` lists the
//! processes. The command that started the cluster only waits and stops the nodes at the end, so subcommands work from
//! any terminal.
//!
//! `moim dev` never signals a process that it did not start. Process ids are reused, so it identifies a process by its
//! id and its start time.

mod files;
mod launch;
mod links;
mod members;
mod plan;
mod play;
mod process;
mod state;
mod tls;
mod up;
mod wait;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use moim_api::duration::parse_ms;

pub(crate) use self::members::{first_address, numbers};
use self::plan::{ENGINE_DEFAULT, FORGETFUL};
use crate::Ended;
use crate::ending::Trouble;
use crate::options::Output;

/// The default directory of a cluster.
const DATA_DEFAULT: &str = "moim-data";

/// `moim dev`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// The directory for the cluster's data and logs.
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

/// The requested layout. An omitted flag keeps its value from the last start, or has its default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
struct Wishes {
    /// The number of nodes [default: 3 in each data centre]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=32))]
    nodes: Option<u16>,
    /// The number of shards in each node's process. Each shard has its own consecutive ports for Redis Cluster clients and
    /// peers [default: 1]
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u16).range(1..=16))]
    shards: Option<u16>,
    /// Spread the nodes over this many zones [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=32))]
    zones: Option<u16>,
    /// Spread the nodes over this many data centres, each with up to three copies of every key. The databases wait for a
    /// majority of all copies, and the namespaces `sessions` and `cache` only for their own data centre [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=5))]
    dcs: Option<u16>,
    /// The simulated round-trip time between data centres [default: 0ms]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    delay: Option<u64>,
    /// Node i has its Redis port at this number plus i. Its cluster port is 100 higher, its HTTP port 1000 higher, and its
    /// peer port 2000 higher [default: 7000]
    #[arg(long, value_name = "PORT")]
    base_port: Option<u16>,
    /// Also serve Memcached clients, on a port 900 above each node's Redis port. Use --memcached=false to turn it off again
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    memcached: Option<bool>,
    /// Define a namespace; may be repeated. A new cluster also has these four, unless you redefine them:
    /// carts:conflict=siblings,sloppy=false, locks:mode=consistent,slots=one,n=3,
    /// `cache:preset=cache,max_bytes=64MiB` and sessions:preset=sessions
    #[arg(long, value_name = "NAME:KEY=VALUE,…")]
    namespace: Vec<String>,
    /// Where data is kept: on disk (lsm), or nowhere (memory) [default: lsm]
    #[arg(long, value_name = "ENGINE", value_parser = [ENGINE_DEFAULT, FORGETFUL])]
    engine: Option<String>,
    /// Require TLS on all ports, with certificates that are created in DIR/tls. Use --tls=false to turn it off again
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    tls: Option<bool>,
    /// Turn off write retries and scheduled anti-entropy, so that a stale replica stays stale until a read or `moim repair`
    /// finds it. Use --manual-repair=false to turn them on again
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    manual_repair: Option<bool>,
}

/// The subcommands for an existing cluster.
#[derive(Debug, Subcommand)]
enum Play {
    /// Stop the cluster; `moim dev` starts it again.
    Stop,
    /// Show the nodes and their state.
    Status(Output),
    /// Kill nodes at once, as `kill -9` does.
    Kill(Numbers),
    /// Start nodes that were stopped or killed, and resume paused ones.
    Start(Numbers),
    /// Freeze nodes: they keep their connections and answer nothing.
    Pause(Numbers),
    /// Add a node on the next ports; it joins and gets its share.
    Add,
    /// Take nodes out of the cluster: running nodes hand over their data and exit, and dead nodes are removed.
    Remove(Numbers),
    /// Cut nodes off from the others, or cut single links; clients still reach them.
    Cut(Cuts),
    /// Reconnect nodes that were cut off.
    Heal(AnyNumbers),
    /// Wait until the nodes have noticed which others they can reach, and have delivered their hints and write retries to
    /// those. It also waits for requests in progress, and fails after two minutes.
    Wait,
    /// Print the logs of nodes.
    Logs {
        #[command(flatten)]
        nodes: AnyNumbers,
        /// Keep printing new lines until Ctrl-C.
        #[arg(short, long)]
        follow: bool,
    },
    /// Delete the data and the logs of a stopped cluster.
    Reset {
        /// Confirm the deletion. Without this flag, nothing is deleted.
        #[arg(long)]
        yes: bool,
    },
}

/// One or more nodes.
#[derive(Debug, Args)]
struct Numbers {
    /// Numbers of nodes, from 1.
    #[arg(value_name = "N", required = true)]
    nodes: Vec<u16>,
}

/// The nodes to cut off.
#[derive(Debug, Args)]
struct Cuts {
    /// Numbers of nodes, from 1; with --dc, none means all.
    #[arg(value_name = "N", required_unless_present = "dc")]
    nodes: Vec<u16>,
    /// Cut them off from other data centres only.
    #[arg(long)]
    dc: bool,
    /// Cut only their links to these nodes. `cut 1 --from 2` fails one link, and `cut 1 2 --from 3 4 5` splits five nodes.
    #[arg(long, value_name = "M", num_args = 1.., conflicts_with = "dc")]
    from: Vec<u16>,
}

/// Some nodes, or all if the list is empty.
#[derive(Debug, Args)]
struct AnyNumbers {
    /// Numbers of nodes, from 1; none means all.
    #[arg(value_name = "N")]
    nodes: Vec<u16>,
}

impl Arguments {
    /// Runs the command. `caution` is a warning about this build, which is shown when a cluster starts.
    pub fn run(self, caution: Option<&str>) -> Ended {
        let Self { data, wishes, detach, play } = self;
        let Some(play) = play else { return up::run(&data, &wishes, detach, caution) };
        if wishes != Wishes::default() || detach {
            return Err(Trouble::usage(
                "subcommands of `moim dev` take only --data; the other flags apply when the cluster is started",
            ));
        }
        match play {
            Play::Stop => play::stop(&data),
            Play::Status(output) => play::status(&data, output),
            Play::Kill(Numbers { nodes }) => play::kill(&data, &nodes),
            Play::Start(Numbers { nodes }) => play::start(&data, &nodes),
            Play::Pause(Numbers { nodes }) => play::pause(&data, &nodes),
            Play::Add => members::add(&data),
            Play::Remove(Numbers { nodes }) => members::remove(&data, &nodes),
            Play::Cut(Cuts { nodes, from, .. }) if !from.is_empty() => {
                links::cut(&data, &nodes, &from)
            }
            Play::Cut(Cuts { nodes, dc, .. }) => play::cut(&data, &nodes, dc),
            Play::Heal(AnyNumbers { nodes }) => play::heal(&data, &nodes),
            Play::Wait => wait::run(&data),
            Play::Logs { nodes, follow } => files::logs(&data, &nodes.nodes, follow),
            Play::Reset { yes } => files::reset(&data, yes),
        }
    }
}
