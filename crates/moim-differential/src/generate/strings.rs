//! String commands, and the values and numbers that other families use too.
//!
//! Values stay short here because `LCS` takes quadratic time. `large` has the long ones.

use super::draw::number;
use super::{Draw, Family};
use crate::replies::Command;
use crate::resp::Bytes;

pub(super) const FAMILY: Family = Family {
    name: "strings",
    weight: 60,
    commands: &[
        "GET <key>",
        "GET <key>",
        "SET <key> <value>",
        "SET <key> <integer>",
        "SET <key> <value> ( NX | XX )? ( GET )? \
         ( KEEPTTL | EX <seconds> | PX <milliseconds> | EXAT <unix-seconds> | PXAT <unix-milliseconds> )?",
        "SET <key> <value> ( NX | XX | GET | KEEPTTL | PERSIST | EX <seconds> | PX <milliseconds> \
         | EXAT <unix-seconds> | PXAT <unix-milliseconds> )+",
        "SETNX <key> <value>",
        "SETEX <key> <seconds> <value>",
        "PSETEX <key> <milliseconds> <value>",
        "GETSET <key> <value>",
        "GETDEL <key>",
        "GETEX <key> ( PERSIST | EX <seconds> | PX <milliseconds> | EXAT <unix-seconds> \
         | PXAT <unix-milliseconds> )*",
        "APPEND <key> <value>",
        "STRLEN <key>",
        "( GETRANGE | GETRANGE | SUBSTR ) <key> <index> <index>",
        "SETRANGE <key> <offset> <value>",
        "( INCR | DECR ) <key>",
        "( INCRBY | DECRBY ) <key> <integer>",
        "INCRBYFLOAT <key> <float>",
        "MGET ( <key> )+",
        "MSET ( <key> <value> )+",
        "MSETNX ( <key> <value> )+",
    ],
    sequences: &[
        "SET <key:1> <float> ; INCRBYFLOAT <key:1> <float> ; INCRBYFLOAT <key:1> <float>",
        "SET <key:1> <integer> EX <seconds> ; ( INCRBY | DECRBY ) <key:1> <integer> ; GET <key:1>",
    ],
    placeholders: &[
        ("value", value),
        ("integer", integer),
        ("float", float),
        ("index", index),
        ("offset", offset),
    ],
    value: Some(("string", |key| Command::on_key("GET", key))),
    ..Family::EMPTY
};

const EXTREME_INTEGERS: &[i64] = &[
    i64::MAX,
    i64::MAX - 1,
    i64::MIN,
    i64::MIN + 1,
    1 << 31,
    (1 << 31) - 1,
    -(1 << 31) - 1,
    1 << 32,
    (1 << 53) + 1,
    1 << 62,
];

const ODD_FLOATS: &str = "inf -inf +inf infinity nan -0 -0.0 0.1 .5 5. 1e3 1E-3 1e17 1e-17 1e-18 1e308 \
    1.7976931348623157e308 1e309 5e-324 1e5000 1e-5000 0x10 0x1p-2 1e +1.5 1,5 1.5x 3.0000000000000000001 \
    9007199254740993 18446744073709551615 123456789.123456789";

fn value(draw: &mut Draw) -> Bytes {
    match draw.rng.usize(0..12) {
        0 => Bytes::new(),
        1 | 2 => draw.bytes(12),
        3 => draw.bytes(200),
        4..7 => integer(draw),
        7 => float(draw),
        8 => {
            draw.word(&[" 1", "1 ", "007", "+1", "-", "1\0", "\r\n", "한글", "9223372036854775808"])
        }
        9 => vec![draw.pick(&[0, b'a', 0xff]); draw.pick(&[1, 8, 21, 44, 45, 130])],
        _ => draw.word(&["v", "hello", "hello world", "foobar"]),
    }
}

fn integer(draw: &mut Draw) -> Bytes {
    number(match draw.rng.usize(0..8) {
        0 | 1 => draw.pick(EXTREME_INTEGERS),
        2 => draw.rng.i64(-70_000..70_000),
        _ => draw.rng.i64(-3..12),
    })
}

fn float(draw: &mut Draw) -> Bytes {
    match draw.rng.usize(0..6) {
        0 | 1 => draw.word(&ODD_FLOATS.split_whitespace().collect::<Vec<_>>()),
        2 => format!("{}e{}", draw.rng.i32(-999..999), draw.rng.i32(-25..25)).into(),
        3 => integer(draw),
        _ => format!("{}.{}", draw.rng.i32(-200..200), draw.rng.u32(0..1000)).into(),
    }
}

fn index(draw: &mut Draw) -> Bytes {
    number(match draw.rng.usize(0..10) {
        0 => draw.pick(EXTREME_INTEGERS),
        1 | 2 => draw.rng.i64(-300..300),
        _ => draw.rng.i64(-8..12),
    })
}

/// An offset to write at. A large one is beyond Redis's limit, so that nothing large is allocated.
fn offset(draw: &mut Draw) -> Bytes {
    number(match draw.rng.usize(0..10) {
        0 => draw.pick(&[-1, i64::MIN, 1 << 29, 1 << 32, i64::MAX]),
        1 => draw.rng.i64(0..300),
        _ => draw.rng.i64(0..12),
    })
}
