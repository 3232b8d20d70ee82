//! The commands that push and pop at the ends of a list.
//!
//! The functions of the blocking commands never wait. They check the timeout and then do what Redis does inside a
//! transaction: they return null if there is nothing to pop. The client's node does the waiting.

use bytes::Bytes;

use super::Answer;
use crate::multi_pop::MultiPop;
use crate::work::{Work, charge_removal};
use crate::{Arguments, Keys, List, Reply, range, syntax_error, wrong_arity};

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Left,
    Right,
}

const ENDS: [(&str, End); 2] = [("LEFT", End::Left), ("RIGHT", End::Right)];

impl End {
    fn parse(arguments: Arguments<'_>, at: usize) -> Result<Self, Reply> {
        let named = ENDS.iter().find(|(word, _)| arguments.is(at, word));
        named.map(|(_, end)| *end).ok_or_else(syntax_error)
    }

    fn push(self, list: &mut List, item: Bytes) {
        match self {
            Self::Left => list.push_front(item),
            Self::Right => list.push_back(item),
        }
    }

    fn pop(self, list: &mut List) -> Option<Bytes> {
        match self {
            Self::Left => list.pop_front(),
            Self::Right => list.pop_back(),
        }
    }
}

pub(super) fn lpush(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    push(keys, arguments, End::Left)
}

pub(super) fn rpush(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    push(keys, arguments, End::Right)
}

pub(super) fn lpushx(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    push_to_existing(keys, arguments, End::Left)
}

pub(super) fn rpushx(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    push_to_existing(keys, arguments, End::Right)
}

fn push_to_existing(keys: &mut Keys, arguments: Arguments<'_>, end: End) -> Answer {
    if keys.list(arguments.get(1))?.is_empty() {
        return Ok(Reply::Integer(0));
    }
    push(keys, arguments, end)
}

fn push(keys: &mut Keys, arguments: Arguments<'_>, end: End) -> Answer {
    let key = arguments.get(1);
    let mut list = keys.list(key)?;
    Work::Change.charge(keys, arguments.len() - 2)?;
    for at in 2..arguments.len() {
        end.push(&mut list, arguments.bytes(at));
    }
    let length = list.len();
    keys.save(key, list)?;
    Ok(Reply::count(length))
}

/// Pops up to `count` items. Returns `None` if the key is missing.
fn take(keys: &mut Keys, key: &[u8], end: End, count: usize) -> Result<Option<Vec<Reply>>, Reply> {
    let mut list = keys.list(key)?;
    if list.is_empty() {
        return Ok(None);
    }
    let count = count.min(list.len());
    charge_removal(keys, count);
    let ranks = if end == End::Left { 0..count } else { list.len() - count..list.len() };
    let mut items: Vec<_> = list.range(ranks.clone()).cloned().map(Reply::Bulk).collect();
    if end == End::Right {
        items.reverse();
    }
    list.remove_range(ranks);
    keys.save(key, list)?;
    Ok(Some(items))
}

pub(super) fn lpop(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    pop(keys, arguments, End::Left, "lpop")
}

pub(super) fn rpop(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    pop(keys, arguments, End::Right, "rpop")
}

fn pop(keys: &mut Keys, arguments: Arguments<'_>, end: End, command: &str) -> Answer {
    let key = arguments.get(1);
    match arguments.len() {
        2 => Ok(take(keys, key, end, 1)?.and_then(|mut items| items.pop()).unwrap_or(Reply::Null)),
        3 => {
            let count = range::count(arguments, 2, 0, range::NOT_POSITIVE)?;
            Ok(take(keys, key, end, count)?.map_or(Reply::NullArray, Reply::Array))
        }
        _ => Err(wrong_arity(command)),
    }
}

/// Pops from the first list that exists. Returns its key and the items.
fn take_from_first(
    keys: &mut Keys,
    arguments: Arguments<'_>,
    pop: MultiPop<End>,
) -> Result<Option<(Reply, Vec<Reply>)>, Reply> {
    for key in pop.keys.map(|at| arguments.get(at)) {
        Work::Lookup.charge(keys, 1)?;
        if let Some(items) = take(keys, key, pop.end, pop.count)? {
            return Ok(Some((Reply::copy(key), items)));
        }
    }
    Ok(None)
}

pub(super) fn blpop(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    blocking_pop(keys, arguments, End::Left)
}

pub(super) fn brpop(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    blocking_pop(keys, arguments, End::Right)
}

fn blocking_pop(keys: &mut Keys, arguments: Arguments<'_>, end: End) -> Answer {
    let timeout_at = arguments.len() - 1;
    arguments.timeout_ms(timeout_at)?;
    let popped = take_from_first(keys, arguments, MultiPop { keys: 1..timeout_at, end, count: 1 })?;
    Ok(popped.map_or(Reply::NullArray, |(key, items)| {
        Reply::Array(std::iter::once(key).chain(items).collect())
    }))
}

pub(super) fn lmpop(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    multi_pop(keys, arguments, MultiPop::parse(arguments, 1, ENDS)?)
}

pub(super) fn blmpop(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let pop = MultiPop::parse(arguments, 2, ENDS)?;
    arguments.timeout_ms(1)?;
    multi_pop(keys, arguments, pop)
}

fn multi_pop(keys: &mut Keys, arguments: Arguments<'_>, pop: MultiPop<End>) -> Answer {
    Ok(take_from_first(keys, arguments, pop)?
        .map_or(Reply::NullArray, |(key, items)| Reply::Array(vec![key, Reply::Array(items)])))
}

pub(super) fn lmove(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    move_item(keys, arguments, End::parse(arguments, 3)?, End::parse(arguments, 4)?)
}

pub(super) fn blmove(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (from, to) = (End::parse(arguments, 3)?, End::parse(arguments, 4)?);
    arguments.timeout_ms(5)?;
    move_item(keys, arguments, from, to)
}

pub(super) fn rpoplpush(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    move_item(keys, arguments, End::Right, End::Left)
}

pub(super) fn brpoplpush(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    arguments.timeout_ms(3)?;
    rpoplpush(keys, arguments)
}

fn move_item(keys: &mut Keys, arguments: Arguments<'_>, from: End, to: End) -> Answer {
    let (source_key, target_key) = (arguments.get(1), arguments.get(2));
    let mut source = keys.list(source_key)?;
    let Some(item) = from.pop(&mut source) else { return Ok(Reply::Null) };
    Work::Change.charge(keys, 2)?;
    // A list that is its own target is never saved empty, so it keeps its expiry.
    let mut target = if source_key == target_key {
        source
    } else {
        let target = keys.list(target_key)?;
        keys.save(source_key, source)?;
        target
    };
    to.push(&mut target, item.clone());
    keys.save(target_key, target)?;
    Ok(Reply::Bulk(item))
}
