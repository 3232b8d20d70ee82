//! Follows the replay of a damaged commit log, and derives the [`LostWrites`] of each damaged group and large collection.
//!
//! The keys of a lost log record are unknown, but its place in the log is known. A group or a collection had lost nothing
//! when the log first *broke*, so only later writes can be missing. The readable deletions narrow that further.
//!
//! A skipped batch number counts as a break too. The engine has then cleaned the log, which moves old writes into later
//! records.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_core::object::Collection;
use moim_protocol::keyspace;
use moim_state::lost_writes::{self, Deletion, END_OF_TIME, LostWrites};
use moim_steps::consensus::salvage as groups;
use moim_storage::salvage::Report;
use moim_storage::{Batch, Durability, Engine, Family, StorageError, Write};

use super::PAGE;

/// The facts that the batches of the log have shown so far.
#[derive(Default)]
pub(super) struct Replay {
    /// The number of the last batch, once the replay has begun.
    last_batch: Option<u64>,
    is_broken: bool,
    /// The number of lost or guessed parts.
    gaps: u64,
    groups: SlabMap<Place, GroupTimes>,
    /// The large collections that the log has written, by the start of their rows.
    collections: BTreeMap<Bytes, Stubs>,
    deletions: BTreeMap<Bytes, LoggedDeletion>,
    /// The ranges of whole groups and collections that were dropped after the break.
    dropped: Vec<Range<Bytes>>,
}

/// The times of a group's applied state. They are zero while the group is being copied.
struct GroupTimes {
    at_break: Hlc,
    latest: Hlc,
}

struct Stubs {
    /// The last state of which the log has lost no row.
    complete: Option<Collection>,
    /// Whether one readable batch has created these rows.
    is_created: bool,
    latest: Collection,
}

struct LoggedDeletion {
    /// The end of a deleted range of rows, and the collection's state afterwards.
    range: Option<(Bytes, Collection)>,
    /// The time of the key's group afterwards.
    group_time: Hlc,
    gaps_before: u64,
}

impl Replay {
    /// Follows a batch that `engine` is about to get.
    pub(super) fn follow(
        &mut self,
        batch: &Batch,
        is_intact: bool,
        engine: &dyn Engine,
    ) -> Result<(), StorageError> {
        let is_next = self.follow_numbers(batch, engine)?;
        self.is_broken |= !(is_intact && is_next);
        for write in batch {
            match write {
                Write::Put { family: Family::Meta, key, value } => {
                    self.follow_group(key, value, engine)?;
                }
                Write::Put { family: Family::Data, key, value } => {
                    if let Some(stub) = lost_writes::stub_in(key, value) {
                        self.follow_stub(key, stub, is_intact.then_some(batch), engine)?;
                    }
                }
                _ => {}
            }
        }
        for write in batch {
            self.follow_deletion(write);
        }
        self.gaps += u64::from(!is_intact);
        Ok(())
    }

    /// Returns whether the batch directly follows the data that the engine has.
    fn follow_numbers(&mut self, batch: &Batch, engine: &dyn Engine) -> Result<bool, StorageError> {
        let number = |value: &Bytes| value.first_chunk().copied().map_or(0, u64::from_be_bytes);
        let before = match self.last_batch {
            Some(last) => last,
            None => engine.get(Family::Meta, keyspace::META_BATCH)?.as_ref().map_or(0, number),
        };
        let mut numbers = batch.iter().filter_map(|write| match write {
            Write::Put { family: Family::Meta, key, value } if key == keyspace::META_BATCH => {
                Some(number(value))
            }
            _ => None,
        });
        let first = numbers.next();
        self.last_batch = Some(numbers.next_back().or(first).unwrap_or(before));
        let puts_data =
            batch.iter().any(|it| matches!(it, Write::Put { family: Family::Data, .. }));
        Ok(first.map_or(!puts_data, |first| first <= before.saturating_add(1)))
    }

    fn follow_group(
        &mut self,
        key: &Bytes,
        state: &Bytes,
        engine: &dyn Engine,
    ) -> Result<(), StorageError> {
        let Some(place) = groups::place_of_state(key) else { return Ok(()) };
        let latest = groups::time_of_keys(state.clone());
        let at_break = if self.is_broken { self.time_at_break(place, engine)? } else { latest };
        self.groups.insert(place, GroupTimes { at_break, latest });
        Ok(())
    }

    fn time_at_break(&self, place: Place, engine: &dyn Engine) -> Result<Hlc, StorageError> {
        if let Some(times) = self.groups.get(&place) {
            return Ok(times.at_break);
        }
        let stored = engine.get(Family::Meta, &keyspace::group_key(place, None))?;
        Ok(stored.map_or(Hlc::ZERO, groups::time_of_keys))
    }

    /// `batch` is the stub's batch, if that is intact.
    fn follow_stub(
        &mut self,
        key: &Bytes,
        stub: Collection,
        batch: Option<&Batch>,
        engine: &dyn Engine,
    ) -> Result<(), StorageError> {
        let scope = lost_writes::scope_of(key, &stub);
        let (earlier, is_created) = if let Some(known) = self.collections.remove(&scope.start) {
            (known.complete, known.is_created)
        } else if batch.is_some_and(|batch| lost_writes::writes_all_rows(batch, &scope, &stub)) {
            (Some(stub.clone()), true)
        } else {
            let stored =
                engine.get(Family::Data, key)?.and_then(|it| lost_writes::stub_in(key, &it));
            (stored.filter(|it| lost_writes::scope_of(key, it) == scope), false)
        };
        let complete = if self.is_broken { earlier } else { Some(stub.clone()) };
        self.collections.insert(scope.start, Stubs { complete, is_created, latest: stub });
        Ok(())
    }

    fn follow_deletion(&mut self, write: &Write) {
        let (key, range) = match write {
            Write::Delete { family: Family::Data, key } => (key, None),
            Write::DeleteRange { family: Family::Data, from, to } if from < to => {
                let prefix = keyspace::split_row(from)
                    .map(|(prefix, _)| prefix)
                    .filter(|it| it.len() < from.len());
                let Some(stubs) = prefix.and_then(|prefix| self.collections.get(prefix)) else {
                    let range = from.clone()..to.clone();
                    self.deletions.extract_if(range.clone(), |_, _| true).for_each(drop);
                    self.collections.extract_if(range.clone(), |_, _| true).for_each(drop);
                    self.dropped.extend(self.is_broken.then_some(range));
                    return;
                };
                (from, Some((to.clone(), stubs.latest.clone())))
            }
            _ => return,
        };
        let group = keyspace::place_of(key).and_then(|(place, ..)| self.groups.get(&place));
        let group_time = group.map_or(Hlc::ZERO, |times| times.latest);
        self.deletions
            .insert(key.clone(), LoggedDeletion { range, group_time, gaps_before: self.gaps });
    }

    fn deletions_in(
        &self,
        scope: &Range<Bytes>,
    ) -> impl Iterator<Item = (&Bytes, &LoggedDeletion)> {
        self.deletions
            .range((Bound::Excluded(scope.start.clone()), Bound::Excluded(scope.end.clone())))
    }
}

/// Stores the [`LostWrites`] after the replay. In its methods, `was_damaged` says whether an earlier salvage has found
/// the scope damaged too.
pub(super) struct Recorder<'a> {
    pub(super) replay: &'a Replay,
    pub(super) report: &'a Report,
    pub(super) engine: &'a dyn Engine,
}

impl Recorder<'_> {
    /// Records the losses among a group's keys. It must be called before the group is marked as damaged.
    pub(super) fn record_group(&self, place: Place, was_damaged: bool) -> Result<(), StorageError> {
        let [scope, _] = keyspace::group_ranges(place);
        let latest = self.replay.groups.get(&place).map_or(Hlc::ZERO, |times| times.latest);
        // A lost record may have written the key again.
        let until = |it: &LoggedDeletion| {
            if it.gaps_before == self.replay.gaps { latest } else { it.group_time }
        };
        self.record(&scope, self.group_complete_until(place)?, until, was_damaged)
    }

    /// Records the losses among the rows of a large collection. `group` is its consistent group, if it has one.
    pub(super) fn record_collection(
        &self,
        (key, stub): (&Bytes, &Collection),
        group: Option<Place>,
        was_damaged: bool,
    ) -> Result<(), StorageError> {
        let scope = lost_writes::scope_of(key, stub);
        let logged = self.replay.collections.get(&scope.start);
        // If a later stub is lost, its write may have moved the elements to other rows.
        if logged.is_none()
            && (self.is_lost(Family::Data, key)
                || self.replay.deletions_in(&scope).next().is_some())
        {
            return self.apply(vec![lost_writes::delete(&scope)]);
        }
        // The copy of a group writes a stub before its rows.
        let is_copied = group.map(|it| self.group_complete_until(it)).transpose()?
            == Some(Hlc::ZERO)
            && logged.is_none_or(|it| !it.is_created);
        let complete = logged.map_or(Some(stub), |it| it.complete.as_ref());
        let at_break = complete.map_or(Hlc::ZERO, |it| it.has_seen_until(stub));
        let after = if is_copied { Hlc::ZERO } else { self.complete_until(&scope, at_break) };
        // A removed element never returns, but a merge can add other elements to a deleted range.
        let until = |it: &LoggedDeletion| {
            it.range.as_ref().map_or(END_OF_TIME, |(_, state)| state.has_seen_until(stub))
        };
        self.record(&scope, after, until, was_damaged)
    }

    fn group_complete_until(&self, place: Place) -> Result<Hlc, StorageError> {
        // A lost state may have said that a copy is unfinished.
        if !self.replay.groups.contains_key(&place)
            && self.is_lost(Family::Meta, &keyspace::group_key(place, None))
        {
            return Ok(Hlc::ZERO);
        }
        let [scope, _] = keyspace::group_ranges(place);
        Ok(self.complete_until(&scope, self.replay.time_at_break(place, self.engine)?))
    }

    /// Returns the time up to which the log has lost no write of a scope.
    fn complete_until(&self, scope: &Range<Bytes>, at_break: Hlc) -> Hlc {
        if !self.report.has_unknown_loss && !self.report.lost_ranges.is_empty() {
            return END_OF_TIME;
        }
        // Damage that the replay has not met may be anywhere.
        let is_located =
            self.replay.gaps > 0 && !self.replay.dropped.iter().any(|it| it.contains(&scope.start));
        if is_located { at_break } else { Hlc::ZERO }
    }

    fn is_lost(&self, family: Family, key: &Bytes) -> bool {
        !self.lost_ranges(family, &(key.clone()..keyspace::after(key))).is_empty()
    }

    fn lost_ranges(&self, family: Family, scope: &Range<Bytes>) -> Vec<Range<Bytes>> {
        let lost = self.report.lost_ranges.iter().filter(|it| it.family == family);
        lost.map(|it| {
            it.first.clone()..it.last.as_ref().map_or_else(|| scope.end.clone(), keyspace::after)
        })
        .filter(|it| it.start < scope.end && scope.start < it.end)
        .collect()
    }

    fn record(
        &self,
        scope: &Range<Bytes>,
        after: Hlc,
        until: impl Fn(&LoggedDeletion) -> Hlc,
        was_damaged: bool,
    ) -> Result<(), StorageError> {
        let mut lost = if was_damaged { LostWrites::default() } else { LostWrites::none() };
        let earlier = self.engine.get(Family::Meta, &lost_writes::meta_key(&scope.start))?;
        lost.add_records(&scope.start, earlier.map(|summary| (scope.start.clone(), summary)));
        (lost.after, lost.bookmark) = (lost.after.min(after), Bytes::new());
        lost.ranges.extend(self.lost_ranges(Family::Data, scope));
        let mut batch = vec![lost.to_write(&scope.start)];
        for (key, logged) in self.replay.deletions_in(scope) {
            let end = logged.range.as_ref().map_or_default(|(end, _)| end.clone());
            batch.push(Deletion { end, until: until(logged) }.to_write(key));
            if batch.len() >= PAGE.entries_max {
                self.apply(std::mem::take(&mut batch))?;
            }
        }
        self.apply(batch)
    }

    fn apply(&self, batch: Batch) -> Result<(), StorageError> {
        self.engine.apply(&[batch], Durability::Written)
    }
}
