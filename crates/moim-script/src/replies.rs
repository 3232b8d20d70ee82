//! Converts replies to Lua's values and back, as Redis does.

use bytes::Bytes;
use mlua::{Lua, LuaString, Table, Value};
use moim_commands::{Protocol, Reply, before_nul, decimal, error_ending};

use super::given::float;
use super::host::Host;
use super::limits::{Limit, NESTED_MAX};

/// A table with one field, such as `{err = "..."}`.
pub(super) fn field(lua: &Lua, name: &str, value: Value) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    table.raw_set(name, value)?;
    Ok(Value::Table(table))
}

/// Converts the reply of a command to the value that `redis.call` returns.
pub(super) fn to_lua(host: &Host, lua: &Lua, reply: Reply) -> mlua::Result<Value> {
    host.meter.charge(lua, 0)?;
    let resp3 = host.protocol.get() == Protocol::Resp3;
    let text = |text: &[u8]| host.meter.string(lua, text);
    match reply {
        Reply::Simple(word) => field(lua, "ok", text(&word)?),
        Reply::Error(why) => field(lua, "err", text(&why)?),
        Reply::Integer(number) => Ok(Value::Integer(number)),
        Reply::Bulk(bytes) | Reply::Formatted(_, bytes) => text(&bytes),
        Reply::Verbatim(words) => text(words.as_bytes()),
        Reply::Double(number) if resp3 => field(lua, "double", Value::Number(number)),
        Reply::Double(number) => text(decimal::shortest(number).as_bytes()),
        Reply::Boolean(truth) if resp3 => Ok(Value::Boolean(truth)),
        Reply::Boolean(truth) => Ok(Value::Integer(truth.into())),
        Reply::BigNumber(digits) if resp3 => field(lua, "big_number", text(digits.as_bytes())?),
        Reply::BigNumber(digits) => text(digits.as_bytes()),
        // Only programs have encoded replies, and a script cannot start a program.
        Reply::Null | Reply::NullArray | Reply::Silence | Reply::Encoded(_) => {
            Ok(if resp3 { Value::Nil } else { Value::Boolean(false) })
        }
        Reply::Set(items) if resp3 => {
            let set = lua.create_table()?;
            for item in items {
                set.raw_set(to_lua(host, lua, item)?, true)?;
            }
            field(lua, "set", Value::Table(set))
        }
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
            list(host, lua, items.into_iter())
        }
        Reply::Map(pairs) | Reply::Sections(pairs) if resp3 => {
            let map = lua.create_table()?;
            for (name, value) in pairs {
                map.raw_set(to_lua(host, lua, name)?, to_lua(host, lua, value)?)?;
            }
            field(lua, "map", Value::Table(map))
        }
        Reply::Pairs(pairs) if resp3 => nested(host, lua, pairs),
        Reply::Sections(pairs) => nested(host, lua, pairs),
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            list(host, lua, pairs.into_iter().flat_map(|(name, value)| [name, value]))
        }
    }
}

fn nested(host: &Host, lua: &Lua, pairs: Vec<(Reply, Reply)>) -> mlua::Result<Value> {
    list(host, lua, pairs.into_iter().map(|pair| Reply::Array(<[_; 2]>::from(pair).into())))
}

fn list(host: &Host, lua: &Lua, items: impl Iterator<Item = Reply>) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    for (at, item) in (1..).zip(items) {
        table.raw_seti(at, to_lua(host, lua, item)?)?;
    }
    Ok(Value::Table(table))
}

/// Converts the value that a script returned to its reply.
pub(super) fn from_lua(host: &Host, lua: &Lua, value: &Value) -> mlua::Result<Reply> {
    ReplyBuilder { host, lua, bytes_left: host.meter.limits.reply_bytes_max }.of(value, 0)
}

/// Builds a reply, and stops the script before the reply grows too large.
struct ReplyBuilder<'a> {
    host: &'a Host,
    lua: &'a Lua,
    bytes_left: usize,
}

impl ReplyBuilder<'_> {
    fn of(&mut self, value: &Value, depth: u32) -> mlua::Result<Reply> {
        self.take(size_of::<Reply>())?;
        let resp3 = self.host.protocol.get() == Protocol::Resp3;
        Ok(match value {
            Value::String(text) => Reply::Bulk(self.copy(text)?),
            Value::Boolean(truth) if resp3 => Reply::Boolean(*truth),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(truncated(*number)),
            Value::Table(_) if depth == NESTED_MAX => Reply::error("ERR reached lua stack limit"),
            Value::Table(table) => self.of_table(table, depth + 1)?,
            _ => Reply::Null,
        })
    }

    fn take(&mut self, bytes: usize) -> mlua::Result<()> {
        let meter = &self.host.meter;
        let too_large = || meter.stop(self.lua, Limit::Reply(meter.limits.reply_bytes_max));
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(too_large)?;
        meter.charge(self.lua, 0)
    }

    fn copy(&mut self, text: &LuaString) -> mlua::Result<Bytes> {
        let text = text.as_bytes();
        self.take(text.len())?;
        Ok(Bytes::copy_from_slice(&text))
    }

    fn of_table(&mut self, table: &Table, depth: u32) -> mlua::Result<Reply> {
        if let Value::String(why) = table.raw_get("err")? {
            let why = self.copy(&why)?;
            return Ok(Reply::Error(why.slice_ref(error_ending(&why))));
        }
        if let Value::String(word) = table.raw_get("ok")? {
            let word = self.copy(&word)?;
            return Ok(Reply::Simple(word.slice_ref(before_nul(&word))));
        }
        if let Some(number) = float(&table.raw_get("double")?) {
            return Ok(Reply::Double(number));
        }
        if let Value::String(number) = table.raw_get("big_number")? {
            let digits = String::from_utf8_lossy(&self.copy(&number)?).replace(['\r', '\n'], " ");
            return Ok(Reply::BigNumber(digits));
        }
        if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let Value::String(format) = verbatim.raw_get("format")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            // A format has exactly three bytes. Redis pads a shorter one with spaces.
            let format = format.as_bytes();
            let format = std::array::from_fn(|at| format.get(at).copied().unwrap_or(b' '));
            return Ok(Reply::Formatted(format, self.copy(&text)?));
        }
        if let Value::Table(map) = table.raw_get("map")? {
            let pairs = map.pairs::<Value, Value>().map(|pair| {
                let (name, value) = pair?;
                Ok((self.of(&name, depth)?, self.of(&value, depth)?))
            });
            return pairs.collect::<mlua::Result<_>>().map(Reply::Map);
        }
        if let Value::Table(set) = table.raw_get("set")? {
            let items = set.pairs::<Value, Value>().map(|pair| self.of(&pair?.0, depth));
            return items.collect::<mlua::Result<_>>().map(Reply::Set);
        }
        let mut items = Vec::new();
        for at in 1_i64.. {
            match table.raw_get(at)? {
                Value::Nil => break,
                value => items.push(self.of(&value, depth)?),
            }
        }
        Ok(Reply::Array(items))
    }
}

/// A number that does not fit becomes the smallest integer, as in Redis on x86-64.
#[expect(clippy::cast_possible_truncation, reason = "Redis drops the fraction")]
fn truncated(number: f64) -> i64 {
    if number < 9_223_372_036_854_775_808.0 { number as i64 } else { i64::MIN }
}
