//! `math.random` with the generator that Redis uses, `lrand48`. The seed is part of the program, so
//! each call of a script gets different numbers, but a retry of that call gets the same ones.

use mlua::{MultiValue, Value};

use super::given::{Call, Fault, Given, Library, one};

pub(super) const LIBRARY: &[(&str, Library)] = &[("random", random), ("randomseed", randomseed)];

/// The low 16 bits of the state after seeding.
const SEED: u64 = 0x330e;

const FACTOR: u64 = 0x5_deec_e66d;
pub(super) const STATES: u64 = 1 << 48;
const VALUES: u64 = 1 << 31;

fn draw(call: &Call<'_>) -> u64 {
    let next = call.host.random.get().wrapping_mul(FACTOR).wrapping_add(0xb) % STATES;
    call.host.random.set(next);
    next >> 17
}

#[expect(clippy::cast_precision_loss, reason = "31 bits fit")]
fn random(call: &Call<'_>) -> Given<MultiValue> {
    // The remainder keeps the result below 1.
    let share = (draw(call) % (VALUES - 1)) as f64 / (VALUES - 1) as f64;
    let (from, to) = match call.len() {
        0 => return one(Value::Number(share)),
        1 => (1, call.integer(1)?),
        2 => (call.integer(1)?, call.integer(2)?),
        _ => return Err(Fault::said("wrong number of arguments")),
    };
    if from > to {
        return Err(call.bad(call.len(), "interval is empty"));
    }
    let count = to.saturating_sub(from).saturating_add(1) as f64;
    one(Value::Number((share * count).floor() + from as f64))
}

fn randomseed(call: &Call<'_>) -> Given<MultiValue> {
    let seed = u64::from_le_bytes(call.integer(1)?.to_le_bytes()) & 0xffff_ffff;
    call.host.random.set((seed << 16) + SEED);
    Ok(MultiValue::new())
}
