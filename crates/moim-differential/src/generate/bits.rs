//! Commands that treat a string as a sequence of bits.

use super::draw::number;
use super::{Draw, Family};
use crate::resp::Bytes;

pub(super) const FAMILY: Family = Family {
    name: "bits",
    weight: 20,
    commands: &[
        "SETBIT <key> <bit-offset> <bit>",
        "GETBIT <key> ( <bit-offset> | <index> )",
        "BITCOUNT <key> ( <index> <index> ( BYTE | BIT )? )?",
        "BITPOS <key> <bit> ( <index> ( <index> ( BYTE | BIT )? )? )?",
        "BITOP ( AND | OR | XOR | NOT ) <key> ( <key> | ( <key> )+ )",
        "BITFIELD <key> ( GET <field-type> <field-offset> | SET <field-type> <field-offset> <integer> \
         | INCRBY <field-type> <field-offset> <integer> | OVERFLOW ( WRAP | SAT | FAIL ) )*",
        "BITFIELD <key> OVERFLOW ( WRAP | SAT | FAIL ) \
         ( ( SET | INCRBY ) <field-type:1> <field-offset:1> <integer> )+",
        "BITFIELD_RO <key> ( GET <field-type> <field-offset> )* ( OVERFLOW SAT | SET u8 0 1 )?",
    ],
    placeholders: &[
        (
            "bit",
            |draw| if draw.one_in(12) { draw.word(&["2", "-1"]) } else { draw.word(&["0", "1"]) },
        ),
        ("bit-offset", bit_offset),
        ("field-type", field_type),
        ("field-offset", field_offset),
    ],
    ..Family::EMPTY
};

/// A large offset is beyond Redis's limit, so that nothing large is allocated.
fn bit_offset(draw: &mut Draw) -> Bytes {
    number(match draw.rng.usize(0..16) {
        0 => draw.pick(&[-1, 1 << 32, i64::MAX]),
        1 | 2 => draw.rng.i64(0..2000),
        _ => draw.rng.i64(0..70),
    })
}

fn field_type(draw: &mut Draw) -> Bytes {
    match draw.rng.usize(0..20) {
        0 => draw.word(&["u64", "i65", "i0", "u", "x8", "I8", "U8", "i08", "i-1"]),
        1..10 => draw.word(&["i1", "u1", "i8", "u8", "i32", "u32", "i63", "u63", "i64"]),
        _ => format!("{}{}", draw.pick(&["i", "u"]), draw.rng.u8(1..64)).into(),
    }
}

fn field_offset(draw: &mut Draw) -> Bytes {
    match draw.rng.usize(0..24) {
        0 => draw.word(&["#", "#-1", "#4294967296", "##1"]),
        1..8 => format!("#{}", draw.rng.u8(0..6)).into(),
        _ => bit_offset(draw),
    }
}
