//! `cjson`, with the output, errors and settings that it has in Redis. This file has the settings,
//! which last until the script ends.

mod decode;
mod encode;

use mlua::{MultiValue, Value};

use super::given::{Call, Given, Library, one};
use super::limits::NESTED_MAX;

pub(super) const LIBRARY: &[(&str, Library)] = &[
    ("encode", encode::encode),
    ("decode", decode::decode),
    ("encode_sparse_array", encode_sparse_array),
    ("encode_max_depth", encode_max_depth),
    ("decode_max_depth", decode_max_depth),
    ("encode_number_precision", encode_number_precision),
    ("encode_keep_buffer", encode_keep_buffer),
    ("encode_invalid_numbers", encode_invalid_numbers),
    ("decode_invalid_numbers", decode_invalid_numbers),
];

/// The deepest nesting. A larger setting is accepted but has no effect.
const DEPTH_MAX: i64 = NESTED_MAX as i64;

/// The length to which an invalid option in an error message is cut.
const OPTION_SHOWN_BYTES_MAX: usize = 128;

/// How infinity and NaN are encoded, which JSON cannot represent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Invalid {
    Refused,
    Written,
    Null,
}

/// The settings of `cjson`.
#[derive(Clone, Copy, Debug)]
pub(super) struct JsonSettings {
    sparse_converts: bool,
    sparse_ratio: i64,
    sparse_safe: i64,
    encode_depth_max: i64,
    decode_depth_max: i64,
    precision: usize,
    invalid: Invalid,
    reads_invalid: bool,
    /// Scripts can set and read this, but it has no effect.
    keeps_buffer: bool,
}

impl Default for JsonSettings {
    fn default() -> Self {
        Self {
            sparse_converts: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth_max: DEPTH_MAX,
            decode_depth_max: DEPTH_MAX,
            precision: 14,
            invalid: Invalid::Refused,
            reads_invalid: true,
            keeps_buffer: true,
        }
    }
}

fn set(call: &Call<'_>, change: impl FnOnce(&mut JsonSettings)) {
    let mut settings = call.host.json.get();
    change(&mut settings);
    call.host.json.set(settings);
}

/// Rejects a call with more arguments than the setting has.
fn at_most(call: &Call<'_>, count: usize) -> Given<()> {
    if call.len() > count {
        return Err(call.bad(count + 1, "found too many arguments"));
    }
    Ok(())
}

/// The first argument as a switch: a boolean, `"on"` or `"off"`. Without one, returns `now`.
fn switch(call: &Call<'_>, now: bool) -> Given<bool> {
    match call.get(1) {
        Value::Nil => Ok(now),
        Value::Boolean(on) => Ok(*on),
        _ => match &*call.text(1)?.as_bytes() {
            b"on" => Ok(true),
            b"off" => Ok(false),
            other => {
                let shown =
                    String::from_utf8_lossy(&other[..other.len().min(OPTION_SHOWN_BYTES_MAX)]);
                Err(call.bad(1, &format!("invalid option '{shown}'")))
            }
        },
    }
}

/// An integer argument within bounds. Without one, returns `now`.
fn within(call: &Call<'_>, at: usize, now: i64, low: i64, high: i64) -> Given<i64> {
    let number = call.integer_or(at, now)?;
    if (low..=high).contains(&number) {
        return Ok(number);
    }
    // Redis names the first argument, whichever one is wrong.
    Err(call.bad(1, &format!("expected integer between {low} and {high}")))
}

fn encode_sparse_array(call: &Call<'_>) -> Given<MultiValue> {
    let now = call.host.json.get();
    at_most(call, 3)?;
    let converts = switch(call, now.sparse_converts)?;
    let ratio = within(call, 2, now.sparse_ratio, 0, i64::from(i32::MAX))?;
    let safe = within(call, 3, now.sparse_safe, 0, i64::from(i32::MAX))?;
    set(call, |settings| {
        (settings.sparse_converts, settings.sparse_ratio, settings.sparse_safe) =
            (converts, ratio, safe);
    });
    Ok(MultiValue::from_vec(vec![
        Value::Boolean(converts),
        Value::Integer(ratio),
        Value::Integer(safe),
    ]))
}

fn encode_max_depth(call: &Call<'_>) -> Given<MultiValue> {
    at_most(call, 1)?;
    let depth = within(call, 1, call.host.json.get().encode_depth_max, 1, i64::from(i32::MAX))?;
    set(call, |settings| settings.encode_depth_max = depth.min(DEPTH_MAX));
    one(Value::Integer(depth))
}

fn decode_max_depth(call: &Call<'_>) -> Given<MultiValue> {
    at_most(call, 1)?;
    let depth = within(call, 1, call.host.json.get().decode_depth_max, 1, i64::from(i32::MAX))?;
    set(call, |settings| settings.decode_depth_max = depth.min(DEPTH_MAX));
    one(Value::Integer(depth))
}

fn encode_number_precision(call: &Call<'_>) -> Given<MultiValue> {
    at_most(call, 1)?;
    let now = i64::try_from(call.host.json.get().precision).unwrap_or(1);
    let precision = within(call, 1, now, 1, 16)?;
    set(call, |settings| settings.precision = usize::try_from(precision).unwrap_or(1));
    one(Value::Integer(precision))
}

fn encode_keep_buffer(call: &Call<'_>) -> Given<MultiValue> {
    at_most(call, 1)?;
    let chosen = switch(call, call.host.json.get().keeps_buffer)?;
    set(call, |settings| settings.keeps_buffer = chosen);
    one(Value::Boolean(chosen))
}

fn encode_invalid_numbers(call: &Call<'_>) -> Given<MultiValue> {
    at_most(call, 1)?;
    let chosen = match call.get(1) {
        Value::Nil => call.host.json.get().invalid,
        Value::String(option) if option == "null" => Invalid::Null,
        _ if switch(call, false)? => Invalid::Written,
        _ => Invalid::Refused,
    };
    set(call, |settings| settings.invalid = chosen);
    match chosen {
        Invalid::Null => one(call.string("null")?),
        other => one(Value::Boolean(other == Invalid::Written)),
    }
}

fn decode_invalid_numbers(call: &Call<'_>) -> Given<MultiValue> {
    at_most(call, 1)?;
    let chosen = switch(call, call.host.json.get().reads_invalid)?;
    set(call, |settings| settings.reads_invalid = chosen);
    one(Value::Boolean(chosen))
}
