//! The commands that add, list and remove entries.

use moim_core::object::stream::{Counters, Stream, StreamId};

use super::trim::Trim;
use super::{Answer, charge_records, entries_reply, id_reply, ids, limit_of, no_such_key};
use crate::work::{Work, charge_bytes, charge_removal};
use crate::{Arguments, Keys, Kind, Reply, syntax_error, wrong_arity};

/// `XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [MAXLEN | MINID [= | ~] threshold [LIMIT count]] * | id field value …`
pub(super) fn xadd(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (mut trim, mut may_create, mut wanted, mut at) = (Trim::default(), true, None, 2);
    while at < arguments.len() && !arguments.is(at, "*") {
        if let Some(next) = trim.take_option(arguments, at)? {
            at = next;
        } else if arguments.is(at, "NOMKSTREAM") {
            (may_create, at) = (false, at + 1);
        } else {
            wanted = Some(ids::of_new_entry(arguments.get(at))?);
            break;
        }
    }
    trim.check(false)?;
    let (key, words) = (arguments.get(1), arguments.skip(at + 1));
    if words.len() < 2 || !words.len().is_multiple_of(2) {
        return Err(wrong_arity("xadd"));
    }
    if wanted == Some((0, Some(0))) {
        return Err(Reply::error("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let Some(mut stream) = keys.stream(key)?.or_else(|| may_create.then(Stream::default)) else {
        return Ok(Reply::Null);
    };
    let id = new_id(keys, stream.counters().last_id, wanted)?;
    charge_bytes(keys, words.clone().map(|word| word.len() as u64).sum())?;
    charge_state(keys, &stream)?;
    stream.append(id, words);
    if trim.apply(keys, &mut stream)? > 0 {
        keys.note_event(crate::events::Class::Stream, "xtrim", key);
    }
    keys.save(key, stream)?;
    Ok(id_reply(id))
}

fn new_id(
    keys: &Keys,
    last: StreamId,
    wanted: Option<(u64, Option<u64>)>,
) -> Result<StreamId, Reply> {
    let generated = keys.id_lane().next_id(last, keys.now_ms()).ok_or_else(|| {
        Reply::error("ERR The stream has exhausted the last possible ID, unable to add more items")
    })?;
    let id = match wanted {
        None => generated,
        Some((ms, Some(sequence))) => StreamId::new(ms, sequence),
        Some((ms, None)) if ms == last.ms => StreamId::new(ms, last.sequence.saturating_add(1)),
        Some((ms, None)) => StreamId::new(ms, 0),
    };
    Some(id).filter(|&id| id > last).ok_or_else(|| {
        Reply::error(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        )
    })
}

/// Charges for a change of the stream's counters, which also writes the cursor of each group.
fn charge_state(keys: &mut Keys, stream: &Stream) -> Result<(), Reply> {
    Work::Change.charge(keys, 2)?;
    stream.groups().try_for_each(|(group, _)| charge_records(keys, 1, group.len()))
}

pub(super) fn xlen(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    keys.length(arguments.get(1), Kind::Stream).map(Reply::count)
}

pub(super) fn xrange(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    range(keys, arguments, false)
}

pub(super) fn xrevrange(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    range(keys, arguments, true)
}

fn range(keys: &mut Keys, arguments: Arguments<'_>, is_reversed: bool) -> Answer {
    let (start_at, end_at) = if is_reversed { (3, 2) } else { (2, 3) };
    let ids = ids::range_start(arguments.get(start_at))?..=ids::range_end(arguments.get(end_at))?;
    let mut count = i64::MAX;
    for at in (4..arguments.len()).step_by(2) {
        if !arguments.is(at, "COUNT") || at + 1 == arguments.len() {
            return Err(syntax_error());
        }
        count = arguments.integer(at + 1)?;
    }
    let Some(stream) = keys.stream(arguments.get(1))? else { return Ok(Reply::Array(Vec::new())) };
    let entries = stream.entries(stream.ranks(ids));
    match count {
        ..=0 => Ok(Reply::NullArray),
        _ if is_reversed => entries_reply(keys, entries.rev().take(limit_of(count))),
        _ => entries_reply(keys, entries.take(limit_of(count))),
    }
}

pub(super) fn xdel(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let key = arguments.get(1);
    let Some(mut stream) = keys.stream(key)? else { return Ok(Reply::Integer(0)) };
    let mut ids = arguments.skip(2).map(ids::exact).collect::<Result<Vec<_>, _>>()?;
    charge_removal(keys, ids.len());
    ids.retain(|&id| stream.remove(id));
    if let Some(&highest) = ids.iter().max() {
        note_deleted(keys, &mut stream, highest)?;
    }
    keys.save(key, stream)?;
    Ok(Reply::count(ids.len()))
}

/// Records that the entry with this id was deleted.
pub(super) fn note_deleted(
    keys: &mut Keys,
    stream: &mut Stream,
    id: StreamId,
) -> Result<(), Reply> {
    let counters = stream.counters();
    if id > counters.max_deleted_id {
        charge_state(keys, stream)?;
        stream.set_counters(Counters { max_deleted_id: id, ..counters });
    }
    Ok(())
}

/// `XTRIM key MAXLEN | MINID [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]`
pub(super) fn xtrim(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (mut trim, mut at) = (Trim::default(), 2);
    while at < arguments.len() {
        at = trim.take_option(arguments, at)?.ok_or_else(syntax_error)?;
    }
    trim.check(true)?;
    let key = arguments.get(1);
    let Some(mut stream) = keys.stream(key)? else { return Ok(Reply::Integer(0)) };
    let removed = trim.apply(keys, &mut stream)?;
    keys.save(key, stream)?;
    Ok(Reply::count(removed))
}

/// `XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]`
pub(super) fn xsetid(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let smaller = |what, than| {
        Err(Reply::error(format!("ERR The {what} specified in XSETID is smaller than {than}")))
    };
    let (last_id, mut added, mut deleted) = (ids::exact(arguments.get(2))?, None, StreamId::MIN);
    for at in (3..arguments.len()).step_by(2) {
        let has_value = at + 1 < arguments.len();
        if has_value && arguments.is(at, "ENTRIESADDED") {
            let count = u64::try_from(arguments.integer(at + 1)?);
            added = Some(count.or(Err(Reply::error("ERR entries_added must be positive")))?);
        } else if has_value && arguments.is(at, "MAXDELETEDID") {
            deleted = ids::exact(arguments.get(at + 1))?;
            if last_id < deleted {
                return smaller("ID", "the provided max_deleted_entry_id");
            }
        } else {
            return Err(syntax_error());
        }
    }
    let key = arguments.get(1);
    let mut stream = keys.stream(key)?.ok_or_else(no_such_key)?;
    let old = stream.counters();
    if last_id < old.max_deleted_id {
        return smaller("ID", "current max_deleted_entry_id");
    }
    if !stream.ranks_after(last_id).is_empty() {
        return smaller("ID", "the target stream top item");
    }
    if added.is_some_and(|added| added < stream.len() as u64) {
        return smaller("entries_added", "the target stream length");
    }
    charge_state(keys, &stream)?;
    stream.set_counters(Counters {
        last_id,
        max_deleted_id: if deleted == StreamId::MIN { old.max_deleted_id } else { deleted },
        entries_added: added.unwrap_or(old.entries_added),
    });
    keys.save(key, stream)?;
    Ok(Reply::OK)
}
