//! The arguments, results and failures of library functions that are written in Rust.

use std::rc::Rc;

use mlua::{Function, Lua, LuaString, MultiValue, Value};
use moim_commands::decimal;

use super::errors;
use super::host::Host;

/// Why a library function failed.
#[derive(Debug)]
pub(super) enum Fault {
    /// A message, which is raised with the position of the script's call.
    Said(String),
    /// A limit was exceeded, or Lua itself failed.
    Lua(mlua::Error),
}

impl Fault {
    pub(super) fn said(text: impl Into<String>) -> Self {
        Self::Said(text.into())
    }
}

impl From<mlua::Error> for Fault {
    fn from(error: mlua::Error) -> Self {
        Self::Lua(error)
    }
}

/// The result of a library function.
pub(super) type Given<T> = Result<T, Fault>;

/// One call of a library function. Arguments are numbered from 1, as in Lua.
pub(super) struct Call<'a> {
    pub(super) lua: &'a Lua,
    pub(super) host: &'a Host,
    name: &'static str,
    values: MultiValue,
}

/// A function of a library.
pub(super) type Library = fn(&Call<'_>) -> Given<MultiValue>;

/// Wraps a library function as a Lua function.
pub(super) fn function(
    lua: &Lua,
    host: &Rc<Host>,
    name: &'static str,
    run: Library,
) -> mlua::Result<Function> {
    let host = Rc::clone(host);
    lua.create_function(move |lua, values: MultiValue| {
        let call = Call { lua, host: &host, name, values };
        host.meter.uncapped(lua, || run(&call))?.map_err(|fault| match fault {
            Fault::Said(why) => errors::at_caller(lua, &why),
            Fault::Lua(error) => error,
        })
    })
}

/// Returns a single result.
#[expect(clippy::unnecessary_wraps, reason = "library functions return a `Result`")]
pub(super) fn one(value: Value) -> Given<MultiValue> {
    Ok(MultiValue::from_vec(vec![value]))
}

impl Call<'_> {
    /// The number of arguments.
    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    /// An argument, or nil if it is missing.
    pub(super) fn get(&self, at: usize) -> &Value {
        self.values.get(at - 1).unwrap_or(&Value::Nil)
    }

    /// The arguments from a position on.
    pub(super) fn from(&self, at: usize) -> impl Iterator<Item = &Value> {
        self.values.iter().skip(at - 1)
    }

    /// The error for a bad argument, worded as in Lua.
    pub(super) fn bad(&self, at: usize, why: &str) -> Fault {
        let is_method = |frame: &mlua::debug::Debug<'_>| frame.names().name_what == Some("method");
        // In a method call, the value before the colon is not counted.
        match at - usize::from(self.lua.inspect_stack(0, is_method).unwrap_or_default()) {
            0 => Fault::Said(format!("calling '{}' on bad self ({why})", self.name)),
            at => Fault::Said(format!("bad argument #{at} to '{}' ({why})", self.name)),
        }
    }

    /// The error for an argument of the wrong type.
    pub(super) fn mistyped(&self, at: usize, expected: &str) -> Fault {
        let got = if at > self.len() { "no value" } else { type_name(self.get(at)) };
        self.bad(at, &format!("{expected} expected, got {got}"))
    }

    /// A string argument. A number is converted.
    pub(super) fn text(&self, at: usize) -> Given<LuaString> {
        match self.get(at) {
            Value::String(text) => Ok(text.clone()),
            number @ (Value::Integer(_) | Value::Number(_)) => {
                let text = self.lua.coerce_string(number.clone())?;
                text.ok_or_else(|| self.mistyped(at, "string"))
            }
            _ => Err(self.mistyped(at, "string")),
        }
    }

    /// A number argument. A string is converted.
    pub(super) fn number(&self, at: usize) -> Given<f64> {
        let number = match self.get(at) {
            text @ Value::String(digits) => {
                self.charge_bytes(digits.as_bytes().len())?;
                self.lua.coerce_number(text.clone())?
            }
            other => float(other),
        };
        number.ok_or_else(|| self.mistyped(at, "number"))
    }

    /// An optional number argument without its fraction.
    #[expect(clippy::cast_possible_truncation, reason = "as in Lua")]
    pub(super) fn integer_or(&self, at: usize, default: i64) -> Given<i64> {
        match self.get(at) {
            Value::Nil => Ok(default),
            _ => Ok(self.number(at)? as i64),
        }
    }

    /// A required number argument without its fraction.
    #[expect(clippy::cast_possible_truncation, reason = "as in Lua")]
    pub(super) fn integer(&self, at: usize) -> Given<i64> {
        Ok(self.number(at)? as i64)
    }

    /// Creates a Lua string, after charging for it.
    pub(super) fn string(&self, bytes: impl AsRef<[u8]>) -> Given<Value> {
        Ok(self.host.meter.string(self.lua, bytes.as_ref())?)
    }

    /// Counts steps, and fails if the script has exceeded a limit.
    pub(super) fn charge(&self, steps: u64) -> Given<()> {
        Ok(self.host.meter.charge(self.lua, steps)?)
    }

    /// Counts the steps for copying or scanning this many bytes.
    pub(super) fn charge_bytes(&self, bytes: usize) -> Given<()> {
        Ok(self.host.meter.charge_bytes(self.lua, bytes)?)
    }

    /// Fails unless a buffer of this size fits within the memory limit.
    pub(super) fn reserve(&self, bytes: usize) -> Given<()> {
        Ok(self.host.meter.reserve(self.lua, bytes)?)
    }

    /// Appends to a buffer, if the buffer then still fits within the memory limit.
    pub(super) fn append(&self, out: &mut Vec<u8>, bytes: &[u8]) -> Given<()> {
        self.reserve(out.len() + bytes.len())?;
        out.extend_from_slice(bytes);
        Ok(())
    }
}

/// The value as a float, if it is a number. `mlua` presents whole floats as integers.
#[expect(clippy::cast_precision_loss, reason = "the integer was a float")]
pub(super) fn float(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// Formats a number as C's `%g` does with this many significant digits.
pub(super) fn number_text(number: &Value, digits: usize) -> String {
    match number {
        // Most numbers are short integers, for which the general method is slow.
        Value::Integer(whole) if (whole.unsigned_abs().max(1).ilog10() as usize) < digits => {
            whole.to_string()
        }
        other => decimal::general(float(other).unwrap_or(f64::NAN), digits),
    }
}

/// Formats a number for a command. The text is that of a score, so a script finds a member that is named after its score.
pub(super) fn argument_text(number: &Value) -> String {
    // Adding zero turns -0 into 0, which commands accept as an integer.
    decimal::shortest(float(number).unwrap_or(f64::NAN) + 0.0)
}

/// The type of a value as Lua names it.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) | Value::Number(_) => "number",
        Value::LightUserData(_) | Value::UserData(_) | Value::Error(_) | Value::Other(_) => {
            "userdata"
        }
        other => other.type_name(),
    }
}
