//! `cjson.encode`: writes Lua's values as JSON.

use mlua::{LuaString, MultiValue, Table, Value};

use super::{Invalid, JsonSettings};
use crate::given::{Call, Fault, Given, float, number_text, one, type_name};

pub(super) fn encode(call: &Call<'_>) -> Given<MultiValue> {
    if call.len() != 1 {
        return Err(call.bad(1, "expected 1 argument"));
    }
    let mut writer = Writer { call, settings: call.host.json.get(), out: Vec::new() };
    writer.value(call.get(1), 0)?;
    one(call.string(writer.out)?)
}

struct Writer<'a> {
    call: &'a Call<'a>,
    settings: JsonSettings,
    out: Vec<u8>,
}

fn unfit(value: &Value, why: &str) -> Fault {
    Fault::Said(format!("Cannot serialise {}: {why}", type_name(value)))
}

impl Writer<'_> {
    fn value(&mut self, value: &Value, depth: i64) -> Given<()> {
        self.call.charge(1)?;
        self.call.reserve(self.out.len())?;
        match value {
            value if value.is_null() || value.is_nil() => self.out.extend_from_slice(b"null"),
            Value::Boolean(truth) => self.out.extend_from_slice(truth.to_string().as_bytes()),
            Value::Integer(_) | Value::Number(_) => self.number(value)?,
            Value::String(text) => self.text(text)?,
            Value::Table(table) => self.table(table, depth + 1)?,
            other => return Err(unfit(other, "type not supported")),
        }
        Ok(())
    }

    fn number(&mut self, value: &Value) -> Given<()> {
        let number = float(value).unwrap_or(f64::NAN);
        let text = match self.settings.invalid {
            _ if number.is_finite() => number_text(value, self.settings.precision),
            Invalid::Refused => return Err(unfit(value, "must not be NaN or Inf")),
            Invalid::Written => number_text(value, self.settings.precision),
            Invalid::Null => "null".to_owned(),
        };
        self.out.extend_from_slice(text.as_bytes());
        Ok(())
    }

    fn text(&mut self, text: &LuaString) -> Given<()> {
        let needs_escape = |byte: &u8| matches!(byte, b'"' | b'\\' | b'/' | 0..0x20 | 0x7f);
        let text = text.as_bytes();
        let mut rest = &*text;
        self.out.push(b'"');
        while let Some(at) = rest.iter().position(needs_escape) {
            self.call.charge(0)?;
            self.call.append(&mut self.out, &rest[..at])?;
            self.escape(rest[at]);
            rest = &rest[at + 1..];
        }
        self.call.append(&mut self.out, rest)?;
        self.out.push(b'"');
        Ok(())
    }

    fn escape(&mut self, byte: u8) {
        let short = match byte {
            b'"' | b'\\' | b'/' => byte,
            0x08 => b'b',
            b'\t' => b't',
            b'\n' => b'n',
            0x0c => b'f',
            b'\r' => b'r',
            _ => {
                let digit = |half: u8| b"0123456789abcdef"[usize::from(half)];
                self.out.extend([b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte & 15)]);
                return;
            }
        };
        self.out.extend([b'\\', short]);
    }

    fn table(&mut self, table: &Table, depth: i64) -> Given<()> {
        if depth > self.settings.encode_depth_max {
            let text = format!("Cannot serialise, excessive nesting ({depth})");
            return Err(Fault::Said(text));
        }
        match self.array_length(table)? {
            Some(length) if length > 0 => {
                for at in 1..=length {
                    self.out.push(if at == 1 { b'[' } else { b',' });
                    self.value(&table.raw_get(at)?, depth)?;
                }
                self.out.push(b']');
            }
            _ => self.object(table, depth)?,
        }
        Ok(())
    }

    /// The table's length if it is encoded as an array.
    fn array_length(&self, table: &Table) -> Given<Option<i64>> {
        let (mut last, mut count) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            self.call.charge(1)?;
            match pair?.0 {
                Value::Integer(at) if at >= 1 => (last, count) = (last.max(at), count + 1),
                _ => return Ok(None),
            }
        }
        let JsonSettings { sparse_ratio, sparse_safe, sparse_converts, .. } = self.settings;
        if sparse_ratio > 0 && last > count * sparse_ratio && last > sparse_safe {
            if !sparse_converts {
                return Err(Fault::said("Cannot serialise table: excessively sparse array"));
            }
            return Ok(None);
        }
        Ok(Some(last))
    }

    fn object(&mut self, table: &Table, depth: i64) -> Given<()> {
        self.out.push(b'{');
        let begin = self.out.len();
        for pair in table.pairs::<Value, Value>() {
            let (name, value) = pair?;
            if self.out.len() > begin {
                self.out.push(b',');
            }
            match &name {
                Value::String(text) => self.text(text)?,
                Value::Integer(_) | Value::Number(_) => {
                    self.out.push(b'"');
                    self.number(&name)?;
                    self.out.push(b'"');
                }
                _ => return Err(unfit(&name, "table key must be a number or string")),
            }
            self.out.push(b':');
            self.value(&value, depth)?;
        }
        self.out.push(b'}');
        Ok(())
    }
}
