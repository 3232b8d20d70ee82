//! `XREAD` and `XREADGROUP`.
//!
//! These functions never wait. A client's node that waits sends its attempts as programs that want a
//! wake-up. If such an attempt finds nothing, it returns a status with the id for each stream, in which
//! `$` or `+` is replaced by the stream's last id. Later attempts use those ids, so they miss no entry.

use std::ops::Range;

use moim_core::object::stream::{Pending, Stream, StreamId};

use super::groups::{Contact, Progress, note_contact};
use super::{
    Answer, charge_records, entries_reply, entry_reply, id_reply, ids, integer_or, limit_of,
    no_such_key_or_group,
};
use crate::work::Work;
use crate::{Arguments, Keys, Reply, syntax_error};

/// The arguments of `XREAD` or `XREADGROUP`.
#[derive(Clone, Debug)]
pub struct Read<'a> {
    /// The value of `BLOCK` in milliseconds. Zero means no timeout.
    pub timeout_ms: Option<u64>,
    /// The group and the consumer of `XREADGROUP`.
    pub member: Option<(&'a [u8], &'a [u8])>,
    /// The positions of the keys. Their ids follow in the same order.
    pub keys: Range<usize>,
    /// The value of `CLAIM`: pending entries that have been idle this long are delivered before new ones.
    pub claim_idle_ms: Option<u64>,
    count_max: usize,
    needs_ack: bool,
}

/// Where to read in one stream.
#[derive(Clone, Copy, Debug)]
enum Start {
    /// `$`
    End,
    /// `+`
    LastEntry,
    /// `>`
    Undelivered,
    After(StreamId),
}

impl<'a> Read<'a> {
    /// Parses the options. The ids are checked later, because Redis checks each key before its id.
    pub fn parse(arguments: Arguments<'a>) -> Result<Self, Reply> {
        let is_group = arguments.is(0, "XREADGROUP");
        let mut read = Self {
            timeout_ms: None,
            member: None,
            keys: 0..0,
            claim_idle_ms: None,
            count_max: usize::MAX,
            needs_ack: true,
        };
        let mut at = 1;
        while read.keys.is_empty() {
            let is = |word, values| arguments.is(at, word) && at + values < arguments.len();
            if is("BLOCK", 1) {
                let error = "ERR timeout is not an integer or out of range";
                let timeout_ms = u64::try_from(integer_or(arguments, at + 1, error)?);
                read.timeout_ms =
                    Some(timeout_ms.or(Err(Reply::error("ERR timeout is negative")))?);
                at += 2;
            } else if is("COUNT", 1) {
                (read.count_max, at) = (limit_of(arguments.integer(at + 1)?), at + 2);
            } else if is("STREAMS", 1) {
                read.keys = keys_after(arguments, at).ok_or_else(|| unbalanced(is_group))?;
            } else if !is_group && (is("GROUP", 2) || is("NOACK", 0) || is("CLAIM", 1)) {
                let option = String::from_utf8_lossy(arguments.get(at)).to_ascii_uppercase();
                return Err(Reply::error(format!(
                    "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
                )));
            } else if is("GROUP", 2) {
                (read.member, at) = (Some((arguments.get(at + 1), arguments.get(at + 2))), at + 3);
            } else if is("NOACK", 0) {
                (read.needs_ack, at) = (false, at + 1);
            } else if is("CLAIM", 1) {
                let error = "ERR min-idle-time is not an integer or out of range";
                let idle_ms = u64::try_from(integer_or(arguments, at + 1, error)?);
                let idle_ms = idle_ms
                    .or(Err(Reply::error("ERR min-idle-time must be a positive integer")))?;
                (read.claim_idle_ms, at) = (Some(idle_ms), at + 2);
            } else {
                return Err(syntax_error());
            }
        }
        if is_group && read.member.is_none() {
            return Err(Reply::error("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(read)
    }

    /// Whether the command accepts this text as the id for a stream.
    pub fn accepts_id(&self, text: &[u8]) -> bool {
        self.start(text).is_ok()
    }

    fn start(&self, text: &[u8]) -> Result<Start, Reply> {
        match (text, self.member) {
            (b"$", None) => Ok(Start::End),
            (b">", Some(_)) => Ok(Start::Undelivered),
            (b"+", None) => Ok(Start::LastEntry),
            (b"$" | b"+", Some(_)) => Err(Reply::error(format!(
                "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this \
                 consumer by specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return \
                 an empty result set.",
                text.escape_ascii()
            ))),
            (b">", None) => Err(Reply::error(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )),
            _ => ids::exact(text).map(|id| match id {
                StreamId::MAX if self.member.is_some() => Start::Undelivered,
                id => Start::After(id),
            }),
        }
    }

    /// Checks one key and its id. Returns the id after which to read, or `None` for undelivered entries.
    fn resolve(&self, keys: &mut Keys, key: &[u8], id: &[u8]) -> Result<Option<StreamId>, Reply> {
        let stream = keys.stream(key)?;
        if let Some((group, _)) = self.member {
            charge_records(keys, 1, group.len())?;
            if stream.as_ref().and_then(|stream| stream.cursor(group)).is_none() {
                return Err(no_such_key_or_group(key, group, b" in XREADGROUP with GROUP option"));
            }
        }
        Ok(match self.start(id)? {
            Start::End => Some(stream.map_or(StreamId::MIN, |stream| stream.counters().last_id)),
            Start::LastEntry => Some(stream.map_or(StreamId::MIN, |stream| {
                let before_last = stream.iter().next_back().and_then(|entry| entry.id().previous());
                before_last.unwrap_or_else(|| stream.counters().last_id)
            })),
            Start::Undelivered => None,
            Start::After(id) => Some(id),
        })
    }

    /// Reads one stream. Returns `None` if the reply leaves the stream out.
    fn read(
        &self,
        keys: &mut Keys,
        key: &[u8],
        after: Option<StreamId>,
    ) -> Result<Option<Reply>, Reply> {
        let Some(mut stream) = keys.stream(key)? else { return Ok(None) };
        let Some(member) = self.member else {
            let ranks = stream.ranks_after(after.unwrap_or_default());
            let entries = stream.entries(ranks.clone()).take(self.count_max);
            return (!ranks.is_empty()).then(|| entries_reply(keys, entries)).transpose();
        };
        let (entries, contact) = match after {
            Some(id) => self.redeliver(keys, &mut stream, member, id)?,
            None if let Some(idle_ms) = self.claim_idle_ms => {
                self.claim_and_deliver(keys, &mut stream, member, idle_ms)?
            }
            None => self.deliver(keys, &mut stream, member, self.count_max)?,
        };
        note_contact(keys, key, &mut stream, member, contact)?;
        keys.save_deliveries(key, stream)?;
        Ok((after.is_some() || !entries.is_empty()).then_some(Reply::Array(entries)))
    }

    /// Claims the pending entries that have been idle the longest, and fills the reply with new entries.
    fn claim_and_deliver(
        &self,
        keys: &mut Keys,
        stream: &mut Stream,
        (group, consumer): (&[u8], &[u8]),
        idle_ms_min: u64,
    ) -> Result<(Vec<Reply>, Contact), Reply> {
        let (before, now_ms, mut replies) = (stream.clone(), keys.now_ms(), Vec::new());
        let idle_ms = |pending: &Pending| now_ms.saturating_sub(pending.delivered_ms);
        let all = before.pending(group, StreamId::MIN..=StreamId::MAX);
        Work::Lookup.charge(keys, all.len())?;
        let mut idle: Vec<_> = all.filter(|pending| idle_ms(pending) >= idle_ms_min).collect();
        idle.sort_by_key(|pending| pending.delivered_ms);
        let existing =
            idle.into_iter().filter_map(|pending| Some((before.entry(pending.id)?, pending)));
        for (entry, old) in existing.take(self.count_max) {
            charge_records(keys, 1, group.len() + consumer.len())?;
            replies.push(with_history(entry_reply(keys, entry)?, idle_ms(&old), old.deliveries));
            let (consumer, deliveries) =
                (bytes::Bytes::copy_from_slice(consumer), old.deliveries.saturating_add(1));
            stream.put_pending(
                group,
                &Pending { id: old.id, consumer, delivered_ms: now_ms, deliveries },
            );
        }
        let (new, contact) =
            self.deliver(keys, stream, (group, consumer), self.count_max - replies.len())?;
        let contact = if replies.is_empty() { contact } else { Contact::Active };
        replies.extend(new.into_iter().map(|entry| with_history(entry, 0, 0)));
        Ok((replies, contact))
    }

    /// Delivers the entries after the group's cursor.
    fn deliver(
        &self,
        keys: &mut Keys,
        stream: &mut Stream,
        (group, consumer): (&[u8], &[u8]),
        count_max: usize,
    ) -> Result<(Vec<Reply>, Contact), Reply> {
        let (before, progress) = (stream.clone(), Progress::of(stream));
        let mut cursor = stream.cursor(group).expect("the group was checked");
        let consumer = bytes::Bytes::copy_from_slice(consumer);
        let mut replies = Vec::new();
        for entry in before.entries(before.ranks_after(cursor.last_delivered_id)).take(count_max) {
            replies.push(entry_reply(keys, entry)?);
            cursor = progress.advance(cursor, entry.id());
            if self.needs_ack {
                charge_records(keys, 1, group.len() + consumer.len())?;
                let (id, consumer, delivered_ms) = (entry.id(), consumer.clone(), keys.now_ms());
                stream.put_pending(group, &Pending { id, consumer, delivered_ms, deliveries: 1 });
            }
        }
        if replies.is_empty() {
            return Ok((replies, Contact::Idle));
        }
        stream.move_cursor(group, cursor);
        Ok((replies, if self.needs_ack { Contact::Active } else { Contact::Seen }))
    }

    /// Delivers the consumer's pending entries again. A deleted entry has null in place of its fields.
    fn redeliver(
        &self,
        keys: &mut Keys,
        stream: &mut Stream,
        (group, consumer): (&[u8], &[u8]),
        after: StreamId,
    ) -> Result<(Vec<Reply>, Contact), Reply> {
        let (before, mut replies, mut contact) = (stream.clone(), Vec::new(), Contact::Idle);
        let ids = after.next().unwrap_or(StreamId::MAX)..=StreamId::MAX;
        for pending in before.pending_of(group, consumer, ids).take(self.count_max) {
            charge_records(keys, 1, group.len() + consumer.len())?;
            let Some(entry) = before.entry(pending.id) else {
                replies.push(Reply::Array(vec![id_reply(pending.id), Reply::NullArray]));
                continue;
            };
            replies.push(entry_reply(keys, entry)?);
            let (delivered_ms, deliveries) = (keys.now_ms(), pending.deliveries.saturating_add(1));
            stream.put_pending(group, &Pending { delivered_ms, deliveries, ..pending });
            contact = Contact::Seen;
        }
        Ok((replies, contact))
    }
}

/// Appends the idle time and the number of earlier deliveries to the reply for an entry.
fn with_history(mut entry: Reply, idle_ms: u64, deliveries: u64) -> Reply {
    if let Reply::Array(parts) = &mut entry {
        parts.extend([idle_ms, deliveries].map(Reply::count));
    }
    entry
}

pub(super) fn xread(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let read = Read::parse(arguments)?;
    Work::Change.charge(keys, read.keys.len())?;
    let named = || arguments.skip(read.keys.start).zip(arguments.skip(read.keys.end));
    let starts =
        named().map(|(key, id)| read.resolve(keys, key, id)).collect::<Result<Vec<_>, _>>()?;
    let mut found = Vec::new();
    for ((key, _), &after) in named().zip(&starts) {
        found.extend(read.read(keys, key, after)?.map(|entries| (Reply::copy(key), entries)));
    }
    Ok(if !found.is_empty() {
        Reply::Sections(found)
    } else if keys.wants_wake_up() {
        let text =
            |after: &Option<StreamId>| after.map_or_else(|| ">".to_owned(), |id| id.to_string());
        Reply::Simple(starts.iter().map(text).collect::<Vec<_>>().join(" ").into())
    } else {
        Reply::NullArray
    })
}

/// The positions of the keys. The range is empty if the options are invalid.
pub(crate) fn key_places(arguments: Arguments<'_>) -> Range<usize> {
    Read::parse(arguments).map_or(0..0, |read| read.keys)
}

/// The first half of the arguments after the one at `at`, if their number is even.
fn keys_after(arguments: Arguments<'_>, at: usize) -> Option<Range<usize>> {
    let rest = arguments.len() - at - 1;
    rest.is_multiple_of(2).then(|| at + 1..at + 1 + rest / 2)
}

fn unbalanced(is_group: bool) -> Reply {
    let (name, ids) =
        if is_group { ("xreadgroup", "an ID or '>'") } else { ("xread", "an ID, '+', or '$'") };
    Reply::error(format!(
        "ERR Unbalanced '{name}' list of streams: for each stream key {ids} must be specified."
    ))
}
