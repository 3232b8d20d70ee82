//! Finds the programs of a pipeline before which blocked clients must get a turn.
//!
//! Redis serves a blocked client right after the push. Here that client needs a step of its own, so the pipeline has to be
//! cut. A cut after every push would make bulk loads slow, so only the cuts that matter most are made.

use std::collections::BTreeSet;

use moim_commands::Arguments;
use moim_commands::program::{ScriptCall, keys_of};

use crate::program::Program;

/// The commands that can add elements to their first key.
const PUSHES: [&str; 10] = [
    "lpush",
    "rpush",
    "zadd",
    "xadd",
    "zincrby",
    "zunionstore",
    "zinterstore",
    "zdiffstore",
    "zrangestore",
    "restore",
];

/// The commands that move elements from their first key to their second key.
const MOVES: [&str; 4] = ["lmove", "rpoplpush", "rename", "renamenx"];

/// The commands that can copy elements to their second key.
const COPIES: [&str; 2] = ["copy", "sort"];

/// The commands that can take a new element out of any of their keys.
const REMOVALS: [&str; 9] =
    ["del", "unlink", "lpop", "rpop", "lmpop", "zpopmin", "zpopmax", "zmpop", "xdel"];

/// The positions of the programs that pop, move or delete an awaited key after an earlier program has pushed to it.
pub fn removals<'a>(
    programs: impl Iterator<Item = &'a Program>,
    is_awaited: impl Fn(&[u8]) -> bool,
) -> Vec<usize> {
    let mut pushed = BTreeSet::new();
    let mut positions = Vec::new();
    for (at, program) in programs.enumerate() {
        if !pushed.is_empty() && removed_keys(program).any(|key| pushed.contains(key)) {
            positions.push(at);
        }
        pushed.extend(pushed_keys(program).filter(|key| is_awaited(key)));
    }
    positions
}

/// The position of the first program that uses an awaited key after the last push to any awaited key.
pub fn first_use(programs: &[Program], is_awaited: impl Fn(&[u8]) -> bool) -> Option<usize> {
    // A script at the end may be that program.
    let (_, earlier) = programs.split_last()?;
    let pushes = |program: &Program| pushed_keys(program).any(&is_awaited);
    let next = earlier.iter().rposition(pushes)? + 1;
    let pushed: BTreeSet<&[u8]> =
        earlier.iter().flat_map(pushed_keys).filter(|key| is_awaited(key)).collect();
    let uses = |program: &Program| {
        program.keys.iter().any(|key| pushed.contains(&key[..]))
            && (!pushes(program) || (program.has_script() && !programs[next - 1].has_script()))
    };
    (next..programs.len()).find(|&at| uses(&programs[at]))
}

fn is_among(command: Arguments<'_>, names: &[&str]) -> bool {
    names.iter().any(|name| command.is(0, name))
}

fn pushed_keys(program: &Program) -> impl Iterator<Item = &[u8]> {
    let keys = program.code.commands.iter().filter_map(|command| {
        let command = command.borrow();
        let (first, count) = match () {
            () if is_among(command, &PUSHES) => (0, 1),
            () if is_among(command, &MOVES) || is_among(command, &COPIES) => (1, 1),
            () if ScriptCall::is_script(command) => (0, usize::MAX),
            () => return None,
        };
        Some(keys_of(command).skip(first).take(count))
    });
    keys.flatten()
}

fn removed_keys(program: &Program) -> impl Iterator<Item = &[u8]> {
    let keys = program.code.commands.iter().filter_map(|command| {
        let command = command.borrow();
        if is_among(command, &MOVES) {
            return Some(keys_of(command).take(1));
        }
        is_among(command, &REMOVALS).then(|| keys_of(command).take(usize::MAX))
    });
    keys.flatten()
}
