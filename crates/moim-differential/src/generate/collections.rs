//! Generic commands on collections, and the placeholders that the families of collections share.

use super::draw::number;
use super::{Draw, Family};
use crate::resp::Bytes;

pub(super) const FAMILY: Family = Family {
    name: "collections",
    weight: 12,
    commands: &[
        "( DEL | EXISTS | TYPE | PERSIST | TTL | OBJECT ENCODING ) <collection>",
        "EXPIRE <collection> <seconds> ( NX | XX )?",
        "PEXPIREAT <collection> <unix-milliseconds>",
        "( RENAME | RENAMENX ) <collection> ( <key> | <collection> )",
        "COPY <collection> ( <key> | <collection> ) ( REPLACE )?",
        "( GET <collection> | MGET <collection> <key> | STRLEN <collection> | INCR <collection> \
         | GETDEL <collection> | SET <collection> <value> ( NX | XX | GET | KEEPTTL ) )",
    ],
    outside_scripts: &["COPY <collection> <collection> DB <database>"],
    sequences: &[
        "DUMP <collection> ; RESTORE <key> <restore-lifetime> <other-dump> REPLACE",
        "( LMPOP 2 <list> LEFT | ZMPOP 2 <zset> MIN | BLMPOP 0.001 2 <list> LEFT | SINTERCARD 3 <set> LIMIT 1 \
         | ZUNION 2 <zset> WITHSCORES )",
        // A counter is stored as a collection, but must stay a string for every command.
        "DEL <key:1> ; INCRBY <key:1> <integer> ; ( EXPIRE <key:1> <seconds> ; )? ( INCR | DECR ) <key:1> ; \
         ( GET | TYPE | STRLEN | DUMP | TTL | PERSIST | GETDEL | BITCOUNT | HGETALL | LLEN | SORT | PFCOUNT \
         | OBJECT ENCODING ) <key:1> ; MGET <key:1> <key>",
        "SET <key:1> <integer> EX <seconds> ; INCR <key:1> ; ( APPEND <key:1> 0 | SETBIT <key:1> 7 1 \
         | SET <key:1> 5 ( NX | XX )? GET KEEPTTL | GETEX <key:1> PERSIST | COPY <key:1> <key> REPLACE \
         | RENAME <key:1> <key> | SADD <key:1> a ) ; INCR <key:1> ; TTL <key:1>",
        // A key that is emptied loses its expiry, and its next life starts with no elements.
        "EXPIRE <set:1> <seconds> ; SPOP <set:1> 100000 ; SADD <set:1> <member> ; TTL <set:1>",
        "MULTI ; EXPIRE <list:1> <seconds> ; ( DEL <list:1> | LTRIM <list:1> 1 0 | EXPIRE <list:1> 0 ) ; \
         ( RPUSH <list:1> <member> | HSET <list:1> <member> 1 | INCR <list:1> ) ; EXEC",
    ],
    placeholders: &[
        ("collection", collection),
        ("member", member),
        ("count", count),
        // A count that is only a little too high would turn an option into a key, which may be in any slot.
        ("bad-key-count", |draw| draw.word(&["0", "-1", "99", "9223372036854775807"])),
        ("member-pattern", |draw| draw.word(&["*", "m*", "?", "[1-3]*", "e1*", "", "nothing"])),
        // A command that waits for this time does not hold up the test.
        ("timeout", |draw| draw.word(&["0.001", "0.001", "1e-4", "0.002", "-1", "x", "", "inf"])),
    ],
    ..Family::EMPTY
};

/// One of the keys of a type. Sometimes it is a key that all families share, so that commands meet the wrong type.
pub(super) fn key_of(draw: &mut Draw, kind: &str) -> Bytes {
    if draw.one_in(8) {
        return draw.key();
    }
    let name = format!("{kind}{}", draw.pick(&[1, 1, 1, 2, 2, 3]));
    draw.key_named(name.as_bytes())
}

fn collection(draw: &mut Draw) -> Bytes {
    let kind = draw.pick(&["hash", "set", "list", "zset"]);
    key_of(draw, kind)
}

/// A field, member or item. There are few, so that commands often meet existing ones.
fn member(draw: &mut Draw) -> Bytes {
    match draw.rng.usize(0..12) {
        0 => {
            draw.pick(&[&b""[..], b"\xff\0\r\n", b"M1", b"01", b"-7", b"70000", &[b'm'; 70]]).into()
        }
        1..5 => number(draw.rng.i64(1..5)),
        _ => format!("m{}", draw.rng.usize(1..7)).into(),
    }
}

/// A count of elements. A negative one is small, because Redis would return that many.
fn count(draw: &mut Draw) -> Bytes {
    number(match draw.rng.usize(0..8) {
        0 => draw.pick(&[100, -100, 1 << 32, 1 << 62, i64::MAX, i64::MIN]),
        1 => draw.rng.i64(-4..0),
        _ => draw.rng.i64(0..5),
    })
}
