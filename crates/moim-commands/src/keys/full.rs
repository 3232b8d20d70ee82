//! Rejects the commands that add data to a namespace which has reached its size limit.

use moim_core::NamespaceId;

use super::{Keys, Refusal};
use crate::program::Code;
use crate::table::{self, Command};
use crate::{Flag, OwnedArguments, Reply, memcached};

/// Redis rejects these commands too. They only move an item, and reliable queues need them to drain.
const MOVES: [&str; 4] = ["lmove", "blmove", "rpoplpush", "brpoplpush"];

/// The figures of a namespace that is above its size limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fullness {
    /// The namespace.
    pub namespace: NamespaceId,
    /// Its size.
    pub bytes: u64,
    /// Its limit.
    pub max_bytes: u64,
}

fn adds_data<F>(command: &Command<F>) -> bool {
    command.has(Flag::DENYOOM) && !MOVES.contains(&command.name)
}

impl Keys {
    /// Refuses a program in a full namespace if one of its own commands adds data.
    pub(crate) fn check_room_for_program(&mut self, code: &Code) {
        self.run.ignores_limit = code.ignores_limit;
        let adds = |command: &OwnedArguments| match table::find(command.borrow()) {
            Some(command) => adds_data(command),
            None => {
                memcached::is_operation(command.borrow())
                    && memcached::Operation::of(command.borrow()).is_some_and(|it| {
                        !matches!(it.kind, memcached::Kind::Get | memcached::Kind::Delete)
                    })
            }
        };
        if let Some(fullness) =
            self.rules.fullness.filter(|_| !code.ignores_limit && code.commands.iter().any(adds))
        {
            self.refuse(Refusal::Full(fullness));
        }
    }

    /// Sets whether the running script has the flag `allow-oom`, which lets it add data to a full namespace.
    pub fn set_allows_oom(&mut self, allows_oom: bool) {
        self.run.allows_oom = allows_oom;
    }

    /// Checks a command of a script. As in Redis, a script that has written something may finish.
    #[inline]
    pub(crate) fn check_room_for_command<F>(&mut self, command: &Command<F>) -> Result<(), Reply> {
        let is_exempt =
            || self.run.ignores_limit || self.run.allows_oom || !self.run.undo.is_empty();
        match self.rules.fullness {
            Some(fullness) if !is_exempt() && adds_data(command) => {
                Err(self.refuse(Refusal::Full(fullness)))
            }
            _ => Ok(()),
        }
    }
}
