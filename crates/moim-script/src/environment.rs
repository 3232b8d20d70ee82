//! [`Environment`]: the functions and facts that the engine needs from the server.

use moim_commands::{Arguments, Keys, Reply};

/// The server as a script sees it.
///
/// Only the server has the whole command table, which includes the commands that use no keys.
#[derive(Clone, Copy, Debug)]
pub struct Environment {
    /// Runs a command of `redis.call`. The last argument is true if writes must be rejected.
    pub call: fn(&mut Keys, Arguments<'_>, bool) -> Reply,
    /// Whether the script's user may run a command, for `redis.acl_check_cmd`; `None` if the command is unknown.
    pub permits: fn(&Keys, Arguments<'_>) -> Option<bool>,
    /// The Unix time in microseconds.
    pub wall_micros: fn() -> u64,
    /// The value of `redis.REDIS_VERSION`.
    pub redis_version: &'static str,
}
