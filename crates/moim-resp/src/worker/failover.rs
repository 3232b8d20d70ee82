//! Helps clients that fail over by themselves: those of a Sentinel, and those of the cluster port.
//!
//! - A Sentinel client asks for another master only after it has lost its connection. So a server that is unfit to be a master
//!   closes the connection when a command fails. It omits the error if the client can safely send its commands again.
//! - A cluster client reloads its slot table if it loses a connection during a command. A server that is cut off causes that too.
//! - The workers of job queues survive a lost connection, and exit on `TIMEOUT`. So a split closes the connection of a blocking
//!   command whose outcome it has left unknown.

use moim_runtime::net::interruptions::STALL;

use super::Worker;
use crate::arguments::Arguments;
use crate::command::{Command, Flag, Found};
use crate::settings::Port;

/// The errors that another server might not return.
const SERVER_ERRORS: [&str; 4] = ["UNAVAILABLE ", "TIMEOUT ", "OVERLOADED ", "NOQUORUM "];

/// Whether a second execution of a command has the same effect and reply as the first. A second blocking pop is a new
/// one, and the element of the first is lost either way.
pub(super) fn is_repeatable(found: &Found, arguments: Arguments<'_>) -> bool {
    found.command.has(Flag::READONLY)
        || found.command.has(Flag::BLOCKING)
        || is_repeatable_write(found.command.name, arguments)
}

fn is_repeatable_write(name: &str, arguments: Arguments<'_>) -> bool {
    let has_lifetime_at =
        |at: usize| arguments.len() == at + 2 && (arguments.is(at, "ex") || arguments.is(at, "px"));
    match name {
        "set" => arguments.len() == 3 || has_lifetime_at(3),
        "getex" => has_lifetime_at(2),
        "expire" | "pexpire" => arguments.len() == 3 && arguments.integer(2).is_ok_and(|it| it > 0),
        "setex" | "psetex" | "mset" | "hmset" => true,
        _ => false,
    }
}

impl Worker {
    /// A new connection does not count. It may be that of a tool such as netcat, or of a client that has found no other server.
    fn is_cluster_client(&self) -> bool {
        self.connection.port == Port::Cluster && self.connection.created + STALL <= self.now
    }

    /// Makes the client leave if this server has caused the error. Returns whether to omit the error.
    #[cold]
    pub(super) fn fails_over(&mut self, command: &Command, error: &[u8]) -> bool {
        let (connection, server) = (&self.connection, &self.connection.server);
        // Commands in progress could overtake the client's retries, and a new connection would lack its `WATCH`.
        if !connection.is_between_commands() {
            return false;
        }
        let is_last = self.begin == self.input.len() && !self.backlog.has_commands();
        let leaves = if self.is_cluster_client() {
            self.is_repeatable && error.starts_with(b"UNAVAILABLE ") && server.is_cut_off()
        } else if self.is_repeatable
            && command.has(Flag::BLOCKING)
            && error.starts_with(b"TIMEOUT ")
        {
            server.has_lost_several_servers()
                || (server.is_sentinel_client(connection) && server.is_unfit_as_master())
        } else {
            (self.is_repeatable || is_last)
                && SERVER_ERRORS.iter().any(|code| error.starts_with(code.as_bytes()))
                && server.is_sentinel_client(connection)
                && server.is_unfit_as_master()
        };
        if leaves && self.is_repeatable {
            self.end_after_this_reply();
        } else if leaves {
            self.cork();
        }
        leaves && self.is_repeatable
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::OwnedArguments;

    fn repeats(line: &str) -> bool {
        let words: Vec<&str> = line.split(' ').collect();
        is_repeatable_write(words[0], OwnedArguments::of(&words).borrow())
    }

    #[test]
    fn a_write_is_repeatable_only_if_its_reply_stays_the_same() {
        for line in ["set k v", "set k v EX 9", "getex k px 9", "expire k 9", "mset k v"] {
            assert!(repeats(line), "{line}");
        }
        for line in
            ["set k v NX GET", "set k v EX 9 NX", "getex k exat 1", "expire k 0", "incr k", "exec"]
        {
            assert!(!repeats(line), "{line}");
        }
    }
}
