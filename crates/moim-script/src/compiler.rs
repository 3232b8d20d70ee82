//! Compiles the text of a script, or of `loadstring`, within the limits of the running script.

use mlua::{Function, Lua, LuaString, Table, Value};

use super::errors::OUT_OF_MEMORY;
use super::host::Host;

/// The first byte of precompiled code. Lua does not verify such code, so it is rejected.
const BYTECODE: u8 = 0x1b;

/// The parser gets the text in pieces of this size, and the time is checked before each piece.
/// Parsing can take quadratic time, for example for a long chain of `or`.
const PIECE_BYTES: usize = 512;

/// The length to which chunk names are cut. Error messages show even less.
const NAME_BYTES_MAX: usize = 256;

/// Turns texts into functions.
#[derive(Clone)]
pub(super) struct Compiler {
    /// Lua's own `load`.
    load: Function,
}

/// A text and its name in error messages.
#[derive(Clone, Copy)]
pub(super) struct Chunk<'a> {
    pub(super) text: &'a [u8],
    pub(super) name: &'a [u8],
}

impl Compiler {
    pub(super) fn new(lua: &Lua) -> mlua::Result<Self> {
        Ok(Self { load: lua.globals().get("load")? })
    }

    /// Returns the function, or Lua's message about a syntax error. Fails if a limit is exceeded.
    pub(super) fn compile(
        &self,
        host: &Host,
        lua: &Lua,
        chunk: Chunk<'_>,
        globals: &Table,
    ) -> mlua::Result<Result<Function, LuaString>> {
        if chunk.text.first() == Some(&BYTECODE) {
            return Ok(Err(lua.create_string("precompiled Lua code is not allowed")?));
        }
        let name = lua.create_string(&chunk.name[..chunk.name.len().min(NAME_BYTES_MAX)])?;
        let mut pieces = chunk.text.chunks(PIECE_BYTES);
        let (function, message): (Value, Option<LuaString>) = lua.scope(|scope| {
            // The reader must not charge: a charge may collect garbage while the parser runs.
            let reader = scope.create_function_mut(|lua, ()| {
                let piece = pieces.next().filter(|_| host.meter.check_time(lua).is_ok());
                piece.map(|piece| lua.create_string(piece)).transpose()
            })?;
            let (function, message): (Value, Value) = self.load.call((reader, &name))?;
            match message {
                Value::Error(error) => Err(*error),
                message => Ok((function, lua.coerce_string(message)?)),
            }
        })?;
        if let Some(limit) = host.meter.stopped() {
            return Err(host.meter.stop(lua, limit));
        }
        match (function, message) {
            (Value::Function(function), _) => {
                function.set_environment(globals.clone())?;
                Ok(Ok(function))
            }
            (_, Some(message)) if *message.as_bytes() != *OUT_OF_MEMORY => Ok(Err(message)),
            _ => Err(host.meter.out_of_memory(lua)),
        }
    }
}
