//! The commands and options that Redis 7.2 to 8.4 have added, apart from the expiry of hash fields.

use super::Family;
use crate::replies::Check;

pub(super) const FAMILY: Family = Family {
    name: "redis-8",
    weight: 50,
    setup: &["SET <key> <expected>"; 2],
    commands: &[
        // Redis sends two replies for an invalid digest with `GET`, so no command has both.
        "SET <key> <expected> ( ( IFEQ | IFNE ) <expected> ( GET )? | ( IFDEQ | IFDNE ) <digest> ) \
         ( KEEPTTL | EX <seconds> | PXAT <unix-milliseconds> )?",
        "SET <key> <expected> ( NX | XX | GET | ( IFEQ | IFNE ) <expected> )+",
        "DELEX <key> ( ( IFEQ | IFNE ) <expected> | ( IFDEQ | IFDNE ) <digest> )?",
        "( DELEX <collection> ( IFNE v )? | SET <collection> v IFNE v | DIGEST <collection> | GETEX <key> IFEQ v )",
        "DIGEST <key>",
        "MSETEX ( 1 | 2 <key> <value> | 3 <key> <value> <key> <value> ) <key> <expected> ( NX | XX )? \
         ( KEEPTTL | EX <seconds> | PX <milliseconds> | EXAT <unix-seconds> | PXAT <unix-milliseconds> )?",
        "MSETEX ( 1 | 1 | 0 | -1 | 9 | 4294967296 ) <key> <value> ( NX | XX | GET | KEEPTTL | PERSIST | IFEQ v )*",
        "BITOP ( DIFF | DIFF1 | ANDOR | ONE ) <key> ( <key> )+",
        "( ZRANK | ZREVRANK ) <zset> <member> WITHSCORE",
        "( HSCAN <hash> | SSCAN <set> | ZSCAN <zset> ) 0 NOVALUES",
        "XREAD ( COUNT <count> )? STREAMS ( <stream> + | <stream> <stream> + <read-id> )",
        "XDELEX <log> ( <references> )* IDS ( 1 <id> | 3 <id> <id> <id> | <count> <id> ) ( ACKED | | | )",
        "XACKDEL <log> <group> ( <references> )? IDS ( 1 <id> | 3 <id> <id> <id> | <count> <id> ) ( ACKED | | | )",
        "XTRIM <log> ( MAXLEN <count> | MINID <id> ) <references> ( <references> | | | )",
        "XADD <log> <references> ( MAXLEN <count> | MINID <id> )? <new-id> <member> <member>",
        "XREAD CLAIM 0 STREAMS <log> 0",
    ],
    sequences: &[
        "DEL <log:1> ; XGROUP CREATE <log:1> g1 0 MKSTREAM ; ( XGROUP CREATE <log:1> g2 ( 0 | 1-1 | 9 ) ; )? \
         ( ( XADD <log:1> 1-* f 1 ; )+ XREADGROUP GROUP <group> <consumer> COUNT ( 1 | 3 ) STREAMS <log:1> > ; \
         ( ( XACK <log:1> <group> <id> | XACKDEL <log:1> <group> <references> IDS 2 <id> <id> \
         | XDELEX <log:1> <references> IDS 2 <id> <id> | XTRIM <log:1> ( MAXLEN ( 0 | 2 ) | MINID <id> ) <references> \
         ) ; )+ )+ XINFO STREAM <log:1> FULL",
        // Entries are claimed in the order of their delivery times, so the sequence sets distinct times.
        "DEL <log:1> ; XGROUP CREATE <log:1> g1 0 MKSTREAM ; ( XADD <log:1> 1-* f 1 ; XADD <log:1> 1-* f 2 ; )+ \
         XREADGROUP GROUP g1 c1 COUNT 3 STREAMS <log:1> > ; ( XCLAIM <log:1> g1 c1 0 ( 1-0 TIME 6 | 1-1 TIME 5 | 1-2 TIME 7 ) ; )+ \
         ( XDEL <log:1> <id> ; )? ( XREADGROUP GROUP g1 <consumer> ( COUNT ( 1 | 2 ) | NOACK | BLOCK 1 )* \
         CLAIM ( 3600000 | 3600000 | 3600000 | -1 | x ) STREAMS <log:1> ( > | > | > | 0 ) ; )+ XINFO STREAM <log:1> FULL",
    ],
    placeholders: &[
        ("expected", |draw| draw.word(&["v", "v", "hello", "1", ""])),
        ("digest", |draw| draw.word(DIGESTS)),
        ("references", |draw| draw.word(&["KEEPREF", "DELREF", "ACKED", "ACKED"])),
    ],
    checks: &[("XREADGROUP", Check::Stream)],
    ..Family::EMPTY
};

/// The digests of `v` and `hello`, and two invalid ones.
const DIGESTS: &[&str] =
    &["f7042be43fb80714", "f7042be43fb80714", "9555E8555C62DCFD", "no hex, 16 bytes", "0"];
