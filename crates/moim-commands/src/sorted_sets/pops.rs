//! Commands that remove and return the members with the lowest or highest scores.
//!
//! The blocking commands never wait here, as in a transaction. They return a null array if no key has a member.

use super::{Member, Order, read, remove, reply_of};
use crate::multi_pop::MultiPop;
use crate::{Arguments, Keys, Reply, range, syntax_error};

const ENDS: [(&str, Order); 2] = [("MIN", Order::Ascending), ("MAX", Order::Descending)];

/// Removes the first `count` members in this order, and returns them.
fn pop(keys: &mut Keys, key: &[u8], order: Order, count: usize) -> Result<Vec<Member>, Reply> {
    let set = keys.sorted_set(key)?;
    let ranks = order.window(0..set.len(), 0, count);
    let members = read(keys, &set, ranks.clone(), order)?;
    remove(keys, key, set, ranks)?;
    Ok(members)
}

/// Pops from the first key that has members. The reply is that key, followed by the items that `show` makes of them.
fn pop_first(
    keys: &mut Keys,
    arguments: Arguments<'_>,
    request: MultiPop<Order>,
    show: fn(Vec<Member>) -> Vec<Reply>,
) -> Result<Reply, Reply> {
    for key in request.keys.map(|at| arguments.get(at)) {
        let members = pop(keys, key, request.end, request.count)?;
        if !members.is_empty() {
            return Ok(Reply::Array([Reply::copy(key)].into_iter().chain(show(members)).collect()));
        }
    }
    Ok(Reply::NullArray)
}

fn pair((name, score): Member) -> [Reply; 2] {
    [Reply::Bulk(name), Reply::Double(score)]
}

fn flat(members: Vec<Member>) -> Vec<Reply> {
    members.into_iter().flat_map(pair).collect()
}

fn nested(members: Vec<Member>) -> Vec<Reply> {
    let pairs = members.into_iter().map(|member| Reply::Array(pair(member).into()));
    vec![Reply::Array(pairs.collect())]
}

pub(super) fn zpopmin(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    zpop(keys, arguments, Order::Ascending)
}

pub(super) fn zpopmax(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    zpop(keys, arguments, Order::Descending)
}

fn zpop(keys: &mut Keys, arguments: Arguments<'_>, order: Order) -> Result<Reply, Reply> {
    let key = arguments.get(1);
    match arguments.len() {
        2 => Ok(Reply::Array(flat(pop(keys, key, order, 1)?))),
        3 => {
            let count = range::count(arguments, 2, 0, range::NOT_POSITIVE)?;
            Ok(reply_of(pop(keys, key, order, count)?, true))
        }
        _ => Err(syntax_error()),
    }
}

pub(super) fn bzpopmin(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    bzpop(keys, arguments, Order::Ascending)
}

pub(super) fn bzpopmax(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    bzpop(keys, arguments, Order::Descending)
}

fn bzpop(keys: &mut Keys, arguments: Arguments<'_>, end: Order) -> Result<Reply, Reply> {
    let timeout_at = arguments.len() - 1;
    arguments.timeout_ms(timeout_at)?;
    pop_first(keys, arguments, MultiPop { keys: 1..timeout_at, end, count: 1 }, flat)
}

pub(super) fn zmpop(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    pop_first(keys, arguments, MultiPop::parse(arguments, 1, ENDS)?, nested)
}

pub(super) fn bzmpop(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let request = MultiPop::parse(arguments, 2, ENDS)?;
    arguments.timeout_ms(1)?;
    pop_first(keys, arguments, request, nested)
}
