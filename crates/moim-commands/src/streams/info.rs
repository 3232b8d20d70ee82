//! `XINFO`.

use std::ops::RangeInclusive;

use bytes::Bytes;
use moim_core::object::stream::{Cursor, Entry, Pending, Stream, StreamId};

use super::groups::Progress;
use super::trim::BLOCK_ENTRIES_MAX;
use super::{
    Answer, bad_subcommand, entries_reply, entry_reply, id_reply, limit_of, no_such_group,
    no_such_key,
};
use crate::work::Work;
use crate::{Arguments, Keys, Reply};

/// The most entries in each list of `XINFO STREAM FULL` if there is no `COUNT`.
const DEFAULT_COUNT: usize = 10;

/// The replies in the description of one group or consumer, for charging.
const ROW_REPLIES: usize = 14;

const ALL: RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

/// `XINFO STREAM key [FULL [COUNT count]]`
pub(super) fn stream(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let stream = keys.stream(arguments.get(2))?.ok_or_else(no_such_key)?;
    let details = match arguments.len() {
        3 => ends(keys, &stream)?,
        4 if arguments.is(3, "FULL") => full(keys, &stream, DEFAULT_COUNT)?,
        6 if arguments.is(3, "FULL") && arguments.is(4, "COUNT") => {
            let count = arguments.integer(5)?;
            full(keys, &stream, if count < 0 { DEFAULT_COUNT } else { limit_of(count) })?
        }
        _ => return Err(bad_subcommand(arguments)),
    };
    // Moim has no radix tree. Clients expect these fields, so they estimate the tree that Redis would have.
    let (counters, blocks) = (stream.counters(), stream.len().div_ceil(BLOCK_ENTRIES_MAX));
    let general = [
        ("length", Reply::count(stream.len())),
        ("radix-tree-keys", Reply::count(blocks)),
        ("radix-tree-nodes", Reply::count(blocks + 1)),
        ("last-generated-id", id_reply(counters.last_id)),
        ("max-deleted-entry-id", id_reply(counters.max_deleted_id)),
        ("entries-added", Reply::count(counters.entries_added)),
        ("recorded-first-entry-id", id_reply(stream.iter().next().map_or_default(Entry::id))),
    ];
    let fields = general.into_iter().chain(details);
    Ok(Reply::Map(fields.map(|(name, value)| (Reply::word(name), value)).collect()))
}

type Fields = Vec<(&'static str, Reply)>;

fn ends(keys: &mut Keys, stream: &Stream) -> Result<Fields, Reply> {
    let mut show =
        |entry: Option<Entry<'_>>| entry.map_or(Ok(Reply::Null), |it| entry_reply(keys, it));
    Ok(vec![
        ("groups", Reply::count(stream.groups().len())),
        ("first-entry", show(stream.iter().next())?),
        ("last-entry", show(stream.iter().next_back())?),
    ])
}

fn full(keys: &mut Keys, stream: &Stream, count: usize) -> Result<Fields, Reply> {
    let entries = entries_reply(keys, stream.iter().take(count))?;
    let groups = stream.groups().map(|group| full_group(keys, stream, group, count));
    Ok(vec![("entries", entries), ("groups", Reply::Array(groups.collect::<Result<_, _>>()?))])
}

fn full_group(
    keys: &mut Keys,
    stream: &Stream,
    (group, cursor): (Bytes, Cursor),
    count: usize,
) -> Answer {
    let (pending, consumers) = (stream.pending(&group, ALL), stream.consumers(&group));
    let listed = pending.len().min(count.saturating_mul(1 + consumers.len()));
    Work::Lookup.charge(keys, ROW_REPLIES * (1 + consumers.len() + listed))?;
    let row = |pending: Pending, shows_owner: bool| {
        let owner = shows_owner.then_some(Reply::Bulk(pending.consumer));
        let numbers = [pending.delivered_ms, pending.deliveries].map(Reply::count);
        Reply::Array([id_reply(pending.id)].into_iter().chain(owner).chain(numbers).collect())
    };
    let consumers = consumers.map(|(name, consumer)| {
        let owned = stream.pending_of(&group, &name, ALL);
        Reply::map([
            ("name", Reply::Bulk(name)),
            ("seen-time", Reply::count(consumer.seen_ms)),
            ("active-time", consumer.active_ms.map_or(Reply::Integer(-1), Reply::count)),
            ("pel-count", Reply::count(owned.len())),
            ("pending", Reply::Array(owned.take(count).map(|it| row(it, false)).collect())),
        ])
    });
    Ok(Reply::map([
        ("name", Reply::Bulk(group.clone())),
        ("last-delivered-id", id_reply(cursor.last_delivered_id)),
        ("entries-read", cursor.entries_read.map_or(Reply::Null, Reply::count)),
        ("lag", Progress::of(stream).lag(cursor).map_or(Reply::Null, Reply::Integer)),
        ("pel-count", Reply::count(pending.len())),
        ("pending", Reply::Array(pending.take(count).map(|it| row(it, true)).collect())),
        ("consumers", Reply::Array(consumers.collect())),
    ]))
}

pub(super) fn groups(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let stream = keys.stream(arguments.get(2))?.ok_or_else(no_such_key)?;
    Work::Lookup.charge(keys, ROW_REPLIES * stream.groups().len())?;
    let progress = Progress::of(&stream);
    let rows = stream.groups().map(|(group, cursor)| {
        Reply::map([
            ("name", Reply::Bulk(group.clone())),
            ("consumers", Reply::count(stream.consumers(&group).len())),
            ("pending", Reply::count(stream.pending(&group, ALL).len())),
            ("last-delivered-id", id_reply(cursor.last_delivered_id)),
            ("entries-read", cursor.entries_read.map_or(Reply::Null, Reply::count)),
            ("lag", progress.lag(cursor).map_or(Reply::Null, Reply::Integer)),
        ])
    });
    Ok(Reply::Array(rows.collect()))
}

pub(super) fn consumers(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (key, group) = (arguments.get(2), arguments.get(3));
    let stream = keys.stream(key)?.ok_or_else(no_such_key)?;
    stream.cursor(group).ok_or_else(|| no_such_group(key, group))?;
    Work::Lookup.charge(keys, ROW_REPLIES * stream.consumers(group).len())?;
    let since = |time_ms| Reply::count(keys.now_ms().saturating_sub(time_ms));
    let rows = stream.consumers(group).map(|(name, consumer)| {
        Reply::map([
            ("name", Reply::Bulk(name.clone())),
            ("pending", Reply::count(stream.pending_of(group, &name, ALL).len())),
            ("idle", since(consumer.seen_ms)),
            ("inactive", consumer.active_ms.map_or(Reply::Integer(-1), since)),
        ])
    });
    Ok(Reply::Array(rows.collect()))
}
