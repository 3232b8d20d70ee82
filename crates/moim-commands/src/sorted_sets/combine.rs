//! Unions, intersections and differences of sorted sets. A plain set counts as a sorted set whose scores are all 1.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::sort::CompactSort as _;

use super::{
    CHANGE_NS, LOOKUP_NS, Member, REPLY_NS, lookup_ns, reply_of, store, without_negative_zero,
};
use crate::work::changes_in_place;
use crate::{Arguments, KeyType, Keys, Kind, Reply, Set, SortedSet, double, range, syntax_error};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

/// Whether a command returns, stores or counts the combined members. Each form accepts different options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Output {
    Reply,
    Store,
    Count,
}

#[derive(Clone, Copy, Debug)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn parse(arguments: Arguments<'_>, at: usize) -> Result<Self, Reply> {
        let words = [("SUM", Self::Sum), ("MIN", Self::Min), ("MAX", Self::Max)];
        let found = words.into_iter().find(|(word, _)| arguments.is(at, word));
        found.map(|(_, aggregate)| aggregate).ok_or_else(syntax_error)
    }

    fn apply(self, score: f64, next: f64) -> f64 {
        match self {
            Self::Sum => zero_if_nan(score + next),
            Self::Min if next < score => next,
            Self::Max if next > score => next,
            Self::Min | Self::Max => score,
        }
    }
}

/// Opposite infinities have no sum, and infinity times zero has no product. Redis uses zero for both.
fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

enum Members {
    Sorted(SortedSet),
    Plain(Set),
}

struct Source {
    members: Members,
    weight: f64,
}

impl Source {
    fn load(keys: &mut Keys, key: &[u8]) -> Result<Self, Reply> {
        keys.spend(lookup_ns(key))?;
        let members = match keys.kind(key)? {
            Some(KeyType::Collection(Kind::Set)) => Members::Plain(keys.members(key)?),
            _ => Members::Sorted(keys.sorted_set(key)?),
        };
        Ok(Self { members, weight: 1.0 })
    }

    fn len(&self) -> usize {
        match &self.members {
            Members::Sorted(set) => set.len(),
            Members::Plain(set) => set.len(),
        }
    }

    /// The weighted score of a member. It may be NaN.
    fn score(&self, name: &[u8]) -> Option<f64> {
        match &self.members {
            Members::Sorted(set) => set.score(name).map(|score| score * self.weight),
            Members::Plain(set) => set.contains(name).then_some(self.weight),
        }
    }

    /// All members with their weighted scores, in the order of names.
    fn iter(&self) -> Box<dyn Iterator<Item = (&Bytes, f64)> + '_> {
        match &self.members {
            Members::Sorted(set) => Box::new(
                set.by_name().map(|(name, score)| (name, zero_if_nan(score * self.weight))),
            ),
            Members::Plain(set) => Box::new(set.iter().map(|name| (name, self.weight))),
        }
    }
}

/// A parsed command with its loaded keys.
struct Combination {
    operation: Operation,
    /// There is at least one.
    sources: Vec<Source>,
    aggregate: Aggregate,
    with_scores: bool,
    /// An intersection stops after this many members.
    limit: usize,
    output: Output,
}

impl Combination {
    /// Parses `numkeys key… option…`. As in Redis, the types of the keys are checked before the options.
    fn parse(
        keys: &mut Keys,
        arguments: Arguments<'_>,
        operation: Operation,
        output: Output,
    ) -> Result<Self, Reply> {
        let first = if output == Output::Store { 3 } else { 2 };
        let count = usize::try_from(arguments.integer(first - 1)?).unwrap_or(0);
        if count == 0 {
            let name = String::from_utf8_lossy(arguments.get(0)).to_ascii_lowercase();
            return Err(Reply::error(format!(
                "ERR at least 1 input key is needed for '{name}' command"
            )));
        }
        if count > arguments.len() - first {
            return Err(syntax_error());
        }
        let sources = arguments.skip(first).take(count).map(|key| Source::load(keys, key));
        let sources = sources.collect::<Result<_, _>>()?;
        let (aggregate, limit) = (Aggregate::Sum, usize::MAX);
        let mut combination =
            Self { operation, sources, aggregate, with_scores: false, limit, output };
        combination.parse_options(arguments.tail(first + count), output)?;
        Ok(combination)
    }

    fn parse_options(&mut self, options: Arguments<'_>, output: Output) -> Result<(), Reply> {
        let has_scores = self.operation != Operation::Difference && output != Output::Count;
        let mut at = 0;
        while at < options.len() {
            let values = options.len() - at - 1;
            if has_scores && values >= self.sources.len() && options.is(at, "WEIGHTS") {
                for source in &mut self.sources {
                    at += 1;
                    source.weight = double::strict(options.get(at))
                        .ok_or_else(|| Reply::error("ERR weight value is not a float"))?;
                }
            } else if has_scores && values > 0 && options.is(at, "AGGREGATE") {
                at += 1;
                self.aggregate = Aggregate::parse(options, at)?;
            } else if output == Output::Reply && options.is(at, "WITHSCORES") {
                self.with_scores = true;
            } else if output == Output::Count && values > 0 && options.is(at, "LIMIT") {
                at += 1;
                let limit = range::count(options, at, 0, "ERR LIMIT can't be negative")?;
                self.limit = if limit == 0 { usize::MAX } else { limit };
            } else {
                return Err(syntax_error());
            }
            at += 1;
        }
        Ok(())
    }

    /// The members of the result, in any order.
    fn run(&mut self, keys: &mut Keys) -> Result<Vec<Member>, Reply> {
        // The rounding of a sum depends on the order of its terms. Redis begins with the smallest source.
        if self.operation != Operation::Difference {
            self.sources.compact_sort_by_key(Source::len);
        }
        self.check_result(keys, self.members_at_least())?;
        match self.operation {
            Operation::Union => self.union(keys),
            Operation::Intersection => self.intersection(keys),
            Operation::Difference => self.difference(keys),
        }
    }

    /// Applies the other sources to the one at this position, if it is much larger and its other members stay as they are.
    fn run_in_place(&mut self, keys: &mut Keys, at: usize) -> Result<Option<SortedSet>, Reply> {
        let Source { members: Members::Sorted(set), weight: 1.0 } = &self.sources[at] else {
            return Ok(None);
        };
        let is_union = self.operation == Operation::Union;
        let keeps_members = is_union || (self.operation, at) == (Operation::Difference, 0);
        if !keeps_members
            || !changes_in_place(set.len(), self.sources.iter().map(Source::len).sum())
        {
            return Ok(None);
        }
        let mut set = set.clone();
        self.sources.remove(at);
        self.sources.compact_sort_by_key(Source::len);
        for (name, score) in self.union(keys)? {
            keys.spend(CHANGE_NS + lookup_ns(&name))?;
            if is_union {
                let score = set.score(&name).map_or(score, |own| self.aggregate.apply(score, own));
                set.insert(name, without_negative_zero(score));
            } else {
                set.remove(&name);
            }
        }
        Ok(Some(set))
    }

    /// The number of members that the result must have, judging by the sizes of the sources.
    fn members_at_least(&self) -> usize {
        let lengths = self.sources.iter().map(Source::len);
        match self.operation {
            Operation::Union => lengths.max().unwrap_or(0),
            Operation::Intersection if self.sources.len() > 1 => 0,
            Operation::Intersection | Operation::Difference => {
                lengths.reduce(usize::saturating_sub).unwrap_or(0)
            }
        }
    }

    /// Refuses a command that would have to store more members than a program may write.
    fn check_result(&self, keys: &mut Keys, members: usize) -> Result<(), Reply> {
        if self.output == Output::Store {
            keys.check_written_elements(members as u64)
        } else {
            Ok(())
        }
    }

    fn union(&self, keys: &mut Keys) -> Result<Vec<Member>, Reply> {
        keys.spend(self.sources.iter().map(|source| source.len() as u64 * LOOKUP_NS).sum())?;
        let mut scores = BTreeMap::new();
        for ((name, next), count) in self.sources.iter().flat_map(Source::iter).zip(1..) {
            crate::progress::note(count * LOOKUP_NS, LOOKUP_NS);
            keys.spend(lookup_ns(name) - LOOKUP_NS)?;
            self.check_result(keys, scores.len())?;
            let aggregate = |score: &mut f64| *score = self.aggregate.apply(*score, next);
            scores.entry(name).and_modify(aggregate).or_insert(next);
        }
        Ok(scores.into_iter().map(|(name, score)| (name.clone(), score)).collect())
    }

    fn intersection(&self, keys: &mut Keys) -> Result<Vec<Member>, Reply> {
        let mut members = Vec::new();
        for (name, first) in self.sources[0].iter() {
            let mut lookups = 1;
            let score = self.sources[1..].iter().try_fold(first, |score, source| {
                lookups += 1;
                Some(self.aggregate.apply(score, source.score(name)?))
            });
            keys.spend(lookups * lookup_ns(name))?;
            members.extend(score.map(|score| (name.clone(), score)));
            self.check_result(keys, members.len())?;
            if members.len() == self.limit {
                break;
            }
        }
        Ok(members)
    }

    fn difference(&self, keys: &mut Keys) -> Result<Vec<Member>, Reply> {
        keys.spend(self.sources[0].iter().map(|(name, _)| lookup_ns(name)).sum())?;
        let mut scores: BTreeMap<&Bytes, f64> = self.sources[0].iter().collect();
        for source in &self.sources[1..] {
            // Each round goes through the smaller of the two sets.
            if source.len() < scores.len() {
                for (name, _) in source.iter() {
                    keys.spend(lookup_ns(name))?;
                    scores.remove(name);
                }
            } else {
                keys.spend(scores.keys().map(|name| lookup_ns(name)).sum())?;
                scores.retain(|name, _| source.score(name).is_none());
            }
        }
        Ok(scores.into_iter().map(|(name, score)| (name.clone(), score)).collect())
    }
}

fn combine(
    keys: &mut Keys,
    arguments: Arguments<'_>,
    operation: Operation,
    output: Output,
) -> Result<Reply, Reply> {
    let mut combination = Combination::parse(keys, arguments, operation, output)?;
    if output == Output::Store
        && let Some(at) = arguments
            .skip(3)
            .take(combination.sources.len())
            .position(|key| key == arguments.get(1))
        && let Some(set) = combination.run_in_place(keys, at)?
    {
        return keys.store_in_place(arguments.get(1), set);
    }
    let mut members = combination.run(keys)?;
    match output {
        Output::Count => Ok(Reply::count(members.len())),
        Output::Store => store(keys, arguments.get(1), members),
        Output::Reply => {
            keys.spend(members.iter().map(|(name, _)| REPLY_NS + lookup_ns(name)).sum())?;
            members.sort_unstable_by(|(name, score), (other_name, other_score)| {
                let by_score = score.partial_cmp(other_score).unwrap_or(Ordering::Equal);
                by_score.then_with(|| name.cmp(other_name))
            });
            Ok(reply_of(members, combination.with_scores))
        }
    }
}

pub(super) fn zunion(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    combine(keys, arguments, Operation::Union, Output::Reply)
}

pub(super) fn zinter(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    combine(keys, arguments, Operation::Intersection, Output::Reply)
}

pub(super) fn zdiff(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    combine(keys, arguments, Operation::Difference, Output::Reply)
}

pub(super) fn zintercard(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    combine(keys, arguments, Operation::Intersection, Output::Count)
}

pub(super) fn zunionstore(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    combine(keys, arguments, Operation::Union, Output::Store)
}

pub(super) fn zinterstore(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    combine(keys, arguments, Operation::Intersection, Output::Store)
}

pub(super) fn zdiffstore(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    combine(keys, arguments, Operation::Difference, Output::Store)
}
