//! `SORT` and `SORT_RO`.
//!
//! Redis leaves the order open for `BY nosort` on a set, and for equal weights with `ALPHA` unless it sorts a whole
//! list. Damage could cause those cases, so patterns appear only in sequences.

use super::{Draw, Family};
use crate::resp::Bytes;

pub(super) const FAMILY: Family = Family {
    name: "sort",
    weight: 8,
    setup: &[
        "MSET ( <weight-key> <score> )+ ( <weight-key> <score> )+",
        "( HSET <weight-key> f <score> ; )+ RPUSH <list> ( <sort-id> )+ ( <sort-id> )+",
    ],
    commands: &[
        "( SORT | SORT_RO ) <collection> ( ALPHA | ALPHA | ASC | DESC | LIMIT <index> <count> | GET # )*",
        "SORT <collection> ( ALPHA | ALPHA | DESC | LIMIT <index> <count> )* ( STORE <list> )+",
        "( SORT | SORT_RO ) <list> ( DESC )? ( STORE <key> )?",
    ],
    sequences: &[
        "DEL <sorted:1> ; ( RPUSH <sorted:1> | SADD <sorted:1> ) ( <sort-id> )+ ( <sort-id> )+ ; \
         SET <weight-key> <score> ; ( SORT | SORT | SORT_RO ) <sorted:1> ( BY <weights> )? \
         ( GET <weights> | GET # | GET x | DESC | LIMIT <index> <count> )* ( STORE <list> )?",
        "DEL <sorted:1> ; ( RPUSH <sorted:1> ( <sort-id> )+ | ZADD <sorted:1> ( <score> <sort-id> )+ ) ; \
         SORT <sorted:1> BY nosort ( GET <weights> | DESC | ALPHA | LIMIT <index> <count> )* ( STORE <list> )?",
        "DEL <sorted:1> ; SADD <sorted:1> ( <sort-id> )+ ; SORT <sorted:1> BY nosort ( DESC )? STORE <list>",
        "DEL <sorted:1> ; RPUSH <sorted:1> ( <sort-id> )+ ( <sort-id> )+ ; \
         SET <weight-key> ( <score> | x ) ; SORT <sorted:1> BY <weights> ( DESC )? ALPHA",
        "DEL <sorted:1> ; RPUSH <sorted:1> <float> <float> <float> ; SORT <sorted:1>",
        "MULTI ; RPUSH <id-list:1> ( <sort-id> )+ ; SET <weight-key> <score> ; \
         SORT <id-list:1> BY <weights> GET <weights> GET # ; EXEC",
        "EVAL return(redis.call('sort',KEYS[1],'by',ARGV[1],'get',ARGV[1])) 1 <id-list> <weights>",
    ],
    placeholders: &[
        ("sorted", |draw| draw.key_named(b"sorted")),
        ("sort-id", sort_id),
        ("weight-key", weight_key),
        ("weights", weights),
        ("id-list", |draw| draw.key_named(b"list1")),
    ],
    ..Family::EMPTY
};

fn sort_id(draw: &mut Draw) -> Bytes {
    draw.word(&["1", "2", "3", "4", "10", "-1", "2.0"])
}

fn weight_key(draw: &mut Draw) -> Bytes {
    let name = [b"w".to_vec(), sort_id(draw)].concat();
    draw.key_named(&name)
}

fn weights(draw: &mut Draw) -> Bytes {
    let pattern = draw.word(&["w*", "w*", "w*", "w*->f", "w*->f", "w*->", "w**"]);
    draw.key_named(&pattern)
}
