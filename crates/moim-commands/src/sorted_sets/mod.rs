//! Sorted set commands.
//!
//! A sorted set is ordered by score, and members with equal scores are ordered by name. Every range is first turned into
//! ranks, so a command costs O(log n) plus the size of its result.
//!
//! | module | contents |
//! |---|---|
//! | `members` | commands on single members: `ZADD`, `ZREM`, `ZSCORE`, `ZRANK`, and also `ZRANDMEMBER` and `ZSCAN` |
//! | `bounds` | ranges by rank, score or name |
//! | `ranges` | commands that read, count, store or remove a range |
//! | `pops` | commands that remove the lowest or highest members |
//! | `combine` | unions, intersections and differences |

mod bounds;
mod combine;
mod members;
mod pops;
mod ranges;

use std::ops::Range;

use bytes::Bytes;

pub(crate) use self::members::{AddOptions, add};
use crate::behaviour::{Events, Misses};
use crate::events::{self, Class};
use crate::table::{Command, Function};
use crate::work::charge_removal;
use crate::{Expiry, Keys, Reply, SortedSet};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "zadd" -4 [WRITE DENYOOM FAST] (1 1 1 [RW update]) SortedSet "1.2.0" members::zadd, "Adds members to a sorted set, or changes their scores.",
        events: Events::Own;
    "zincrby" 4 [WRITE DENYOOM FAST] (1 1 1 [RW access update]) SortedSet "1.2.0" members::zincrby, "Adds a number to the score of a member.",
        events: Events::Own;
    "zrem" -3 [WRITE FAST] (1 1 1 [RW delete]) SortedSet "1.2.0" members::zrem, "Removes members from a sorted set.";
    "zcard" 2 [READONLY FAST] (1 1 1 [RO]) SortedSet "1.2.0" members::zcard, "Returns the number of members of a sorted set.";
    "zscore" 3 [READONLY FAST] (1 1 1 [RO access]) SortedSet "1.2.0" members::zscore, "Returns the score of a member.";
    "zmscore" -3 [READONLY FAST] (1 1 1 [RO access]) SortedSet "6.2.0" members::zmscore, "Returns the scores of several members.";
    "zrank" -3 [READONLY FAST] (1 1 1 [RO access]) SortedSet "2.0.0" members::zrank, "Returns the rank of a member, counted from the lowest score.";
    "zrevrank" -3 [READONLY FAST] (1 1 1 [RO access]) SortedSet "2.0.0" members::zrevrank, "Returns the rank of a member, counted from the highest score.";
    "zrandmember" -2 [READONLY] (1 1 1 [RO access]) {VARIES} SortedSet "6.2.0" members::zrandmember, "Returns random members of a sorted set.";
    "zscan" -3 [READONLY] (1 1 1 [RO access]) {VARIES} SortedSet "2.8.0" members::zscan, "Iterates over the members and scores of a sorted set.";

    "zrange" -4 [READONLY] (1 1 1 [RO access]) SortedSet "1.2.0" ranges::zrange, "Returns the members in a range of ranks, scores or names.";
    "zrevrange" -4 [READONLY] (1 1 1 [RO access]) SortedSet "1.2.0" ranges::zrevrange, "Returns the members in a range of ranks, in reverse order.";
    "zrangebyscore" -4 [READONLY] (1 1 1 [RO access]) SortedSet "1.0.5" ranges::zrangebyscore, "Returns the members in a range of scores.";
    "zrevrangebyscore" -4 [READONLY] (1 1 1 [RO access]) SortedSet "2.2.0" ranges::zrevrangebyscore, "Returns the members in a range of scores, in reverse order.";
    "zrangebylex" -4 [READONLY] (1 1 1 [RO access]) SortedSet "2.8.9" ranges::zrangebylex, "Returns the members in a range of names.";
    "zrevrangebylex" -4 [READONLY] (1 1 1 [RO access]) SortedSet "2.8.9" ranges::zrevrangebylex, "Returns the members in a range of names, in reverse order.";
    "zrangestore" -5 [WRITE DENYOOM] (1 2 1 [OW update] [RO access]) SortedSet "6.2.0" ranges::zrangestore, "Stores a range of a sorted set in a key.",
        events: Events::Stores(Class::SortedSet, "zrangestore"), misses: Misses::After(1);
    "zcount" 4 [READONLY FAST] (1 1 1 [RO access]) SortedSet "2.0.0" ranges::zcount, "Counts the members in a range of scores.";
    "zlexcount" 4 [READONLY FAST] (1 1 1 [RO access]) SortedSet "2.8.9" ranges::zlexcount, "Counts the members in a range of names.";
    "zremrangebyrank" 4 [WRITE] (1 1 1 [RW delete]) SortedSet "2.0.0" ranges::zremrangebyrank, "Removes the members in a range of ranks.";
    "zremrangebyscore" 4 [WRITE] (1 1 1 [RW delete]) SortedSet "1.2.0" ranges::zremrangebyscore, "Removes the members in a range of scores.";
    "zremrangebylex" 4 [WRITE] (1 1 1 [RW delete]) SortedSet "2.8.9" ranges::zremrangebylex, "Removes the members in a range of names.";

    "zpopmin" -2 [WRITE FAST] (1 1 1 [RW access delete]) SortedSet "5.0.0" pops::zpopmin, "Removes and returns the members with the lowest scores.";
    "zpopmax" -2 [WRITE FAST] (1 1 1 [RW access delete]) SortedSet "5.0.0" pops::zpopmax, "Removes and returns the members with the highest scores.";
    "zmpop" -4 [WRITE MOVABLEKEYS] (0 0 0 [RW access delete]) + Counted(1) SortedSet "7.0.0" pops::zmpop, "Pops members from the first sorted set that has any.",
        events: Events::Of(events::of_pop);
    "bzpopmin" -3 [WRITE BLOCKING FAST] (1 -2 1 [RW access delete]) SortedSet "5.0.0" pops::bzpopmin, "Pops the member with the lowest score, or waits for one.",
        events: Events::Changes("zpopmin");
    "bzpopmax" -3 [WRITE BLOCKING FAST] (1 -2 1 [RW access delete]) SortedSet "5.0.0" pops::bzpopmax, "Pops the member with the highest score, or waits for one.",
        events: Events::Changes("zpopmax");
    "bzmpop" -5 [WRITE BLOCKING MOVABLEKEYS] (0 0 0 [RW access delete]) + Counted(2) SortedSet "7.0.0" pops::bzmpop, "Pops members from the first sorted set that has any, or waits for one.",
        events: Events::Of(|call| events::of_pop(call.tail(1)));

    "zunion" -3 [READONLY MOVABLEKEYS] (0 0 0 [RO access]) + Counted(1) SortedSet "6.2.0" combine::zunion, "Returns the union of sorted sets.";
    "zinter" -3 [READONLY MOVABLEKEYS] (0 0 0 [RO access]) + Counted(1) SortedSet "6.2.0" combine::zinter, "Returns the intersection of sorted sets.";
    "zdiff" -3 [READONLY MOVABLEKEYS] (0 0 0 [RO access]) + Counted(1) SortedSet "6.2.0" combine::zdiff, "Returns the members of the first sorted set that are in none of the others.";
    "zintercard" -3 [READONLY MOVABLEKEYS] (0 0 0 [RO access]) + Counted(1) SortedSet "7.0.0" combine::zintercard, "Counts the members of the intersection of sorted sets.";
    "zunionstore" -4 [WRITE DENYOOM MOVABLEKEYS] (1 1 1 [OW update] [RO access]) + Counted(2) SortedSet "2.0.0" combine::zunionstore, "Stores the union of sorted sets in a key.",
        events: Events::Stores(Class::SortedSet, "zunionstore"), misses: Misses::After(1);
    "zinterstore" -4 [WRITE DENYOOM MOVABLEKEYS] (1 1 1 [OW update] [RO access]) + Counted(2) SortedSet "2.0.0" combine::zinterstore, "Stores the intersection of sorted sets in a key.",
        events: Events::Stores(Class::SortedSet, "zinterstore"), misses: Misses::After(1);
    "zdiffstore" -4 [WRITE DENYOOM MOVABLEKEYS] (1 1 1 [OW update] [RO access]) + Counted(2) SortedSet "6.2.0" combine::zdiffstore, "Stores the difference of sorted sets in a key.",
        events: Events::Stores(Class::SortedSet, "zdiffstore"), misses: Misses::After(1);
};

/// The work of finding a short name in a collection, in nanoseconds.
const LOOKUP_NS: u64 = 200;

/// The work of changing one member, in nanoseconds.
const CHANGE_NS: u64 = 1_500;

/// The work of putting a member and the text of its score into a reply, in nanoseconds.
const REPLY_NS: u64 = 300;

/// A name and its score.
pub(crate) type Member = (Bytes, f64);

/// The work of finding this name in a collection, in nanoseconds.
pub(crate) fn lookup_ns(name: &[u8]) -> u64 {
    LOOKUP_NS + name.len() as u64 / 2
}

/// The direction in which a command goes through a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Ascending,
    Descending,
}

impl Order {
    /// The ranks that remain of `ranks` if the first `skipped` in this order are left out, and at most `count` are taken.
    fn window(self, ranks: Range<usize>, skipped: usize, count: usize) -> Range<usize> {
        let skipped = skipped.min(ranks.len());
        let count = count.min(ranks.len() - skipped);
        match self {
            Self::Ascending => ranks.start + skipped..ranks.start + skipped + count,
            Self::Descending => ranks.end - skipped - count..ranks.end - skipped,
        }
    }
}

/// The members with these ranks, in this order.
fn read(
    keys: &mut Keys,
    set: &SortedSet,
    ranks: Range<usize>,
    order: Order,
) -> Result<Vec<Member>, Reply> {
    keys.spend(ranks.len() as u64 * REPLY_NS)?;
    let members = set.range(ranks).map(|(name, score)| (name.clone(), score));
    Ok(if order == Order::Ascending { members.collect() } else { members.rev().collect() })
}

/// Removes the members with these ranks from the key's sorted set.
fn remove(
    keys: &mut Keys,
    key: &[u8],
    mut set: SortedSet,
    ranks: Range<usize>,
) -> Result<(), Reply> {
    charge_removal(keys, ranks.len());
    set.remove_range(ranks);
    keys.save(key, set)
}

fn reply_of(members: Vec<Member>, with_scores: bool) -> Reply {
    let members = members.into_iter();
    if with_scores {
        Reply::Pairs(
            members.map(|(name, score)| (Reply::Bulk(name), Reply::Double(score))).collect(),
        )
    } else {
        Reply::Array(members.map(|(name, _)| Reply::Bulk(name)).collect())
    }
}

/// Replaces the key with a sorted set of these distinct members, or deletes it if there are none. Returns their number.
pub(crate) fn store(keys: &mut Keys, key: &[u8], members: Vec<Member>) -> Result<Reply, Reply> {
    let count = members.len();
    keys.check_written_elements(count as u64)?;
    keys.spend(members.iter().map(|(name, _)| CHANGE_NS + lookup_ns(name)).sum())?;
    let mut set = SortedSet::default();
    for (name, score) in members {
        set.insert(name, without_negative_zero(score));
    }
    keys.store(key, set, Expiry::Default)?;
    Ok(Reply::count(count))
}

/// A score of -0 is stored as 0, as in Redis's small sorted sets. The two are equal, so they must not be ordered.
fn without_negative_zero(score: f64) -> f64 {
    score + 0.0
}

#[cfg(test)]
mod tests;
