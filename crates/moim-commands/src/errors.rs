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

/// An argument or a value is not a 64-bit float.
pub fn not_a_float() -> Reply {
    Reply::error("ERR value is not a valid float")
}

/// A key holds a type that the command does not work on.
pub fn wrong_type() -> Reply {
    Reply::error("WRONGTYPE Operation against a key holding the wrong kind of value")
}

/// A command has too few or too many arguments.
pub fn wrong_arity(name: &str) -> Reply {
    Reply::error(format!("ERR wrong number of arguments for '{name}' command"))
}

/// The part of a client's text that Redis shows in an error or a status: it ends at the first NUL byte.
pub fn before_nul(text: &[u8]) -> &[u8] {
    text.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// The same without line breaks at the end, for a text that ends an error.
pub fn error_ending(text: &[u8]) -> &[u8] {
    let mut text = before_nul(text);
    while let [rest @ .., b'\r' | b'\n'] = text {
        text = rest;
    }
    text
}
