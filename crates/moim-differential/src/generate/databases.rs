//! Commands that concern a whole database, or more than one database.

use super::draw::number;
use super::{Draw, Family, ONE_SLOT_DATABASE};
use crate::replies::{Check, DATABASES};
use crate::resp::Bytes;

pub(super) const FAMILY: Family = Family {
    name: "databases",
    weight: 10,
    outside_scripts: &[
        "SELECT <selectable-database>",
        "COPY <key> <key> ( REPLACE )? DB <database> ( REPLACE | DB <database> )?",
        "KEYS <pattern>",
        "KEYS <pattern>",
        "DBSIZE",
        "( RANDOMKEY | RANDOMKEY | FLUSHDB ( SYNC | ASYNC )* | FLUSHALL ( SYNC | ASYNC )* )",
    ],
    sequences: &[
        "SCAN 0 ( MATCH <pattern> | COUNT ( 7 | 100 | 100000 ) | TYPE ( string | STRING | hash | list | set | zset | x ) )*",
        "SCAN 0 MATCH <pattern> COUNT 1000",
        "SCAN ( x | 18446744073709551616 | 0 COUNT ( 0 | -1 | x ) | 0 MATCH | 0 NOTHING 1 )",
        "SWAPDB 0 ( 1 | 2 )",
    ],
    placeholders: &[
        ("database", database),
        ("selectable-database", selectable_database),
        ("pattern", pattern),
    ],
    checks: &[("KEYS", Check::Unordered), ("SCAN", Check::Scan), ("RANDOMKEY", Check::Type)],
    ..Family::EMPTY
};

fn database(draw: &mut Draw) -> Bytes {
    if draw.one_in(8) {
        return number(draw.pick(&[-1, 16, 1 << 31, i64::MAX]));
    }
    number(draw.rng.u8(DATABASES).into())
}

/// A case that relies on the one-slot database must not leave it.
fn selectable_database(draw: &mut Draw) -> Bytes {
    if draw.one_slot_database { number(ONE_SLOT_DATABASE.into()) } else { database(draw) }
}

fn pattern(draw: &mut Draw) -> Bytes {
    const PARTS: &[&str] = &[
        "*", "*", "*", "?", "a", "b", "{t*}", "[a-c]", "[c-a]", "[^a]", "[ab", "[]", "[a-]", "\\*",
        "\\", "[\\]a]",
    ];
    match draw.rng.usize(0..6) {
        0 => "*".into(),
        1 => draw.key(),
        _ => (0..draw.rng.usize(0..4)).flat_map(|_| draw.word(PARTS)).collect(),
    }
}
