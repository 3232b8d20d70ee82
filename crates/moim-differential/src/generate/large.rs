//! Commands with thousands of arguments or with long values.

use super::{Draw, Family};
use crate::resp::Bytes;

pub(super) const FAMILY: Family = Family {
    name: "large",
    weight: 1,
    outside_scripts: &[
        "( MSET | MSETNX ) ( <many-keys> <integer> )#",
        "( MGET | EXISTS | TOUCH ) ( <many-keys> | <key> )#",
        "( DEL | UNLINK ) ( <many-keys> | <key> )#",
        "( SET | APPEND | GETSET ) <large-key> <large-value>",
        "SETRANGE <large-key> ( 1000 | 70000 ) <value>",
        "( GET <large-key> | GETRANGE <large-key> <index> <index> | RENAME <large-key> <large-key> )",
    ],
    sequences: &[
        "MSET ( <many-keys> <integer> )# ; MGET ( <many-keys> )# ; DEL ( <many-keys> )#",
        "SET <key:1> <value> ; ( MGET | EXISTS | DEL ) ( <key:1> )#",
    ],
    placeholders: &[
        ("many-keys", many_keys),
        ("large-key", large_key),
        ("large-value", large_value),
    ],
    ..Family::EMPTY
};

fn many_keys(draw: &mut Draw) -> Bytes {
    let name = format!("m{}", draw.rng.usize(0..5000));
    draw.key_named(name.as_bytes())
}

fn large_key(draw: &mut Draw) -> Bytes {
    let name = draw.word(&["large1", "large2"]);
    draw.key_named(&name)
}

fn large_value(draw: &mut Draw) -> Bytes {
    if draw.rng.bool() { draw.bytes(70_000) } else { draw.bytes(20).repeat(3000) }
}
