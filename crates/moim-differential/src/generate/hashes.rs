//! Hash commands.

use super::collections::key_of;
use super::{Draw, Family};
use crate::replies::{Check, Command};
use crate::resp::Bytes;

pub(super) const FAMILY: Family = Family {
    name: "hashes",
    weight: 18,
    setup: &["HSET <hash> ( <member> <field-value> )+ ( <member> <field-value> )+"],
    commands: &[
        "( HSET | HSET | HMSET ) <hash> ( <member> <field-value> )+",
        "HSET <hash> <member> <value>",
        "HSETNX <hash> <member> <field-value>",
        "HDEL <hash> ( <member> )+",
        "HINCRBY <hash> <member> <integer>",
        "HINCRBYFLOAT <hash> <member> ( 1 | -0.5 | 2.25 | 1e2 | inf )",
        "( HGET | HEXISTS | HSTRLEN ) <hash> <member>",
        "HMGET <hash> ( <member> )+",
        "( HGETALL | HGETALL | HKEYS | HVALS | HLEN ) <hash>",
        "HRANDFIELD <hash> ( <count> ( WITHVALUES )? )?",
        "HSCAN <hash> 0 ( MATCH <member-pattern> | COUNT <count> )*",
    ],
    sequences: &[
        "HSET <hash:1> f <float> ; HINCRBYFLOAT <hash:1> f <float> ; HINCRBYFLOAT <hash:1> f <float>",
        "HSET <hash:1> f <integer> ; HINCRBY <hash:1> f <integer> ; HGET <hash:1> f",
        "HSET <hash:1> ( <element> <field-value> )# ; HSCAN <hash:1> 0 ( MATCH e1* )? COUNT 200 ; \
         HRANDFIELD <hash:1> 90 WITHVALUES ; HDEL <hash:1> ( <element> )#",
    ],
    placeholders: &[("hash", |draw| key_of(draw, "hash")), ("field-value", field_value)],
    checks: &[
        ("HGETALL", Check::UnorderedPairs),
        ("HKEYS", Check::Unordered),
        ("HVALS", Check::Unordered),
        ("HRANDFIELD", Check::Random),
        ("HSCAN", Check::Scan),
    ],
    value: Some(("hash", |key| Command::on_key("HGETALL", key))),
    ..Family::EMPTY
};

fn field_value(draw: &mut Draw) -> Bytes {
    draw.word(&["0", "1", "-5", "12", "1.5", "v", "hello", "", " 1"])
}
