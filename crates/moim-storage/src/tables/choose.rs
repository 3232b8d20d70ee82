//! Chooses the next compaction.
//!
//! Level sizes are dynamic, as in RocksDB. The last level has no target size. Each level above it aims for a tenth of
//! the size of the level below, down to a few times the amount that one compaction of level 0 adds. Nine tenths of the
//! data is therefore in the last level, which stores each key once. Level 0 is compacted into the highest non-empty
//! level, unless that is so much larger that it is better to merge the runs of level 0 with each other first.
//!
//! The compaction with the lowest cost per byte moved goes first. This matters after a period in which writes outpaced
//! compaction and the upper levels grew too large. Merging level 0 into them again and again would use all the disk's
//! bandwidth, and no data would ever move down. Level 0 is compacted regardless of cost only when readers and writers
//! would soon have to wait.
//!
//! While the disk has ample free space, level 0 collects twice as many runs ([`Limits::extra_runs`]). The level below it is
//! then rewritten half as often, and a read checks two more filters on average.
//!
//! Shortly before the disk is short of space, tables are rewritten at a smaller share of expired
//! data ([`Limits::favors_space`]).
//!
//! While the disk is short of space, cost is ignored ([`choose_for_space`]). Deleted ranges are removed first, and then
//! all data moves to the last level, where each deletion meets the value that it deletes.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::schedule::{RUNS_MAX, RUNS_URGENT};
use super::version::{LEVELS, Level, Levels, TableRef};
use crate::files::Files;

/// Runs in level 0 that are compacted together.
pub(super) const RUNS: usize = 4;

/// A new level is added above the top one when that is this many times larger than a compaction from level 0. Below
/// this ratio, merging directly writes less.
const UPPERMOST_FACTOR: u64 = 4;

/// How much larger each level may be than the one above.
const LEVEL_FACTOR: u64 = 10;

/// The overlapping tables below level 0 may be this many times larger than level 0.
const DOWN_FACTOR: u64 = 8;

/// The factor while writers are idle. No more runs will come then, so freeing space matters more.
const DOWN_FACTOR_IDLE: u64 = 64;

/// An idle compactor rewrites a table if this fraction of it lies in deleted ranges.
const ERASED_PART: u64 = 8;

/// The fraction while writers are idle. No other compaction then frees the partitions that a joining node has taken.
const ERASED_PART_IDLE: u64 = 64;

/// The fraction while the disk is short of space.
const ERASED_PART_SHORT: u64 = 64;

/// An idle compactor rewrites a table if this much of it has expired. A lower value rewrites too often. On average,
/// expired data takes half this much space, plus the time slice that is not yet due.
const EXPIRED_PERCENT: u8 = 14;

/// At this percentage, even a busy compactor rewrites the table.
const EXPIRED_PERCENT_URGENT: u8 = 25;

/// The two percentages while compactions favour space. One expiry slice holds more than the first.
const EXPIRED_PERCENT_TIGHT: u8 = 5;
const EXPIRED_PERCENT_TIGHT_URGENT: u8 = 14;

/// Target sizes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// The size of a table.
    pub(super) table_bytes: u64,
    /// The smallest size of a level that has another above it.
    pub(super) level_bytes: u64,
    /// The size of a run in level 0.
    pub(super) run_bytes: u64,
    /// The runs that level 0 may hold in addition to [`RUNS`], [`RUNS_URGENT`] and [`RUNS_MAX`].
    pub(super) extra_runs: usize,
    pub(super) writers_idle: bool,
    /// See [`crate::Engine::favor_space`].
    pub(super) favors_space: bool,
    /// The time of the reclaim rule.
    pub(super) now_ms: u64,
}

/// Consecutive tables of a level.
pub(super) struct Source<F: Files> {
    pub(super) level: Level<F>,
    pub(super) range: Range<usize>,
}

impl<F: Files> Source<F> {
    pub(super) fn new(level: &Level<F>, range: Range<usize>) -> Self {
        Self { level: Arc::clone(level), range }
    }

    pub(super) fn tables(&self) -> &[TableRef<F>] {
        &self.level[self.range.clone()]
    }
}

/// The plan of a compaction.
pub(super) struct Plan<F: Files> {
    /// Newest first.
    pub(super) sources: Vec<Source<F>>,
    /// The output level.
    pub(super) to: usize,
    /// Whether the input is one table that overlaps nothing, and so can move without a rewrite.
    pub(super) is_move: bool,
    /// The bytes rewritten in the output level, as a percentage of the incoming bytes.
    cost: u64,
}

/// Returns the most urgent compaction of a family, if any.
pub(super) fn choose<F: Files>(levels: &Levels<F>, limits: Limits) -> Option<Plan<F>> {
    let runs = from_runs(levels, limits);
    if runs.is_some() && levels.runs().count() >= RUNS_URGENT + limits.extra_runs {
        return runs;
    }
    let erased_part = if limits.writers_idle { ERASED_PART_IDLE } else { ERASED_PART };
    let (percent, urgent_percent) = if limits.favors_space {
        (EXPIRED_PERCENT_TIGHT, EXPIRED_PERCENT_TIGHT_URGENT)
    } else {
        (EXPIRED_PERCENT, EXPIRED_PERCENT_URGENT)
    };
    from_expired(levels, limits.now_ms, urgent_percent)
        .or_else(|| {
            runs.into_iter().chain(from_overfull(levels, limits)).min_by_key(|plan| plan.cost)
        })
        .or_else(|| from_erased(levels, erased_part))
        .or_else(|| from_expired(levels, limits.now_ms, percent))
}

/// Returns the next compaction that may free space. It never merges level 0 with itself, because that writes all of its
/// output before it frees anything.
pub(super) fn choose_for_space<F: Files>(levels: &Levels<F>, limits: Limits) -> Option<Plan<F>> {
    let runs = || runs_down(levels, limits);
    let lowest = || (1..LEVELS - 1).rev().find(|&level| !levels.0[level].is_empty());
    (levels.runs().count() >= RUNS_URGENT)
        .then(runs)
        .flatten()
        .or_else(|| from_erased(levels, ERASED_PART_SHORT))
        .or_else(|| from_expired(levels, limits.now_ms, EXPIRED_PERCENT))
        .or_else(|| Some(down(levels, lowest()?, 0..1)))
        .or_else(runs)
        .or_else(|| from_expired(levels, limits.now_ms, EXPIRED_PERCENT_TIGHT))
}

/// Plans the compaction of all tables into the last level.
pub(super) fn all<F: Files>(levels: &Levels<F>) -> Option<Plan<F>> {
    let mut sources = runs(levels, usize::MAX);
    let below = levels.0[1..].iter().filter(|level| !level.is_empty());
    sources.extend(below.map(|level| Source::new(level, 0..level.len())));
    (!sources.is_empty()).then_some(Plan { sources, to: LEVELS - 1, is_move: false, cost: 0 })
}

/// About how many bytes wait to be compacted.
pub(super) fn pending_bytes<F: Files>(levels: &Levels<F>, limits: Limits) -> u64 {
    let is_due = levels.runs().count() >= RUNS + limits.extra_runs;
    let runs = if is_due { bytes(&levels.0[0]) } else { 0 };
    runs + overfull_bytes(levels, limits)
}

/// Level 0 together with the level into which it is compacted.
pub(super) struct Top {
    pub(super) bytes: u64,
    /// The part of `bytes` beyond [`RUNS_URGENT`] runs and the lower level's target.
    pub(super) excess_bytes: u64,
}

/// Measures the top of a family.
pub(super) fn top<F: Files>(levels: &Levels<F>, limits: Limits) -> Top {
    let targets = targets(levels, limits);
    let level = highest_level(levels, &targets);
    let bytes = bytes(&levels.0[0]) + bytes(&levels.0[level]);
    let runs_bytes = limits.run_bytes.saturating_mul((RUNS_URGENT + limits.extra_runs) as u64);
    Top { bytes, excess_bytes: bytes.saturating_sub(runs_bytes.saturating_add(targets[level])) }
}

/// Returns the level into which level 0 is compacted. Newer data must not end up below older data.
fn highest_level<F: Files>(levels: &Levels<F>, targets: &[u64; LEVELS]) -> usize {
    let is_used = |level: &usize| !levels.0[*level].is_empty() || targets[*level] > 0;
    (1..LEVELS).find(is_used).unwrap_or(LEVELS - 1)
}

/// The total by which the levels exceed their targets.
fn overfull_bytes<F: Files>(levels: &Levels<F>, limits: Limits) -> u64 {
    let (targets, weights) = (targets(levels, limits), Weights::of(levels));
    let over = |level: usize| weights.all(&levels.0[level]).saturating_sub(targets[level]);
    (1..LEVELS).map(over).sum()
}

fn bytes<F: Files>(tables: &[TableRef<F>]) -> u64 {
    tables.iter().map(TableRef::bytes).sum()
}

/// Weighs tables for choosing compactions. A deletion is small, but its value occupies space until the two are merged.
struct Weights {
    /// The average size of an entry in the last level.
    deletion_bytes: u64,
}

impl Weights {
    fn of<F: Files>(levels: &Levels<F>) -> Self {
        let last = &levels.0[LEVELS - 1];
        let entries = last.iter().map(|table| table.table.entries).sum::<u64>();
        Self { deletion_bytes: bytes(last) / entries.max(1) }
    }

    fn table<F: Files>(&self, table: &TableRef<F>) -> u64 {
        table.bytes() + table.table.deletions.saturating_mul(self.deletion_bytes)
    }

    fn all<F: Files>(&self, tables: &[TableRef<F>]) -> u64 {
        tables.iter().map(|table| self.table(table)).sum()
    }
}

/// Returns the target size of each level, or 0 for levels that are not needed yet.
fn targets<F: Files>(levels: &Levels<F>, limits: Limits) -> [u64; LEVELS] {
    let mut targets = [0; LEVELS];
    let mut level = LEVELS - 1;
    targets[level] = u64::MAX;
    // After a burst of writes, the last level may not be the largest.
    let mut size = levels.0[1..].iter().map(|level| bytes(level)).max().unwrap_or(0);
    let incoming_bytes = (RUNS + limits.extra_runs) as u64 * limits.run_bytes;
    let needs_another = |level: usize, size: u64| {
        let held = size.max(bytes(&levels.0[level]));
        size > limits.level_bytes && held > UPPERMOST_FACTOR * incoming_bytes
    };
    while level > 1 && needs_another(level, size) {
        size /= LEVEL_FACTOR;
        level -= 1;
        targets[level] = size.max(limits.table_bytes);
    }
    targets
}

/// Returns the newest runs of level 0 as separate sources.
fn runs<F: Files>(levels: &Levels<F>, count: usize) -> Vec<Source<F>> {
    levels.runs().take(count).map(|run| Source::new(&levels.0[0], run)).collect()
}

fn from_runs<F: Files>(levels: &Levels<F>, limits: Limits) -> Option<Plan<F>> {
    let count = levels.runs().count();
    let count_min = if limits.writers_idle { 1 } else { RUNS + limits.extra_runs };
    if count < count_min {
        return None;
    }
    let down = runs_down(levels, limits)?;
    let met_bytes: u64 = down.sources[count..].iter().map(|met| bytes(met.tables())).sum();
    let own_bytes = Weights::of(levels).all(&levels.0[0]);
    let factor = if limits.writers_idle { DOWN_FACTOR_IDLE } else { DOWN_FACTOR };
    if met_bytes <= own_bytes.saturating_mul(factor) {
        return Some(Plan { cost: met_bytes.saturating_mul(100) / own_bytes.max(1), ..down });
    }
    let alike = match count.saturating_sub(limits.extra_runs) {
        // Writers are stalled, so merge the runs even if their sizes differ.
        RUNS_MAX.. => count,
        _ if limits.writers_idle => 0,
        _ => alike(levels),
    };
    (alike > 1).then(|| Plan { sources: runs(levels, alike), to: 0, is_move: false, cost: 0 })
}

/// Returns the compaction of all runs into the highest level in use, or `None` if there are no runs.
fn runs_down<F: Files>(levels: &Levels<F>, limits: Limits) -> Option<Plan<F>> {
    let mut sources = Some(runs(levels, usize::MAX)).filter(|runs| !runs.is_empty())?;
    let to = highest_level(levels, &targets(levels, limits));
    let met = met(&sources, &levels.0[to]);
    if !met.is_empty() {
        sources.push(Source::new(&levels.0[to], met));
    }
    Some(Plan { sources, to, is_move: false, cost: 0 })
}

/// Counts the newest runs of which each is about as large as all newer runs together.
fn alike<F: Files>(levels: &Levels<F>) -> usize {
    let mut sum = 0;
    let is_alike = |run: &u64| {
        let is_alike = sum == 0 || *run <= 2 * sum;
        sum += run;
        is_alike
    };
    levels.runs().map(|run| bytes(&levels.0[0][run])).take_while(is_alike).count()
}

/// Estimates the size after a full compaction, from the tables that have no older tables below them.
pub(super) fn live_bytes<F: Files>(levels: &Levels<F>) -> u64 {
    let is_apart = |level: usize, table: &TableRef<F>| {
        levels.0[level + 1..]
            .iter()
            .all(|below| within(&table.first, table.last(), below).is_empty())
    };
    let of_level = |level: usize| {
        let apart = levels.0[level].iter().filter(move |table| is_apart(level, table));
        apart.map(TableRef::bytes).sum::<u64>()
    };
    (0..LEVELS).map(of_level).sum()
}

/// Returns the tables of a level that overlap the sources.
fn met<F: Files>(sources: &[Source<F>], level: &Level<F>) -> Range<usize> {
    let tables = || sources.iter().flat_map(Source::tables);
    let first = tables().map(|table| &table.first).min();
    let last = tables().map(TableRef::last).max();
    let (Some(first), Some(last)) = (first, last) else { return 0..0 };
    within(first, last, level)
}

/// Returns the tables of a level that overlap `first..=last`.
fn within<F: Files>(first: &Bytes, last: &Bytes, level: &Level<F>) -> Range<usize> {
    let start = level.partition_point(|table| table.last() < first);
    let end = level.partition_point(|table| table.first <= *last);
    start..end.max(start)
}

/// Plans to move a table down from an overfull level. It picks the table with the least overlap for its size.
fn from_overfull<F: Files>(levels: &Levels<F>, limits: Limits) -> Option<Plan<F>> {
    let (targets, weights) = (targets(levels, limits), Weights::of(levels));
    let met_by = |level: usize, at: usize| {
        met(&[Source::new(&levels.0[level], at..at + 1)], &levels.0[level + 1])
    };
    let cost = |(level, at): (usize, usize)| {
        let met = &levels.0[level + 1][met_by(level, at)];
        let met_bytes =
            met.iter().map(|table| table.bytes() - table.expired_bytes(limits.now_ms)).sum::<u64>();
        (met_bytes.saturating_mul(100) / weights.table(&levels.0[level][at]).max(1), level, at)
    };
    let (cost, level, at) = (1..LEVELS - 1)
        .filter(|level| weights.all(&levels.0[*level]) > targets[*level])
        .flat_map(|level| (0..levels.0[level].len()).map(move |at| (level, at)))
        .map(cost)
        .min()?;
    Some(Plan { cost, ..down(levels, level, at..at + 1) })
}

/// Plans to rewrite the most expired table, if it reaches `percent_min`. The tables above it are included, to avoid a
/// second rewrite soon, unless they are small and overlap many tables.
fn from_expired<F: Files>(levels: &Levels<F>, now_ms: u64, percent_min: u8) -> Option<Plan<F>> {
    let below = (1..LEVELS).flat_map(|to| (0..levels.0[to].len()).map(move |at| (to, at)));
    let expired = |(to, at): &(usize, usize)| levels.0[*to][*at].table.expired(now_ms);
    let (to, at) = below.max_by_key(expired).filter(|most| expired(most) >= percent_min)?;
    let table = &levels.0[to][at];
    let above = (to > 1).then(|| within(&table.first, table.last(), &levels.0[to - 1]));
    let together = above.filter(|above| !above.is_empty()).map(|above| down(levels, to - 1, above));
    let together = together.filter(|plan| plan.cost <= 2 * LEVEL_FACTOR * 100);
    Some(together.unwrap_or_else(|| anew(levels, to, at)))
}

/// Plans to rewrite a table that lies largely in deleted ranges.
fn from_erased<F: Files>(levels: &Levels<F>, part: u64) -> Option<Plan<F>> {
    let is_worth_it =
        |table: &TableRef<F>| table.erased_bytes.saturating_mul(part) >= table.table.bytes;
    (1..LEVELS).find_map(|to| Some(anew(levels, to, levels.0[to].iter().position(is_worth_it)?)))
}

/// Plans to merge tables of a level other than 0 into the next level.
fn down<F: Files>(levels: &Levels<F>, from: usize, tables: Range<usize>) -> Plan<F> {
    let to = from + 1;
    let mut sources = vec![Source::new(&levels.0[from], tables)];
    let met = Source::new(&levels.0[to], met(&sources, &levels.0[to]));
    let cost = bytes(met.tables()).saturating_mul(100) / bytes(sources[0].tables()).max(1);
    let is_move = met.range.is_empty();
    if !is_move {
        sources.push(met);
    }
    Plan { sources, to, is_move, cost }
}

/// Plans to rewrite a table within its level.
fn anew<F: Files>(levels: &Levels<F>, to: usize, at: usize) -> Plan<F> {
    let sources = vec![Source::new(&levels.0[to], at..at + 1)];
    Plan { sources, to, is_move: false, cost: 0 }
}
