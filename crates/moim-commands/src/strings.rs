//! String commands.

use bytes::Bytes;
use moim_core::object::{Amount, Bitmap};

use crate::behaviour::{Events, Lock, Misses, Together};
use crate::compare::Comparison;
use crate::events;
use crate::expiry::{self, Unit};
use crate::keys::PartWrite;
use crate::sum::{self, SumError};
use crate::table::{Command, Function};
use crate::{
    Arguments, Expiry, KeyType, Keys, Reply, not_an_integer, number, syntax_error, wrong_arity,
};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "get" 2 [READONLY FAST] (1 1 1 [RO access]) String "1.0.0" get, "Returns the value of a key.";
    "set" -3 [WRITE DENYOOM] (1 1 1 [RW access update variable_flags]) String "1.0.0" set, "Sets the value of a key.",
        events: Events::Of(events::of_set), misses: Misses::If(events::set_reads), lock: Lock::Of(Lock::of_set);
    "setex" 4 [WRITE DENYOOM OVERWRITES] (1 1 1 [OW update]) String "2.0.0" setex, "Sets a value that expires after a number of seconds.",
        events: Events::Sets { expires: true };
    "psetex" 4 [WRITE DENYOOM OVERWRITES] (1 1 1 [OW update]) String "2.6.0" psetex, "Sets a value that expires after a number of milliseconds.",
        events: Events::Sets { expires: true };
    "setnx" 3 [WRITE DENYOOM FAST] (1 1 1 [OW insert]) String "1.0.0" setnx, "Sets a value if the key does not exist.",
        events: Events::Sets { expires: false }, lock: Lock::Acquires;
    "getset" 3 [WRITE DENYOOM FAST] (1 1 1 [RW access update]) String "1.0.0" getset, "Sets a value and returns the previous one.",
        events: Events::Sets { expires: false }, misses: Misses::Always;
    "getdel" 2 [WRITE FAST] (1 1 1 [RW access delete]) String "6.2.0" getdel, "Returns the value and deletes the key.",
        events: Events::Deletes, misses: Misses::Always, lock: Lock::Deletes;
    "getex" -2 [WRITE FAST] (1 1 1 [RW access update]) String "6.2.0" getex, "Returns the value and sets its expiry.",
        events: Events::Of(events::of_getex), misses: Misses::Always;
    "mget" -2 [READONLY FAST PER_KEY] (1 -1 1 [RO access]) {MULTI_SHARD} String "1.0.0" mget, "Returns the values of several keys.",
        together: Together::List;
    "mset" -3 [WRITE DENYOOM OVERWRITES PER_KEY] (1 -1 2 [OW update]) {MULTI_SHARD ALL_SUCCEEDED} String "1.0.1" mset, "Sets several keys.",
        events: Events::Sets { expires: false }, together: Together::Ok;
    "msetnx" -3 [WRITE DENYOOM] (1 -1 2 [OW insert]) {MULTI_SHARD AGG_MIN} String "1.0.1" msetnx, "Sets several keys if none of them exists.",
        events: Events::Sets { expires: false }, lock: Lock::Acquires;
    "msetex" -4 [WRITE DENYOOM MOVABLEKEYS] (0 0 0 [OW update]) + CountedPairs(1) {MULTI_SHARD ALL_SUCCEEDED} String "8.4.0" msetex, "Sets several keys with one expiry, optionally only if all or none of them exist.",
        events: Events::Of(events::of_msetex), lock: Lock::Of(Lock::of_msetex);
    "append" 3 [WRITE DENYOOM FAST] (1 1 1 [RW insert]) String "2.0.0" append, "Appends to a value.";
    "strlen" 2 [READONLY FAST] (1 1 1 [RO]) String "2.2.0" strlen, "Returns the length of a value.";
    "getrange" 4 [READONLY] (1 1 1 [RO access]) String "2.4.0" getrange, "Returns a part of a value.";
    "substr" 4 [READONLY] (1 1 1 [RO access]) String "1.0.0" getrange, "Returns a part of a value.";
    "setrange" 4 [WRITE DENYOOM] (1 1 1 [RW update]) String "2.2.0" setrange, "Overwrites a part of a value.";
    "incr" 2 [WRITE DENYOOM FAST] (1 1 1 [RW access update]) String "1.0.0" incr, "Adds one to an integer.",
        events: Events::Changes("incrby");
    "decr" 2 [WRITE DENYOOM FAST] (1 1 1 [RW access update]) String "1.0.0" decr, "Subtracts one from an integer.",
        events: Events::Changes("incrby");
    "incrby" 3 [WRITE DENYOOM FAST] (1 1 1 [RW access update]) String "1.0.0" incrby, "Adds to an integer.";
    "decrby" 3 [WRITE DENYOOM FAST] (1 1 1 [RW access update]) String "1.0.0" decrby, "Subtracts from an integer.",
        events: Events::Changes("incrby");
    "incrbyfloat" 3 [WRITE DENYOOM FAST] (1 1 1 [RW access update]) String "2.6.0" incrbyfloat, "Adds to a decimal number.";
};

type Answer = Result<Reply, Reply>;

fn get(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    Ok(Reply::value(keys.string(arguments.get(1))?))
}

/// When `SET` writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// Always.
    #[default]
    Always,
    /// If the key has no value (`NX`).
    IfMissing,
    /// If the key has a value (`XX`).
    IfPresent,
}

/// The options of `SET`, `MSETEX` and `GETEX`. An option may be repeated, but options that contradict each other are an error.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// `NX` or `XX`.
    pub condition: Condition,
    /// `GET`.
    pub get: bool,
    deadline: Deadline,
    /// `IFEQ` or one of its relatives, and the position of its operand.
    comparison: Option<(Comparison, usize)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Deadline {
    #[default]
    Unnamed,
    Keep,
    Persist,
    /// In this unit, by the argument at this position.
    Given(Unit, usize),
}

impl Options {
    /// Parses the options of `SET`.
    pub fn of_set(arguments: Arguments<'_>) -> Result<Self, Reply> {
        let options = Self::parse(arguments, 3)?;
        if options.deadline == Deadline::Persist { Err(syntax_error()) } else { Ok(options) }
    }

    /// Parses the options of `GETEX`.
    pub fn of_getex(arguments: Arguments<'_>) -> Result<Self, Reply> {
        let options = Self::parse(arguments, 2)?;
        let is_for_set =
            options.get || options.compares() || options.condition != Condition::Always;
        if is_for_set || options.deadline == Deadline::Keep {
            Err(syntax_error())
        } else {
            Ok(options)
        }
    }

    /// Parses the options of `MSETEX`, which follow its pairs.
    pub fn of_msetex(arguments: Arguments<'_>) -> Result<Self, Reply> {
        let options = Self::parse(arguments, end_of_pairs(arguments)?)?;
        if options.get || options.compares() || options.deadline == Deadline::Persist {
            Err(syntax_error())
        } else {
            Ok(options)
        }
    }

    fn parse(arguments: Arguments<'_>, mut at: usize) -> Result<Self, Reply> {
        let mut options = Self::default();
        while at < arguments.len() {
            let allows = |deadline| match (options.deadline, deadline) {
                (Deadline::Given(before, _), Deadline::Given(unit, _)) => before == unit,
                (before, _) => before == Deadline::Unnamed || before == deadline,
            };
            let deadline = match Unit::of_option(arguments.get(at)) {
                Some(unit) if at + 1 < arguments.len() => {
                    at += 1;
                    Some(Deadline::Given(unit, at))
                }
                _ if arguments.is(at, "KEEPTTL") => Some(Deadline::Keep),
                _ if arguments.is(at, "PERSIST") => Some(Deadline::Persist),
                _ => None,
            };
            if let Some(deadline) = deadline {
                options.deadline =
                    Some(deadline).filter(|it| allows(*it)).ok_or_else(syntax_error)?;
            } else if arguments.is(at, "NX") && options.condition != Condition::IfPresent {
                options.condition = Condition::IfMissing;
            } else if arguments.is(at, "XX") && options.condition != Condition::IfMissing {
                options.condition = Condition::IfPresent;
            } else if arguments.is(at, "GET") {
                options.get = true;
            } else if let Some(comparison) = Comparison::named(arguments.get(at))
                && at + 1 < arguments.len()
                && options.condition == Condition::Always
                && options.comparison.is_none_or(|(before, _)| before == comparison)
            {
                at += 1;
                options.comparison = Some((comparison, at));
            } else {
                return Err(syntax_error());
            }
            at += 1;
        }
        Ok(options)
    }

    /// Whether the write depends on a comparison with the key's value.
    pub fn compares(&self) -> bool {
        self.comparison.is_some()
    }

    /// Whether the command overwrites the key whatever it holds.
    pub fn is_plain(&self) -> bool {
        self.condition == Condition::Always
            && !self.get
            && !self.compares()
            && self.deadline != Deadline::Keep
    }

    /// The expiry that the options name at this time; `None` for `KEEPTTL`.
    pub fn expiry(&self, arguments: Arguments<'_>, now_ms: u64) -> Result<Option<Expiry>, Reply> {
        Ok(match self.deadline {
            Deadline::Unnamed => Some(Expiry::Default),
            Deadline::Keep => None,
            Deadline::Persist => Some(Expiry::Never),
            Deadline::Given(unit, at) => Some(unit.positive(arguments, at, now_ms)?),
        })
    }
}

/// Whether these arguments of `SET` overwrite the key whatever it holds.
pub fn is_plain_set(arguments: Arguments<'_>) -> bool {
    Options::of_set(arguments).is_ok_and(|options| options.is_plain())
}

/// Sets a value if the condition holds, and returns whether it did. An expiry of `None` keeps the key's deadline.
pub fn set_if(
    keys: &mut Keys,
    (key, value): (&[u8], Bytes),
    expiry: Option<Expiry>,
    condition: Condition,
) -> Result<bool, Reply> {
    let holds = match condition {
        Condition::Always => true,
        Condition::IfMissing => keys.expires_ms(key)?.is_none(),
        Condition::IfPresent => keys.expires_ms(key)?.is_some(),
    };
    match expiry {
        _ if !holds => {}
        Some(expiry) if condition == Condition::IfMissing => keys.create(key, value, expiry)?,
        Some(expiry) => keys.set(key, value, expiry)?,
        None => keys.overwrite(key, value)?,
    }
    Ok(holds)
}

fn set(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (key, options) = (arguments.get(1), Options::of_set(arguments)?);
    let expiry = options.expiry(arguments, keys.now_ms())?;
    let previous = if options.get { Some(keys.string(key)?) } else { None };
    let is_met = match options.comparison {
        // Redis checks `NX` first, so a key of another type is no error then.
        Some(_) if options.condition == Condition::IfMissing && keys.expires_ms(key)?.is_some() => {
            false
        }
        Some((comparison, at)) => comparison.holds(keys, key, arguments.get(at))?,
        None => true,
    };
    let applied = is_met && set_if(keys, (key, arguments.bytes(2)), expiry, options.condition)?;
    Ok(match previous {
        Some(previous) => Reply::value(previous),
        None if applied => Reply::OK,
        None => Reply::Null,
    })
}

fn setex(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    set_with_ttl(keys, arguments, Unit::SECONDS)
}

fn psetex(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    set_with_ttl(keys, arguments, Unit::MILLISECONDS)
}

fn set_with_ttl(keys: &mut Keys, arguments: Arguments<'_>, unit: Unit) -> Answer {
    let expiry = unit.positive(arguments, 2, keys.now_ms())?;
    keys.set(arguments.get(1), arguments.bytes(3), expiry)?;
    Ok(Reply::OK)
}

fn setnx(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let pair = (arguments.get(1), arguments.bytes(2));
    Ok(Reply::count(set_if(keys, pair, Some(Expiry::Default), Condition::IfMissing)?))
}

fn getset(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let previous = keys.string(arguments.get(1))?;
    keys.set(arguments.get(1), arguments.bytes(2), Expiry::Default)?;
    Ok(Reply::value(previous))
}

/// Deletes the key if it has a value, and returns that value.
pub fn take(keys: &mut Keys, key: &[u8]) -> Result<Option<Bytes>, Reply> {
    let value = keys.string(key)?;
    if value.is_some() {
        keys.delete(key)?;
    }
    Ok(value)
}

fn getdel(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    Ok(Reply::value(take(keys, arguments.get(1))?))
}

fn getex(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (key, options) = (arguments.get(1), Options::of_getex(arguments)?);
    let Some(value) = keys.string(key)? else { return Ok(Reply::Null) };
    if let Some(expiry @ (Expiry::Never | Expiry::At(_))) =
        options.expiry(arguments, keys.now_ms())?
    {
        expiry::expire_if(keys, key, expiry, &[])?;
    }
    Ok(Reply::Bulk(value))
}

fn mget(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let values = arguments.skip(1).map(|key| match keys.kind(key)? {
        Some(KeyType::String) => keys.string(key).map(Reply::value),
        Some(KeyType::Collection(_)) | None => Ok(Reply::Null),
    });
    Ok(Reply::Array(values.collect::<Result<_, _>>()?))
}

fn mset(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    if arguments.len().is_multiple_of(2) {
        return Err(wrong_arity("mset"));
    }
    for at in (1..arguments.len()).step_by(2) {
        keys.set(arguments.get(at), arguments.bytes(at + 1), Expiry::Default)?;
    }
    Ok(Reply::OK)
}

fn msetnx(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    if arguments.len().is_multiple_of(2) {
        return Err(wrong_arity("msetnx"));
    }
    for key in arguments.skip(1).step_by(2) {
        if keys.exists(key)? {
            return Ok(Reply::Integer(0));
        }
    }
    mset(keys, arguments).map(|_| Reply::Integer(1))
}

/// The position after the last pair of `MSETEX`.
fn end_of_pairs(arguments: Arguments<'_>) -> Result<usize, Reply> {
    let count =
        number::integer(arguments.get(1)).filter(|count| (1..=i32::MAX.into()).contains(count));
    let count = count.ok_or_else(|| Reply::error("ERR invalid numkeys value"))?;
    let end = usize::try_from(2 + 2 * count).ok().filter(|end| *end <= arguments.len());
    end.ok_or_else(|| Reply::error("ERR wrong number of key-value pairs"))
}

/// `MSETEX count key value … [NX | XX] [EX seconds | PX ms | EXAT seconds | PXAT ms | KEEPTTL]`
fn msetex(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let options = Options::of_msetex(arguments)?;
    let expiry = options.expiry(arguments, keys.now_ms())?;
    let places = (2..end_of_pairs(arguments)?).step_by(2);
    if options.condition != Condition::Always {
        for at in places.clone() {
            if keys.exists(arguments.get(at))? != (options.condition == Condition::IfPresent) {
                return Ok(Reply::Integer(0));
            }
        }
    }
    for at in places {
        set_if(keys, (arguments.get(at), arguments.bytes(at + 1)), expiry, Condition::Always)?;
    }
    Ok(Reply::Integer(1))
}

fn length(keys: &mut Keys, key: &[u8]) -> Result<usize, Reply> {
    Ok(keys.bits(key)?.map_or(0, |value| value.len()))
}

/// Appends to the key's value and returns the new length.
pub fn append_to(keys: &mut Keys, key: &[u8], tail: &[u8]) -> Result<usize, Reply> {
    let offset = length(keys, key)?;
    overwrite(keys, key, offset, tail)
}

/// Overwrites the key's value from an offset on and returns the new length. An empty patch changes nothing.
pub fn patch(keys: &mut Keys, key: &[u8], offset: usize, patch: &[u8]) -> Result<usize, Reply> {
    if patch.is_empty() { length(keys, key) } else { overwrite(keys, key, offset, patch) }
}

fn overwrite(keys: &mut Keys, key: &[u8], offset: usize, bytes: &[u8]) -> Result<usize, Reply> {
    let (held, end) = (length(keys, key)?, offset.saturating_add(bytes.len()));
    if end > Bitmap::BYTES_MAX {
        return Err(Reply::error("ERR string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    keys.write_parts(key, end, &[(offset, bytes)], PartWrite::ChangesBytes)?;
    Ok(held.max(end))
}

fn append(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    Ok(Reply::count(append_to(keys, arguments.get(1), arguments.get(2))?))
}

fn setrange(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let offset = usize::try_from(arguments.integer(2)?);
    let offset = offset.or(Err(Reply::error("ERR offset is out of range")))?;
    Ok(Reply::count(patch(keys, arguments.get(1), offset, arguments.get(3))?))
}

fn strlen(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    Ok(Reply::count(length(keys, arguments.get(1))?))
}

fn getrange(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (start, end) = (arguments.integer(2)?, arguments.integer(3)?);
    let value = keys.bits(arguments.get(1))?.unwrap_or_default();
    let length = i64::try_from(value.len()).expect("a value fits into memory");
    if start < 0 && end < 0 && start > end {
        return Ok(Reply::word(""));
    }
    let position = |at: i64| if at < 0 { length.saturating_add(at).max(0) } else { at };
    let (start, end) = (position(start), position(end).min(length - 1));
    Ok(match (usize::try_from(start), usize::try_from(end)) {
        (Ok(start), Ok(end)) if start <= end => {
            Reply::Bulk(keys.read_part(&value, start..end + 1)?)
        }
        _ => Reply::word(""),
    })
}

/// Adds to the integer that the key holds and returns the sum. A missing key counts as 0.
pub fn add(keys: &mut Keys, key: &[u8], amount: i64) -> Result<i64, Reply> {
    let held = keys.string(key)?.map_or(Some(0), |value| number::integer(&value));
    let sum = held.ok_or_else(not_an_integer)?.checked_add(amount);
    let sum = sum.ok_or_else(|| Reply::error("ERR increment or decrement would overflow"))?;
    keys.add(key, sum.to_string().into(), Amount::Integer(amount))?;
    Ok(sum)
}

fn incr(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    add(keys, arguments.get(1), 1).map(Reply::Integer)
}

fn decr(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    add(keys, arguments.get(1), -1).map(Reply::Integer)
}

fn incrby(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    add(keys, arguments.get(1), arguments.integer(2)?).map(Reply::Integer)
}

fn decrby(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let amount = arguments.integer(2)?.checked_neg();
    let amount = amount.ok_or_else(|| Reply::error("ERR decrement would overflow"))?;
    add(keys, arguments.get(1), amount).map(Reply::Integer)
}

/// Adds to the decimal number that the key holds and returns the sum. A missing key counts as 0.
pub fn add_float(keys: &mut Keys, key: &[u8], amount: &[u8]) -> Result<Bytes, Reply> {
    let held = keys.string(key)?;
    let held = held.as_deref().unwrap_or(b"0");
    keys.spend(sum::work_ns(held) + sum::work_ns(amount))?;
    let sum = sum::sum(held, amount).map_err(|error| match error {
        SumError::NotAFloat => crate::not_a_float(),
        SumError::NotFinite => Reply::error("ERR increment would produce NaN or Infinity"),
    })?;
    let sum = Bytes::from(sum);
    // Concurrent increments are merged as 64-bit numbers. An amount beyond their range sets the value instead.
    let as_float = || crate::double::strict(amount).map(Amount::Float);
    match number::integer(amount).map(Amount::Integer).or_else(as_float) {
        Some(amount) => keys.add(key, sum.clone(), amount)?,
        None => keys.replace(key, sum.clone())?,
    }
    Ok(sum)
}

fn incrbyfloat(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    add_float(keys, arguments.get(1), arguments.get(2)).map(Reply::Bulk)
}

#[cfg(test)]
mod tests {
    use crate::testing::check;

    #[test]
    fn set_keeps_or_changes_the_expiry_and_honours_its_condition() {
        check(&[
            ("SET k old PX 5000", "OK"),
            ("SET k new KEEPTTL GET", "old"),
            ("PTTL k", "5000"),
            ("SET k other NX", "nil"),
            ("SET k other XX", "OK"),
            ("PTTL k", "-1"),
            ("SET missing v XX", "nil"),
            ("SET k v PXAT 1 GET", "other"),
            ("EXISTS k missing", "0"),
        ]);
    }

    #[test]
    fn options_may_be_repeated_but_not_contradicted() {
        check(&[
            ("SET k v EX 1 EX 9 NX NX", "OK"),
            ("TTL k", "9"),
            ("SET k v EX 1 PX 9", "ERR syntax error"),
            ("SET k v EX x NX XX", "ERR syntax error"),
            ("SET k v EX 0", "ERR invalid expire time in 'set' command"),
            ("SET k v PERSIST", "ERR syntax error"),
            ("GETEX k KEEPTTL", "ERR syntax error"),
            ("GETEX missing EX 0", "nil"),
            ("GETEX k PERSIST PERSIST", "v"),
            ("TTL k", "-1"),
        ]);
    }

    #[test]
    fn integers_are_read_as_redis_reads_them() {
        for bad in ["+1", "01", "1.0", "x", "9223372036854775808"] {
            let set = format!("SET k {bad}");
            check(&[(&set, "OK"), ("INCR k", "ERR value is not an integer or out of range")]);
        }
        check(&[
            ("INCRBY k 9223372036854775807", "9223372036854775807"),
            ("INCR k", "ERR increment or decrement would overflow"),
            ("DECRBY n -9223372036854775808", "ERR decrement would overflow"),
            ("INCRBYFLOAT n inf", "ERR increment would produce NaN or Infinity"),
            ("EXISTS n", "0"),
        ]);
    }

    #[test]
    fn edits_keep_the_expiry() {
        check(&[
            ("PSETEX k 7000 1", "OK"),
            ("APPEND k 2", "2"),
            ("INCR k", "13"),
            ("INCRBYFLOAT k 0.5", "13.5"),
            ("SETRANGE k 5 x", "6"),
            ("GET k", "13.5\0x"),
            ("PTTL k", "7000"),
        ]);
    }

    #[test]
    fn getrange_counts_negative_positions_from_the_end() {
        check(&[
            ("GETRANGE k 0 -1", ""),
            ("SET k hello", "OK"),
            ("GETRANGE k 1 3", "ell"),
            ("GETRANGE k -3 -1", "llo"),
            ("GETRANGE k 3 99", "lo"),
            ("GETRANGE k -1 -5", ""),
            ("GETRANGE k 5 3", ""),
            ("GETRANGE k -9223372036854775808 9223372036854775807", "hello"),
        ]);
    }

    #[test]
    fn msetex_writes_all_keys_or_none() {
        check(&[
            ("MSETEX 2 a 1 b 2 NX EX 9", "1"),
            ("MSETEX 2 c 3 b 3 NX", "0"),
            ("MSETEX 2 a 3 c 3 XX", "0"),
            ("MSETEX 1 b 4 XX KEEPTTL", "1"),
            ("MGET a b c", "[1, 4, nil]"),
            ("TTL b", "9"),
            ("MSETEX 2 a 1 b", "ERR wrong number of key-value pairs"),
            ("MSETEX 0 a 1", "ERR invalid numkeys value"),
            ("MSETEX 1 a 1 EX 0", "ERR invalid expire time in 'msetex' command"),
        ]);
    }

    #[test]
    fn msetnx_writes_all_keys_or_none() {
        check(&[
            ("MSETNX a 1 b 2 a 3", "1"),
            ("MSETNX c 1 b 9", "0"),
            ("MGET a b c", "[3, 2, nil]"),
            ("MSET a 1 b", "ERR wrong number of arguments for 'mset' command"),
        ]);
    }
}
