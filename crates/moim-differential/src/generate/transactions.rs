//! Transactions, with watched keys that either connection may change.

use super::{Draw, Steps, command};
use crate::replies::Command;

/// Commands that write a key, and similar ones that leave it unchanged.
const INTERFERENCE: &str = "( SET <key:1> <value> ( NX | XX )? | DEL <key:1> | GETDEL <key:1> \
    | GET <key:1> | PERSIST <key:1> | EXPIRE <key:1> <seconds> ( NX | XX )? | GETEX <key:1> ( PERSIST )? \
    | INCRBY <key:1> 0 | SETRANGE <key:1> 0 <value> | RENAME <key:1> <key> | MSETNX <key:1> 1 <key> 2 \
    | SET <key:1> 1 ; DEL <key:1> )";

/// The same for collections, after a `WATCH` of the key.
const WATCHED_COLLECTION: &str = "( WATCH <hash:1> ; ( HSET | HSETNX ) <hash:1> <member> 1 \
    | WATCH <hash:1> ; ( HDEL <hash:1> <member> | HINCRBY <hash:1> <member> 0 | PERSIST <hash:1> ) \
    | WATCH <set:1> ; ( ( SADD | SREM ) <set:1> <member> | SPOP <set:1> 0 | SMOVE <set> <set:1> <member> \
    | SINTERSTORE <set:1> <set> | SADD <set:1> new ; SREM <set:1> new ) \
    | WATCH <list:1> ; ( LTRIM <list:1> 0 ( -1 | 1 ) | LREM <list:1> 0 <member> | LPOP <list:1> ( 0 )? \
    | LSET <list:1> 0 <member> | RPOPLPUSH <list:1> <list:1> | LPUSHX <list:1> 1 ) \
    | WATCH <zset:1> ; ( ZADD <zset:1> ( NX | XX | GT )? <score> <member> | ZINCRBY <zset:1> 0 <member> \
    | ZREM <zset:1> <member> | ZREMRANGEBYSCORE <zset:1> <min> <max> | ZRANGESTORE <zset:1> <zset> 0 -1 ) )";

const MISPLACED: &str = "( MULTI | WATCH <key> | UNWATCH | NOTHING | GET | DISCARD x | WATCH )";

pub(super) fn add(draw: &mut Draw, steps: &mut Steps) {
    let same_slot = draw.rng.bool();
    draw.within_slot_if(same_slot, |draw| {
        if draw.one_in(12) {
            return steps.one_by_one(
                0,
                draw.expand("( EXEC | DISCARD | UNWATCH | MULTI x | WATCH <key> )"),
            );
        }
        let mut commands = if draw.rng.bool() { watch(draw, steps) } else { Vec::new() };
        commands.push(Command::parse("MULTI"));
        for _ in 0..draw.rng.usize(0..6) {
            commands.extend(if draw.one_in(20) {
                draw.expand(MISPLACED)
            } else {
                in_one_database(draw)
            });
        }
        if draw.features.has(super::large::FAMILY.name) && draw.one_in(100) {
            commands.extend(draw.expand("( INCR <many-keys> ; )# PING"));
        }
        let end = draw.pick(&["EXEC", "EXEC", "EXEC", "EXEC", "EXEC", "exec", "DISCARD"]);
        if commands.len() > 20 || draw.rng.bool() {
            commands.push(Command::parse(end));
            return steps.pipeline(0, commands);
        }
        steps.one_by_one(0, commands);
        if draw.one_in(3) {
            steps.one_by_one(1, [draw.keyed_command()]);
        }
        steps.one_by_one(0, [Command::parse(end)]);
    });
}

/// Draws commands that stay in the connection's database. Moim refuses a transaction that uses several.
fn in_one_database(draw: &mut Draw) -> Vec<Command> {
    loop {
        let commands = command(draw);
        if !commands.iter().any(Command::reaches_another_database) {
            return commands;
        }
    }
}

/// Adds `WATCH` and the commands after it. Returns those that are sent together with `MULTI`.
fn watch(draw: &mut Draw, steps: &mut Steps) -> Vec<Command> {
    let mut commands = if draw.features.has(super::COLLECTIONS) && draw.rng.bool() {
        draw.expand(WATCHED_COLLECTION)
    } else {
        draw.expand(&format!("WATCH <key:1> ( <key> )* ; {INTERFERENCE}"))
    };
    if draw.one_in(4) {
        return commands;
    }
    steps.one_by_one(0, [commands.remove(0)]);
    match draw.rng.usize(0..6) {
        0 => {}
        1 => steps.one_by_one(1, [draw.keyed_command()]),
        2 => steps.one_by_one(0, in_one_database(draw)),
        _ => steps.one_by_one(1, commands),
    }
    if draw.one_in(6) { draw.expand("( UNWATCH | WATCH <key> )") } else { Vec::new() }
}
