//! The names that ACL rules may use.
//!
//! Rules may name commands of Redis and Valkey that Moim lacks, so that rules for those servers work unchanged.

use moim_commands::acl::{Action, CommandKind};

use super::{Flag, refused, table};

/// Commands that are neither in the table nor in [`refused::NEVER`].
#[rustfmt::skip]
const OTHER_COMMANDS: &[&str] = &[
    "arcount", "ardel", "ardelrange", "arget", "argetrange", "argrep", "arinfo", "arinsert", "arlastitems", "arlen",
    "armget", "armset", "arnext", "arop", "arring", "arscan", "arseek", "arset",
    "client|capa", "client|import-source", "clusterscan", "cluster|cancelslotmigrations", "cluster|count-failure-reports",
    "cluster|flushslot", "cluster|getslotmigrations", "cluster|migrateslots", "cluster|migration", "cluster|myshardid",
    "cluster|slaves", "cluster|slot-stats", "cluster|syncslots",
    "commandlog", "commandlog|get", "commandlog|help", "commandlog|len", "commandlog|reset",
    "delex", "delifeq", "digest", "hotkeys", "hotkeys|get", "hotkeys|help", "hotkeys|reset", "hotkeys|start", "hotkeys|stop",
    "increx", "latency|graph", "module|help", "module|list", "module|load", "module|loadex", "module|unload", "msetex",
    "pfdebug", "pfselftest", "restore-asking", "script|debug", "script|show", "trimslots",
    "vadd", "vcard", "vdim", "vemb", "vgetattr", "vinfo", "vismember", "vlinks", "vrandmember", "vrange", "vrem",
    "vsetattr", "vsim", "xackdel", "xcfgset", "xdelex", "xidmprecord", "xnack",
];

/// The commands among those that have subcommands.
const OTHER_CONTAINERS: [&str; 3] = ["commandlog", "hotkeys", "module"];

/// The prefixes of the commands of the modules that Redis 8 ships with.
const MODULE_PREFIXES: [&str; 8] =
    ["bf.", "cf.", "cms.", "ft.", "json.", "tdigest.", "topk.", "ts."];

/// Looks up a name that a rule uses.
pub(crate) fn command_kind(name: &str) -> Option<CommandKind> {
    let kind =
        |is_container| if is_container { CommandKind::Container } else { CommandKind::Plain };
    if let Some(command) = table::named(name.as_bytes()) {
        return Some(kind(command.has(Flag::CONTAINER)));
    }
    let mut others = refused::NEVER.iter().flat_map(|(names, _)| *names).chain(OTHER_COMMANDS);
    if others.any(|other| *other == name) || is_of_module(name) {
        return Some(kind(OTHER_CONTAINERS.contains(&name)));
    }
    Action::kind_of(name)
}

fn is_of_module(name: &str) -> bool {
    let is_word = |rest: &str| !rest.is_empty() && !rest.contains('|');
    MODULE_PREFIXES.iter().any(|prefix| name.strip_prefix(prefix).is_some_and(is_word))
}
