//! `SLOWLOG`, and Valkey's `COMMANDLOG`. On the plain port they merge the logs of all nodes.
//!
//! Only a user who may read all keys sees the keys in a log. The client's node checks that right.

use std::cmp::Reverse;

use moim_core::sort::CompactSort as _;

use super::super::arguments::{Arguments, OwnedArguments};
use super::super::command_log::{CommandLog, Entry};
use super::super::encode::Reply;
use super::super::number;
use super::super::redis_server::RedisServer;
use super::everywhere::Broadcast;
use super::{Call, Decided, access};

/// The number of entries that `SLOWLOG GET` returns by default.
const DEFAULT_COUNT: i64 = 10;

const NOT_KEPT: &str = "... (arguments are not kept)";
const OTHERS_NOT_KEPT: &str = "... (other arguments are not kept)";

/// A node asks its peers for keys with `COMMANDLOG GET count WITHKEYS type`. An older peer ignores the word. No client can
/// send it through an older node, which checks the number of arguments.
const WITH_KEYS: &str = "WITHKEYS";

#[derive(Clone, Copy)]
enum Operation {
    Get(usize),
    Len,
    Reset,
}

/// The subcommands `GET`, `LEN` and `RESET`.
pub(super) fn run(call: &Call<'_>) -> Decided {
    let (log, operation) = parse(call.server(), call.arguments)?;
    let (mut broadcast, entries_max) = (Broadcast::of(call), log.entries_max());
    let shows_keys = access::may_read_all_keys(call);
    if let Operation::Get(count) = operation
        && shows_keys
    {
        let count = count.min(entries_max).to_string();
        let kind = if call.is(0, "SLOWLOG") { b"SLOW" } else { call.get(3) };
        let words = [b"COMMANDLOG", &b"GET"[..], count.as_bytes(), WITH_KEYS.as_bytes(), kind];
        broadcast.command = OwnedArguments::of(&words);
    }
    let own = operation.apply(log, !broadcast.peers.is_empty(), shows_keys);
    Ok(broadcast.into_step(own, move |gathered| match operation {
        Operation::Get(count) => Ok(Reply::Array(merge(gathered.replies, count.min(entries_max)))),
        Operation::Len => {
            Ok(Reply::count(usize::try_from(gathered.sum()).unwrap_or(0).min(entries_max)))
        }
        Operation::Reset => gathered.confirmed(),
    }))
}

pub(super) fn run_for_peer(server: &RedisServer, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let shows_keys = arguments.is(0, "COMMANDLOG") && arguments.is(3, WITH_KEYS);
    parse(server, arguments).map(|(log, operation)| operation.apply(log, true, shows_keys))
}

fn parse<'a>(
    server: &'a RedisServer,
    arguments: Arguments<'_>,
) -> Result<(&'a CommandLog, Operation), Reply> {
    let operation = match () {
        () if arguments.is(1, "RESET") => Operation::Reset,
        () if arguments.is(1, "LEN") => Operation::Len,
        () => {
            let count = if arguments.len() > 2 {
                number::integer(arguments.get(2))
            } else {
                Some(DEFAULT_COUNT)
            };
            let error = || Reply::error("ERR count should be greater than or equal to -1");
            let count = count.filter(|count| *count >= -1).ok_or_else(error)?;
            // -1 stands for all entries.
            Operation::Get(usize::try_from(count).unwrap_or(usize::MAX))
        }
    };
    let is_type = |name| arguments.is(arguments.len() - 1, name);
    let log = match () {
        () if arguments.is(0, "SLOWLOG") || is_type("SLOW") => &server.logs.slow,
        () if is_type("LARGE-REQUEST") => &server.logs.large_requests,
        () if is_type("LARGE-REPLY") => &server.logs.large_replies,
        () => {
            let error = "ERR type should be one of the following: slow, large-request, large-reply";
            return Err(Reply::error(error));
        }
    };
    Ok((log, operation))
}

impl Operation {
    fn apply(self, log: &CommandLog, is_merged: bool, shows_keys: bool) -> Reply {
        match self {
            Self::Get(count) => Reply::Array(
                log.latest(count)
                    .into_iter()
                    .map(|it| describe(it, is_merged, shows_keys))
                    .collect(),
            ),
            Self::Len => Reply::count(log.len()),
            Self::Reset => {
                log.clear();
                Reply::OK
            }
        }
    }
}

/// Tools recognise new entries by their growing ids, so the id in a merged log is the entry's time.
fn describe(entry: Entry, is_merged: bool, shows_keys: bool) -> Reply {
    let keys = if shows_keys { entry.keys } else { None };
    let rest = Reply::word(if keys.is_some() { OTHERS_NOT_KEPT } else { NOT_KEPT });
    let keys = keys.iter().flat_map(|keys| keys.borrow().skip(0));
    let names = entry.script.as_deref().into_iter().chain(keys).map(Reply::copy);
    let words = entry.command.split('|').map(Reply::word).chain(names).chain([rest]);
    Reply::Array(vec![
        Reply::count(if is_merged { entry.logged_us } else { entry.number }),
        Reply::count(entry.logged_us / 1_000_000),
        Reply::count(entry.amount),
        Reply::Array(words.collect()),
        Reply::text(entry.peer.to_string()),
        Reply::text(entry.client),
    ])
}

/// The latest entries of several logs.
fn merge(logs: Vec<Reply>, count: usize) -> Vec<Reply> {
    let entries_of = |log| if let Reply::Array(entries) = log { entries } else { Vec::new() };
    let mut entries: Vec<Reply> = logs.into_iter().flat_map(entries_of).collect();
    entries.compact_sort_by_key(|entry| match entry {
        Reply::Array(fields) => Reverse(fields.first().and_then(Reply::integer)),
        _ => Reverse(None),
    });
    entries.truncate(count);
    entries
}
