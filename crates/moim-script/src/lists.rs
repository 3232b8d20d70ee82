//! `table.concat`. Lua's own version leaves garbage of many times the size of a long result.

use mlua::{MultiValue, Value};

use super::given::{Call, Fault, Given, Library, number_text, one, type_name};

pub(super) const LIBRARY: &[(&str, Library)] = &[("concat", concat)];

/// The significant digits with which Lua converts numbers to strings.
const DIGITS: usize = 14;

fn concat(call: &Call<'_>) -> Given<MultiValue> {
    let separator = if call.get(2).is_nil() { None } else { Some(call.text(2)?.as_bytes()) };
    let separator = separator.as_deref().unwrap_or_default();
    let Value::Table(list) = call.get(1) else { return Err(call.mistyped(1, "table")) };
    let first = call.integer_or(3, 1)?;
    let last = call.integer_or(4, i64::try_from(list.raw_len()).unwrap_or(i64::MAX))?;
    let mut out = Vec::new();
    for at in first..=last {
        call.charge(0)?;
        match list.raw_get(at)? {
            Value::String(text) => call.append(&mut out, &text.as_bytes())?,
            number @ (Value::Integer(_) | Value::Number(_)) => {
                call.append(&mut out, number_text(&number, DIGITS).as_bytes())?;
            }
            other => {
                let kind = type_name(&other);
                let why = format!("invalid value ({kind}) at index {at} in table for 'concat'");
                return Err(Fault::Said(why));
            }
        }
        if at < last && !separator.is_empty() {
            call.append(&mut out, separator)?;
        }
    }
    one(call.string(out)?)
}
