//! The libraries of `FUNCTION LOAD`.
//!
//! A library travels to the owner of a slot like any script, by its SHA-1 or its text. The last argument of such a call
//! names the function. `EVAL` rejects the first line of a library, so clients cannot send such a call themselves.

use std::rc::Rc;

use bytes::Bytes;
use mlua::{Function, Lua, LuaString, RegistryKey, Table};
use moim_commands::Reply;

use super::host::Host;

const CODE: &str = include_str!("library.lua");

/// The flags that a function may declare, in the order of their bits. Only the first two have an effect in Moim.
pub(super) const FLAGS: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// A library, and the functions that its code registers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Library {
    /// The name in its first line.
    pub name: String,
    /// Its whole text.
    pub code: Bytes,
    /// Its functions, in the order of their registration.
    pub functions: Vec<LibraryFunction>,
}

/// A function of a library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LibraryFunction {
    /// Its name. Names that differ only in case are the same.
    pub name: String,
    /// The text that `FUNCTION LIST` shows.
    pub description: Option<Bytes>,
    /// One bit for each flag.
    pub flags: u8,
}

impl LibraryFunction {
    /// Whether it has the flag `no-writes`.
    pub fn is_read_only(&self) -> bool {
        self.flags & 1 != 0
    }

    /// The names of its flags.
    pub fn flag_names(&self) -> impl Iterator<Item = &'static str> {
        (0..).zip(FLAGS).filter(|(bit, _)| self.flags >> bit & 1 != 0).map(|(_, name)| name)
    }
}

/// The first line of a library: `#!lua name=carts`.
pub(super) struct Metadata {
    pub(super) name: String,
    /// The length of the line without its line break.
    pub(super) length: usize,
}

impl Metadata {
    pub(super) fn parse(code: &[u8]) -> Result<Self, Reply> {
        let wrong = |why: &str| Reply::error(format!("ERR {why}"));
        let line = code.strip_prefix(b"#!").ok_or_else(|| wrong("Missing library metadata"))?;
        let end = line.iter().position(|byte| *byte == b'\n');
        let end = end.ok_or_else(|| wrong("Invalid library metadata"))?;
        let line = String::from_utf8_lossy(&line[..end]);
        let (engine, options) = line.split_once(char::is_whitespace).unwrap_or((&line, ""));
        let mut name = None;
        for option in options.split_whitespace() {
            let given = option.split_once('=').filter(|(key, _)| key.eq_ignore_ascii_case("name"));
            let Some((_, given)) = given else {
                return Err(wrong(&format!("Invalid metadata value given: {option}")));
            };
            if name.replace(unquoted(given)).is_some() {
                return Err(wrong(
                    "Invalid metadata value, name argument was given multiple times",
                ));
            }
        }
        let name = name.ok_or_else(|| wrong("Library name was not given"))?;
        if name.is_empty() || !name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_') {
            return Err(wrong(
                "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
            ));
        }
        if !engine.eq_ignore_ascii_case("lua") {
            return Err(wrong(&format!("Engine '{engine}' not found")));
        }
        Ok(Self { name: name.to_owned(), length: end + 2 })
    }
}

fn unquoted(text: &str) -> &str {
    let inside = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(text)
}

/// The results of `library.lua`.
pub(super) struct Runtime {
    /// The globals of libraries.
    pub(super) globals: Table,
    state: Table,
    /// Runs the selected library, and returns its functions.
    pub(super) register: Function,
    /// Runs the selected library, and then the selected function.
    pub(super) call: Function,
}

impl Runtime {
    pub(super) fn new(
        lua: &Lua,
        host: &Rc<Host>,
        script_globals: &Table,
        protect: &Function,
    ) -> mlua::Result<Self> {
        let flags =
            lua.create_table_from((0..).zip(FLAGS).map(|(bit, name)| (name, 1_u8 << bit)))?;
        let host = Rc::clone(host);
        let allow_oom = lua.create_function(move |_, ()| {
            host.keys.borrow_mut().set_allows_oom(true);
            Ok(())
        })?;
        let code = lua.load(CODE).set_name(super::errors::PRELUDE_NAME);
        let (globals, state, register, call) =
            code.call((script_globals, protect, flags, allow_oom))?;
        Ok(Self { globals, state, register, call })
    }

    pub(super) fn select(&self, library: &RegistryKey, function: mlua::Value) -> mlua::Result<()> {
        self.state.raw_set("library", library)?;
        self.state.raw_set("name", function)
    }

    /// Lets go of everything that the last library has allocated.
    pub(super) fn clear(&self) -> mlua::Result<()> {
        ["library", "name", "registered"].iter().try_for_each(|it| self.state.raw_set(*it, false))
    }
}

/// Converts the result of [`Runtime::register`]. Many functions can share one long text in Lua, so the copies have a limit.
pub(super) fn functions_of(
    registered: &Table,
    bytes_max: usize,
) -> mlua::Result<Result<Vec<LibraryFunction>, Reply>> {
    let (mut functions, mut bytes) = (Vec::new(), 0);
    for entry in registered.sequence_values::<Table>() {
        let entry = entry?;
        let description: Option<LuaString> = entry.raw_get("description")?;
        let description = description.map(|text| Bytes::copy_from_slice(&text.as_bytes()));
        let name: String = entry.raw_get("name")?;
        bytes += name.len() + description.as_ref().map_or(0, Bytes::len);
        if bytes > bytes_max {
            return Ok(Err(Reply::error(format!(
                "ERR the names and descriptions of a library's functions may take {bytes_max} bytes"
            ))));
        }
        functions.push(LibraryFunction { name, description, flags: entry.raw_get("flags")? });
    }
    Ok(Ok(functions))
}
