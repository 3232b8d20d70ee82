//! Sorted set commands.

use super::collections::key_of;
use super::draw::number;
use super::{Draw, Family};
use crate::replies::{Check, Command};
use crate::resp::Bytes;

pub(super) const FAMILY: Family = Family {
    name: "sorted-sets",
    weight: 32,
    setup: &[
        "ZADD <zset> ( <score> <member> )+ ( <score> <member> )+",
        "ZADD <zset> ( <score> <member> )+ ( <score> <member> )+",
        "ZADD <lex-set> ( 0 <member> )+ ( 0 <member> )+",
    ],
    commands: &[
        "ZADD <zset> ( <score> <member> )+",
        "ZADD <zset> ( NX | XX | GT | LT | CH )* ( <score> <member> )+",
        "ZADD <zset> ( NX | XX | GT | LT | CH )* INCR <score> <member>",
        "ZINCRBY <zset> <score> <member>",
        "ZREM <zset> ( <member> )+",
        "( ZCARD <zset> | ZSCORE <zset> <member> | ZMSCORE <zset> ( <member> )+ )",
        "( ZRANK | ZREVRANK ) <zset> <member>",
        "ZRANDMEMBER <zset> ( <count> ( WITHSCORES )? )?",
        "ZSCAN <zset> 0 ( MATCH <member-pattern> | COUNT <count> )*",
        "( ZRANGE | ZRANGE | ZREVRANGE ) <zset> <index> <index> ( WITHSCORES | REV | LIMIT 1 ( -1 | 1 ) )*",
        "( ZRANGE <zset> <min> <max> | ZRANGE <zset> <max> <min> REV | ZRANGESTORE <zset> <zset> <min> <max> ) \
         BYSCORE ( WITHSCORES | LIMIT <count> <count> )*",
        "( ZRANGEBYSCORE <zset> <min> <max> | ZREVRANGEBYSCORE <zset> <max> <min> ) \
         ( WITHSCORES | LIMIT <count> <count> )*",
        "( ZRANGE | ZRANGESTORE <zset> ) <lex-set> <lex> <lex> BYLEX \
         ( REV | REV | LIMIT <count> <count> | WITHSCORES | BYSCORE )*",
        "( ZRANGEBYLEX | ZREVRANGEBYLEX ) <lex-set> <lex> <lex> ( LIMIT <count> <count> )?",
        "ZRANGESTORE <zset> <zset> <index> <index> ( REV )?",
        "( ZCOUNT <zset> <min> <max> | ZLEXCOUNT <lex-set> <lex> <lex> )",
        "( ZREMRANGEBYRANK <zset> <index> <index> | ZREMRANGEBYSCORE <zset> <min> <max> \
         | ZREMRANGEBYLEX <lex-set> <lex> <lex> )",
        "( ZPOPMIN | ZPOPMAX ) <zset> ( <count> )?",
        "ZMPOP ( 1 <zset> | 2 <zset> <zset> | <bad-key-count> <zset> ) ( MIN | MAX ) ( COUNT <count> )*",
        "( ZUNION | ZINTER | ZUNIONSTORE <zset> | ZINTERSTORE <zset> ) \
         ( 1 <source> ( WEIGHTS <score> )? | 2 <source> <source> ( WEIGHTS <score> <score> )? \
         | 3 <source> <source> <source> ( WEIGHTS <score> <score> <score> )? ) \
         ( AGGREGATE ( SUM | MIN | MAX ) )?",
        "( ZUNION | ZINTER ) 2 <source> <source> ( WEIGHTS <score> <score> | AGGREGATE ( MIN | MAX ) )* WITHSCORES",
        "( ZDIFF | ZDIFFSTORE <zset> | ZINTERCARD ) \
         ( 2 <source> <source> | 3 <source> <source> <source> | <bad-key-count> <source> ) ( WITHSCORES | LIMIT <count> )?",
    ],
    sequences: &[
        "ZADD <lex-set> ( 0 <member> )+ ( 0 <member> )+",
        "ZADD <zset:1> <float> f ; ZINCRBY <zset:1> <float> f ; ZRANGEBYSCORE <zset:1> <float> <float> WITHSCORES",
        "SET <lex-set:1> x ; ( ZLEXCOUNT | ZRANGEBYLEX | ZREMRANGEBYLEX ) <lex-set:1> <lex> <lex> ; DEL <lex-set:1>",
        "( BZPOPMIN | BZPOPMAX ) ( <zset> )+ <timeout>",
        "BZMPOP <timeout> 2 <zset> <zset> ( MIN | MAX ) ( COUNT <count> )?",
        "MULTI ; ( BZPOPMIN | BZPOPMAX ) ( <zset> )+ <timeout> ; BZMPOP <timeout> 1 <zset> MAX ; EXEC",
        "ZADD <zset:1> ( <score> <element> )# ; ZSCAN <zset:1> 0 ( MATCH e1* )? COUNT 200 ; \
         ZRANGE <zset:1> <min> <max> BYSCORE LIMIT 70 20 ; ZREMRANGEBYRANK <zset:1> 40 -40",
    ],
    placeholders: &[
        ("zset", |draw| key_of(draw, "zset")),
        ("source", source),
        // Ranges of names are specified only if all scores are equal. Only undamaged commands add to this key.
        ("lex-set", |draw| draw.key_named(b"lex")),
        ("score", score),
        ("min", |draw| bound(draw, "-inf")),
        ("max", |draw| bound(draw, "+inf")),
        ("lex", name_bound),
    ],
    checks: &[("ZRANDMEMBER", Check::Random), ("ZSCAN", Check::Scan)],
    value: Some(("zset", |key| Command::on_key("ZRANGE", key).and("0 -1 WITHSCORES"))),
    ..Family::EMPTY
};

fn source(draw: &mut Draw) -> Bytes {
    let kind = draw.pick(&["zset", "zset", "zset", "set"]);
    key_of(draw, kind)
}

fn score(draw: &mut Draw) -> Bytes {
    match draw.rng.usize(0..10) {
        0 => draw.word(&[
            "inf",
            "-inf",
            "+inf",
            "-0",
            "1e17",
            "1e308",
            "0x1.8p1",
            "9007199254740993",
        ]),
        1 | 2 => format!("{}.{}", draw.rng.i32(-3..6), draw.rng.u32(0..100)).into(),
        _ => number(draw.rng.i64(-2..6)),
    }
}

/// One end of a range of scores. It is often `widest`, so that many ranges hold members.
fn bound(draw: &mut Draw, widest: &str) -> Bytes {
    let value = if draw.one_in(3) { widest.into() } else { score(draw) };
    [draw.word(&["", "", "("]), value].concat()
}

fn name_bound(draw: &mut Draw) -> Bytes {
    match draw.rng.usize(0..12) {
        0 => draw.word(&["m1", "-m", "++", "(", "["]),
        1..5 => draw.word(&["-", "+"]),
        _ => [draw.word(&["(", "["]), draw.word(&["1", "3", "m", "m1", "m3", "m5", "z"])].concat(),
    }
}
