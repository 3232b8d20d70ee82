//! The Rust functions that the prelude uses: `redis.call` and its neighbours, and the meter.

use std::rc::Rc;

use mlua::{BorrowedBytes, Function, Lua, LuaString, MultiValue, Table, Value};
use moim_commands::{OwnedArguments, Protocol, before_nul};

use super::compiler::{Chunk, Compiler};
use super::errors::{self, Raised};
use super::given::argument_text;
use super::host::Host;
use super::limits::Limit;
use super::{replies, sha1_hex};

/// The steps that a command costs, in addition to its bytes.
const STEPS_PER_COMMAND: u64 = 50;

/// The length to which a message of `redis.log` is cut.
const MESSAGE_BYTES_MAX: usize = 1_000;

type Api = fn(&Host, &Lua, &MultiValue) -> mlua::Result<Value>;

/// Builds the table that the prelude knows as `host`.
pub(super) fn table(lua: &Lua, host: &Rc<Host>, compiler: Compiler) -> mlua::Result<Table> {
    let functions: [(&str, Api); 14] = [
        ("call", |host, lua, values| raised(call(host, lua, values)?)),
        ("pcall", call),
        ("sha1hex", |host, lua, values| raised(sha1hex(host, lua, values)?)),
        ("setresp", |host, lua, values| raised(setresp(host, lua, values)?)),
        ("log", |host, lua, values| raised(log(host, lua, values)?)),
        ("acl_check_cmd", |host, lua, values| raised(acl_check_cmd(host, lua, values)?)),
        ("error_reply", error_reply),
        ("caught", |host, lua, values| errors::caught(host, lua, first(values))),
        ("fail", |_, lua, values| Err(errors::at_caller(lua, &first(values).to_string()?))),
        ("record_line", record_line),
        ("kilobytes", |_, lua, _| Ok(kilobytes(lua))),
        ("clock", |host, _, _| Ok(Value::Number(host.meter.seconds()))),
        ("collect", collect),
        ("before_coroutine", before_coroutine),
    ];
    let api = lua.create_table()?;
    for (name, run) in functions {
        let host = Rc::clone(host);
        let run = move |lua: &Lua, values| host.meter.uncapped(lua, || run(&host, lua, &values))?;
        api.set(name, lua.create_function(run)?)?;
    }
    api.set("compile", loadstring(lua, Rc::clone(host), compiler)?)?;
    api.set("null", Value::NULL)?;
    api.set("redis_version", host.environment.redis_version)?;
    let parts =
        host.environment.redis_version.split('.').map(|part| part.parse::<i64>().unwrap_or(0));
    api.set("redis_version_number", parts.fold(0, |sum, part| sum << 8 | part))?;
    Ok(api)
}

fn first(values: &MultiValue) -> Value {
    values.front().cloned().unwrap_or(Value::Nil)
}

/// Returns a result, or raises it if it is an error reply.
fn raised(result: Value) -> mlua::Result<Value> {
    if let Value::Table(reply) = &result
        && let Value::String(why) = reply.raw_get("err")?
    {
        let text = why.as_bytes().to_vec();
        return Err(mlua::Error::external(Raised { text, is_reply: true }));
    }
    Ok(result)
}

/// The error handler of every script. It records the line while the stack still exists.
#[expect(clippy::unnecessary_wraps, reason = "all functions of the table have one type")]
fn record_line(host: &Host, lua: &Lua, values: &MultiValue) -> mlua::Result<Value> {
    host.error_line.set(errors::current_line(lua));
    Ok(first(values))
}

#[expect(clippy::cast_precision_loss, reason = "the heap is far smaller than 2^53 bytes")]
fn kilobytes(lua: &Lua) -> Value {
    Value::Number(lua.used_memory() as f64 / 1_024.0)
}

fn collect(host: &Host, lua: &Lua, _: &MultiValue) -> mlua::Result<Value> {
    host.meter.check_time(lua)?;
    host.meter.collect(lua)?;
    Ok(Value::Nil)
}

/// A coroutine has its own instruction counter, and may end before the hook is first called.
fn before_coroutine(host: &Host, lua: &Lua, _: &MultiValue) -> mlua::Result<Value> {
    host.meter.charge(lua, STEPS_PER_COMMAND)?;
    host.meter.allow_coroutines(lua)?;
    Ok(Value::Nil)
}

fn loadstring(lua: &Lua, host: Rc<Host>, compiler: Compiler) -> mlua::Result<Function> {
    lua.create_function(move |lua, (text, name, globals): (LuaString, LuaString, Table)| {
        let chunk = Chunk { text: &text.as_bytes(), name: &name.as_bytes() };
        host.meter.charge_bytes(lua, chunk.text.len())?;
        let compiled = compiler.compile(&host, lua, chunk, &globals)?;
        Ok((compiled.clone().ok(), compiled.err()))
    })
}

fn error(lua: &Lua, why: &str) -> mlua::Result<Value> {
    replies::field(lua, "err", Value::String(lua.create_string(format!("ERR {why}"))?))
}

/// One argument of a command.
enum Argument {
    Text(BorrowedBytes),
    Number(String),
}

impl Argument {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text,
            Self::Number(digits) => digits.as_bytes(),
        }
    }
}

/// Copies the arguments of a command. Returns `None` if one is neither a string nor a number.
fn arguments(host: &Host, lua: &Lua, values: &MultiValue) -> mlua::Result<Option<OwnedArguments>> {
    let mut arguments = Vec::with_capacity(values.len());
    for value in values {
        arguments.push(match value {
            Value::String(text) => Argument::Text(text.as_bytes()),
            Value::Integer(_) | Value::Number(_) => Argument::Number(argument_text(value)),
            _ => return Ok(None),
        });
    }
    // The same long string can be passed thousands of times.
    let bytes = arguments.iter().map(|argument| argument.bytes().len()).sum();
    host.meter.reserve(lua, bytes)?;
    host.meter.charge_bytes(lua, bytes)?;
    Ok(Some(OwnedArguments::gather(arguments.iter().map(Argument::bytes))))
}

fn call(host: &Host, lua: &Lua, values: &MultiValue) -> mlua::Result<Value> {
    if values.is_empty() {
        return error(lua, "Please specify at least one argument for this redis lib call");
    }
    host.meter.charge(lua, STEPS_PER_COMMAND)?;
    let Some(arguments) = arguments(host, lua, values)? else {
        return error(lua, "Lua redis lib command arguments must be strings or integers");
    };
    let reply = (host.environment.call)(
        &mut host.keys.borrow_mut(),
        arguments.borrow(),
        host.read_only.get(),
    );
    if host.keys.borrow().is_refused() {
        return Err(host.meter.stop(lua, Limit::Refused));
    }
    drop(arguments);
    host.meter.set_written(lua, host.written_bytes())?;
    replies::to_lua(host, lua, reply)
}

fn sha1hex(host: &Host, lua: &Lua, values: &MultiValue) -> mlua::Result<Value> {
    if values.len() != 1 {
        return error(lua, "wrong number of arguments");
    }
    let digest = match lua.coerce_string(values[0].clone())? {
        Some(text) => {
            host.meter.charge_bytes(lua, text.as_bytes().len())?;
            sha1_hex(&text.as_bytes())
        }
        None => sha1_hex(&[]),
    };
    Ok(Value::String(lua.create_string(digest)?))
}

fn setresp(host: &Host, lua: &Lua, values: &MultiValue) -> mlua::Result<Value> {
    if values.len() != 1 {
        return error(lua, "redis.setresp() requires one argument.");
    }
    match lua.coerce_integer(values[0].clone())? {
        Some(2) => host.protocol.set(Protocol::Resp2),
        Some(3) => host.protocol.set(Protocol::Resp3),
        _ => return error(lua, "RESP version must be 2 or 3."),
    }
    Ok(Value::Nil)
}

/// Logs at the level `debug`, because the messages are for the script's author, not for operators.
fn log(host: &Host, lua: &Lua, values: &MultiValue) -> mlua::Result<Value> {
    if values.len() < 2 {
        return error(lua, "redis.log() requires two arguments or more.");
    }
    let Some(level) = lua.coerce_number(values[0].clone())? else {
        return error(lua, "First argument must be a number (log level).");
    };
    if !(0.0..=3.0).contains(&level) {
        return error(lua, "Invalid debug level.");
    }
    let mut message = Vec::new();
    for value in values.iter().skip(1) {
        host.meter.charge(lua, 1)?;
        if let Some(text) = lua.coerce_string(value.clone())? {
            message.extend((!message.is_empty()).then_some(b' '));
            message.extend(text.as_bytes().iter().take(MESSAGE_BYTES_MAX));
            message.truncate(MESSAGE_BYTES_MAX);
        }
    }
    let message = String::from_utf8_lossy(&message);
    tracing::debug!(level, "script log: {message:?}");
    Ok(Value::Nil)
}

fn acl_check_cmd(host: &Host, lua: &Lua, values: &MultiValue) -> mlua::Result<Value> {
    let arguments = arguments(host, lua, values)?.filter(|it| !it.borrow().is_empty());
    let permits = |it: OwnedArguments| (host.environment.permits)(&host.keys.borrow(), it.borrow());
    if let Some(is_permitted) = arguments.and_then(permits) {
        return Ok(Value::Boolean(is_permitted));
    }
    error(lua, "Invalid command passed to redis.acl_check_cmd()")
}

/// The first word of the text is the error code. A text of one word gets the code `ERR`.
fn error_reply(host: &Host, lua: &Lua, values: &MultiValue) -> mlua::Result<Value> {
    let text = match (values.len(), values.front()) {
        (1, Some(Value::String(text))) => text.as_bytes(),
        _ => return error(lua, "wrong number or type of arguments"),
    };
    host.meter.reserve(lua, text.len())?;
    let text = before_nul(text.strip_prefix(b"-").unwrap_or(&text));
    let (code, mut message) = match memchr::memchr(b' ', text) {
        Some(space) => text.split_at(space + 1),
        None => (b"ERR ".as_slice(), text),
    };
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = message {
        message = rest;
    }
    replies::field(lua, "err", host.meter.string(lua, &[code, message].concat())?)
}
