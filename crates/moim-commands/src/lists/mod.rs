//! List commands. The commands that push and pop at the ends are in `ends`; this file has those that work by index or
//! by value.

mod ends;

use bytes::Bytes;

use crate::behaviour::Events;
use crate::events;
use crate::table::{Command, Function};
use crate::work::{Work, charge_bytes, charge_removal};
use crate::{Arguments, Keys, Kind, List, Reply, range, syntax_error};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "lpush" -3 [WRITE DENYOOM FAST] (1 1 1 [RW insert]) List "1.0.0" ends::lpush, "Adds items at the left end of a list.";
    "rpush" -3 [WRITE DENYOOM FAST] (1 1 1 [RW insert]) List "1.0.0" ends::rpush, "Adds items at the right end of a list.";
    "lpushx" -3 [WRITE DENYOOM FAST] (1 1 1 [RW insert]) List "2.2.0" ends::lpushx, "Adds items at the left end of a list that exists.",
        events: Events::Changes("lpush");
    "rpushx" -3 [WRITE DENYOOM FAST] (1 1 1 [RW insert]) List "2.2.0" ends::rpushx, "Adds items at the right end of a list that exists.",
        events: Events::Changes("rpush");
    "lpop" -2 [WRITE FAST] (1 1 1 [RW access delete]) List "1.0.0" ends::lpop, "Removes and returns items at the left end of a list.";
    "rpop" -2 [WRITE FAST] (1 1 1 [RW access delete]) List "1.0.0" ends::rpop, "Removes and returns items at the right end of a list.";
    "lmpop" -4 [WRITE MOVABLEKEYS] (0 0 0 [RW access delete]) + Counted(1) List "7.0.0" ends::lmpop, "Pops items from the first of several lists that has any.",
        events: Events::Of(events::of_pop);
    "lmove" 5 [WRITE DENYOOM] (1 2 1 [RW access delete] [RW insert]) List "6.2.0" ends::lmove, "Pops an item and pushes it to a list.",
        events: Events::Of(events::of_move);
    "rpoplpush" 3 [WRITE DENYOOM] (1 2 1 [RW access delete] [RW insert]) List "1.2.0" ends::rpoplpush, "Moves the rightmost item to the left end of a list.",
        events: Events::MovesItem { pop: "rpop", push: "lpush" };
    "blpop" -3 [WRITE BLOCKING] (1 -2 1 [RW access delete]) List "2.0.0" ends::blpop, "Pops the leftmost item of the first list that has any, or waits for one.",
        events: Events::Changes("lpop");
    "brpop" -3 [WRITE BLOCKING] (1 -2 1 [RW access delete]) List "2.0.0" ends::brpop, "Pops the rightmost item of the first list that has any, or waits for one.",
        events: Events::Changes("rpop");
    "blmpop" -5 [WRITE BLOCKING MOVABLEKEYS] (0 0 0 [RW access delete]) + Counted(2) List "7.0.0" ends::blmpop, "Works like LMPOP, and waits if all lists are empty.",
        events: Events::Of(|call| events::of_pop(call.tail(1)));
    "blmove" 6 [WRITE DENYOOM BLOCKING] (1 2 1 [RW access delete] [RW insert]) List "6.2.0" ends::blmove, "Works like LMOVE, and waits if the source is empty.",
        events: Events::Of(events::of_move);
    "brpoplpush" 4 [WRITE DENYOOM BLOCKING] (1 2 1 [RW access delete] [RW insert]) List "2.2.0" ends::brpoplpush, "Works like RPOPLPUSH, and waits if the source is empty.",
        events: Events::MovesItem { pop: "rpop", push: "lpush" };
    "llen" 2 [READONLY FAST] (1 1 1 [RO]) List "1.0.0" llen, "Counts the items of a list.";
    "lindex" 3 [READONLY] (1 1 1 [RO access]) List "1.0.0" lindex, "Returns the item at an index.";
    "lrange" 4 [READONLY] (1 1 1 [RO access]) List "1.0.0" lrange, "Returns the items in a range of indexes.";
    "lpos" -3 [READONLY] (1 1 1 [RO access]) List "6.0.6" lpos, "Returns the indexes of the items that equal a value.";
    "lset" 4 [WRITE DENYOOM] (1 1 1 [RW update]) List "1.0.0" lset, "Replaces the item at an index.";
    "linsert" 5 [WRITE DENYOOM] (1 1 1 [RW insert]) List "2.2.0" linsert, "Inserts an item before or after another.";
    "lrem" 4 [WRITE] (1 1 1 [RW delete]) List "1.0.0" lrem, "Removes items that equal a value.";
    "ltrim" 4 [WRITE] (1 1 1 [RW delete]) List "1.0.0" ltrim, "Removes the items outside a range of indexes.";
};

type Answer = Result<Reply, Reply>;

fn llen(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    keys.length(arguments.get(1), Kind::List).map(Reply::count)
}

fn lindex(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let list = keys.list(arguments.get(1))?;
    if list.is_empty() {
        return Ok(Reply::Null);
    }
    let rank = range::position(arguments.integer(2)?, list.len());
    Ok(Reply::value(rank.and_then(|rank| list.at(rank)).cloned()))
}

fn lrange(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (start, stop) = (arguments.integer(2)?, arguments.integer(3)?);
    let list = keys.list(arguments.get(1))?;
    let ranks = range::resolve(start, stop, list.len());
    Work::Visit.charge(keys, ranks.len())?;
    Ok(Reply::Array(list.range(ranks).cloned().map(Reply::Bulk).collect()))
}

fn lset(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let key = arguments.get(1);
    let mut list = keys.list(key)?;
    if list.is_empty() {
        return Err(Reply::error("ERR no such key"));
    }
    let rank = range::position(arguments.integer(2)?, list.len());
    Work::Change.charge(keys, 1)?;
    list.set(rank.ok_or_else(|| Reply::error("ERR index out of range"))?, arguments.bytes(3));
    keys.save(key, list)?;
    Ok(Reply::OK)
}

fn ltrim(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (key, start, stop) = (arguments.get(1), arguments.integer(2)?, arguments.integer(3)?);
    let mut list = keys.list(key)?;
    let kept = range::resolve(start, stop, list.len());
    if kept.len() == list.len() {
        // As in Redis, the command aborts a transaction that watches the list, even if it removes nothing.
        return keys.rewrite(key).map(|()| Reply::OK);
    }
    charge_removal(keys, list.len() - kept.len());
    list.remove_range(kept.end..list.len());
    list.remove_range(0..kept.start);
    keys.save(key, list)?;
    Ok(Reply::OK)
}

/// A search for the items that equal a value.
#[derive(Clone, Copy, Debug)]
struct Search<'a> {
    value: &'a [u8],
    from_right: bool,
    /// The search ends after this many matches.
    matches_max: usize,
    /// The search ends after this many items.
    items_max: usize,
}

impl<'a> Search<'a> {
    /// A search through the whole list, from the left, for the first match.
    fn first(value: &'a [u8]) -> Self {
        Self { value, from_right: false, matches_max: 1, items_max: usize::MAX }
    }

    /// Returns the ranks of the matches in the order in which they are found. Charges only for the items that it visits.
    fn run(self, keys: &mut Keys, list: &List) -> Result<Vec<usize>, Reply> {
        let mut items = list.iter().enumerate();
        let next = || if self.from_right { items.next_back() } else { items.next() };
        let (mut visited, mut compared_bytes) = (0, 0);
        let is_match = |(_, item): &(usize, &Bytes)| {
            visited += 1;
            if item.len() == self.value.len() {
                compared_bytes += item.len() as u64;
            }
            **item == self.value
        };
        let matches = std::iter::from_fn(next).take(self.items_max).filter(is_match);
        let ranks = matches.map(|(rank, _)| rank).take(self.matches_max).collect();
        Work::Visit.charge(keys, visited)?;
        charge_bytes(keys, compared_bytes)?;
        Ok(ranks)
    }
}

/// `LREM` and `LPOS` write 0 for no limit.
fn or_unlimited(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

fn magnitude(count: i64) -> usize {
    usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX)
}

/// `LINSERT key BEFORE|AFTER pivot item`.
fn linsert(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (key, is_after) = (arguments.get(1), arguments.is(2, "AFTER"));
    if !is_after && !arguments.is(2, "BEFORE") {
        return Err(syntax_error());
    }
    let mut list = keys.list(key)?;
    let Some(&pivot) = Search::first(arguments.get(3)).run(keys, &list)?.first() else {
        return Ok(Reply::Integer(if list.is_empty() { 0 } else { -1 }));
    };
    Work::Change.charge(keys, 1)?;
    list.insert(pivot + usize::from(is_after), arguments.bytes(4));
    let length = list.len();
    keys.save(key, list)?;
    Ok(Reply::count(length))
}

/// `LREM key count value`. A negative count removes from the right.
fn lrem(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (key, count) = (arguments.get(1), arguments.integer(2)?);
    let mut list = keys.list(key)?;
    let matches_max = or_unlimited(magnitude(count));
    let search = Search { from_right: count < 0, matches_max, ..Search::first(arguments.get(3)) };
    let mut ranks = search.run(keys, &list)?;
    charge_removal(keys, ranks.len());
    ranks.sort_unstable();
    list.remove_ranks(&ranks);
    keys.save(key, list)?;
    Ok(Reply::count(ranks.len()))
}

/// `LPOS key value [RANK rank] [COUNT count] [MAXLEN length]`.
fn lpos(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (mut rank, mut count, mut items_max) = (1, None, 0);
    for at in (3..arguments.len()).step_by(2) {
        if at + 1 == arguments.len() {
            return Err(syntax_error());
        } else if arguments.is(at, "RANK") {
            rank = range::signed_count(arguments, at + 1)?;
            if rank == 0 {
                return Err(Reply::error(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
                     negative to start from the end of the list",
                ));
            }
        } else if arguments.is(at, "COUNT") {
            count = Some(range::count(arguments, at + 1, 0, "ERR COUNT can't be negative")?);
        } else if arguments.is(at, "MAXLEN") {
            items_max = range::count(arguments, at + 1, 0, "ERR MAXLEN can't be negative")?;
        } else {
            return Err(syntax_error());
        }
    }
    let (list, skipped) = (keys.list(arguments.get(1))?, magnitude(rank) - 1);
    let search = Search {
        value: arguments.get(2),
        from_right: rank < 0,
        matches_max: skipped.saturating_add(count.map_or(1, or_unlimited)),
        items_max: or_unlimited(items_max),
    };
    let mut found = search.run(keys, &list)?.into_iter().skip(skipped).map(Reply::count);
    Ok(match count {
        Some(_) => Reply::Array(found.collect()),
        None => found.next().unwrap_or(Reply::Null),
    })
}

#[cfg(test)]
mod tests;
