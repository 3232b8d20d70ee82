//! Intersections, unions and differences of sets. A missing key counts as an empty set.
//!
//! Each operation holds its result and one operand at a time, and it checks the type of every key even if the result
//! is already empty.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::sort::CompactSort as _;

use super::{Answer, listed};
use crate::multi_pop::NO_KEYS;
use crate::work::{Work, changes_in_place, charge_bytes};
use crate::{Arguments, Expiry, Keys, Reply, Set, range, syntax_error};

type Members = BTreeSet<Bytes>;

fn operand(keys: &mut Keys, key: &[u8]) -> Result<Set, Reply> {
    Work::Lookup.charge(keys, 1)?;
    keys.members(key)
}

/// The sizes of the sets with these names.
fn lengths<'a>(
    keys: &mut Keys,
    names: impl Iterator<Item = &'a [u8]>,
) -> Result<Vec<usize>, Reply> {
    names.map(|name| keys.members(name).map(|set| set.len())).collect()
}

/// Charges for looking up each of these members in another set.
fn charge<'a>(
    keys: &mut Keys,
    members: impl ExactSizeIterator<Item = &'a Bytes>,
) -> Result<(), Reply> {
    Work::Lookup.charge(keys, members.len())?;
    // A lookup compares a member with several others, which may share a long prefix with it.
    charge_bytes(keys, members.map(|member| 4 * member.len() as u64).sum())
}

fn members_of(keys: &mut Keys, set: &Set) -> Result<Members, Reply> {
    charge(keys, set.iter())?;
    Ok(set.iter().cloned().collect())
}

fn intersection<'a>(
    keys: &mut Keys,
    names: impl Iterator<Item = &'a [u8]> + Clone,
) -> Result<Members, Reply> {
    let mut smallest: Option<Set> = None;
    for name in names.clone() {
        let set = operand(keys, name)?;
        if smallest.as_ref().is_none_or(|smallest| set.len() < smallest.len()) {
            smallest = Some(set);
        }
    }
    let mut result = members_of(keys, &smallest.unwrap_or_default())?;
    for name in names {
        let set = operand(keys, name)?;
        charge(keys, result.iter())?;
        result.retain(|member| set.contains(member));
    }
    Ok(result)
}

/// A union that `is_stored` is refused as soon as it has more members than a program may write.
fn union<'a>(
    keys: &mut Keys,
    names: impl Iterator<Item = &'a [u8]>,
    is_stored: bool,
) -> Result<Members, Reply> {
    let mut result = Members::new();
    for name in names {
        let set = operand(keys, name)?;
        charge(keys, set.iter())?;
        result.extend(set.iter().cloned());
        if is_stored {
            keys.check_written_elements(result.len() as u64)?;
        }
    }
    Ok(result)
}

fn difference<'a>(
    keys: &mut Keys,
    mut names: impl Iterator<Item = &'a [u8]>,
) -> Result<Members, Reply> {
    let first = operand(keys, names.next().unwrap_or_default())?;
    let mut result = members_of(keys, &first)?;
    for name in names {
        let set = operand(keys, name)?;
        if set.len() < result.len() {
            charge(keys, set.iter())?;
            for member in set.iter() {
                result.remove(member);
            }
        } else {
            charge(keys, result.iter())?;
            result.retain(|member| !set.contains(member));
        }
    }
    Ok(result)
}

fn reply(members: Members) -> Reply {
    Reply::Set(listed(members))
}

/// Replaces the key, whatever its type. An empty result deletes it.
fn store(keys: &mut Keys, key: &[u8], members: Members) -> Answer {
    keys.check_written_elements(members.len() as u64)?;
    Work::Change.charge(keys, members.len())?;
    let (count, mut set) = (members.len(), Set::default());
    for member in members {
        set.insert(member);
    }
    keys.store(key, set, Expiry::Default)?;
    Ok(Reply::count(count))
}

/// Returns the destination's set if it is large, and the command's other operands are smaller together.
fn large_destination(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Option<Set>, Reply> {
    let (key, all) = (arguments.get(1), lengths(keys, arguments.skip(2))?);
    if !arguments.skip(2).any(|name| name == key) {
        return Ok(None);
    }
    Ok(Some(keys.members(key)?).filter(|set| changes_in_place(set.len(), all.iter().sum())))
}

/// Applies the members of the other operands to the destination's set.
fn change_in_place(
    keys: &mut Keys,
    arguments: Arguments<'_>,
    mut set: Set,
    change: impl Fn(&mut Set, Bytes) -> bool,
) -> Answer {
    let key = arguments.get(1);
    let members = union(keys, arguments.skip(2).filter(|name| *name != key), false)?;
    Work::Change.charge(keys, members.len())?;
    for member in members {
        change(&mut set, member);
    }
    keys.store_in_place(key, set)
}

pub(super) fn sinter(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    intersection(keys, arguments.skip(1)).map(reply)
}

pub(super) fn sunion(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    union(keys, arguments.skip(1), false).map(reply)
}

pub(super) fn sdiff(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    difference(keys, arguments.skip(1)).map(reply)
}

pub(super) fn sinterstore(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    if let [only] = lengths(keys, arguments.skip(2))?[..] {
        keys.check_written_elements(only as u64)?;
    }
    let members = intersection(keys, arguments.skip(2))?;
    store(keys, arguments.get(1), members)
}

pub(super) fn sunionstore(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    if let Some(set) = large_destination(keys, arguments)? {
        return change_in_place(keys, arguments, set, super::insertion(keys));
    }
    let at_least = lengths(keys, arguments.skip(2))?.into_iter().max();
    keys.check_written_elements(at_least.unwrap_or(0) as u64)?;
    let members = union(keys, arguments.skip(2), true)?;
    store(keys, arguments.get(1), members)
}

pub(super) fn sdiffstore(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    if arguments.get(1) == arguments.get(2)
        && let Some(set) = large_destination(keys, arguments)?
    {
        return change_in_place(keys, arguments, set, |set, member| set.remove(&member));
    }
    let at_least = lengths(keys, arguments.skip(2))?.into_iter().reduce(usize::saturating_sub);
    keys.check_written_elements(at_least.unwrap_or(0) as u64)?;
    let members = difference(keys, arguments.skip(2))?;
    store(keys, arguments.get(1), members)
}

/// `SINTERCARD numkeys key… [LIMIT limit]`. A limit of 0 means no limit.
pub(super) fn sintercard(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let key_count = range::count(arguments, 1, 1, NO_KEYS)?;
    if key_count > arguments.len() - 2 {
        return Err(Reply::error("ERR Number of keys can't be greater than number of args"));
    }
    let mut limit = 0;
    for at in (2 + key_count..arguments.len()).step_by(2) {
        if !arguments.is(at, "LIMIT") || at + 1 == arguments.len() {
            return Err(syntax_error());
        }
        limit = range::count(arguments, at + 1, 0, "ERR LIMIT can't be negative")?;
    }
    let sets = arguments.skip(2).take(key_count).map(|name| operand(keys, name));
    let (mut sets, mut count) = (sets.collect::<Result<Vec<_>, _>>()?, 0);
    sets.compact_sort_by_key(Set::len);
    for member in sets[0].iter() {
        let having = 1 + sets[1..].iter().take_while(|set| set.contains(member)).count();
        charge(keys, std::iter::repeat_n(member, having))?;
        count += usize::from(having == key_count);
        if limit > 0 && count == limit {
            break;
        }
    }
    Ok(Reply::count(count))
}
