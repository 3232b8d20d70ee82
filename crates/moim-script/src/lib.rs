//! Scripts in Lua 5.1, with the libraries that Redis provides.
//!
//! A script sees only its keys, their values, its arguments and the time of its program. One Lua
//! state runs many scripts, but no script can leave anything for the next (`prelude.lua`).
//!
//! No script can occupy the node or exceed its memory limit. Three rules ensure this:
//!
//! - A script's code always runs with the hook of the `meter` on. Lua turns hooks off inside the
//!   error handler of an error that a hook raised, so a script's code is never such a handler.
//! - A library function charges steps and reserves memory before it works or allocates.
//! - A C function of Lua is exposed only if its time is linear in the script's memory.
//!
//! | file | concept |
//! |---|---|
//! | `limits`, `meter` | the limits, and their enforcement |
//! | `prelude.lua`, `api` | the globals of scripts, and the Rust functions behind them |
//! | `environment` | the commands and the clock, which the server provides |
//! | `clock` | the time of each script |
//! | `host` | the state of the running script outside Lua |
//! | `library.lua`, `library` | the libraries of `FUNCTION LOAD` |
//! | `shebang` | the first line of a script |
//! | `publish_count` | whether a script uses the reply of `PUBLISH` |
//! | `compiler` | texts become functions |
//! | `given`, `errors` | arguments, results and errors of library functions |
//! | `text`, `pattern`, `lists`, `random`, `bits`, `json`, `layout`, `message_pack` | Lua's libraries |
//! | `replies` | conversion between replies and Lua's values |

mod api;
mod bits;
mod clock;
mod compiler;
mod environment;
mod errors;
mod given;
mod host;
mod json;
mod layout;
mod library;
mod limits;
mod lists;
mod message_pack;
mod meter;
mod pattern;
mod publish_count;
mod random;
mod replies;
mod shebang;
#[cfg(test)]
mod tests;
mod text;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use foldhash::fast::FixedState;
use mlua::{Function, Lua, LuaOptions, RegistryKey, StdLib, Table, Value};

use clock::ScriptClock;
use compiler::{Chunk, Compiler};
pub use environment::Environment;
use host::Host;
pub use library::{Library, LibraryFunction};
use library::{Metadata, Runtime};
use limits::Limit;
pub use limits::Limits;
use meter::{Meter, Progress};
pub use shebang::forbids_writes;
use shebang::{Shebang, Writes};

use moim_commands::program::{Need, ScriptCall, ScriptEngine, no_script, sha1_hex};
use moim_commands::{Keys, Refusal, Reply};

/// The memory for compiled scripts and their texts. When it is full, the cache is emptied.
const COMPILED_BYTES_MAX: usize = 8 << 20;

/// The chunk names of scripts and of libraries, which error messages show.
const SCRIPT_NAME: &str = "@user_script";
const LIBRARY_NAME: &str = "@user_function";

const PRELUDE: &str = include_str!("prelude.lua");

/// Runs scripts, one at a time.
pub struct ScriptRunner {
    environment: Environment,
    limits: Limits,
    progress: Progress,
    clock: RefCell<ScriptClock>,
    /// Created for the first script, and again after an unexpected error of Lua.
    engine: RefCell<Option<Engine>>,
    /// The steps that the last script spent. A script whose steps were slow is counted by its duration instead.
    steps_spent: Cell<u64>,
}

impl std::fmt::Debug for ScriptRunner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ScriptRunner")
    }
}

impl ScriptEngine for &ScriptRunner {
    fn run(&mut self, call: &ScriptCall<'_>, keys: &mut Keys, seed: u64) -> Reply {
        let wall_us = (self.environment.wall_micros)();
        keys.set_now_us(self.clock.borrow_mut().time_us(keys, seed, wall_us));
        self.steps_spent.set(0);
        let result = self.metered(|engine| match engine.find(call)? {
            Some(Ok(script)) if call.read_only && script.writes == Writes::Declared => {
                Ok(Reply::error("ERR Can not execute a script with write flag using *_ro command."))
            }
            Some(Ok(script)) => {
                let host = &engine.host;
                keys.count_subscribers(script.may_use_publish_count);
                keys.set_allows_oom(script.allows_oom);
                host.begin(keys, call.read_only || script.writes == Writes::Forbidden, seed);
                let reply = engine.run(&script, call);
                host.end(keys);
                reply
            }
            Some(Err(error)) => Ok(error),
            None if keys.may_ask() => Ok(keys.refuse(Refusal::Needs(Need::ScriptText))),
            None => Ok(no_script()),
        });
        keys.note_script_time(self.steps_spent.get().saturating_mul(limits::NANOSECONDS_PER_STEP));
        result.unwrap_or_else(|why| keys.refuse_with(why))
    }
}

impl ScriptRunner {
    /// Creates a runner. Its Lua state is created for the first script.
    pub fn new(environment: Environment, limits: Limits) -> Self {
        Self {
            environment,
            limits,
            progress: Progress::default(),
            clock: RefCell::default(),
            engine: RefCell::default(),
            steps_spent: Cell::default(),
        }
    }

    /// Sets a callback that receives the current time while a script compiles or runs. It is called
    /// every few instructions, so it must usually return at once. It must not use this runner.
    pub fn on_progress(&self, report: impl Fn(Instant) + 'static) {
        self.progress.replace(Some(Box::new(report)));
    }

    /// The size of Lua's heap between two scripts.
    pub fn memory_bytes(&self) -> usize {
        self.engine.borrow().as_ref().map_or(0, |engine| engine.lua.used_memory())
    }

    /// Compiles a script without running it. Returns the error reply if it does not compile.
    pub fn check(&self, text: &[u8]) -> Result<(), Reply> {
        // This also rejects a library, which only `FCALL` may run.
        Shebang::parse(text)?;
        self.metered(|engine| engine.compile(text)).map_err(Reply::error)?.map(drop)
    }

    /// Runs the code of a library to find its functions. Their names and descriptions may take `bytes_max` together.
    pub fn load_library(&self, code: Bytes, bytes_max: usize) -> Result<Library, Reply> {
        let name = Metadata::parse(&code)?.name;
        let functions = self.metered(|engine| match engine.compile(&code)? {
            Ok(library) => engine.register(&library, bytes_max),
            Err(error) => Ok(Err(error)),
        });
        let functions = functions.map_err(Reply::error)??;
        if functions.is_empty() {
            return Err(Reply::error("ERR No functions registered"));
        }
        Ok(Library { name, code, functions })
    }

    /// Uses the engine with the limits on. Returns the error text if the work was stopped.
    fn metered<T>(&self, work: impl FnOnce(&mut Engine) -> mlua::Result<T>) -> Result<T, String> {
        let failed = |error: mlua::Error| format!("ERR Lua failed: {error}");
        let mut engine = match self.engine.take() {
            Some(engine) => engine,
            None => Engine::new(self).map_err(failed)?,
        };
        let result = engine.metered(work);
        self.steps_spent.set(engine.host.meter.steps_spent());
        let result = result.map_err(failed)?;
        self.engine.replace(Some(engine));
        result.map_err(|limit| limit.to_string())
    }
}

/// A Lua state with the libraries loaded.
struct Engine {
    lua: Lua,
    host: Rc<Host>,
    compiler: Compiler,
    /// The read-only table that scripts see as their globals.
    globals: Table,
    /// The table behind `globals`, which holds `KEYS` and `ARGV` while a script runs.
    writable_globals: Table,
    /// Calls a script, and returns whether it succeeded and its result or error.
    start: Function,
    libraries: Runtime,
    /// Compiled scripts by their texts, and the same by their SHA-1.
    compiled: HashMap<Bytes, Rc<Compiled>, FixedState>,
    by_sha: HashMap<Vec<u8>, Rc<Compiled>, FixedState>,
    compiled_bytes: usize,
}

struct Compiled {
    /// A `Function` would take one of `mlua`'s 8,000 handles, which long argument lists need.
    function: RegistryKey,
    sha: String,
    writes: Writes,
    allows_oom: bool,
    is_library: bool,
    may_use_publish_count: bool,
}

impl Engine {
    fn new(runner: &ScriptRunner) -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let meter = Meter::new(runner.limits, Rc::clone(&runner.progress));
        let host = Rc::new(Host::new(runner.environment, meter));
        let libraries = lua.create_table()?;
        for (name, functions) in [
            ("string", text::LIBRARY),
            ("table", lists::LIBRARY),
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
        let compiler = Compiler::new(&lua)?;
        let api = api::table(&lua, &host, compiler.clone())?;
        let prelude = lua.load(PRELUDE).set_name(errors::PRELUDE_NAME);
        let (globals, writable_globals, protect, start) = prelude.call((api, libraries))?;
        let libraries = Runtime::new(&lua, &host, &writable_globals, &protect)?;
        host.meter.measure_idle(&lua)?;
        let compiled = HashMap::default();
        Ok(Self {
            lua,
            host,
            compiler,
            globals,
            writable_globals,
            start,
            libraries,
            compiled,
            by_sha: HashMap::default(),
            compiled_bytes: 0,
        })
    }

    /// Does some work with the limits on. After an outer error, the engine must be dropped.
    fn metered<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> mlua::Result<T>,
    ) -> mlua::Result<Result<T, Limit>> {
        self.host.meter.begin(&self.lua)?;
        let result = work(self);
        let meter = &self.host.meter;
        self.lua.set_memory_limit(0)?;
        self.writable_globals.raw_set("KEYS", false)?;
        self.writable_globals.raw_set("ARGV", false)?;
        self.libraries.clear()?;
        meter.end(&self.lua)?;
        match (meter.stopped(), result) {
            (Some(limit), _) => Ok(Err(limit)),
            (None, Err(error)) if is_out_of_memory(&error) => {
                Ok(Err(Limit::Memory(meter.limits.memory_bytes_max)))
            }
            (None, result) => result.map(Ok),
        }
    }

    fn run(&self, script: &Compiled, call: &ScriptCall<'_>) -> mlua::Result<Reply> {
        let (host, lua) = (&*self.host, &self.lua);
        let count = call.arguments().len().saturating_sub(script.is_library.into());
        let function = call.arguments().nth(count).unwrap_or_default();
        host.meter.uncapped(lua, || {
            if script.is_library {
                self.libraries.select(&script.function, host.meter.string(lua, function)?)?;
            }
            self.writable_globals.raw_set("KEYS", self.strings(call.keys())?)?;
            self.writable_globals.raw_set("ARGV", self.strings(call.arguments().take(count))?)
        })??;
        let (succeeded, value): (bool, Value) = if script.is_library {
            self.start.call(&self.libraries.call)?
        } else {
            self.start.call(&script.function)?
        };
        host.meter.uncapped(lua, || match (succeeded, script.is_library) {
            (true, _) => replies::from_lua(host, lua, &value),
            (false, false) => errors::reply(host, lua, value, SCRIPT_NAME, Some(&script.sha)),
            (false, true) => {
                let function = String::from_utf8_lossy(function);
                errors::reply(host, lua, value, LIBRARY_NAME, Some(&function))
            }
        })?
    }

    /// Runs the code of a library, and returns the functions that it registers.
    fn register(
        &self,
        library: &Compiled,
        bytes_max: usize,
    ) -> mlua::Result<Result<Vec<LibraryFunction>, Reply>> {
        let (host, lua) = (&*self.host, &self.lua);
        self.libraries.select(&library.function, Value::Boolean(false))?;
        // The code cannot call commands, so it needs no keys.
        let mut keys = Keys::default();
        host.begin(&mut keys, true, 0);
        let result = self.start.call(&self.libraries.register);
        host.end(&mut keys);
        match result? {
            (true, Value::Table(registered)) => library::functions_of(&registered, bytes_max),
            (_, error) => {
                let error = errors::reply(host, lua, error, LIBRARY_NAME, None)?;
                let prefix = b"ERR Error registering functions: ";
                Ok(Err(Reply::error([prefix, error.error_text().unwrap_or_default()].concat())))
            }
        }
    }

    fn strings<'a>(&self, items: impl Iterator<Item = &'a [u8]>) -> mlua::Result<Table> {
        let list = self.lua.create_table()?;
        for (at, item) in (1..).zip(items) {
            list.raw_seti(at, self.host.meter.string(&self.lua, item)?)?;
        }
        Ok(list)
    }

    /// The script of a call; `None` if the call names it by a SHA-1 that is not in the cache.
    fn find(&mut self, call: &ScriptCall<'_>) -> mlua::Result<Option<Result<Rc<Compiled>, Reply>>> {
        if call.by_sha {
            return Ok(self.by_sha.get(&call.script.to_ascii_lowercase()).cloned().map(Ok));
        }
        self.compile(call.script).map(Some)
    }

    /// Returns the compiled script, from the cache if possible, or the reply that rejects it.
    fn compile(&mut self, text: &[u8]) -> mlua::Result<Result<Rc<Compiled>, Reply>> {
        if let Some(script) = self.compiled.get(text) {
            return Ok(Ok(Rc::clone(script)));
        }
        let (shebang, is_library) = match (Shebang::parse(text), Metadata::parse(text)) {
            (Ok(shebang), _) => (shebang, false),
            (_, Ok(Metadata { length, .. })) => (Shebang { length, ..Shebang::NONE }, true),
            (Err(refusal), Err(_)) => return Ok(Err(refusal)),
        };
        if self.compiled_bytes > COMPILED_BYTES_MAX {
            self.compiled.clear();
            self.by_sha.clear();
            self.compiled_bytes = 0;
            self.lua.expire_registry_values();
            self.host.meter.measure_idle(&self.lua)?;
        }
        let heap_before = self.lua.used_memory();
        let (name, globals, prefix) = if is_library {
            (LIBRARY_NAME, &self.libraries.globals, "ERR Error compiling function: ")
        } else {
            (SCRIPT_NAME, &self.globals, "ERR Error compiling script (new function): ")
        };
        let chunk = Chunk { text: &text[shebang.length..], name: name.as_bytes() };
        let function = match self.compiler.compile(&self.host, &self.lua, chunk, globals)? {
            Ok(function) => self.lua.create_registry_value(function)?,
            Err(why) => {
                return Ok(Err(Reply::error([prefix.as_bytes(), &why.as_bytes()].concat())));
            }
        };
        self.compiled_bytes += text.len() + self.lua.used_memory().saturating_sub(heap_before);
        let script = Compiled {
            function,
            sha: sha1_hex(text),
            writes: shebang.writes,
            allows_oom: shebang.allows_oom,
            is_library,
            may_use_publish_count: publish_count::may_be_used(text),
        };
        let script = Rc::new(script);
        self.by_sha.insert(script.sha.clone().into_bytes(), Rc::clone(&script));
        self.compiled.insert(Bytes::copy_from_slice(text), Rc::clone(&script));
        Ok(Ok(script))
    }
}

fn is_out_of_memory(error: &mlua::Error) -> bool {
    match error {
        mlua::Error::MemoryError(_) => true,
        mlua::Error::CallbackError { cause, .. } => is_out_of_memory(cause),
        _ => false,
    }
}
