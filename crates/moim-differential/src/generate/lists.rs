//! List commands.

use super::Family;
use super::collections::key_of;
use crate::replies::Command;

pub(super) const FAMILY: Family = Family {
    name: "lists",
    weight: 22,
    setup: &["RPUSH <list> ( <member> )+ ( <member> )+", "LPUSH <list> ( <integer> )+ ( 1 | 2 )+"],
    commands: &[
        "( LPUSH | RPUSH ) <list> ( <member> )+",
        "( LPUSH | RPUSH | LPUSHX | RPUSHX ) <list> ( <member> )+",
        "( LPOP | RPOP ) <list> ( <count> )?",
        "LMPOP ( 1 <list> | 2 <list> <list> | <bad-key-count> <list> ) <side> ( COUNT <count> )*",
        "( LMOVE <list> <list> <side> <side> | RPOPLPUSH <list> <list> )",
        "( LLEN <list> | LINDEX <list> <index> )",
        "LRANGE <list> <index> <index>",
        "LPOS <list> <member> ( RANK <count> | COUNT <count> | MAXLEN <count> )*",
        "LSET <list> <index> <member>",
        "LINSERT <list> ( BEFORE | AFTER ) <member> <member>",
        "LREM <list> <count> <member>",
        "LTRIM <list> <index> <index>",
    ],
    // Damage could turn a timeout into a long one, so blocking commands appear only here.
    sequences: &[
        "( BLPOP | BRPOP ) ( <list> )+ <timeout>",
        "( BLMOVE <list> <list> <side> <side> | BRPOPLPUSH <list> <list> ) <timeout>",
        "BLMPOP <timeout> 2 <list> <list> <side> ( COUNT <count> )?",
        "MULTI ; ( BLPOP | BRPOP ) ( <list> )+ <timeout> ; BLMPOP <timeout> 1 <list> <side> ; \
         ( BLMOVE <list> <list> <side> <side> | BRPOPLPUSH <list> <list> ) <timeout> ; EXEC",
        "EVAL return{redis.pcall('blmpop',0,1,KEYS[1],'left'),redis.pcall('blpop',KEYS[1],0)} 1 <list>",
        "RPUSH <list:1> ( <member> )# ; LREM <list:1> <count> <member> ; \
         LPOS <list:1> <member> RANK -2 COUNT 0 ; LTRIM <list:1> 40 -40",
        "RPUSH <list:1> first last ; ( LINSERT <list:1> ( BEFORE last | AFTER first ) <element> ; )+ \
         ( LINSERT <list:1> BEFORE last <element> ; )+ LLEN <list:1>",
    ],
    placeholders: &[
        ("list", |draw| key_of(draw, "list")),
        ("side", |draw| draw.word(&["LEFT", "RIGHT"])),
    ],
    value: Some(("list", |key| Command::on_key("LRANGE", key).and("0 -1"))),
    ..Family::EMPTY
};
