//! Lists the Redis commands for the reference manual.

use super::{refused, table};

/// One command or subcommand, as `docs/reference/redis-commands.md` shows it.
#[derive(Debug)]
pub struct CommandReference {
    /// The name in lower case; `client|list` for a subcommand.
    pub name: &'static str,
    /// The group, as in `COMMAND DOCS`.
    pub group: &'static str,
    /// The summary, as in `COMMAND DOCS`.
    pub summary: &'static str,
}

impl CommandReference {
    /// All commands that the server has.
    pub fn all() -> Vec<Self> {
        let reference = |command: &table::Command| Self {
            name: command.name,
            group: command.group.name(),
            summary: command.summary,
        };
        table::listed().map(reference).collect()
    }

    /// The commands of Redis that the server rejects on purpose, grouped by the reason.
    pub fn rejected() -> &'static [(&'static [&'static str], &'static str)] {
        refused::NEVER
    }
}
