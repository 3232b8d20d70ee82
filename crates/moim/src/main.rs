//! The `moim` program. This crate has the list of commands, the commands that run a server, and `moim bench`.
//! The other commands are in `moim-tools`.

mod bench;
mod help;
mod kubernetes;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod remedies;
mod server;
mod systemd;
mod version;

use std::process::ExitCode;
use std::time::Duration;

use clap::{FromArgMatches as _, Parser, Subcommand};
use moim_tools::{
    autoscale, backup, capacity, certificate, client, dev, doctor, export, import, secret,
};

/// How long the allocator keeps freed memory for reuse. An export keeps none, because its large buffers differ in size.
const FREED_KEPT: Duration = Duration::from_secs(10);

/// Moim: a leaderless, replicated key-value store that speaks the Redis protocol.
#[derive(Debug, Parser)]
#[command(name = "moim", version = version::BUILD, arg_required_else_help = true)]
#[command(after_help = "\
Exit codes: 0 done, 1 failed, 2 usage, 3 not found, 4 siblings, 5 unavailable.
To get started, run `moim dev`, which starts a cluster of three nodes on this machine.")]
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
    /// Run one server as a pod of a Kubernetes stateful set.
    ///
    /// The first pods found the cluster, and the others join it. A pod that is scaled away hands
    /// over its data before it stops. Settings come from moim.toml and MOIM_… variables. The Helm
    /// chart and the files in deploy/kubernetes use this command.
    Kubernetes(Box<kubernetes::Arguments>),
    /// Run a whole cluster on this machine, to try things out.
    ///
    /// Ctrl-C stops the cluster. Run the command again with the same --data to continue with the
    /// same data.
    Dev(dev::Arguments),
    /// Read a value. A hash, list, set or sorted set is printed as JSON. If the key has siblings,
    /// print all of them with the context that resolves them, and exit with 4.
    Get(client::value::Get),
    /// Write a value.
    Put(client::value::Put),
    /// Delete a key.
    Del(client::value::Del),
    /// List keys.
    ///
    /// The keys are in no particular order. Without --limit, all keys are listed.
    Keys(client::keys::Keys),
    /// Show the state of the cluster: nodes, copies, traffic and disks.
    Status(client::status::Status),
    /// Check whether one server can serve. If it cannot, print the reason and exit with 5.
    Ready(client::probes::Ready),
    /// Check the cluster for problems, and print a remedy for each.
    ///
    /// It checks disks, clocks, certificates, file limits, advertised addresses, versions, copies, zones, the
    /// majority, ring changes, and servers that are down, halted, slow or failing, or have other settings. It changes nothing.
    Doctor(doctor::Doctor),
    /// Recommend what to do about uneven or excessive load.
    Advise(client::advise::Advise),
    /// List the members of the cluster with their addresses and versions.
    Nodes(client::status::Nodes),
    /// Add, remove or reweight servers while the cluster serves.
    Node(client::members::Members),
    /// Emergency commands for the whole cluster.
    Cluster(client::recovery::Cluster),
    /// Show each node's share of the ring, or with --key the replicas of one key.
    Ring(client::ring::Ring),
    /// List, create, change and delete namespaces.
    Namespace(client::namespace::Namespace),
    /// List, create, change and delete users.
    User(client::user::User),
    /// Compare all replicas now, and repair the differences.
    ///
    /// The repair continues if this command is interrupted. If the same repair is already running, the
    /// command follows that one. If a node is down, it compares the others and exits with 5.
    Repair(client::repair::Repair),
    /// Make one server read all its tables, and repair any damage from the other owners.
    ///
    /// The scrub continues if this command is interrupted. If one is running, the command follows it.
    Scrub(client::scrub::Scrub),
    /// Create, list, verify, restore and prune backups.
    Backup(Box<backup::Backup>),
    /// Copy keys from a running Redis or Valkey, or from an RDB, JSON Lines or CSV file.
    ///
    /// Existing keys with the same names are replaced. A file is checked before anything is written.
    /// If the command is interrupted, run it again to resume. It exits with 1 if keys were left out.
    Import(Box<import::Import>),
    /// Write keys to Redis or Valkey, or as JSON Lines, CSV, RDB or Parquet.
    ///
    /// If an export to a server or a file is interrupted, run the command again to resume. It exits
    /// with 1 if a server or an RDB file cannot hold some keys.
    Export(Box<export::Arguments>),
    /// Show the feature level, or raise it after every node has been upgraded.
    Upgrade(client::upgrade::Upgrade),
    /// Create TLS certificates for nodes and clients, from a private authority.
    ///
    /// The authority is ca.pem and ca.key in the directory. It is created if it is not there, and is
    /// never replaced. Run the command again to renew a certificate.
    Certificate(certificate::Arguments),
    /// Write a random password or peer secret to a file, unless the file already has one.
    Secret(secret::Arguments),
    /// Generate load, and measure throughput and latency.
    Bench(bench::Bench),
    /// Add and remove servers according to the load.
    ///
    /// It is safe to stop it with Ctrl-C. The next run continues from the cluster's current state.
    Autoscale(autoscale::Arguments),
    /// Estimate how many servers a workload needs.
    Plan(capacity::Arguments),
    /// Show the versions of the program, the peer protocol and the disk format.
    Version(version::Version),
    /// Print a completion script for a shell.
    ///
    /// In bash, load it with `source <(moim completions bash)`.
    Completions(help::Completions),
    /// Write a man page for each command.
    ManPages(help::ManPages),
}

fn main() -> ExitCode {
    moim_runtime::commit::set(version::COMMIT);
    let words = client::user::escape_rules(std::env::args_os().collect());
    if let Some(trouble) = words.get(1).and_then(|word| help::advice(word.to_str()?)) {
        trouble.report();
        return trouble.ending.into();
    }
    let matches = help::command().get_matches_from(words);
    let command =
        Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()).command;
    let is_export = matches!(command, Command::Export(_));
    moim_alloc::keep_freed_for(if is_export { Duration::ZERO } else { FREED_KEPT });
    let ended = match command {
        Command::Server(arguments) => arguments.run(),
        Command::Kubernetes(arguments) => arguments.run(),
        Command::Dev(arguments) => arguments.run(version::caution().as_deref()),
        Command::Get(arguments) => arguments.run(),
        Command::Put(arguments) => arguments.run(),
        Command::Del(arguments) => arguments.run(),
        Command::Keys(arguments) => arguments.run(),
        Command::Status(arguments) => arguments.run(),
        Command::Ready(arguments) => arguments.run(),
        Command::Doctor(arguments) => arguments.run(),
        Command::Advise(arguments) => arguments.run(),
        Command::Nodes(arguments) => arguments.run(),
        Command::Node(arguments) => arguments.run(),
        Command::Cluster(arguments) => arguments.run(),
        Command::Ring(arguments) => arguments.run(),
        Command::Namespace(arguments) => arguments.run(),
        Command::User(arguments) => arguments.run(),
        Command::Repair(arguments) => arguments.run(),
        Command::Scrub(arguments) => arguments.run(),
        Command::Backup(arguments) => arguments.run(),
        Command::Import(arguments) => arguments.run(),
        Command::Export(arguments) => arguments.run(),
        Command::Upgrade(arguments) => arguments.run(),
        Command::Certificate(arguments) => arguments.run(),
        Command::Secret(arguments) => arguments.run(),
        Command::Bench(arguments) => arguments.run(),
        Command::Autoscale(arguments) => arguments.run(),
        Command::Plan(arguments) => arguments.run(),
        Command::Version(arguments) => arguments.run(),
        Command::Completions(arguments) => arguments.run(),
        Command::ManPages(arguments) => arguments.run(),
    };
    let can_report = moim_server::flush_log();
    match ended {
        Ok(ending) => ending.into(),
        Err(trouble) => {
            if can_report {
                trouble.report();
            }
            trouble.ending.into()
        }
    }
}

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
