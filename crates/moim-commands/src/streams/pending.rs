//! The commands that list, acknowledge and claim pending entries.

use bytes::Bytes;
use moim_core::object::stream::{Cursor, Pending, Stream, StreamId};

use super::groups::{Contact, note_contact};
use super::{
    Answer, charge_records, entry_reply, error_of, id_reply, ids, integer_or, limit_of,
    no_such_key_or_group,
};
use crate::work::Work;
use crate::{Arguments, Keys, Reply, syntax_error};

/// `XAUTOCLAIM` looks at this many pending entries for each one that it may claim.
const LOOKS_PER_CLAIM: usize = 10;

/// The default and the highest `COUNT` of `XAUTOCLAIM`.
const DEFAULT_CLAIMS: i64 = 100;
const CLAIMS_MAX: i64 = i64::MAX / 16;

/// The stream of a command whose first arguments are a key and a group.
fn stream_with_group(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Stream, Reply> {
    let (key, group) = (arguments.get(1), arguments.get(2));
    let stream = keys.stream(key)?.filter(|stream| stream.cursor(group).is_some());
    stream.ok_or_else(|| no_such_key_or_group(key, group, b""))
}

/// The milliseconds since the last delivery. Another node's clock may have been ahead.
fn idle_ms(pending: &Pending, now_ms: u64) -> i64 {
    now_ms.saturating_sub(pending.delivered_ms).cast_signed()
}

pub(super) fn xack(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (key, group) = (arguments.get(1), arguments.get(2));
    let Some(mut stream) = keys.stream(key)?.filter(|it| it.cursor(group).is_some()) else {
        return Ok(Reply::Integer(0));
    };
    let mut ids = arguments.skip(3).map(ids::exact).collect::<Result<Vec<_>, _>>()?;
    charge_records(keys, ids.len(), group.len())?;
    ids.retain(|&id| stream.remove_pending(group, id));
    keys.save(key, stream)?;
    Ok(Reply::count(ids.len()))
}

/// `XPENDING key group [[IDLE ms] start end count [consumer]]`
pub(super) fn xpending(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (idle_ms_min, at) = match arguments.len() {
        3 => return summary(keys, arguments),
        6..=9 if arguments.is(3, "IDLE") => (arguments.integer(4)?, 5),
        6..=9 => (0, 3),
        _ => return Err(syntax_error()),
    };
    if at + 3 > arguments.len() {
        return Err(syntax_error());
    }
    let count = usize::try_from(arguments.integer(at + 2)?).unwrap_or(0);
    let ids = ids::range_start(arguments.get(at))?..=ids::range_end(arguments.get(at + 1))?;
    let (stream, group) = (stream_with_group(keys, arguments)?, arguments.get(2));
    let mut candidates: Box<dyn Iterator<Item = Pending>> = if at + 3 < arguments.len() {
        Box::new(stream.pending_of(group, arguments.get(at + 3), ids))
    } else {
        Box::new(stream.pending(group, ids))
    };
    let mut rows = Vec::new();
    while rows.len() < count
        && let Some(pending) = candidates.next()
    {
        let idle_ms = idle_ms(&pending, keys.now_ms());
        if idle_ms < idle_ms_min {
            Work::Visit.charge(keys, 1)?;
            continue;
        }
        Work::Lookup.charge(keys, 4)?;
        let (id, deliveries) = (id_reply(pending.id), Reply::count(pending.deliveries));
        rows.push(Reply::Array(vec![
            id,
            Reply::Bulk(pending.consumer),
            Reply::Integer(idle_ms),
            deliveries,
        ]));
    }
    Ok(Reply::Array(rows))
}

fn summary(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (stream, group) = (stream_with_group(keys, arguments)?, arguments.get(2));
    let all = || stream.pending(group, StreamId::MIN..=StreamId::MAX);
    let (Some(first), Some(last)) = (all().next(), all().next_back()) else {
        return Ok(Reply::Array(vec![
            Reply::Integer(0),
            Reply::Null,
            Reply::Null,
            Reply::NullArray,
        ]));
    };
    charge_records(keys, stream.consumers(group).len(), 0)?;
    let owners = stream.consumers(group).filter_map(|(name, _)| {
        let count = stream.pending_of(group, &name, StreamId::MIN..=StreamId::MAX).len();
        (count > 0).then(|| Reply::Array(vec![Reply::Bulk(name), Reply::text(count.to_string())]))
    });
    let owners = Reply::Array(owners.collect());
    Ok(Reply::Array(vec![Reply::count(all().len()), id_reply(first.id), id_reply(last.id), owners]))
}

/// One `XCLAIM` or `XAUTOCLAIM` in progress.
struct Claim<'a> {
    key: &'a [u8],
    group: &'a [u8],
    consumer: Bytes,
    idle_ms_min: i64,
    delivered_ms: u64,
    /// The value of `RETRYCOUNT`.
    deliveries: Option<u64>,
    returns_only_ids: bool,
    claimed: Vec<Reply>,
    /// The ids that were pending although their entries had been deleted.
    deleted: Vec<Reply>,
}

impl<'a> Claim<'a> {
    fn new(arguments: Arguments<'a>, idle_ms_min: i64, now_ms: u64) -> Self {
        Self {
            key: arguments.get(1),
            group: arguments.get(2),
            consumer: arguments.bytes(3),
            idle_ms_min,
            delivered_ms: now_ms,
            deliveries: None,
            returns_only_ids: false,
            claimed: Vec::new(),
            deleted: Vec::new(),
        }
    }

    /// Claims the entry with this id if it has been idle for long enough. If it is not `pending`, the
    /// claim is forced.
    fn take(
        &mut self,
        keys: &mut Keys,
        stream: &mut Stream,
        id: StreamId,
        pending: Option<Pending>,
    ) -> Result<(), Reply> {
        let Some(entry) = stream.entry(id) else {
            charge_records(keys, 1, self.group.len())?;
            self.deleted.extend(stream.remove_pending(self.group, id).then(|| id_reply(id)));
            return Ok(());
        };
        if pending.as_ref().is_some_and(|it| idle_ms(it, keys.now_ms()) < self.idle_ms_min) {
            return Work::Lookup.charge(keys, 1);
        }
        charge_records(keys, 1, self.group.len() + self.consumer.len())?;
        self.claimed.push(if self.returns_only_ids {
            id_reply(id)
        } else {
            entry_reply(keys, entry)?
        });
        let counted =
            pending.map_or(1, |it| it.deliveries).saturating_add((!self.returns_only_ids).into());
        let (consumer, deliveries) = (self.consumer.clone(), self.deliveries.unwrap_or(counted));
        let pending = Pending { id, consumer, delivered_ms: self.delivered_ms, deliveries };
        stream.put_pending(self.group, &pending);
        Ok(())
    }

    fn save(&self, keys: &mut Keys, mut stream: Stream) -> Result<(), Reply> {
        let contact = if self.claimed.is_empty() { Contact::Idle } else { Contact::Active };
        note_contact(keys, self.key, &mut stream, (self.group, &self.consumer), contact)?;
        keys.save_deliveries(self.key, stream)
    }
}

/// `XCLAIM key group consumer min-idle id … [IDLE ms] [TIME ms] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]`
pub(super) fn xclaim(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (mut stream, now_ms) = (stream_with_group(keys, arguments)?, keys.now_ms());
    let idle_ms_min = integer_or(arguments, 4, "ERR Invalid min-idle-time argument for XCLAIM")?;
    let mut claim = Claim::new(arguments, idle_ms_min, now_ms);
    let ids: Vec<_> = arguments.skip(5).map_while(|text| ids::exact(text).ok()).collect();
    let (mut is_forced, mut last_id, mut at) = (false, StreamId::MIN, 5 + ids.len());
    let past = |time_ms| u64::try_from(time_ms).map_or(now_ms, |time_ms| time_ms.min(now_ms));
    while at < arguments.len() {
        let has = |option| arguments.is(at, option) && at + 1 < arguments.len();
        let is_flag = arguments.is(at, "FORCE") || arguments.is(at, "JUSTID");
        if is_flag {
            is_forced |= arguments.is(at, "FORCE");
            claim.returns_only_ids |= arguments.is(at, "JUSTID");
        } else if has("IDLE") {
            let idle_ms =
                integer_or(arguments, at + 1, "ERR Invalid IDLE option argument for XCLAIM")?;
            claim.delivered_ms = past(now_ms.cast_signed().saturating_sub(idle_ms));
        } else if has("TIME") {
            let error = "ERR Invalid TIME option argument for XCLAIM";
            claim.delivered_ms = past(integer_or(arguments, at + 1, error)?);
        } else if has("RETRYCOUNT") {
            let error = "ERR Invalid RETRYCOUNT option argument for XCLAIM";
            claim.deliveries = u64::try_from(integer_or(arguments, at + 1, error)?).ok();
        } else if has("LASTID") {
            last_id = ids::exact(arguments.get(at + 1))?;
        } else {
            return Err(error_of(&[b"ERR Unrecognized XCLAIM option '", arguments.get(at), b"'"]));
        }
        at += if is_flag { 1 } else { 2 };
    }
    if let Some(cursor) = stream.cursor(claim.group).filter(|it| it.last_delivered_id < last_id) {
        stream.move_cursor(claim.group, Cursor { last_delivered_id: last_id, ..cursor });
    }
    charge_records(keys, ids.len(), claim.group.len())?;
    for id in ids {
        let pending = stream.pending(claim.group, id..=id).next();
        if pending.is_some() || is_forced {
            claim.take(keys, &mut stream, id, pending)?;
        }
    }
    claim.save(keys, stream)?;
    Ok(Reply::Array(claim.claimed))
}

/// `XAUTOCLAIM key group consumer min-idle start [COUNT count] [JUSTID]`
pub(super) fn xautoclaim(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let idle_ms_min =
        integer_or(arguments, 4, "ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let mut claim = Claim::new(arguments, idle_ms_min, keys.now_ms());
    let (start, mut count, mut at) = (ids::range_start(arguments.get(5))?, DEFAULT_CLAIMS, 6);
    while at < arguments.len() {
        if arguments.is(at, "COUNT") && at + 1 < arguments.len() {
            let given = arguments.integer(at + 1).ok().filter(|it| (1..=CLAIMS_MAX).contains(it));
            (count, at) = (given.ok_or_else(|| Reply::error("ERR COUNT must be > 0"))?, at + 2);
        } else if arguments.is(at, "JUSTID") {
            (claim.returns_only_ids, at) = (true, at + 1);
        } else {
            return Err(syntax_error());
        }
    }
    let (mut stream, count) = (stream_with_group(keys, arguments)?, limit_of(count));
    let before = stream.clone();
    let mut candidates = before.pending(claim.group, start..=StreamId::MAX);
    for pending in candidates.by_ref().take(count.saturating_mul(LOOKS_PER_CLAIM)) {
        claim.take(keys, &mut stream, pending.id, Some(pending))?;
        if claim.claimed.len() + claim.deleted.len() == count {
            break;
        }
    }
    claim.save(keys, stream)?;
    let next = id_reply(candidates.next().map_or(StreamId::MIN, |pending| pending.id));
    Ok(Reply::Array(vec![next, Reply::Array(claim.claimed), Reply::Array(claim.deleted)]))
}
