//! Errors on their way from a library function to a script's `pcall`, or to the client.
//!
//! A Rust function can only raise an opaque `mlua` object. Every function that catches errors for a
//! script passes them through [`caught`], which turns that object into the string or table that
//! Redis raises.

use std::fmt;

use mlua::{Lua, Value};
use moim_commands::{Reply, before_nul};

use super::host::Host;
use super::limits::Limit;
use super::replies;

/// The chunk name of the prelude. Frames whose name begins with it are hidden from scripts.
pub(super) const PRELUDE_NAME: &str = "=moim";

/// The position of errors in the default comparison of `table.sort`. Redis reports no position.
const SORT_POSITION: &[u8] = b"moim-sort:1: ";

/// The message of Lua's error when the allocator fails.
pub(super) const OUT_OF_MEMORY: &[u8] = b"not enough memory";

/// How many frames are searched for the script's own. The prelude puts only a few in between.
const FRAMES_MAX: usize = 12;

/// An error that a library function raised.
#[derive(Debug)]
pub(super) struct Raised {
    pub(super) text: Vec<u8>,
    /// Whether scripts see it as a table with the field `err`, rather than as a string.
    pub(super) is_reply: bool,
}

impl fmt::Display for Raised {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.text))
    }
}

impl std::error::Error for Raised {}

/// A frame of Lua's call stack.
enum Frame {
    /// A function of the script, with its chunk name and current line.
    Script(String, usize),
    /// A C or Rust function.
    Native,
    /// A function of the prelude, or the trace of a tail call.
    Hidden,
}

/// The frames above the running function, nearest first.
fn frames(lua: &Lua) -> impl Iterator<Item = Frame> {
    (1..FRAMES_MAX).map_while(|level| {
        lua.inspect_stack(level, |frame| {
            let source = frame.source();
            let is_ours = source.source.is_some_and(|name| name.starts_with(PRELUDE_NAME));
            match (source.short_src, frame.current_line()) {
                _ if source.what == "C" => Frame::Native,
                (Some(name), Some(line)) if !is_ours => Frame::Script(name.into_owned(), line),
                _ => Frame::Hidden,
            }
        })
    })
}

/// The line of the script that is running.
pub(super) fn current_line(lua: &Lua) -> Option<usize> {
    frames(lua).find_map(|frame| match frame {
        Frame::Script(_, line) => Some(line),
        _ => None,
    })
}

/// The error that a library function raises. As in Lua, the message begins with the position of the
/// call, unless the caller is a C function such as `pcall`.
pub(super) fn at_caller(lua: &Lua, message: &str) -> mlua::Error {
    let text = match frames(lua).find(|frame| !matches!(frame, Frame::Hidden)) {
        Some(Frame::Script(name, line)) => format!("{name}:{line}: {message}"),
        _ => message.to_owned(),
    };
    mlua::Error::external(Raised { text: text.into(), is_reply: false })
}

/// Converts a caught error to the value that the script sees. A script cannot catch a limit: in
/// that case this function fails.
pub(super) fn caught(host: &Host, lua: &Lua, error: Value) -> mlua::Result<Value> {
    host.meter.charge(lua, 1)?;
    match error {
        Value::Error(error) => unwrapped(host, lua, &error),
        Value::String(text) => {
            let bytes = text.as_bytes();
            if *bytes == *OUT_OF_MEMORY {
                return Err(host.meter.out_of_memory(lua));
            }
            match bytes.strip_prefix(SORT_POSITION).or_else(|| after_prelude_position(&bytes)) {
                Some(message) => host.meter.string(lua, message),
                None => Ok(Value::String(text.clone())),
            }
        }
        other => Ok(other),
    }
}

fn unwrapped(host: &Host, lua: &Lua, mut error: &mlua::Error) -> mlua::Result<Value> {
    while let mlua::Error::CallbackError { cause, traceback } = error {
        host.meter.add_outside_garbage(traceback.len());
        error = cause;
    }
    if let Some(Raised { text, is_reply }) = error.downcast_ref() {
        host.meter.add_outside_garbage(text.len());
        let text = host.meter.string(lua, text)?;
        return if *is_reply { replies::field(lua, "err", text) } else { Ok(text) };
    }
    match error {
        mlua::Error::MemoryError(_) => Err(host.meter.out_of_memory(lua)),
        mlua::Error::RuntimeError(why) => {
            host.meter.string(lua, why.lines().next().unwrap_or_default().as_bytes())
        }
        other => host.meter.string(lua, other.to_string().as_bytes()),
    }
}

/// The rest of a message that begins with a position in the prelude, such as `moim:12: `.
fn after_prelude_position(message: &[u8]) -> Option<&[u8]> {
    let rest = message.strip_prefix(b"moim:")?;
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    rest[digits..].strip_prefix(b": ")
}

/// The reply to a script that ended with an error, worded as in Redis. With the script's SHA-1 or the function's name, it
/// ends with the position of the error in the chunk.
pub(super) fn reply(
    host: &Host,
    lua: &Lua,
    error: Value,
    chunk: &str,
    name: Option<&str>,
) -> mlua::Result<Reply> {
    let line = host.error_line.get();
    let is_from_prelude =
        error.as_string().is_some_and(|text| after_prelude_position(&text.as_bytes()).is_some());
    let (prefix, message) = match (caught(host, lua, error)?, line) {
        (Value::Table(table), _) => match table.raw_get("err")? {
            message @ Value::String(_) => (String::new(), message),
            _ => ("ERR unknown error".to_owned(), Value::String(lua.create_string("")?)),
        },
        (message, Some(line)) if is_from_prelude => {
            (format!("ERR {}:{line}: ", chunk.trim_start_matches('@')), message)
        }
        (message, _) => ("ERR ".to_owned(), message),
    };
    let message = match lua.coerce_string(message.clone())? {
        Some(text) => text,
        None => lua.create_string(message.to_string()?)?,
    };
    let (message, bytes_max) = (message.as_bytes(), host.meter.limits.reply_bytes_max);
    if message.len() > bytes_max {
        return Err(host.meter.stop(lua, Limit::Reply(bytes_max)));
    }
    let place = name.zip(line).map(|(name, line)| format!(" script: {name}, on {chunk}:{line}."));
    let place = place.unwrap_or_default();
    Ok(Reply::error([prefix.as_bytes(), before_nul(&message), place.as_bytes()].concat()))
}
