//! Divides `MGET`, `MSET`, `DEL` or `EXISTS` into two commands on different keys, and combines their replies.

use moim_commands::behaviour::Together;
use moim_commands::{Arguments, EncodedReply, Flag, OwnedArguments, Protocol, Reply};

use crate::answer::mismatch;
use crate::table::Command;

/// Which keys of a command go into its first part.
pub(crate) struct Split {
    is_first: Vec<bool>,
    /// Arguments for each key, the key included.
    stride: usize,
}

impl Split {
    /// Whether a command treats its keys independently, and each key has all of its arguments.
    pub(crate) fn is_possible(command: &Command, arguments: Arguments<'_>) -> bool {
        command.has(Flag::PER_KEY) && (arguments.len() - 1).is_multiple_of(stride(command))
    }

    pub(crate) fn new(
        command: &Command,
        arguments: Arguments<'_>,
        is_first: impl Fn(&[u8]) -> bool,
    ) -> Self {
        let stride = stride(command);
        Self { is_first: arguments.skip(1).step_by(stride).map(is_first).collect(), stride }
    }

    pub(crate) fn first(&self, arguments: Arguments<'_>) -> OwnedArguments {
        self.part(arguments, true)
    }

    pub(crate) fn rest(&self, arguments: Arguments<'_>) -> OwnedArguments {
        self.part(arguments, false)
    }

    fn part(&self, arguments: Arguments<'_>, first: bool) -> OwnedArguments {
        let taken = (0..arguments.len())
            .filter(|at| *at == 0 || self.is_first[(at - 1) / self.stride] == first);
        OwnedArguments::gather(taken.map(|at| arguments.get(at)))
    }

    /// The reply to the whole command, from the encoded reply to its first part and the reply to the rest.
    pub(crate) fn combine(&self, first: EncodedReply, rest: Reply, protocol: Protocol) -> Reply {
        let Some(first_values) = first.elements().filter(|_| !rest.is_error()) else {
            let together = if first.integer().is_some() { Together::Sum } else { Together::Ok };
            return together.combine(vec![Reply::Encoded(first), rest]);
        };
        let rest = EncodedReply::of(&rest, protocol);
        let mut parts = [rest.elements().unwrap_or_default(), first_values].map(Vec::into_iter);
        let values = self
            .is_first
            .iter()
            .map(|is_first| parts[usize::from(*is_first)].next().map(Reply::Encoded));
        values.collect::<Option<_>>().map_or_else(mismatch, Reply::Array)
    }
}

fn stride(command: &Command) -> usize {
    usize::from(command.keys.2.unsigned_abs()).max(1)
}
