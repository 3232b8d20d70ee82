//! Commands that add, remove or look up members by name, and commands that sample or scan them.

use bytes::Bytes;
use moim_core::object::Element;

use super::{CHANGE_NS, Order, REPLY_NS, lookup_ns, reply_of, without_negative_zero};
use crate::scan::{self, Scan};
use crate::{Arguments, Keys, Kind, Reply, View as _, decimal, random, syntax_error, wrong_arity};

/// The options of `ZADD`. `GEOADD` has the first three.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each option of the command is one flag")]
pub(crate) struct AddOptions {
    pub(crate) only_new: bool,
    pub(crate) only_existing: bool,
    counts_changed: bool,
    increments: bool,
    only_greater: bool,
    only_less: bool,
}

impl AddOptions {
    /// Reads those of `words` that follow the key. Returns the options and the position of the next argument.
    pub(crate) fn parse(arguments: Arguments<'_>, words: &[&str]) -> (Self, usize) {
        let is_option = |at: &usize| words.iter().any(|word| arguments.is(*at, word));
        let end = 2 + (2..arguments.len()).take_while(is_option).count();
        let has = |word| (2..end).any(|at| arguments.is(at, word));
        let options = Self {
            only_new: has("NX"),
            only_existing: has("XX"),
            counts_changed: has("CH"),
            increments: has("INCR"),
            only_greater: has("GT"),
            only_less: has("LT"),
        };
        (options, end)
    }

    fn check(self, pairs: usize) -> Result<(), Reply> {
        let conditions = [self.only_new, self.only_greater, self.only_less];
        Err(Reply::error(if self.only_new && self.only_existing {
            "ERR XX and NX options at the same time are not compatible"
        } else if conditions.into_iter().filter(|is_set| *is_set).count() > 1 {
            "ERR GT, LT, and/or NX options at the same time are not compatible"
        } else if self.increments && pairs > 1 {
            "ERR INCR option supports a single increment-element pair"
        } else {
            return Ok(());
        }))
    }

    /// The score of a member after the command, or `None` if a condition rejects the change.
    fn new_score(self, old: Option<f64>, given: f64) -> Result<Option<f64>, Reply> {
        let Some(old) = old else { return Ok((!self.only_existing).then_some(given)) };
        if self.only_new {
            return Ok(None);
        }
        let score = if self.increments { old + given } else { given };
        if score.is_nan() {
            return Err(Reply::error("ERR resulting score is not a number (NaN)"));
        }
        let is_rejected = (self.only_greater && score <= old) || (self.only_less && score >= old);
        Ok((!is_rejected).then_some(score))
    }
}

pub(super) fn zadd(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    add_pairs(keys, arguments, false)
}

pub(super) fn zincrby(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    add_pairs(keys, arguments, true)
}

fn add_pairs(keys: &mut Keys, arguments: Arguments<'_>, increments: bool) -> Result<Reply, Reply> {
    let (mut options, first) =
        AddOptions::parse(arguments, &["NX", "XX", "CH", "INCR", "GT", "LT"]);
    options.increments |= increments;
    let rest = arguments.len() - first;
    if rest == 0 || !rest.is_multiple_of(2) {
        return Err(syntax_error());
    }
    options.check(rest / 2)?;
    let pair = |at| Ok((arguments.get(at + 1), arguments.double(at)?));
    let members =
        (first..arguments.len()).step_by(2).map(pair).collect::<Result<Vec<_>, Reply>>()?;
    add(keys, arguments.get(1), &members, options)
}

/// Adds or updates members, and returns the reply of `ZADD`.
pub(crate) fn add(
    keys: &mut Keys,
    key: &[u8],
    members: &[(&[u8], f64)],
    options: AddOptions,
) -> Result<Reply, Reply> {
    let mut set = keys.sorted_set(key)?;
    keys.spend(members.iter().map(|(name, _)| CHANGE_NS + lookup_ns(name)).sum())?;
    let (mut count, mut last_score, mut is_changed) = (0_usize, None, false);
    // `XX` adds no member, so it need not win over a removal.
    let rewrites = keys.rewrites_members() && !options.only_existing;
    for &(name, given) in members {
        let old = set.score(name);
        last_score = options.new_score(old, given)?;
        let Some(score) = last_score.filter(|score| rewrites || Some(*score) != old) else {
            continue;
        };
        let (name, score) = (Bytes::copy_from_slice(name), without_negative_zero(score));
        // Increments from both sides of a network split add up. An infinite score is set instead, because it has no sum.
        if options.increments && score.is_finite() {
            set.add(name, score, given);
        } else {
            set.insert(name, score);
        }
        if Some(score) != old {
            count += usize::from(old.is_none() || options.counts_changed);
            is_changed = true;
        }
    }
    if is_changed {
        let event = if options.increments { "zincr" } else { "zadd" };
        keys.note_event(crate::events::Class::SortedSet, event, key);
    }
    keys.save(key, set)?;
    Ok(if options.increments { score_reply(last_score) } else { Reply::count(count) })
}

fn score_reply(score: Option<f64>) -> Reply {
    score.map_or(Reply::Null, Reply::Double)
}

pub(super) fn zrem(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let (key, names) = (arguments.get(1), arguments.skip(2));
    let mut set = keys.sorted_set(key)?;
    keys.spend_on_removal(names.clone().map(|name| CHANGE_NS + lookup_ns(name)).sum());
    let removed = set.remove_all(names);
    keys.save(key, set)?;
    Ok(Reply::count(removed))
}

pub(super) fn zcard(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    keys.length(arguments.get(1), Kind::SortedSet).map(Reply::count)
}

pub(super) fn zscore(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    Ok(score_reply(keys.sorted_set(arguments.get(1))?.score(arguments.get(2))))
}

pub(super) fn zmscore(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let (set, names) = (keys.sorted_set(arguments.get(1))?, arguments.skip(2));
    keys.spend(names.clone().map(|name| REPLY_NS + lookup_ns(name)).sum())?;
    Ok(Reply::Array(names.map(|name| score_reply(set.score(name))).collect()))
}

pub(super) fn zrank(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    rank(keys, arguments, "zrank", Order::Ascending)
}

pub(super) fn zrevrank(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    rank(keys, arguments, "zrevrank", Order::Descending)
}

fn rank(
    keys: &mut Keys,
    arguments: Arguments<'_>,
    command: &str,
    order: Order,
) -> Result<Reply, Reply> {
    let with_score = match arguments.len() {
        3 => false,
        4 if arguments.is(3, "WITHSCORE") => true,
        4 => return Err(syntax_error()),
        _ => return Err(wrong_arity(command)),
    };
    let (set, name) = (keys.sorted_set(arguments.get(1))?, arguments.get(2));
    let Some(rank) = set.rank(name) else {
        return Ok(if with_score { Reply::NullArray } else { Reply::Null });
    };
    let rank = Reply::count(if order == Order::Ascending { rank } else { set.len() - 1 - rank });
    Ok(if with_score { Reply::Array(vec![rank, score_reply(set.score(name))]) } else { rank })
}

pub(super) fn zrandmember(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let has_count = arguments.len() > 2;
    let (count, with_scores) =
        if has_count { random::count_with(arguments, "WITHSCORES")? } else { (1, false) };
    let set = keys.sorted_set(arguments.get(1))?;
    let ranks = random::picks(keys, set.len(), count)?;
    keys.spend(ranks.len() as u64 * REPLY_NS)?;
    let picked = ranks.into_iter().filter_map(|rank| set.at(rank));
    let mut members = picked.map(|(name, score)| (name.clone(), score));
    Ok(if has_count {
        reply_of(members.collect(), with_scores)
    } else {
        Reply::value(members.next().map(|(name, _)| name))
    })
}

pub(super) fn zscan(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    scan::cursor(arguments.get(2))?;
    let set = keys.sorted_set(arguments.get(1))?;
    if set.is_empty() {
        return Ok(scan::reply(0, Vec::new()));
    }
    let contents = set.into_contents();
    let mut scan = Scan::parse(arguments, Some("NOSCORES"))?;
    let (cursor, page) = scan.page(keys, &contents)?;
    keys.spend(page.len() as u64 * REPLY_NS)?;
    // A scan returns scores as strings, also in RESP3.
    let pair = |member: &Element| {
        let score = (!scan.names_only).then(|| Reply::text(decimal::shortest(member.score())));
        [Reply::Bulk(member.name().clone())].into_iter().chain(score)
    };
    Ok(scan::reply(cursor, page.into_iter().flat_map(pair).collect()))
}
