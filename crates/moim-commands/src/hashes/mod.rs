//! Hash commands. The commands for the deadlines of fields are in `expiry`.
//! `encoded` answers the reads of a small hash without decoding it.

mod encoded;
pub(crate) mod expiry;

use bytes::Bytes;
use moim_core::object::Amount;

use crate::behaviour::Events;
use crate::scan::{self, Scan};
use crate::sum::{self, SumError};
use crate::table::{Command, Function};
use crate::work::{Work, charge_removal};
use crate::{
    Arguments, Hash, Keys, Kind, Reply, View as _, double, not_a_float, number, random, wrong_arity,
};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "hset" -4 [WRITE DENYOOM FAST] (1 1 1 [RW update]) Hash "2.0.0" hset, "Sets fields of a hash, and returns how many are new.";
    "hmset" -4 [WRITE DENYOOM FAST] (1 1 1 [RW update]) Hash "2.0.0" hmset, "Sets fields of a hash.",
        events: Events::Changes("hset");
    "hsetnx" 4 [WRITE DENYOOM FAST] (1 1 1 [RW insert]) Hash "2.0.0" hsetnx, "Sets a field if it does not exist.",
        events: Events::Changes("hset");
    "hdel" -3 [WRITE FAST] (1 1 1 [RW delete]) Hash "2.0.0" hdel, "Removes fields from a hash.";
    "hincrby" 4 [WRITE DENYOOM FAST] (1 1 1 [RW access update]) Hash "2.0.0" hincrby, "Adds to the integer in a field.";
    "hincrbyfloat" 4 [WRITE DENYOOM FAST] (1 1 1 [RW access update]) Hash "2.6.0" hincrbyfloat, "Adds to the decimal number in a field.";
    "hget" 3 [READONLY FAST] (1 1 1 [RO access]) Hash "2.0.0" hget, "Returns the value of a field.";
    "hmget" -3 [READONLY FAST] (1 1 1 [RO access]) Hash "2.0.0" hmget, "Returns the values of several fields.";
    "hexists" 3 [READONLY FAST] (1 1 1 [RO]) Hash "2.0.0" hexists, "Returns whether a field exists.";
    "hstrlen" 3 [READONLY FAST] (1 1 1 [RO]) Hash "3.2.0" hstrlen, "Returns the length of a field's value.";
    "hlen" 2 [READONLY FAST] (1 1 1 [RO]) Hash "2.0.0" hlen, "Counts the fields of a hash.";
    "hgetall" 2 [READONLY] (1 1 1 [RO access]) {ANY_ORDER} Hash "2.0.0" hgetall, "Returns all fields of a hash with their values.";
    "hkeys" 2 [READONLY] (1 1 1 [RO access]) {ANY_ORDER} Hash "2.0.0" hkeys, "Returns the names of all fields of a hash.";
    "hvals" 2 [READONLY] (1 1 1 [RO access]) {ANY_ORDER} Hash "2.0.0" hvals, "Returns the values of all fields of a hash.";
    "hrandfield" -2 [READONLY] (1 1 1 [RO access]) {VARIES} Hash "6.2.0" hrandfield, "Returns random fields of a hash.";
    "hscan" -3 [READONLY] (1 1 1 [RO access]) {VARIES} Hash "2.8.0" hscan, "Lists the fields of a hash, a page at a time.";
};

type Answer = Result<Reply, Reply>;

fn bulk(bytes: &Bytes) -> Reply {
    Reply::Bulk(bytes.clone())
}

fn bulks((name, value): (&Bytes, &Bytes)) -> (Reply, Reply) {
    (bulk(name), bulk(value))
}

fn hset(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    set_fields(keys, arguments, "hset").map(Reply::count)
}

fn hmset(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    set_fields(keys, arguments, "hmset").map(|_| Reply::OK)
}

/// Returns the number of new fields.
fn set_fields(keys: &mut Keys, arguments: Arguments<'_>, command: &str) -> Result<usize, Reply> {
    if !arguments.len().is_multiple_of(2) {
        return Err(wrong_arity(command));
    }
    let key = arguments.get(1);
    let mut hash = keys.hash(key)?;
    Work::Change.charge(keys, arguments.len() / 2 - 1)?;
    let before = hash.len();
    for at in (2..arguments.len()).step_by(2) {
        hash.insert(arguments.bytes(at), arguments.bytes(at + 1));
    }
    let added = hash.len() - before;
    keys.save(key, hash)?;
    Ok(added)
}

fn hsetnx(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    if keys.hash(arguments.get(1))?.get(arguments.get(2)).is_some() {
        return Ok(Reply::Integer(0));
    }
    hset(keys, arguments)
}

fn hdel(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let key = arguments.get(1);
    let mut hash = keys.hash(key)?;
    charge_removal(keys, arguments.len() - 2);
    let removed = hash.remove_all(arguments.skip(2));
    keys.save(key, hash)?;
    Ok(Reply::count(removed))
}

fn hincrby(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (key, amount) = (arguments.get(1), arguments.integer(3)?);
    let mut hash = keys.hash(key)?;
    let held = hash.get(arguments.get(2)).map_or(Some(0), |value| number::integer(value));
    let held = held.ok_or_else(|| Reply::error("ERR hash value is not an integer"))?;
    let sum = held.checked_add(amount);
    let sum = sum.ok_or_else(|| Reply::error("ERR increment or decrement would overflow"))?;
    Work::Change.charge(keys, 1)?;
    hash.add(arguments.bytes(2), sum.to_string().into(), Amount::Integer(amount));
    keys.save(key, hash)?;
    Ok(Reply::Integer(sum))
}

fn hincrbyfloat(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (key, name, amount) = (arguments.get(1), arguments.bytes(2), arguments.get(3));
    keys.spend(2 * sum::work_ns(amount))?;
    // The amount is checked before the key, and its errors differ from those of the field's value.
    sum::sum(b"0", amount).map_err(|error| match error {
        SumError::NotAFloat => not_a_float(),
        SumError::NotFinite => Reply::error("ERR value is NaN or Infinity"),
    })?;
    let mut hash = keys.hash(key)?;
    let held = hash.get(&name).map_or(b"0".as_slice(), |value| value);
    keys.spend(sum::work_ns(held))?;
    let sum = Bytes::from(sum::sum(held, amount).map_err(|error| match error {
        SumError::NotAFloat => Reply::error("ERR hash value is not a float"),
        SumError::NotFinite => Reply::error("ERR increment would produce NaN or Infinity"),
    })?);
    Work::Change.charge(keys, 1)?;
    // Concurrent increments are merged as 64-bit floats. An amount beyond their range sets the field instead.
    match double::strict(amount) {
        Some(amount) => hash.add(name, sum.clone(), Amount::Float(amount)),
        None => hash.replace(&name, sum.clone()),
    }
    keys.save(key, hash)?;
    Ok(Reply::Bulk(sum))
}

/// The value of the field that the second argument names.
fn field(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Option<Bytes>, Reply> {
    Ok(keys.hash(arguments.get(1))?.get(arguments.get(2)).cloned())
}

fn hget(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    field(keys, arguments).map(Reply::value)
}

fn hexists(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    Ok(Reply::count(field(keys, arguments)?.is_some()))
}

fn hstrlen(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    Ok(Reply::count(field(keys, arguments)?.map_or(0, |value| value.len())))
}

fn hmget(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let hash = keys.hash(arguments.get(1))?;
    Work::Lookup.charge(keys, arguments.len() - 2)?;
    Ok(Reply::Array(arguments.skip(2).map(|name| Reply::value(hash.get(name).cloned())).collect()))
}

fn hlen(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    keys.length(arguments.get(1), Kind::Hash).map(Reply::count)
}

/// The hash of a command that visits all fields.
fn whole(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Hash, Reply> {
    let hash = keys.hash(arguments.get(1))?;
    Work::Visit.charge(keys, 2 * hash.len() + hash.hidden())?;
    Ok(hash)
}

fn hgetall(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    Ok(Reply::Map(whole(keys, arguments)?.iter().map(bulks).collect()))
}

fn hkeys(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    Ok(Reply::Array(whole(keys, arguments)?.iter().map(|(name, _)| bulk(name)).collect()))
}

fn hvals(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    Ok(Reply::Array(whole(keys, arguments)?.iter().map(|(_, value)| bulk(value)).collect()))
}

/// `HRANDFIELD key [count [WITHVALUES]]`.
fn hrandfield(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let has_count = arguments.len() > 2;
    let (count, with_values) =
        if has_count { random::count_with(arguments, "WITHVALUES")? } else { (1, false) };
    let mut hash = keys.hash(arguments.get(1))?;
    Work::Change.charge(keys, hash.hidden())?;
    hash.remove_hidden();
    let ranks = random::picks(keys, hash.len(), count)?;
    let mut fields = ranks.into_iter().filter_map(|rank| hash.at(rank));
    Ok(if with_values {
        Reply::Pairs(fields.map(bulks).collect())
    } else if has_count {
        Reply::Array(fields.map(|(name, _)| bulk(name)).collect())
    } else {
        fields.next().map_or(Reply::Null, |(name, _)| bulk(name))
    })
}

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`.
fn hscan(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    scan::cursor(arguments.get(2))?;
    let hash = keys.hash(arguments.get(1))?;
    if hash.is_empty() {
        return Ok(scan::reply(0, Vec::new()));
    }
    let mut scan = Scan::parse(arguments, Some("NOVALUES"))?;
    let contents = hash.into_contents();
    let (cursor, page) = scan.page(keys, &contents)?;
    let parts = if scan.names_only { 1 } else { 2 };
    let shown =
        page.into_iter().flat_map(|field| [field.name(), field.value()].into_iter().take(parts));
    Ok(scan::reply(cursor, shown.map(bulk).collect()))
}

#[cfg(test)]
mod tests;
