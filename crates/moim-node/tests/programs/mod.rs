//! Programs in test scripts.
//!
//! `add NODE KEY…` increments each key in one transaction. `exec NODE COMMAND…` runs any commands, with commas between
//! the words of a command.

use bytes::Bytes;
use moim_commands::program::Code;
use moim_commands::{OwnedArguments, split_array};
use moim_node::program::{Program, Watched};

pub(crate) fn parse(verb: &str, words: &[&str], watched: Option<(Bytes, Watched)>) -> Program {
    let command = |word: &&str| match verb {
        "add" => OwnedArguments::of(&["incr", word]),
        _ => OwnedArguments::gather(word.split(',').map(str::as_bytes)),
    };
    Program::of(Code::transaction(words.iter().map(command).collect()), watched)
}

/// The replies to the commands, separated by spaces.
pub(crate) fn show(reply: &Bytes) -> String {
    if let Some(replies) = split_array(reply) {
        return replies.iter().map(show).collect::<Vec<_>>().join(" ");
    }
    match String::from_utf8_lossy(reply).lines().collect::<Vec<_>>()[..] {
        ["$-1"] => "nil".to_owned(),
        [_length, value] => value.to_owned(),
        ref lines => lines.concat()[1..].to_owned(),
    }
}
