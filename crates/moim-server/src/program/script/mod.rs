//! Scripts in Lua 5.1, the language and the libraries that Redis has.
//!
//! A script is a function of its keys, their values, its arguments and the time: it reaches nothing else, counts its
//! steps instead of seconds, and begins as if it were the first ([`host::Limits`], `prelude.lua`). One that a limit stops
//! changes nothing, and the state of Lua that it leaves behind is thrown away.
//!
//! The collector of garbage rests while a script runs. So what it allocates is bounded, and faults of collectors that
//! meet half-built values, as Lua's had several, have no occasion.
//!
//! | file | concept |
//! |---|---|
//! | `host` | limits, and what a script has spent |
//! | `prelude.lua`, `api` | what scripts see, and what that needs of us |
//! | `given` | functions of libraries: their arguments, results and faults |
//! | `text`, `pattern`, `random`, `bits`, `json`, `layout`, `message_pack` | the libraries, as far as they are ours |
//! | `replies`, `decimal` | conversions |

mod api;
mod bits;
mod given;
mod host;
mod json;
mod layout;
mod message_pack;
mod pattern;
mod random;
mod replies;
mod text;

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use bytes::Bytes;
use foldhash::fast::FixedState;
use mlua::{Function, Lua, LuaOptions, MultiValue, StdLib, Table, Value};
use moim_commands::decimal;
use sha1::{Digest, Sha1};

pub(crate) use host::Limits;
use host::{Host, Limit};
use replies::{ReplyBuilder, Unanswered};

use super::Commands;
use crate::resp::{Arguments, Reply, ScriptCall};

/// Compiled scripts that are kept; beyond it all are compiled again.
const COMPILED_MAX: usize = 500;

/// Garbage that is left lying until the next script, in bytes.
const GARBAGE_BYTES_MAX: usize = 1 << 20;

const PRELUDE: &str = include_str!("prelude.lua");

/// How a script ended.
pub(super) enum ScriptEnd {
    /// By itself, with this reply; what it did counts even if that is an error, as in Redis.
    Ended(Reply),
    /// By a limit: what it did is to be undone.
    Stopped(String),
    /// It needs this key as well, and is to be run again with it.
    Wants(Bytes),
}

/// Runs scripts, one at a time.
pub(super) struct ScriptRunner {
    commands: Commands,
    limits: Limits,
    engine: RefCell<Option<Engine>>,
}

impl ScriptRunner {
    pub(super) fn new(commands: Commands, limits: Limits) -> Self {
        Self { commands, limits, engine: RefCell::default() }
    }

    /// What Lua takes while it waits for the next script.
    pub(super) fn memory_bytes(&self) -> usize {
        self.engine.borrow().as_ref().map_or(0, |engine| engine.lua.used_memory())
    }

    /// Whether Lua understands a script; if not, why.
    pub(super) fn check(&self, text: &[u8]) -> Result<(), Reply> {
        let failed = |error: mlua::Error| Reply::error(format!("ERR Lua failed: {error}"));
        let mut kept = self.engine.borrow_mut();
        let mut engine = match kept.take() {
            Some(engine) => engine,
            None => Engine::new(self.commands.clone(), self.limits).map_err(failed)?,
        };
        let checked = engine.within_memory(|engine| Ok(engine.compile(text).map(drop)));
        if let Ok(Ok(_)) = checked {
            *kept = Some(engine);
        }
        match checked.map_err(failed)? {
            Ok(checked) => checked,
            Err(limit) => Err(Reply::error(limit.to_string())),
        }
    }

    /// Runs the script of an `EVAL`.
    pub(super) fn run(&self, arguments: Arguments<'_>, read_only: bool, seed: u64) -> ScriptEnd {
        let call = match ScriptCall::parse(arguments) {
            Ok(call) => call,
            Err(refusal) => return ScriptEnd::Ended(refusal),
        };
        let mut kept = self.engine.borrow_mut();
        let engine = match kept.take() {
            Some(engine) => Ok(engine),
            None => Engine::new(self.commands.clone(), self.limits),
        };
        let verdict = engine.and_then(|mut engine| {
            let verdict = engine.run(&call, read_only, seed)?;
            if !matches!(verdict, ScriptEnd::Stopped(_)) {
                *kept = Some(engine);
            }
            Ok(verdict)
        });
        verdict.unwrap_or_else(|error| ScriptEnd::Stopped(format!("ERR Lua failed: {error}")))
    }
}

/// A state of Lua.
struct Engine {
    lua: Lua,
    host: Rc<Host>,
    /// What scripts see as their globals.
    globals: Table,
    start: Function,
    compiled: HashMap<Bytes, Compiled, FixedState>,
}

#[derive(Clone)]
struct Compiled {
    function: Function,
    sha: String,
    read_only: bool,
}

impl Engine {
    fn new(commands: Commands, limits: Limits) -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let host = Rc::new(Host::new(commands, limits));
        let libraries = lua.create_table()?;
        for (name, functions) in [
            ("string", text::LIBRARY),
            ("math", random::LIBRARY),
            ("bit", bits::LIBRARY),
            ("struct", layout::LIBRARY),
            ("cjson", json::LIBRARY),
            ("cmsgpack", message_pack::LIBRARY),
        ] {
            let library = lua.create_table()?;
            for (name, run) in functions {
                library.set(*name, given::function(&lua, &host, name, *run)?)?;
            }
            libraries.set(name, library)?;
        }
        let prelude = lua.load(PRELUDE).set_name(given::PRELUDE_NAME);
        let (globals, start) = prelude.call((api::table(&lua, &host)?, libraries))?;
        lua.gc_collect()?;
        lua.gc_stop();
        Ok(Self { lua, host, globals, start, compiled: HashMap::default() })
    }

    fn run(
        &mut self,
        call: &ScriptCall<'_>,
        read_only: bool,
        seed: u64,
    ) -> mlua::Result<ScriptEnd> {
        let verdict = self.within_memory(|engine| match engine.compile(call.text) {
            Ok(script) => engine.start(&script, call, (read_only, seed)),
            Err(refusal) => Ok(ScriptEnd::Ended(refusal)),
        })?;
        Ok(verdict.unwrap_or_else(|limit| ScriptEnd::Stopped(limit.to_string())))
    }

    /// Does something that may allocate so much and no more, and has what it left behind collected.
    fn within_memory<T>(
        &mut self,
        run: impl FnOnce(&mut Self) -> mlua::Result<T>,
    ) -> mlua::Result<Result<T, Limit>> {
        let memory_bytes_max = self.host.limits.memory_bytes_max;
        self.lua.set_memory_limit(self.lua.used_memory() + memory_bytes_max)?;
        let result = run(self);
        self.lua.set_memory_limit(0)?;
        let result = match result {
            Err(error) if is_out_of_memory(&error) => {
                return Ok(Err(Limit::Memory(memory_bytes_max)));
            }
            result => result?,
        };
        if self.lua.used_memory() > GARBAGE_BYTES_MAX {
            self.lua.gc_collect()?;
            self.lua.gc_stop();
        }
        Ok(Ok(result))
    }

    fn start(
        &self,
        script: &Compiled,
        call: &ScriptCall<'_>,
        (read_only, seed): (bool, u64),
    ) -> mlua::Result<ScriptEnd> {
        let text = |bytes: &[u8]| self.lua.create_string(bytes);
        let keys = call.keys().map(text).collect::<mlua::Result<Vec<_>>>()?;
        let arguments = call.arguments().map(text).collect::<mlua::Result<Vec<_>>>()?;
        self.host.begin(read_only || script.read_only, seed);
        self.host.watch_usually(&self.lua)?;
        let given = (&script.function, script.sha.as_str(), keys, arguments);
        let result = self.start.call::<MultiValue>(given);
        self.lua.remove_global_hook();
        if let Some(key) = self.host.wanted.take() {
            return Ok(ScriptEnd::Wants(key));
        }
        if let Some(limit) = self.host.stopped.get() {
            return Ok(ScriptEnd::Stopped(limit.to_string()));
        }
        let result = result?;
        let value = result.get(1).unwrap_or(&Value::Nil);
        if result.front() != Some(&Value::Boolean(true)) {
            let why = match value {
                Value::String(why) => why.to_string_lossy(),
                other => other.to_string()?,
            };
            if why == OUT_OF_MEMORY {
                return Err(mlua::Error::MemoryError(why));
            }
            return Ok(ScriptEnd::Ended(Reply::error(why)));
        }
        let bytes_max = self.host.limits.reply_bytes_max;
        let seen = self.host.protocol.get();
        let mut answer = ReplyBuilder { protocol: seen, bytes: bytes_max, bytes_max };
        match answer.of(value, 0) {
            Ok(reply) => Ok(ScriptEnd::Ended(reply)),
            Err(Unanswered::TooLarge(limit)) => Ok(ScriptEnd::Stopped(limit.to_string())),
            Err(Unanswered::Lua(error)) => Err(error),
        }
    }

    fn compile(&mut self, text: &[u8]) -> Result<Compiled, Reply> {
        if let Some(script) = self.compiled.get(text) {
            return Ok(script.clone());
        }
        let shebang = Shebang::parse(text)?;
        let body = &text[shebang.length..];
        let function = api::function(&self.lua, body, api::SCRIPT_NAME, self.globals.clone());
        let function = function.map_err(|why| {
            Reply::error(format!("ERR Error compiling script (new function): {why}"))
        })?;
        if self.compiled.len() >= COMPILED_MAX {
            self.compiled.clear();
        }
        let script = Compiled { function, sha: sha1_hex(text), read_only: shebang.read_only };
        self.compiled.insert(Bytes::copy_from_slice(text), script.clone());
        Ok(script)
    }
}

/// What Lua says when an allocation is refused.
const OUT_OF_MEMORY: &str = "not enough memory";

fn is_out_of_memory(error: &mlua::Error) -> bool {
    match error {
        mlua::Error::MemoryError(_) => true,
        mlua::Error::CallbackError { cause, .. } => is_out_of_memory(cause),
        _ => false,
    }
}

/// The first line of a script may name the engine and flags: `#!lua flags=no-writes`.
struct Shebang {
    /// Bytes up to its line break, which stays: lines keep their numbers.
    length: usize,
    read_only: bool,
}

/// Flags that allow what is always allowed here, or that say something of replicas.
const FLAGS_WITHOUT_EFFECT: [&str; 4] =
    ["allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

impl Shebang {
    fn parse(text: &[u8]) -> Result<Self, Reply> {
        let mut shebang = Self { length: 0, read_only: false };
        if !text.starts_with(b"#!") {
            return Ok(shebang);
        }
        let wrong = |why: &str, what: &str| Err(Reply::error(format!("ERR {why}{what}")));
        let Some(length) = text.iter().position(|byte| *byte == b'\n') else {
            return wrong("Invalid script shebang", "");
        };
        shebang.length = length;
        let line = String::from_utf8_lossy(&text[..length]);
        let mut words = line.split_whitespace();
        let engine = words.next().unwrap_or_default();
        if engine != "#!lua" {
            return wrong("Unexpected engine in script shebang: ", engine);
        }
        for word in words {
            let Some(flags) = word.strip_prefix("flags=") else {
                return wrong("Unknown lua shebang option: ", word);
            };
            for flag in flags.split(',') {
                match flag {
                    "no-writes" => shebang.read_only = true,
                    flag if FLAGS_WITHOUT_EFFECT.contains(&flag) => {}
                    flag => return wrong("Unexpected flag in script shebang: ", flag),
                }
            }
        }
        Ok(shebang)
    }
}

/// The name of a text: its SHA-1 in hexadecimal digits.
pub(crate) fn sha1_hex(text: &[u8]) -> String {
    let digits = b"0123456789abcdef";
    let halves = |byte: &u8| [usize::from(byte >> 4), usize::from(byte & 15)];
    let digest = Sha1::digest(text);
    digest.iter().flat_map(halves).map(|half| char::from(digits[half])).collect()
}
