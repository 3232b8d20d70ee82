//! Checks the commands of a script against the permissions that came with its program.
//!
//! A script can catch the error of a denied command, and may run more than once. So the first denial of a run is attached
//! to the program's reply, and the client's node [`detach`]es and logs it.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::codec::{Put as _, Reader};

use super::{Denial, Permissions, Reason};
use crate::table::Command;
use crate::{Arguments, Keys, Reply};

/// The first byte of a reply that carries a denial. No other reply and no [`crate::program::Need`] begins with it.
const TAG: u8 = 16;

/// The reasons, at the positions that encode them.
const REASONS: [Reason; 5] =
    [Reason::Command, Reason::Key, Reason::Channel, Reason::Namespace, Reason::SortOption];

/// The permissions of the program that is running.
#[derive(Debug, Default)]
pub(crate) struct Guard {
    /// `None` allows everything.
    permissions: Option<Arc<Permissions>>,
    denial: Option<Denial>,
}

impl Guard {
    pub(crate) fn new(permissions: Option<Arc<Permissions>>) -> Self {
        Self { permissions, denial: None }
    }

    /// Returns the reply with the run's first denial in front of it.
    pub(crate) fn attach(&mut self, reply: Vec<u8>) -> Vec<u8> {
        let Some(denial) = self.denial.take() else { return reply };
        let number = (0..).zip(REASONS).find(|(_, reason)| *reason == denial.reason);
        let mut out = vec![TAG, number.map_or(0, |(number, _)| number)];
        out.put_length_prefixed(&denial.object);
        out.extend(reply);
        out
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
        let Err(denial) = self.guard.check(command, arguments) else { return Ok(()) };
        let cannot = |what: &str| format!("ERR The user executing the script can't {what}");
        let text = match denial.reason {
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

/// Removes a denial from the front of a program's reply, and returns it.
pub fn detach(reply: &mut Bytes) -> Option<Denial> {
    if reply.first() != Some(&TAG) {
        return None;
    }
    let mut reader = Reader::new(reply.slice(1..));
    let reason = reader.u8("reason").ok().and_then(|number| REASONS.get(usize::from(number)));
    let (Some(reason), Ok(object)) = (reason, reader.slice("object")) else {
        *reply = Bytes::from_static(crate::program::MALFORMED_REPLY);
        return None;
    };
    *reply = reader.rest();
    Some(Denial::new(*reason, &object))
}
