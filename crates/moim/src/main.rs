//! The one program of Moim: a server, a whole cluster to try out, and the commands of users and operators.
//!
//! Commands of clients speak HTTP and nothing else (INV-10). Standard output carries what was asked for, standard
//! error everything else; the exit code says how it ended (see `ending.rs`).

mod autoscale;
mod bench;
mod capacity;
mod client;
mod dev;
mod ending;
mod options;
mod print;
mod server;
mod version;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};

use crate::ending::{Ending, Trouble};

/// How long freed memory is kept for what comes next.
const FREED_KEPT: Duration = Duration::from_secs(10);

/// Moim: a leaderless, always-writable key-value store that speaks the Redis protocol.
#[derive(Debug, Parser)]
#[command(name = "moim", version, arg_required_else_help = true)]
#[command(after_help = "\
Exit codes: 0 done, 1 failed, 2 usage, 3 not found, 4 siblings, 5 unavailable.
Begin with `moim dev`: a cluster of three nodes on this machine.")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one server.
    ///
    /// Settings come from moim.toml, then MOIM_… variables, then these flags.
    Server(Box<server::Arguments>),
    /// Run a whole cluster on this machine, to try things out.
    ///
    /// Ctrl-C stops it; run again with the same --data, it goes on where it was.
    Dev(dev::Arguments),
    /// Read a value. With siblings, prints all of them with the context that resolves them, and exits 4.
    Get(client::value::Get),
    /// Write a value.
    Put(client::value::Put),
    /// Delete a key.
    Del(client::value::Del),
    /// List keys.
    ///
    /// They come in no particular order; without --limit, all of them.
    Keys(client::keys::Keys),
    /// Show the cluster at a glance.
    Status(client::status::Status),
    /// Say what to do about load that is uneven or too much.
    Advise(client::advise::Advise),
    /// Show the members of the cluster, and where to reach them.
    Nodes(client::status::Nodes),
    /// Let the cluster grow and shrink while it serves.
    Node(client::members::Members),
    /// Emergency commands for the whole cluster.
    Cluster(client::recovery::Cluster),
    /// Show who owns what, or with --key what each owner holds of a key.
    ///
    /// Of a key it also says slot and partition.
    Ring(client::ring::Ring),
    /// Show, make, change and delete namespaces.
    Namespace(client::namespace::Namespace),
    /// Make all owners hold the same, now.
    ///
    /// Nodes that are away are waited for. It goes on without this command, once begun; where the same repair runs already, it is
    /// joined.
    Repair(client::repair::Repair),
    /// Show the feature level, or raise it after every node has been upgraded.
    Upgrade(client::upgrade::Upgrade),
    /// Put load on the cluster and measure.
    Bench(bench::Bench),
    /// Add and take away servers by load.
    ///
    /// Ctrl-C ends it without harm; run again, it goes on with what there is.
    Autoscale(autoscale::Arguments),
    /// Say how many servers a workload needs.
    Plan(capacity::Arguments),
    /// Show the versions of program, protocol and disk format.
    Version(version::Version),
}

fn main() -> ExitCode {
    moim_alloc::keep_freed_for(FREED_KEPT);
    let ended = match Arguments::parse().command {
        Command::Server(arguments) => arguments.run(),
        Command::Dev(arguments) => arguments.run(),
        Command::Get(arguments) => arguments.run(),
        Command::Put(arguments) => arguments.run(),
        Command::Del(arguments) => arguments.run(),
        Command::Keys(arguments) => arguments.run(),
        Command::Status(arguments) => arguments.run(),
        Command::Advise(arguments) => arguments.run(),
        Command::Nodes(arguments) => arguments.run(),
        Command::Node(arguments) => arguments.run(),
        Command::Cluster(arguments) => arguments.run(),
        Command::Ring(arguments) => arguments.run(),
        Command::Namespace(arguments) => arguments.run(),
        Command::Repair(arguments) => arguments.run(),
        Command::Upgrade(arguments) => arguments.run(),
        Command::Bench(arguments) => arguments.run(),
        Command::Autoscale(arguments) => arguments.run(),
        Command::Plan(arguments) => arguments.run(),
        Command::Version(arguments) => arguments.run(),
    };
    match ended {
        Ok(ending) => ending.into(),
        Err(trouble) => {
            trouble.report();
            trouble.ending.into()
        }
    }
}

/// What a command comes to.
type Ended = Result<Ending, Trouble>;

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::Arguments;

    #[test]
    fn the_command_line_is_sound_and_documented() {
        let mut command = Arguments::command();
        command.build();
        command.clone().debug_assert();
        let mut waiting = vec![command];
        while let Some(command) = waiting.pop() {
            assert!(command.get_about().is_some(), "{}", command.get_name());
            for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
                assert!(
                    argument.get_help().is_some(),
                    "{} {}",
                    command.get_name(),
                    argument.get_id()
                );
            }
            waiting.extend(command.get_subcommands().cloned());
        }
    }
}
