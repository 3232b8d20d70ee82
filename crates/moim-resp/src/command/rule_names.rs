//! The names that ACL rules may use.
//!
//! Rules may name commands of Redis and Valkey that Moim lacks, so that rules for those servers work unchanged.

use moim_commands::acl::{Action, CommandKind};

use super::{Flag, extensions, refused, table};

/// Commands that are neither in the table nor in [`refused::NEVER`].
#[rustfmt::skip]
const OTHER_COMMANDS: &[&str] = &[
    "arcount", "ardel", "ardelrange", "arget", "argetrange", "argrep", "arinfo", "arinsert", "arlastitems", "arlen",
    "armget", "armset", "arnext", "arop", "arring", "arscan", "arseek", "arset",
    "backup", "backup|abort", "backup|cleanup", "backup|help", "backup|list", "backup|seal", "backup|start",
    "backup|status", "blmovem",
    "client|import-source", "clusterscan", "cluster|cancelslotmigrations", "cluster|count-failure-reports",
    "cluster|flushslot", "cluster|getslotmigrations", "cluster|migrateslots", "cluster|migration",
    "cluster|slaves", "cluster|slot-stats", "cluster|syncslots",
    "himport", "himport|discard", "himport|discardall", "himport|prepare", "himport|set",
    "hotkeys|get", "hotkeys|help", "hotkeys|reset", "hotkeys|start", "hotkeys|stop",
    "increx", "latency|graph", "lmovem",
    "pfdebug", "pfselftest", "restore-asking", "script|debug", "sdiffcard", "sunioncard", "trimslots",
    "xcfgset", "xidmprecord", "xnack",
];

/// The commands among those that have subcommands.
const OTHER_CONTAINERS: [&str; 3] = ["backup", "himport", "hotkeys"];

/// Looks up a name that a rule uses.
pub fn command_kind(name: &str) -> Option<CommandKind> {
    let kind =
        |is_container| if is_container { CommandKind::Container } else { CommandKind::Plain };
    if let Some(command) = table::named(name.as_bytes()) {
        return Some(kind(command.has(Flag::CONTAINER)));
    }
    let mut others = refused::NEVER.iter().flat_map(|(names, _)| *names).chain(OTHER_COMMANDS);
    if others.any(|other| *other == name) || extensions::explain(name).is_some() {
        return Some(kind(OTHER_CONTAINERS.contains(&name)));
    }
    Action::kind_of(name)
}
