//! The script engine that the node borrows for each turn: Lua 5.1 behind [`moim_commands::program::ScriptEngine`].

mod script;
#[cfg(test)]
mod tests;

pub(crate) use script::{Limits, ScriptRunner, sha1_hex};
