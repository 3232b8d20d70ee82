//! Set commands.

use super::Family;
use super::collections::key_of;
use crate::replies::{Check, Command};

pub(super) const FAMILY: Family = Family {
    name: "sets",
    weight: 18,
    setup: &[
        "SADD <set> ( <member> )+ ( <member> )+",
        "SADD <set> ( 1 | 2 | 3 | 4 | -7 | 70000 )+",
    ],
    commands: &[
        "SADD <set> ( <member> )+",
        "SADD <set> ( <member> )+",
        "SREM <set> ( <member> )+",
        "SMOVE <set> <set> <member>",
        "( SMEMBERS | SCARD ) <set>",
        "( SISMEMBER <set> <member> | SMISMEMBER <set> ( <member> )+ )",
        "SRANDMEMBER <set> ( <count> )?",
        // A pop of only some members ends the case, unless it is sent by itself.
        "SPOP <set> ( 0 | -1 | 100000 | <count> )",
        "SSCAN <set> 0 ( MATCH <member-pattern> | COUNT <count> )*",
        "( SINTER | SUNION | SDIFF ) ( <set> )+",
        "( SINTERSTORE | SUNIONSTORE | SDIFFSTORE ) <set> ( <set> )+",
        "SINTERCARD ( 1 <set> | 2 <set> <set> | 3 <set> <set> <set> | <bad-key-count> <set> ) ( LIMIT <count> )*",
    ],
    sequences: &[
        "SPOP <set> ( <count> )?",
        "SADD <set:1> ( <member> )+ ; SPOP <set:1> ; SPOP <set:1> 2",
        "SADD <set:1> ( <element> )# ; SSCAN <set:1> 0 ( MATCH e1* )? COUNT 200 ; SPOP <set:1> 90",
    ],
    placeholders: &[("set", |draw| key_of(draw, "set"))],
    checks: &[
        ("SMEMBERS", Check::Unordered),
        ("SINTER", Check::Unordered),
        ("SUNION", Check::Unordered),
        ("SDIFF", Check::Unordered),
        ("SPOP", Check::Random),
        ("SRANDMEMBER", Check::Random),
        ("SSCAN", Check::Scan),
    ],
    value: Some(("set", |key| Command::on_key("SMEMBERS", key))),
    ..Family::EMPTY
};
