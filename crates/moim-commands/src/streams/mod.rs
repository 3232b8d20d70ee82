//! Stream commands, with the options and replies of Redis 8.4.
//!
//! | file | contents |
//! |---|---|
//! | `ids` | ids and ranges of ids in arguments |
//! | `entries`, `trim` | adding, listing and removing entries |
//! | `references` | removals that take consumer groups into account |
//! | `read` | `XREAD` and `XREADGROUP` |
//! | `groups` | `XGROUP`, and the bookkeeping of groups and consumers |
//! | `pending` | listing, acknowledging and claiming pending entries |
//! | `info` | `XINFO` |

mod entries;
mod groups;
mod ids;
mod info;
mod pending;
mod read;
mod references;
#[cfg(test)]
mod tests;
mod trim;

pub(crate) use groups::Progress;
pub use read::Read;
pub(crate) use read::key_places;

use moim_core::object::stream::{Entry, StreamId};

use crate::behaviour::{Events, Misses};
use crate::table::{Command, Function};
use crate::work::Work;
use crate::{Arguments, Keys, Reply, before_nul};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "xadd" -5 [WRITE DENYOOM FAST] (1 1 1 [RW update]) {VARIES} Stream "5.0.0" entries::xadd, "Appends an entry to a stream, and optionally trims the stream.";
    "xlen" 2 [READONLY FAST] (1 1 1 [RO]) Stream "5.0.0" entries::xlen, "Counts the entries of a stream.";
    "xrange" -4 [READONLY] (1 1 1 [RO access]) Stream "5.0.0" entries::xrange, "Returns the entries in a range of ids.";
    "xrevrange" -4 [READONLY] (1 1 1 [RO access]) Stream "5.0.0" entries::xrevrange, "Returns the entries in a range of ids, newest first.";
    "xdel" -3 [WRITE FAST] (1 1 1 [RW delete]) Stream "5.0.0" entries::xdel, "Removes entries by their ids.";
    "xdelex" -5 [WRITE FAST] (1 1 1 [RW delete]) Stream "8.2.0" references::xdelex, "Removes entries, optionally only those that all groups have acknowledged.",
        events: Events::Own;
    "xackdel" -6 [WRITE FAST] (1 1 1 [RW update delete]) Stream "8.2.0" references::xackdel, "Acknowledges pending entries of a group and removes them from the stream.",
        events: Events::Own, misses: Misses::Always;
    "xtrim" -4 [WRITE] (1 1 1 [RW delete]) {VARIES} Stream "5.0.0" entries::xtrim, "Removes the oldest entries of a stream.";
    "xsetid" -3 [WRITE DENYOOM FAST] (1 1 1 [RW update]) Stream "5.0.0" entries::xsetid, "Sets the last id and the counters of a stream.";
    "xread" -4 [READONLY BLOCKING MOVABLEKEYS] (0 0 0 [RO access]) + Streams(1) Stream "5.0.0" read::xread, "Returns the entries after given ids, and optionally waits for some.";
    "xreadgroup" -7 [WRITE BLOCKING MOVABLEKEYS] (0 0 0 [RO access]) + Streams(4) Stream "5.0.0" read::xread, "Delivers new or pending entries to a consumer, and optionally waits for some.",
        events: Events::Own, misses: Misses::Always;
    "xgroup|create" -5 [WRITE DENYOOM] (2 2 1 [RW insert]) Stream "5.0.0" groups::create, "Creates a consumer group.",
        events: Events::Changes("xgroup-create");
    "xgroup|setid" -5 [WRITE] (2 2 1 [RW update]) Stream "5.0.0" groups::setid, "Sets the id after which a group reads.",
        events: Events::Changes("xgroup-setid");
    "xgroup|destroy" 4 [WRITE] (2 2 1 [RW delete]) Stream "5.0.0" groups::destroy, "Removes a group with its consumers and pending entries.",
        events: Events::Changes("xgroup-destroy");
    "xgroup|createconsumer" 5 [WRITE DENYOOM] (2 2 1 [RW insert]) Stream "6.2.0" groups::createconsumer, "Adds a consumer to a group.",
        events: Events::Own;
    "xgroup|delconsumer" 5 [WRITE] (2 2 1 [RW delete]) Stream "5.0.0" groups::delconsumer, "Removes a consumer with its pending entries.",
        events: Events::Changes("xgroup-delconsumer");
    "xack" -4 [WRITE FAST] (1 1 1 [RW update]) Stream "5.0.0" pending::xack, "Acknowledges pending entries of a group.",
        events: Events::Silent, misses: Misses::Always;
    "xpending" -3 [READONLY] (1 1 1 [RO access]) {VARIES} Stream "5.0.0" pending::xpending, "Describes the pending entries of a group.";
    "xclaim" -6 [WRITE FAST] (1 1 1 [RW update]) {VARIES} Stream "5.0.0" pending::xclaim, "Gives pending entries to another consumer.",
        events: Events::Own, misses: Misses::Always;
    "xautoclaim" -6 [WRITE FAST] (1 1 1 [RW delete]) {VARIES} Stream "6.2.0" pending::xautoclaim, "Finds idle pending entries and gives them to another consumer.",
        events: Events::Own, misses: Misses::Always;
    "xinfo|stream" -3 [READONLY] (2 2 1 [RO access]) Stream "5.0.0" info::stream, "Describes a stream.",
        peeks: true;
    "xinfo|groups" 3 [READONLY] (2 2 1 [RO access]) Stream "5.0.0" info::groups, "Describes the groups of a stream.",
        peeks: true;
    "xinfo|consumers" 4 [READONLY] (2 2 1 [RO access]) {VARIES} Stream "5.0.0" info::consumers, "Describes the consumers of a group.",
        peeks: true;
};

type Answer = Result<Reply, Reply>;

/// The work for each byte of a group's or consumer's name in a record, in nanoseconds. Every pending
/// entry has a copy of both names, so this also limits the memory that one program can take.
const NAME_BYTE_NS: u64 = 16;

/// Charges for changing `count` records whose names have `name_bytes` bytes each.
fn charge_records(keys: &mut Keys, count: usize, name_bytes: usize) -> Result<(), Reply> {
    Work::Change.charge(keys, count)?;
    keys.spend((count as u64).saturating_mul(name_bytes as u64).saturating_mul(NAME_BYTE_NS))
}

fn id_reply(id: StreamId) -> Reply {
    Reply::text(id.to_string())
}

fn entry_reply(keys: &mut Keys, entry: Entry<'_>) -> Answer {
    let words: Vec<_> = entry.words().map(Reply::Bulk).collect();
    Work::Lookup.charge(keys, 2 + words.len())?;
    Ok(Reply::Array(vec![id_reply(entry.id()), Reply::Array(words)]))
}

fn entries_reply<'a>(keys: &mut Keys, entries: impl Iterator<Item = Entry<'a>>) -> Answer {
    entries.map(|entry| entry_reply(keys, entry)).collect::<Result<_, _>>().map(Reply::Array)
}

/// Converts a `COUNT` for which zero and negative numbers mean no limit.
fn limit_of(count: i64) -> usize {
    usize::try_from(count).ok().filter(|&count| count > 0).unwrap_or(usize::MAX)
}

/// An integer argument that has an error text of its own.
fn integer_or(arguments: Arguments<'_>, at: usize, error: &'static str) -> Result<i64, Reply> {
    arguments.integer(at).or(Err(Reply::error(error)))
}

/// An error whose text includes a client's bytes.
fn error_of(parts: &[&[u8]]) -> Reply {
    Reply::error(parts.iter().map(|part| before_nul(part)).collect::<Vec<_>>().concat())
}

fn no_such_key() -> Reply {
    Reply::error("ERR no such key")
}

fn no_such_group(key: &[u8], group: &[u8]) -> Reply {
    error_of(&[b"NOGROUP No such consumer group '", group, b"' for key name '", key, b"'"])
}

fn no_such_key_or_group(key: &[u8], group: &[u8], ending: &[u8]) -> Reply {
    error_of(&[b"NOGROUP No such key '", key, b"' or consumer group '", group, b"'", ending])
}

fn bad_subcommand(arguments: Arguments<'_>) -> Reply {
    error_of(&[
        b"ERR unknown subcommand or wrong number of arguments for '",
        arguments.get(1),
        b"'. Try ",
        &arguments.get(0).to_ascii_uppercase(),
        b" HELP.",
    ])
}
