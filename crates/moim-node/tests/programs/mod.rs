//! Programs in test scripts.
//!
//! `add NODE KEY…` increments each key in one transaction. `exec NODE COMMAND…` runs any commands, with commas between
//! the words of a command. `pipeline NODE COMMAND…` sends them as separate programs of one request.

use std::cell::Cell;

use bytes::Bytes;
use moim_commands::program::{Code, ScriptCall, ScriptEngine};
use moim_commands::{Keys, OwnedArguments, Reply, number, split_array, strings};
use moim_protocol::api::Action;
use moim_protocol::program::{Program, Watched};

/// Runs scripts whose text is a number: the script increments its key and claims to have taken that many milliseconds.
/// The text `follow` runs [`follow`], and `many` increments 4,000 keys of one slot.
/// Any other text is a key that the script sets without declaring it.
pub(crate) struct SlowScripts;

impl ScriptEngine for SlowScripts {
    fn run(&mut self, call: &ScriptCall<'_>, keys: &mut Keys, _seed: u64) -> Reply {
        if call.script == b"follow" {
            return follow(call.keys().next().expect("a key"), keys);
        }
        if call.script == b"many" {
            let add = |number| strings::add(keys, format!("{{k}}{number}").as_bytes(), 1);
            return Reply::Integer((0..4_000).flat_map(add).sum());
        }
        let Some(took_ms) = number::integer(call.script) else {
            let set = OwnedArguments::gather([&b"set"[..], call.script, b"script"].into_iter());
            return moim_commands::table::find(set.borrow()).unwrap().call(keys, set.borrow());
        };
        keys.note_script_time(took_ms.unsigned_abs() * 1_000_000);
        let key = call.keys().next().expect("a key");
        strings::add(keys, key, 1).map_or_else(|error| error, Reply::Integer)
    }
}

/// Follows a chain of lists, each of which begins with the key of the next. Returns the number of lists and of runs so far.
fn follow(first: &[u8], keys: &mut Keys) -> Reply {
    thread_local!(static RUNS: Cell<i64> = const { Cell::new(0) });
    RUNS.set(RUNS.get() + 1);
    let next = |key: &Bytes| {
        let read = OwnedArguments::gather([&b"lindex"[..], key, b"0"].into_iter());
        match moim_commands::table::find(read.borrow()).unwrap().call(keys, read.borrow()) {
            Reply::Bulk(next) => Some(next),
            _ => None,
        }
    };
    let lists = std::iter::successors(Some(Bytes::copy_from_slice(first)), next).count() - 1;
    Reply::Bulk(format!("{lists} lists in {} runs", RUNS.get()).into())
}

pub(crate) fn parse(verb: &str, words: &[&str], watched: Option<(Bytes, Watched)>) -> Program {
    let command = |word: &&str| match verb {
        "add" => OwnedArguments::of(&["incr", word]),
        _ => OwnedArguments::of(&word.split(',').map(crate::requests::value).collect::<Vec<_>>()),
    };
    Program::of(Code::transaction(words.iter().map(command).collect()), watched)
}

/// A program of one command.
pub(crate) fn single(words: &[&str]) -> Action {
    Action::Run(Box::new(Program::of(Code::single(OwnedArguments::of(words)), [])))
}

pub(crate) fn pipeline(commands: &[&str]) -> Action {
    let words = |command: &str| OwnedArguments::gather(command.split(',').map(str::as_bytes));
    let code = |command| Code { may_span: true, ..Code::single(words(command)) };
    Action::Pipeline(commands.iter().map(|it| Program::of(code(it), [])).collect())
}

/// The replies to the commands, separated by spaces.
pub(crate) fn show(reply: &Bytes) -> String {
    if let Some(replies) = split_array(reply) {
        return replies.iter().map(show).collect::<Vec<_>>().join(" ");
    }
    match String::from_utf8_lossy(reply).lines().collect::<Vec<_>>()[..] {
        ["$-1"] => "nil".to_owned(),
        [_length, value] if value.len() > 1_000 => format!("{}*{}", &value[..1], value.len()),
        [_length, value] => value.to_owned(),
        ref lines => lines.concat()[1..].to_owned(),
    }
}
