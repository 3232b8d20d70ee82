//! `PFADD`, `PFCOUNT` and `PFMERGE`. Their values are strings, so the bytes are compared too.

use super::{Draw, Family};
use crate::resp::Bytes;

pub(super) const FAMILY: Family = Family {
    name: "hyperloglog",
    weight: 10,
    commands: &[
        "PFADD <sketch> ( <element> | <value> )*",
        "PFADD <sketch> ( <element> )+",
        "PFCOUNT <sketch:1> <sketch:1>",
        "PFCOUNT <sketch> ( <sketch> )+",
        "PFMERGE <sketch> ( <sketch> )*",
        "( GET <sketch> | DEL <sketch> | EXPIRE <sketch> <seconds> | COPY <sketch> <key> REPLACE )",
    ],
    // In Redis, `PFCOUNT` of one key writes that key. So it is sent alone and while nothing is watched.
    sequences: &[
        "UNWATCH ; PFCOUNT <sketch>",
        "UNWATCH ; PFADD <sketch:1> ( <element> )+ ; PFCOUNT <sketch:1>",
        // Thousands of elements turn the sparse encoding into the dense one.
        "UNWATCH ; PFADD <large-key:1> ( <element> )# ; PFCOUNT <large-key:1> ; \
         PFMERGE <large-key:2> <large-key:1> <sketch> ; PFCOUNT <large-key:2> <sketch>",
        "UNWATCH ; PFADD <sketch:1> <element> ; \
         ( APPEND <sketch:1> <value> | SETRANGE <sketch:1> ( 0 | 4 | 5 | 8 | 15 | 16 ) ( x | 0 ) ) ; \
         ( PFCOUNT <sketch:1> | PFCOUNT <sketch:1> <sketch> | PFMERGE <sketch> <sketch:1> )",
    ],
    placeholders: &[("sketch", sketch), ("element", element)],
    ..Family::EMPTY
};

fn sketch(draw: &mut Draw) -> Bytes {
    if draw.one_in(8) {
        return draw.key();
    }
    let name = draw.word(&["h1", "h2", "h3"]);
    draw.key_named(&name)
}

fn element(draw: &mut Draw) -> Bytes {
    let count = draw.pick(&[5, 1_000_000, 1_000_000]);
    format!("e{}", draw.rng.u32(0..count)).into()
}
