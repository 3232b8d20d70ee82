//! Parses the lines of the classic text commands. The errors, and the order of the checks, are those of memcached.

use std::ops::RangeInclusive;

use moim_commands::Arguments;
use moim_commands::memcached::{Kind, Operation, number};

use super::reply::Style;
use super::request::{
    BAD_FORMAT, ERROR, ItemRequest, Parsed, Request, StatsGroup, Verb, expiry, key, length,
};

const BAD_EXPIRY: &str = "CLIENT_ERROR invalid exptime argument";

pub(super) const DELAYED_FLUSH: &str = "CLIENT_ERROR flush_all with a delay is not supported; send flush_all when the items should be deleted";

/// The numbers of tokens that a command may have, including its name and `noreply`.
fn token_counts(verb: Verb) -> RangeInclusive<usize> {
    match verb {
        Verb::Set | Verb::Add | Verb::Replace | Verb::Append | Verb::Prepend => 5..=6,
        Verb::Cas => 6..=7,
        Verb::Incr | Verb::Decr | Verb::Touch => 3..=4,
        Verb::Delete => 2..=4,
        Verb::FlushAll => 1..=3,
        Verb::Verbosity | Verb::MemoryLimit => 2..=3,
        _ if verb.has_many_keys() => 2..=usize::MAX,
        _ => 1..=usize::MAX,
    }
}

/// Whether the client wants no reply, not even an error.
pub(crate) fn is_noreply(verb: Verb, line: Arguments<'_>) -> bool {
    let counts = token_counts(verb);
    // `delete noreply` deletes the key with that name.
    let is_key = verb == Verb::Delete && line.len() == 2;
    *counts.end() < usize::MAX
        && counts.contains(&line.len())
        && line.get(line.len() - 1) == b"noreply"
        && !is_key
}

pub(super) fn parse(verb: Verb, line: Arguments<'_>) -> Parsed<Request<'_>> {
    if !token_counts(verb).contains(&line.len()) {
        return Err(ERROR);
    }
    let operation = match verb {
        Verb::Get | Verb::Gets | Verb::Gat | Verb::Gats => return retrieval(verb, line),
        Verb::FlushAll => return flush(line),
        Verb::Stats => return stats_group(line.get(1)).map(Request::Stats),
        // These have no effect, because Moim has its own log level and size limits.
        Verb::Verbosity | Verb::MemoryLimit => {
            let error = if verb == Verb::Verbosity { BAD_FORMAT } else { ERROR };
            return number::<u32>(line.get(1)).map(|_| Request::Constant("OK")).ok_or(error);
        }
        Verb::Version => return Ok(Request::Version),
        Verb::MetaNoop => return Ok(Request::Constant("MN")),
        Verb::Quit => return Ok(Request::Quit),
        Verb::Set | Verb::Add | Verb::Replace | Verb::Append | Verb::Prepend | Verb::Cas => {
            storage(verb, line)?.0
        }
        Verb::Incr | Verb::Decr => {
            key(line.get(1))?;
            let delta = number(line.get(2)).ok_or("CLIENT_ERROR invalid numeric delta argument")?;
            let kind = if verb == Verb::Incr { Kind::Increment } else { Kind::Decrement };
            Operation { delta, wants_value: true, ..Operation::new(kind) }
        }
        Verb::Touch => {
            key(line.get(1))?;
            let expiry = Some(expiry(line.get(2)).ok_or(BAD_EXPIRY)?);
            Operation { expiry, ..Operation::new(Kind::Get) }
        }
        Verb::Delete => delete(line)?,
        Verb::Unknown
        | Verb::Sasl
        | Verb::MetaGet
        | Verb::MetaSet
        | Verb::MetaDelete
        | Verb::MetaArithmetic => {
            return Err(ERROR);
        }
    };
    Ok(Request::Item(ItemRequest { key: line.get(1).into(), operation, style: Style::Status }))
}

/// Parses `<verb> <key> <flags> <expiry> <length> [<token>] [noreply]`, and also returns the length.
pub(super) fn storage(verb: Verb, line: Arguments<'_>) -> Parsed<(Operation, usize)> {
    if !token_counts(verb).contains(&line.len()) {
        return Err(ERROR);
    }
    key(line.get(1))?;
    let flags = number(line.get(2)).ok_or(BAD_FORMAT)?;
    let expiry = Some(expiry(line.get(3)).ok_or(BAD_FORMAT)?);
    let storing = |kind| Operation { flags, expiry, ..Operation::new(kind) };
    let operation = match verb {
        Verb::Add => storing(Kind::Add),
        Verb::Replace => storing(Kind::Replace),
        Verb::Append => Operation::new(Kind::Append),
        Verb::Prepend => Operation::new(Kind::Prepend),
        Verb::Cas => {
            Operation { cas: Some(number(line.get(5)).ok_or(BAD_FORMAT)?), ..storing(Kind::Set) }
        }
        _ => storing(Kind::Set),
    };
    Ok((operation, length(line.get(4))?))
}

fn retrieval(verb: Verb, line: Arguments<'_>) -> Parsed<Request<'_>> {
    let touches = matches!(verb, Verb::Gat | Verb::Gats);
    let expiry = touches.then(|| expiry(line.get(1)).ok_or(BAD_EXPIRY)).transpose()?;
    let keys = line.tail(1 + usize::from(touches));
    keys.skip(0).try_for_each(|token| key(token).map(drop))?;
    let wants_cas = matches!(verb, Verb::Gets | Verb::Gats);
    let operation = Operation { expiry, wants_value: true, wants_cas, ..Operation::new(Kind::Get) };
    Ok(Request::Retrieve(operation, keys))
}

/// Old clients send a delay after the key. Only 0 is accepted.
fn delete(line: Arguments<'_>) -> Parsed<Operation> {
    let options = usize::from(line.get(2) == b"0") + usize::from(is_noreply(Verb::Delete, line));
    if line.len() != 2 + options {
        return Err("CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]");
    }
    key(line.get(1)).map(|_| Operation::new(Kind::Delete))
}

fn flush(line: Arguments<'_>) -> Parsed<Request<'_>> {
    let has_delay = line.len() > 1 + usize::from(is_noreply(Verb::FlushAll, line));
    if has_delay && number::<i64>(line.get(1)).ok_or(BAD_EXPIRY)? > 0 {
        return Err(DELAYED_FLUSH);
    }
    Ok(Request::Flush)
}

pub(super) fn stats_group(name: &[u8]) -> Parsed<StatsGroup> {
    match name {
        b"" => Ok(StatsGroup::General),
        b"settings" => Ok(StatsGroup::Settings),
        b"items" | b"slabs" | b"sizes" | b"cachedump" => Ok(StatsGroup::Empty),
        b"reset" => Ok(StatsGroup::Reset),
        _ => Err(ERROR),
    }
}
