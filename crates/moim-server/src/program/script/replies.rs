//! Replies as Lua's values, and the other way round, as Redis converts them.

use mlua::{Lua, LuaString, Table, Value};

use super::host::{Limit, NESTED_MAX};
use crate::resp::{Protocol, Reply};

/// What a reply is to a script that sees replies in `protocol`.
pub(super) fn to_lua(lua: &Lua, reply: Reply, protocol: Protocol) -> mlua::Result<Value> {
    let new = protocol == Protocol::Resp3;
    let text = |text: &[u8]| lua.create_string(text).map(Value::String);
    let field = |name: &str, value: Value| {
        let table = lua.create_table()?;
        table.raw_set(name, value)?;
        Ok(Value::Table(table))
    };
    match reply {
        Reply::Simple(word) => field("ok", text(&word)?),
        Reply::Error(why) => field("err", text(&why)?),
        Reply::Integer(number) => Ok(Value::Integer(number)),
        Reply::Bulk(bytes) | Reply::Formatted(_, bytes) => text(&bytes),
        Reply::Verbatim(words) => text(words.as_bytes()),
        Reply::Double(number) if new => field("double", Value::Number(number)),
        Reply::Double(number) => text(number.to_string().as_bytes()),
        Reply::Boolean(truth) if new => Ok(Value::Boolean(truth)),
        Reply::Boolean(truth) => Ok(Value::Integer(truth.into())),
        Reply::BigNumber(digits) if new => field("big_number", text(digits.as_bytes())?),
        Reply::BigNumber(digits) => text(digits.as_bytes()),
        // Scripts run no programs, which alone are answered with what is encoded.
        Reply::Null | Reply::NullArray | Reply::Silence | Reply::Encoded(_) => {
            Ok(if new { Value::Nil } else { Value::Boolean(false) })
        }
        Reply::Set(items) if new => {
            let set = lua.create_table()?;
            for item in items {
                set.raw_set(to_lua(lua, item, protocol)?, true)?;
            }
            field("set", Value::Table(set))
        }
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
            list(lua, items.into_iter(), protocol)
        }
        Reply::Map(pairs) if new => {
            let map = lua.create_table()?;
            for (name, value) in pairs {
                map.raw_set(to_lua(lua, name, protocol)?, to_lua(lua, value, protocol)?)?;
            }
            field("map", Value::Table(map))
        }
        Reply::Map(pairs) => {
            list(lua, pairs.into_iter().flat_map(|(name, value)| [name, value]), protocol)
        }
    }
}

fn list(lua: &Lua, items: impl Iterator<Item = Reply>, protocol: Protocol) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    for (at, item) in (1_i64..).zip(items) {
        table.raw_set(at, to_lua(lua, item, protocol)?)?;
    }
    Ok(Value::Table(table))
}

/// Makes a script's result a reply.
pub(super) struct ReplyBuilder {
    /// In which protocol the script sees replies: only in the new one are its booleans booleans.
    pub(super) protocol: Protocol,
    /// Bytes that are left for it.
    pub(super) bytes: usize,
    /// How many there were.
    pub(super) bytes_max: usize,
}

/// Why a result is no reply.
pub(super) enum Unanswered {
    TooLarge(Limit),
    Lua(mlua::Error),
}

impl From<mlua::Error> for Unanswered {
    fn from(error: mlua::Error) -> Self {
        Self::Lua(error)
    }
}

type Answered = Result<Reply, Unanswered>;

impl ReplyBuilder {
    /// The reply for a value.
    pub(super) fn of(&mut self, value: &Value, depth: u32) -> Answered {
        self.take(size_of::<Reply>())?;
        Ok(match value {
            Value::String(text) => {
                self.take(text.as_bytes().len())?;
                Reply::copy(&text.as_bytes())
            }
            Value::Boolean(truth) if self.protocol == Protocol::Resp3 => Reply::Boolean(*truth),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(truncated(*number)),
            Value::Table(_) if depth == NESTED_MAX => Reply::error("ERR reached lua stack limit"),
            Value::Table(table) => self.of_table(table, depth + 1)?,
            _ => Reply::Null,
        })
    }

    fn take(&mut self, bytes: usize) -> Result<(), Unanswered> {
        let left = self.bytes.checked_sub(bytes);
        self.bytes = left.ok_or(Unanswered::TooLarge(Limit::Reply(self.bytes_max)))?;
        Ok(())
    }

    fn of_table(&mut self, table: &Table, depth: u32) -> Answered {
        let words = |text: &LuaString| text.to_string_lossy();
        if let Value::String(why) = table.raw_get("err")? {
            return Ok(Reply::error(words(&why)));
        }
        if let Value::String(word) = table.raw_get("ok")? {
            return Ok(Reply::Simple(words(&word).into()));
        }
        match table.raw_get("double")? {
            Value::Number(number) => return Ok(Reply::Double(number)),
            #[expect(clippy::cast_precision_loss, reason = "it was a float")]
            Value::Integer(number) => return Ok(Reply::Double(number as f64)),
            _ => {}
        }
        if let Value::String(number) = table.raw_get("big_number")? {
            return Ok(Reply::BigNumber(words(&number)));
        }
        if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            return Ok(Reply::Verbatim(words(&text)));
        }
        if let Value::Table(map) = table.raw_get("map")? {
            let pairs = map.pairs::<Value, Value>().map(|pair| {
                let (name, value) = pair?;
                Ok((self.of(&name, depth)?, self.of(&value, depth)?))
            });
            return Ok(Reply::Map(pairs.collect::<Result<_, Unanswered>>()?));
        }
        if let Value::Table(set) = table.raw_get("set")? {
            let items = set.pairs::<Value, Value>().map(|pair| self.of(&pair?.0, depth));
            return Ok(Reply::Set(items.collect::<Result<_, Unanswered>>()?));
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

#[expect(clippy::cast_possible_truncation, reason = "as in Redis: the fraction goes")]
fn truncated(number: f64) -> i64 {
    number as i64
}
