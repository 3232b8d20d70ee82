//! Lists the Redis commands for the reference manual.

use moim_commands::Flag;

use super::{refused, table};

/// One command or subcommand, as `docs/reference/redis-commands.md` shows it.
#[derive(Debug)]
pub struct CommandReference {
    /// The name in lower case; `client|list` for a subcommand.
    pub name: &'static str,
    /// The group, as in `COMMAND DOCS`.
    pub group: &'static str,
    /// The number of words, including the name. A negative number is a minimum.
    pub arity: i8,
    /// The flags, as in `COMMAND INFO`.
    pub flags: Vec<&'static str>,
    /// The summary, as in `COMMAND DOCS`.
    pub summary: &'static str,
}

impl CommandReference {
    /// All commands that the server has.
    pub fn all() -> Vec<Self> {
        let reference = |command: &table::Command| {
            let flags = Flag::SHOWN.iter().filter(|(flag, _)| command.has(*flag));
            Self {
                name: command.name,
                group: command.group.name(),
                arity: command.arity,
                flags: flags.map(|(_, name)| *name).collect(),
                summary: command.summary,
            }
        };
        table::listed().map(reference).collect()
    }

    /// The commands of Redis that the server rejects on purpose, grouped by the reason.
    pub fn rejected() -> &'static [(&'static [&'static str], &'static str)] {
        refused::NEVER
    }
}
