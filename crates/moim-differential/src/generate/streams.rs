//! Stream commands.
//!
//! Moim follows Redis 7.2, which also creates a consumer that finds nothing. So the commands that show consumers appear
//! only in sequences that create them first. In Redis, the commands of groups do not fire `WATCH`, so they use keys that
//! are never watched.

use super::collections::key_of;
use super::{Draw, Family};
use crate::replies::{Check, Command};
use crate::resp::Bytes;

pub(super) const FAMILY: Family = Family {
    name: "streams",
    weight: 24,
    setup: &[
        "XGROUP CREATE <log:1> <group:1> 0 MKSTREAM ; ( XADD <log:1> 1-* <member> <member> ; )+ \
         XREADGROUP GROUP <group:1> <consumer> COUNT 2 STREAMS <log:1> >",
        "( XADD <stream:1> 2-* <member> <member> ; )+ XADD <stream:1> 3-* <member> <member>",
    ],
    commands: &[
        "XADD <stream> ( NOMKSTREAM | MAXLEN ( = )? <count> | MINID <id> | LIMIT <count> )* <new-id> \
         ( <member> <member> )+",
        "XADD <log> <new-id> <member> <member>",
        "( XLEN <stream> | XINFO STREAM <stream> )",
        "( XRANGE | XREVRANGE ) <stream> <id-bound> <id-bound> ( COUNT <count> )*",
        "XDEL <stream> ( <id> )+",
        "XTRIM <log> ( MAXLEN ( = )? <count> | MINID ( = )? <id> | LIMIT <count> )+",
        "XREAD ( COUNT <count> )* STREAMS ( <stream> <read-id> | <stream> <stream> <read-id> <read-id> )",
        "XGROUP CREATE <log> <group> <read-id> ( MKSTREAM | ENTRIESREAD <count> )*",
        "( XGROUP SETID <log> <group> ( <id-bound> | $ ) ( ENTRIESREAD <count> )? \
         | XGROUP DELCONSUMER <log> <group> <consumer> | XGROUP DESTROY <log> <group> )",
        "XREADGROUP GROUP <group> <consumer> ( COUNT <count> | NOACK )* STREAMS <log> ( > | > | <read-id> )",
        "XREADGROUP GROUP <group> <consumer> ( COUNT 1 )? STREAMS <log> <log> ( > | 0 ) ( > | <read-id> )",
        "XACK <log> <group> ( <id> )+",
        "XPENDING <log> <group> ( ( IDLE <idle> )? <id-bound> <id-bound> <count> ( <consumer> )? )?",
        "XCLAIM <log> <group> <consumer> <idle> ( <id> )+ \
         ( FORCE | JUSTID | IDLE ( 7200000 | -1 ) | TIME ( 5 | -1 ) | RETRYCOUNT <count> | LASTID <id> )*",
        "XAUTOCLAIM <log> <group> <consumer> <idle> <id-bound> ( COUNT ( 0 | 1 | 2 | 100 ) | JUSTID )*",
        "( DEL | TYPE | OBJECT ENCODING | LLEN | GET ) <stream>",
        "( RENAME <log> <log> | COPY <log> <log> ( REPLACE )? )",
    ],
    // Moim rejects some ids that Redis 7.0 accepts. Redis must then not get the command, which is impossible inside a script.
    outside_scripts: &[
        "XSETID <log> <id> ( ENTRIESADDED ( -1 | 0 | 1000 ) | MAXDELETEDID ( 0 | 1-0 | x ) )*",
    ],
    // Damage could turn a timeout into a long one, so `BLOCK` appears only here.
    sequences: &[
        "XREAD BLOCK ( 1 | 1 | -1 | x ) STREAMS ( <stream> <read-id> | <stream> <stream> <read-id> <read-id> )",
        "XREADGROUP GROUP <group> <consumer> BLOCK 1 STREAMS ( <log> > | <log> <log> > ( > | 0 ) )",
        "MULTI ; XREAD BLOCK 0 STREAMS <stream> $ ; XREADGROUP GROUP <group> c1 BLOCK 0 STREAMS <log> > ; EXEC",
        // Generated ids do not depend on the clock while the last id is in the future.
        "DEL <log:1> ; XADD <log:1> 99999999999999-* a 1 ; ( XADD <log:1> * b 2 ; )+ XREVRANGE <log:1> + - ; DEL <log:1>",
        "DEL <log:1> ; ( XADD <log:1> 1-* f 1 ; )# ( XTRIM <log:1> ( MAXLEN ~ ( 0 | 30 | 250 ) | MINID ~ 1-220 ) \
         ( LIMIT ( 0 | 99 | 200 ) )? ; )+ XADD <log:1> MAXLEN ~ 5 2-* f 1 ; XLEN <log:1> ; DEL <log:1>",
        "DEL <log:1> ; XGROUP CREATE <log:1> g1 ( 0 | 2 ) MKSTREAM ( ENTRIESREAD 0 )? ; \
         XGROUP CREATECONSUMER <log:1> g1 c1 ; ( XGROUP CREATECONSUMER <log:1> g1 c2 ; )+ \
         ( ( XADD <log:1> <new-id> <member> <member> ; )+ ( ( XDEL <log:1> <id> | XTRIM <log:1> MAXLEN 2 \
         | XREADGROUP GROUP g1 <consumer> COUNT ( 1 | 2 ) STREAMS <log:1> ( > | > | 0 ) | XACK <log:1> g1 <id> \
         | XAUTOCLAIM <log:1> g1 <consumer> 0 - COUNT 1 ) ; XINFO GROUPS <log:1> ; )+ )+ \
         XINFO CONSUMERS <log:1> <group> ; DUMP <log:1> ; RESTORE <log:2> 0 <other-dump> REPLACE ; \
         XINFO STREAM <log:2> FULL ( COUNT <count> )?",
    ],
    placeholders: &[
        ("stream", |draw| if draw.rng.bool() { log(draw) } else { key_of(draw, "stream") }),
        ("log", log),
        ("group", |draw| draw.word(&["g1", "g1", "g1", "g1", "g2"])),
        ("consumer", |draw| draw.word(&["c1", "c2"])),
        ("id", id),
        ("new-id", new_id),
        (
            "read-id",
            |draw| if draw.one_in(2) { id(draw) } else { draw.word(&["0", "0", "$", ">"]) },
        ),
        ("id-bound", bound),
        // An entry is never idle for about this long, so no reply depends on timing.
        ("idle", |draw| draw.word(&["0", "0", "-1", "3600000"])),
    ],
    checks: &[("XINFO", Check::Stream), ("XPENDING", Check::Stream)],
    value: Some(("stream", |key| Command::on_key("XRANGE", key).and("- +"))),
};

/// A key for streams with groups.
fn log(draw: &mut Draw) -> Bytes {
    let name = draw.pick(&[b"log1", b"log1", b"log1", b"log2"]);
    draw.key_named(name)
}

fn id(draw: &mut Draw) -> Bytes {
    const ODD: &[&str] = &[
        "0",
        "0-0",
        "01-+1",
        " 1",
        "1-",
        "1--1",
        "1-1-1",
        "-",
        "+",
        "1-*",
        "1-18446744073709551615",
        "18446744073709551615-18446744073709551615",
        "18446744073709551616",
    ];
    match draw.rng.usize(0..12) {
        0 => draw.word(ODD),
        1 => draw.rng.u8(1..5).to_string().into(),
        _ => format!("{}-{}", draw.pick(&[1, 1, 1, 2, 3]), draw.rng.u8(0..4)).into(),
    }
}

fn new_id(draw: &mut Draw) -> Bytes {
    if draw.one_in(5) { id(draw) } else { draw.word(&["1-*", "1-*", "2-*", "3-*", "3-*"]) }
}

fn bound(draw: &mut Draw) -> Bytes {
    match draw.rng.usize(0..6) {
        0 => [&b"("[..], &id(draw)].concat(),
        1 | 2 => id(draw),
        _ => draw.word(&["-", "+"]),
    }
}
