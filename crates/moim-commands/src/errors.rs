//! Error replies that many commands share, in Redis's words.

use crate::Reply;

/// The options of a command do not fit together, or one is unknown.
pub fn syntax_error() -> Reply {
    Reply::error("ERR syntax error")
}

/// An argument or a value is not a 64-bit integer.
pub fn not_an_integer() -> Reply {
    Reply::error("ERR value is not an integer or out of range")
}

/// A command has too few or too many arguments.
pub fn wrong_arity(name: &str) -> Reply {
    Reply::error(format!("ERR wrong number of arguments for '{name}' command"))
}
