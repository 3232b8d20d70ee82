//! `XGROUP`, and the bookkeeping of groups and consumers that other commands share.

use moim_core::object::stream::{Consumer, Counters, Cursor, Entry, Stream, StreamId};

use super::{Answer, bad_subcommand, charge_records, ids, no_such_group};
use crate::work::charge_removal;
use crate::{Arguments, Keys, Reply};

/// A consumer that only finds nothing has its time of last contact written once in this many
/// milliseconds. Otherwise every poll of an idle consumer would write the stream to all replicas.
const SEEN_PRECISION_MS: u64 = 5_000;

/// `XGROUP CREATE key group id | $ [MKSTREAM] [ENTRIESREAD count]`
pub(super) fn create(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (key, group) = (arguments.get(2), arguments.get(3));
    let (may_create, entries_read) = options(arguments)?;
    let stream = keys.stream(key)?.or_else(|| may_create.then(Stream::default));
    let mut stream = stream.ok_or_else(needs_key)?;
    if arguments.len() > 8 {
        return Err(bad_subcommand(arguments));
    }
    let last_delivered_id = match arguments.get(4) {
        b"$" => stream.counters().last_id,
        id => ids::exact(id)?,
    };
    if stream.cursor(group).is_some() {
        return Err(Reply::error("BUSYGROUP Consumer Group name already exists"));
    }
    charge_records(keys, 2, group.len())?;
    let entries_read = entries_read.map(|count| count.min(stream.counters().entries_added));
    stream.start_group(group, Cursor { last_delivered_id, entries_read });
    keys.save(key, stream)?;
    Ok(Reply::OK)
}

/// `XGROUP SETID key group id | $ [ENTRIESREAD count]`
pub(super) fn setid(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (_, entries_read) = options(arguments)?;
    let mut stream = stream_with_group(keys, arguments)?;
    let last_delivered_id = match arguments.get(4) {
        _ if arguments.len() > 7 => return Err(bad_subcommand(arguments)),
        b"$" => stream.counters().last_id,
        id => ids::or_extreme(id, 0)?,
    };
    charge_records(keys, 2, arguments.get(3).len())?;
    let entries_read = entries_read.map(|count| count.min(stream.counters().entries_added));
    stream.start_group(arguments.get(3), Cursor { last_delivered_id, entries_read });
    keys.save(arguments.get(2), stream)?;
    Ok(Reply::OK)
}

/// Returns whether `MKSTREAM` is given, and the value of `ENTRIESREAD`.
fn options(arguments: Arguments<'_>) -> Result<(bool, Option<u64>), Reply> {
    let (mut may_create, mut entries_read, mut at) = (false, None, 5);
    while at < arguments.len() {
        if arguments.is(at, "MKSTREAM") && arguments.is(1, "CREATE") {
            (may_create, at) = (true, at + 1);
        } else if arguments.is(at, "ENTRIESREAD") && at + 1 < arguments.len() {
            let count = arguments.integer(at + 1)?;
            if count < -1 {
                return Err(Reply::error("ERR value for ENTRIESREAD must be positive or -1"));
            }
            (entries_read, at) = (u64::try_from(count).ok(), at + 2);
        } else {
            return Err(bad_subcommand(arguments));
        }
    }
    Ok((may_create, entries_read))
}

pub(super) fn destroy(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (key, group) = (arguments.get(2), arguments.get(3));
    let mut stream = keys.stream(key)?.ok_or_else(needs_key)?;
    let existed = stream.cursor(group).is_some();
    let pending = stream.pending(group, StreamId::MIN..=StreamId::MAX).len();
    charge_removal(keys, 2 + pending + stream.consumers(group).len());
    stream.remove_group(group);
    keys.save(key, stream)?;
    Ok(Reply::count(existed))
}

pub(super) fn createconsumer(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (group, name) = (arguments.get(3), arguments.get(4));
    let mut stream = stream_with_group(keys, arguments)?;
    let is_new = stream.consumer(group, name).is_none();
    if is_new {
        note_contact(keys, arguments.get(2), &mut stream, (group, name), Contact::Seen)?;
        keys.save(arguments.get(2), stream)?;
    }
    Ok(Reply::count(is_new))
}

pub(super) fn delconsumer(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (group, name) = (arguments.get(3), arguments.get(4));
    let mut stream = stream_with_group(keys, arguments)?;
    let pending = stream.pending_of(group, name, StreamId::MIN..=StreamId::MAX).len();
    charge_removal(keys, 1 + pending);
    stream.remove_consumer(group, name);
    keys.save(arguments.get(2), stream)?;
    Ok(Reply::count(pending))
}

fn stream_with_group(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Stream, Reply> {
    let (key, group) = (arguments.get(2), arguments.get(3));
    let stream = keys.stream(key)?.ok_or_else(needs_key)?;
    stream.cursor(group).map(|_| stream).ok_or_else(|| no_such_group(key, group))
}

fn needs_key() -> Reply {
    Reply::error(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
         option to create an empty stream automatically.",
    )
}

/// The effect of a command that a consumer sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contact {
    /// The command found nothing.
    Idle,
    /// The command changed the stream, but gave the consumer no new pending entry.
    Seen,
    /// The command gave the consumer new pending entries.
    Active,
}

/// Creates the consumer if necessary, and updates its times.
pub(super) fn note_contact(
    keys: &mut Keys,
    key: &[u8],
    stream: &mut Stream,
    (group, name): (&[u8], &[u8]),
    contact: Contact,
) -> Result<(), Reply> {
    charge_records(keys, 1, group.len() + name.len())?;
    let (now_ms, old) = (keys.now_ms(), stream.consumer(group, name));
    if old.is_none() {
        keys.note_event(crate::events::Class::Stream, "xgroup-createconsumer", key);
    }
    let is_recent = old.is_some_and(|old| now_ms.saturating_sub(old.seen_ms) < SEEN_PRECISION_MS);
    let active_ms = match contact {
        Contact::Idle if is_recent => return Ok(()),
        Contact::Idle | Contact::Seen => old.and_then(|old| old.active_ms),
        Contact::Active => Some(now_ms),
    };
    stream.put_consumer(group, name, Consumer { seen_ms: now_ms, active_ms });
    Ok(())
}

/// Computes a group's `entries-read` and `lag`. Both are unknown where `XDEL` has left a gap.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    counters: Counters,
    length: u64,
    first_id: Option<StreamId>,
}

impl Progress {
    pub(crate) fn of(stream: &Stream) -> Self {
        let first_id = stream.iter().next().map(Entry::id);
        Self { counters: stream.counters(), length: stream.len() as u64, first_id }
    }

    /// Returns the cursor after the delivery of the entry with this id.
    pub(super) fn advance(self, cursor: Cursor, id: StreamId) -> Cursor {
        let next = self.trusted_count(cursor).map(|read| read.saturating_add(1));
        Cursor { last_delivered_id: id, entries_read: next.or_else(|| self.entries_up_to(id)) }
    }

    /// Returns the number of entries that the group has yet to read.
    pub(super) fn lag(self, cursor: Cursor) -> Option<i64> {
        if self.length == 0 {
            return Some(0);
        }
        self.trusted_count(cursor)
            .or_else(|| self.entries_up_to(cursor.last_delivered_id))
            .map(|read| self.counters.entries_added.wrapping_sub(read).cast_signed())
    }

    /// Returns the group's own count, unless entries that it has not read may have been trimmed or deleted.
    fn trusted_count(self, cursor: Cursor) -> Option<u64> {
        let id = cursor.last_delivered_id;
        let is_inside = self.first_id.is_some_and(|first_id| first_id <= id);
        cursor.entries_read.filter(|_| is_inside && !self.has_gap_from(id))
    }

    /// Whether an entry at or after `id` may have been deleted from the middle of the stream.
    fn has_gap_from(self, id: StreamId) -> bool {
        self.first_id.is_some_and(|first_id| first_id.max(id) <= self.counters.max_deleted_id)
    }

    /// Returns how many entries with ids up to `id` were ever added, if the counters tell.
    pub(crate) fn entries_up_to(self, id: StreamId) -> Option<u64> {
        let Counters { last_id, entries_added, .. } = self.counters;
        match self.first_id {
            _ if entries_added == 0 || id == last_id => Some(entries_added),
            None => (id < last_id).then_some(entries_added),
            Some(first_id) if id <= first_id && !self.has_gap_from(id) => {
                Some(entries_added - self.length + u64::from(id == first_id))
            }
            Some(_) => None,
        }
    }
}
