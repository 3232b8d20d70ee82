//! Set commands. The commands that combine several sets are in `algebra`.

mod algebra;

use bytes::Bytes;

use crate::behaviour::{Events, Misses};
use crate::events::Class;
use crate::keys::Set;
use crate::scan::{self, Scan};
use crate::table::{Command, Function};
use crate::work::{Work, charge_removal};
use crate::{Arguments, Keys, Kind, Reply, View as _, number, random, range, syntax_error};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "sadd" -3 [WRITE DENYOOM FAST] (1 1 1 [RW insert]) Set "1.0.0" sadd, "Adds members to a set, and returns how many are new.";
    "srem" -3 [WRITE FAST] (1 1 1 [RW delete]) Set "1.0.0" srem, "Removes members from a set.";
    "spop" -2 [WRITE FAST] (1 1 1 [RW access delete]) {VARIES} Set "1.0.0" spop, "Removes and returns random members of a set.";
    "smove" 4 [WRITE FAST] (1 2 1 [RW access delete] [RW insert]) Set "1.0.0" smove, "Moves a member to another set.",
        events: Events::MovesMember;
    "scard" 2 [READONLY FAST] (1 1 1 [RO]) Set "1.0.0" scard, "Counts the members of a set.";
    "sismember" 3 [READONLY FAST] (1 1 1 [RO]) Set "1.0.0" sismember, "Returns whether a set has a member.";
    "smismember" -3 [READONLY FAST] (1 1 1 [RO access]) Set "6.2.0" smismember, "Returns whether a set has each of several members.";
    "smembers" 2 [READONLY] (1 1 1 [RO access]) {ANY_ORDER} Set "1.0.0" smembers, "Returns all members of a set.";
    "srandmember" -2 [READONLY] (1 1 1 [RO access]) {VARIES} Set "1.0.0" srandmember, "Returns random members of a set.";
    "sscan" -3 [READONLY] (1 1 1 [RO access]) {VARIES} Set "2.8.0" sscan, "Lists the members of a set, a page at a time.";
    "sinter" -2 [READONLY] (1 -1 1 [RO access]) {ANY_ORDER} Set "1.0.0" algebra::sinter, "Returns the members that all sets have.";
    "sintercard" -3 [READONLY MOVABLEKEYS] (0 0 0 [RO access]) + Counted(1) Set "7.0.0" algebra::sintercard, "Counts the members that all sets have.";
    "sinterstore" -3 [WRITE DENYOOM] (1 -1 1 [RW update] [RO access]) Set "1.0.0" algebra::sinterstore, "Stores the members that all sets have.",
        events: Events::Stores(Class::Set, "sinterstore"), misses: Misses::After(1);
    "sunion" -2 [READONLY] (1 -1 1 [RO access]) {ANY_ORDER} Set "1.0.0" algebra::sunion, "Returns the members that any of the sets has.";
    "sunionstore" -3 [WRITE DENYOOM] (1 -1 1 [OW update] [RO access]) Set "1.0.0" algebra::sunionstore, "Stores the members that any of the sets has.",
        events: Events::Stores(Class::Set, "sunionstore"), misses: Misses::After(1);
    "sdiff" -2 [READONLY] (1 -1 1 [RO access]) {ANY_ORDER} Set "1.0.0" algebra::sdiff, "Returns the members that only the first set has.";
    "sdiffstore" -3 [WRITE DENYOOM] (1 -1 1 [OW update] [RO access]) Set "1.0.0" algebra::sdiffstore, "Stores the members that only the first set has.",
        events: Events::Stores(Class::Set, "sdiffstore"), misses: Misses::After(1);
};

/// Redis keeps a set of up to this many integers as a sorted array.
pub(crate) const INTSET_MEMBERS_MAX: usize = 512;

type Answer = Result<Reply, Reply>;

/// Members as the elements of a reply. A small set of integers is listed in numeric order, as Redis lists it.
fn listed(members: impl IntoIterator<Item = Bytes>) -> Vec<Reply> {
    let mut members = Vec::from_iter(members);
    if members.len() <= INTSET_MEMBERS_MAX && members.iter().all(|it| number::integer(it).is_some())
    {
        members.sort_by_cached_key(|member| number::integer(member));
    }
    members.into_iter().map(Reply::Bulk).collect()
}

fn sadd(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let key = arguments.get(1);
    let set = keys.members(key)?;
    Work::Change.charge(keys, arguments.len() - 2)?;
    add(keys, key, set, (2..arguments.len()).map(|at| arguments.bytes(at))).map(Reply::count)
}

/// Adds members to the key's set, and returns the number of new ones.
fn add(
    keys: &mut Keys,
    key: &[u8],
    mut set: Set,
    members: impl Iterator<Item = Bytes>,
) -> Result<usize, Reply> {
    let insert = insertion(keys);
    let added = members.map(|member| usize::from(insert(&mut set, member))).sum();
    keys.save(key, set)?;
    if added == 0 {
        keys.silence_write(key);
    }
    Ok(added)
}

/// Returns the method that adds a member under the namespace's rules.
fn insertion(keys: &Keys) -> fn(&mut Set, Bytes) -> bool {
    if keys.rewrites_members() { Set::put } else { Set::insert }
}

fn srem(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let key = arguments.get(1);
    let mut set = keys.members(key)?;
    charge_removal(keys, arguments.len() - 2);
    let removed = set.remove_all(arguments.skip(2));
    keys.save(key, set)?;
    Ok(Reply::count(removed))
}

/// `SPOP key [count]`.
fn spop(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let count = match arguments.len() {
        2 => None,
        3 => Some(range::count(arguments, 2, 0, range::NOT_POSITIVE)?),
        _ => return Err(syntax_error()),
    };
    let key = arguments.get(1);
    let mut set = keys.members(key)?;
    let mut ranks = random::distinct(keys, set.len(), count.unwrap_or(1));
    charge_removal(keys, ranks.len());
    ranks.sort_unstable();
    // A large removal loads the pages outside the node's turn, so it comes first.
    let before = set.clone();
    set.remove_ranks(&ranks);
    let mut popped: Vec<Bytes> =
        ranks.iter().filter_map(|&rank| before.at(rank).cloned()).collect();
    keys.save(key, set)?;
    Ok(if count.is_some() { Reply::Set(listed(popped)) } else { Reply::value(popped.pop()) })
}

fn smove(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (source_key, target_key, member) = (arguments.get(1), arguments.get(2), arguments.get(3));
    let mut source = keys.members(source_key)?;
    if source.is_empty() {
        return Ok(Reply::Integer(0));
    }
    let target = keys.members(target_key)?;
    let is_member = source.contains(member);
    if is_member && source_key != target_key {
        Work::Change.charge(keys, 2)?;
        source.remove(member);
        keys.save(source_key, source)?;
        add(keys, target_key, target, std::iter::once(arguments.bytes(3)))?;
    }
    Ok(Reply::count(is_member))
}

fn scard(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    keys.length(arguments.get(1), Kind::Set).map(Reply::count)
}

fn sismember(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    Ok(Reply::count(keys.members(arguments.get(1))?.contains(arguments.get(2))))
}

fn smismember(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let set = keys.members(arguments.get(1))?;
    Work::Lookup.charge(keys, arguments.len() - 2)?;
    Ok(Reply::Array(arguments.skip(2).map(|member| Reply::count(set.contains(member))).collect()))
}

fn smembers(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let set = keys.members(arguments.get(1))?;
    Work::Visit.charge(keys, 2 * set.len())?;
    Ok(Reply::Set(listed(set.iter().cloned())))
}

/// `SRANDMEMBER key [count]`.
fn srandmember(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let count = match arguments.len() {
        2 => None,
        3 => Some(range::signed_count(arguments, 2)?),
        _ => return Err(syntax_error()),
    };
    let set = keys.members(arguments.get(1))?;
    let ranks = random::picks(keys, set.len(), count.unwrap_or(1))?;
    let mut members = ranks.into_iter().map(|rank| Reply::value(set.at(rank).cloned()));
    Ok(match count {
        Some(_) => Reply::Array(members.collect()),
        None => members.next().unwrap_or(Reply::Null),
    })
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`.
fn sscan(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    scan::cursor(arguments.get(2))?;
    let set = keys.members(arguments.get(1))?;
    if set.is_empty() {
        return Ok(scan::reply(0, Vec::new()));
    }
    let contents = set.into_contents();
    let (cursor, page) = Scan::parse(arguments, None)?.page(keys, &contents)?;
    Ok(scan::reply(cursor, listed(page.into_iter().map(|member| member.name().clone()))))
}

#[cfg(test)]
mod tests;
