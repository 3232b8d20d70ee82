//! Checks the commands of a script against the permissions that came with its program.
//!
//! A script can catch the error of a denied command, and may run more than once. So the first denial of a run is part
//! of the program's result, and the client's node logs it.

use std::sync::Arc;

use super::{Denial, Permissions, Reason};
use crate::table::Command;
use crate::{Arguments, Keys, Reply};

/// The permissions of the program that is running.
#[derive(Debug, Default)]
pub(crate) struct Guard {
    /// `None` allows everything.
    permissions: Option<Arc<Permissions>>,
    /// The user's name, if denials have the wording of Redis 8.
    user: Option<String>,
    denial: Option<Denial>,
}

impl Guard {
    pub(crate) fn new(permissions: Option<Arc<Permissions>>, user: Option<String>) -> Self {
        Self { permissions, user, denial: None }
    }

    /// Removes and returns the run's first denial.
    pub(crate) fn take_denial(&mut self) -> Option<Denial> {
        self.denial.take()
    }

    /// The client's node has checked the namespace, and a script cannot select another.
    fn check<F>(&self, command: &Command<F>, arguments: Arguments<'_>) -> Result<(), Denial> {
        self.permissions.as_ref().map_or(Ok(()), |it| it.check(command, arguments, None))
    }
}

impl Keys {
    /// Whether the script's user may run a command.
    pub fn permits<F>(&self, command: &Command<F>, arguments: Arguments<'_>) -> bool {
        self.guard.check(command, arguments).is_ok()
    }

    /// Checks a command that a script is about to run. The error is the command's reply.
    pub fn authorize<F>(
        &mut self,
        command: &Command<F>,
        arguments: Arguments<'_>,
    ) -> Result<(), Reply> {
        let Err(denial) = self.guard.check(command, arguments) else {
            self.trace.note_command(command, arguments);
            return Ok(());
        };
        let cannot = |what: &str| format!("ERR The user executing the script can't {what}");
        let cause = self.guard.user.as_deref().and_then(|user| denial.cause_in_redis_8(user));
        let text = match denial.reason {
            _ if let Some(cause) = &cause => format!("ERR ACL failure in script: {cause}"),
            Reason::Command => cannot("run this command or subcommand"),
            Reason::Key => {
                cannot("access at least one of the keys mentioned in the command arguments")
            }
            Reason::Channel => cannot("publish to the channel mentioned in the command"),
            Reason::Namespace | Reason::SortOption => denial.error(),
        };
        self.guard.denial.get_or_insert(denial);
        Err(Reply::error(text))
    }
}
