//! `bit`: the 32-bit operations of the library `LuaBitOp`.

use mlua::{MultiValue, Value};

use super::given::{Call, Given, Library, one};

pub(super) const LIBRARY: &[(&str, Library)] = &[
    ("tobit", |call| answer(bits(call, 1)?)),
    ("bnot", |call| answer(!bits(call, 1)?)),
    ("bswap", |call| answer(bits(call, 1)?.swap_bytes())),
    ("band", |call| fold(call, |one, other| one & other)),
    ("bor", |call| fold(call, |one, other| one | other)),
    ("bxor", |call| fold(call, |one, other| one ^ other)),
    ("lshift", |call| shift(call, u32::wrapping_shl)),
    ("rshift", |call| shift(call, u32::wrapping_shr)),
    ("arshift", |call| shift(call, |bits, by| bits.cast_signed().wrapping_shr(by).cast_unsigned())),
    ("rol", |call| shift(call, u32::rotate_left)),
    ("ror", |call| shift(call, u32::rotate_right)),
    ("tohex", tohex),
];

/// The lowest 32 bits of an argument, after rounding it to the nearest integer.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "only the lowest bits count"
)]
fn bits(call: &Call<'_>, at: usize) -> Given<u32> {
    if let Value::Integer(number) = call.get(at) {
        return Ok(*number as u32);
    }
    let number = call.number(at)?.round_ties_even();
    let rest = number.rem_euclid(4_294_967_296.0);
    Ok(if rest.is_finite() { rest as u32 } else { 0 })
}

fn answer(bits: u32) -> Given<MultiValue> {
    one(Value::Integer(bits.cast_signed().into()))
}

fn fold(call: &Call<'_>, join: fn(u32, u32) -> u32) -> Given<MultiValue> {
    let mut joined = bits(call, 1)?;
    for at in 2..=call.len() {
        joined = join(joined, bits(call, at)?);
    }
    answer(joined)
}

fn shift(call: &Call<'_>, by: fn(u32, u32) -> u32) -> Given<MultiValue> {
    answer(by(bits(call, 1)?, bits(call, 2)? & 31))
}

/// The second argument is the number of digits, 8 by default. A negative one selects capitals.
fn tohex(call: &Call<'_>) -> Given<MultiValue> {
    let value = bits(call, 1)?;
    let wanted = if call.len() < 2 { 8 } else { bits(call, 2)?.cast_signed() };
    let digits = wanted.unsigned_abs().min(8) as usize;
    let text = if wanted < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    one(call.string(&text[8 - digits..])?)
}
