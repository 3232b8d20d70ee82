//! Errors for the Redis commands that Moim does not support.
//!
//! Most unsupported commands get Redis's own "unknown command" error, which libraries recognise and work around. The
//! commands listed here get an error that gives the reason or an alternative.

use moim_commands::before_nul;

use super::super::arguments::Arguments;
use super::super::encode::Reply;
use super::table::Command;
use super::{Call, Decided};

/// The maximum number of bytes of a client's input that an error quotes.
const QUOTED_MAX: usize = 128;

pub(super) const REPLICATION: &str =
    "all nodes of Moim are equal, so there is no primary to follow and no replication stream";
const RING: &str = "operators add and remove nodes with the moim command; see `moim node --help`";
const STOPPING: &str =
    "clients cannot stop a node; send it SIGTERM, or remove it with `moim node leave`";
const HOT_KEYS: &str =
    "hot keys are always tracked; use `moim status --hot` or `redis-cli --hotkeys`";
const COMPACTION: &str = "the commit log is compacted automatically";
const COPYING: &str = "use DUMP and RESTORE to copy values, also to and from Redis";
const INSIDE: &str = "it concerns the internals of Redis";

/// The Redis commands that a leaderless store cannot support, each with the reason.
pub(super) const NEVER: &[(&[&str], &str)] = &[
    (
        &["psync", "sync", "replconf", "failover", "cluster|replicate", "cluster|failover"],
        REPLICATION,
    ),
    (
        &[
            "cluster|meet",
            "cluster|forget",
            "cluster|reset",
            "cluster|addslots",
            "cluster|addslotsrange",
            "cluster|delslots",
            "cluster|delslotsrange",
            "cluster|setslot",
            "cluster|flushslots",
            "cluster|bumpepoch",
            "cluster|set-config-epoch",
            "cluster|saveconfig",
        ],
        RING,
    ),
    (&["shutdown"], STOPPING),
    (&["bgrewriteaof"], COMPACTION),
    (&["migrate"], COPYING),
    (&["debug", "module|load", "module|loadex", "module|unload"], INSIDE),
    (
        &[
            "sentinel|failover",
            "sentinel|monitor",
            "sentinel|remove",
            "sentinel|reset",
            "sentinel|set",
        ],
        REPLICATION,
    ),
    (&["hotkeys"], HOT_KEYS),
];

fn never(name: &str) -> Option<Reply> {
    Some(Reply::error(format!("ERR {}", explain(name)?)))
}

fn explain(name: &str) -> Option<String> {
    let (_, why) = NEVER.iter().find(|(names, _)| names.contains(&name))?;
    Some(not_served(name, why))
}

fn not_served(name: &str, why: &str) -> String {
    format!("{} is not served: {why}", name.to_ascii_uppercase().replace('|', " "))
}

/// The error for a command of the table that Moim supports only with other arguments.
pub(super) fn because(command: &Command, why: &str) -> Reply {
    Reply::error(format!("ERR {}", not_served(command.name, why)))
}

/// Says why Moim does not support this command or subcommand, if it is one of the listed ones.
pub(super) fn explanation(arguments: Arguments<'_>) -> Option<String> {
    let name = lower_case(arguments.get(0));
    let subcommand = || {
        explain(&format!("{name}|{}", lower_case((arguments.len() > 1).then(|| arguments.get(1))?)))
    };
    explain(&name).or_else(subcommand)
}

fn quoted(bytes: &[u8], bytes_max: usize) -> &[u8] {
    before_nul(&bytes[..bytes.len().min(bytes_max)])
}

fn lower_case(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(QUOTED_MAX)]).to_ascii_lowercase()
}

/// Returns the error for an unknown command.
pub(super) fn unknown_command(arguments: Arguments<'_>) -> Reply {
    if let Some(reply) = never(&lower_case(arguments.get(0))) {
        return reply;
    }
    let mut beginning = Vec::new();
    for argument in arguments.skip(1) {
        if beginning.len() >= QUOTED_MAX {
            break;
        }
        beginning.extend([b"'", quoted(argument, QUOTED_MAX - beginning.len()), b"' "].concat());
    }
    let name = quoted(arguments.get(0), QUOTED_MAX);
    // Libraries detect a missing module by the beginning of this error.
    if let Some(why) = super::extensions::explain(&lower_case(name)) {
        return Reply::error([b"ERR unknown command '", name, b"': ", why.as_bytes()].concat());
    }
    Reply::error(
        [b"ERR unknown command '", name, b"', with args beginning with: ", &beginning].concat(),
    )
}

/// Returns the error for an unknown subcommand.
pub(super) fn unknown_subcommand(command: &Command, subcommand: &[u8]) -> Reply {
    never(&format!("{}|{}", command.name, lower_case(subcommand))).unwrap_or_else(|| {
        let advice = format!("'. Try {} HELP.", command.name.to_ascii_uppercase());
        let shown = quoted(subcommand, QUOTED_MAX);
        Reply::error([b"ERR unknown subcommand '", shown, advice.as_bytes()].concat())
    })
}

/// The table's placeholder for unknown commands. Dispatch never calls it.
pub(super) fn unknown(call: &Call<'_>) -> Decided {
    Err(unknown_command(call.arguments))
}

/// A command that only has subcommands, called with one it does not have.
pub(super) fn subcommand(call: &Call<'_>) -> Decided {
    Err(unknown_subcommand(call.command, call.get(1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::table;

    #[test]
    fn supported_commands_are_not_listed_as_refused() {
        for (names, _) in NEVER {
            for name in *names {
                assert!(table::named(name.as_bytes()).is_none(), "{name} is in the table");
                assert!(never(name).is_some());
            }
        }
    }
}
