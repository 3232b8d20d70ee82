//! Makes a disk that has lost some records safe to start from (INV-6).
//!
//! [`moim_storage::salvage`] keeps the readable records of a damaged engine. Any other record may be absent or have an
//! older value. [`Salvage::repair`] then restores the invariants between the records, before the node starts:
//!
//! | lost record | consequence |
//! |---|---|
//! | an object or a tombstone | Its partition is refilled, and serves nothing until then. |
//! | perhaps a row of a large collection | The collection is set aside, and its partition is refilled. |
//! | a record whose correction is a guess | It counts as lost, and its objects are set aside. |
//! | a key of a consistent group | The group's keys are marked as damaged, and are replaced by a copy. |
//! | a cell of a Merkle tree | The trees are computed again from the objects. |
//! | perhaps an eviction time | All partitions are refilled. |
//! | a vote, a hint, or a record of unknown kind | The disk gets a new name and loses its votes. All partitions are refilled. |
//!
//! If only known ranges of data are lost, the repair reads only their partitions (`scope`).
//!
//! A large collection has no checksum over its rows. A copy with a missing and an outdated row would look complete, and
//! a join would remove the missing element from the other owners. So the suspicion of a lost row is enough.
//! `salvage_merge` restores an object that was set aside if the refill does not replace it. An
//! object without another owner stays in place, with the rows that are left. `replay` records which
//! writes each damaged copy may have lost.
//!
//! No counter is reused. Epochs and ids of rows include a random number of the run. The node's peers raise its
//! generation and its batch number, as after the loss of a whole disk.

mod derived;
mod only_copy;
mod pass;
mod replay;
mod scope;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::ring::{Partition, SLOTS};
use moim_protocol::keyspace::{self, RefillTerms, StoredTrees};
use moim_protocol::namespace::{Namespace, Namespaces};
use moim_protocol::stored::StoredObject;
use moim_protocol::wire::StoredVotes;
use moim_steps::consensus::salvage as groups;
pub use moim_steps::consensus::salvage::is_copying;
use moim_storage::salvage::{LostRange, Owner, Report};
use moim_storage::{Batch, Durability, Engine, Family, PageLimit, StorageError, Write};

use self::pass::{Doubts, Pass};
use self::replay::{Recorder, Replay};
use self::scope::Scope;

const PAGE: PageLimit = PageLimit { entries_max: 1_024, bytes_max: 1 << 20 };

/// The result of [`Salvage::repair`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Repaired {
    /// The objects that were checked and kept, including tombstones.
    pub objects: u64,
    /// Whether the node has lost its votes, and refills all its partitions.
    pub has_lost_votes: bool,
    /// Whether the cluster record was kept.
    pub has_record: bool,
}

/// The node's part in the salvage of its disk.
pub struct Salvage<'a> {
    own: NodeId,
    /// The prefixes of the rows of the large collections that may lack a change from a lost part of the log.
    doubtful_rows: BTreeSet<Vec<u8>>,
    /// Whether the log has lost writes whose keys are unknown. A later stub may cover rows from those writes. An earlier
    /// stub does not, so its rows can be checked against it.
    is_after_unknown_writes: bool,
    replay: Replay,
    only_table: Option<u64>,
    progress: &'a mut dyn FnMut(u64),
}

impl Owner for Salvage<'_> {
    fn suspects(&self, table: u64) -> bool {
        self.only_table.is_none_or(|only| only == table)
    }

    fn family_of(&self, key: &Bytes, value: &Bytes) -> Family {
        let is_object =
            keyspace::place_of(key).is_some() && StoredObject::decode(value.clone()).is_ok();
        if is_object || keyspace::place_of_row(key).is_some() {
            Family::Data
        } else if StoredTrees::default().add(&[(key.clone(), value.clone())]).is_ok() {
            Family::Trees
        } else if key.first().is_some_and(u8::is_ascii_lowercase) {
            Family::Meta
        } else {
            Family::Hints
        }
    }

    fn redo(&self, meta: &BTreeMap<Bytes, Bytes>) -> Batch {
        groups::redo(meta, self.own)
    }

    fn skipped(&mut self, damaged: Option<&Batch>) {
        // A change to a large collection names it twice, in the stub and in a row. So one name survives the damage.
        self.doubtful_rows.extend(damaged.into_iter().flatten().filter_map(rows_of));
        self.is_after_unknown_writes |= damaged.is_none();
    }

    fn replayed(&mut self, batch: &Batch) {
        if self.is_after_unknown_writes {
            self.doubtful_rows.extend(batch.iter().filter_map(rows_of));
        }
    }

    fn before_batch(
        &mut self,
        batch: &Batch,
        is_intact: bool,
        engine: &dyn Engine,
    ) -> Result<(), StorageError> {
        self.replay.follow(batch, is_intact, engine)
    }

    fn progress(&mut self, bytes: u64) {
        (self.progress)(bytes);
    }
}

impl<'a> Salvage<'a> {
    /// Starts the salvage of the node `own`. `progress` gets the bytes of each part that was read.
    pub fn new(own: NodeId, progress: &'a mut dyn FnMut(u64)) -> Self {
        Self {
            own,
            doubtful_rows: BTreeSet::new(),
            is_after_unknown_writes: false,
            replay: Replay::default(),
            only_table: None,
            progress,
        }
    }

    /// Looks for damaged blocks only in this table. `None` stands for all tables.
    #[must_use]
    pub fn suspecting(self, only_table: Option<u64>) -> Self {
        Self { only_table, ..self }
    }

    /// Repairs an engine that has the losses of `report`. `disk` is a random number, which becomes the disk's new name
    /// if it loses its votes. `configured` has the namespaces of the configuration. Returns `None` if nothing is lost.
    pub fn repair(
        mut self,
        engine: &dyn Engine,
        report: &Report,
        configured: &Namespaces,
        disk: u64,
    ) -> Result<Option<Repaired>, StorageError> {
        let record = engine.get(Family::Meta, keyspace::META_RECORD)?;
        let record = record.and_then(|record| moim_protocol::wire::decode_record(record).ok());
        let report = &report.with_wrong_guesses();
        if report.is_lossless() {
            return Ok(None);
        }
        let guessed = report.guesses.iter().flat_map(|guess| &guess.writes);
        self.doubtful_rows.extend(guessed.clone().filter_map(rows_of));
        let guessed = guessed.filter_map(|write| match write {
            Write::Put { family: Family::Data, key, value } => Some((key.clone(), value.clone())),
            _ => None,
        });
        let is_vital = |range: &LostRange| matches!(range.family, Family::Meta | Family::Hints);
        // Damage that the salvage has not found again may be anywhere.
        let has_lost_votes = report.has_unknown_loss
            || report.lost_ranges.is_empty()
            || report.lost_ranges.iter().any(is_vital)
            || record.is_none();
        let namespaces = record.as_ref().map(|record| configured.in_record(record));
        let lacks_all = has_lost_votes || may_lack_eviction_times(report, namespaces.as_ref());
        let is_lacking = |&at: &Partition| {
            let ranges = [keyspace::partitions_range(at, at), keyspace::rows_of_partition(at)];
            lacks_all || ranges.iter().any(|range| is_lost(report, range))
        };
        let is_only_copy = |key: &Bytes| -> Option<bool> {
            let (ring, (place, ..)) = (&record.as_ref()?.ring, keyspace::place_of(key)?);
            let policy = namespaces.as_ref()?.get(place.namespace);
            let is_only_owner =
                policy.is_some_and(|it| ring.holders_of(place.partition, &it.n).eq([self.own]));
            Some(ring.machines() == 1 || is_only_owner)
        };
        let may_lack_rows = |key: &Bytes, prefix: &[u8]| {
            let ranges = [(key.clone(), keyspace::after(key)), keyspace::rows_range(prefix)];
            let lacks_change = report.has_unknown_loss && self.doubtful_rows.contains(prefix);
            lacks_change || ranges.iter().any(|range| is_lost(report, range))
        };
        let is_only_copy = &|key: &Bytes| is_only_copy(key) == Some(true);
        let doubts =
            Doubts { may_lack_rows: &may_lack_rows, is_only_copy, guessed: guessed.collect() };
        let lacking = all_partitions().filter(is_lacking).collect();
        let scope = Scope::of(engine, report, &lacking)?;
        let mut pass = Pass::new(engine, scope, lacking, doubts)?;
        for range in pass.scope.objects() {
            scan(engine, Family::Data, range, |page| {
                let bytes = page.iter().map(|(key, value)| (key.len() + value.len()) as u64);
                (self.progress)(bytes.sum());
                pass.check_objects(page)
            })?;
        }
        pass.write_sizes()?;
        pass.check_set_aside()?;
        pass.delete_orphaned_rows()?;
        pass.delete_orphaned_hints()?;
        let version = record.as_ref().map_or(0, |record| record.version);
        let mut batch =
            pass.meta_writes(version, &Recorder { replay: &self.replay, report, engine })?;
        // An older value may lack the deadline row from which its expiry is announced.
        if pass.scope.is_whole_disk() || record.as_ref().is_some_and(|it| !it.events.is_empty()) {
            let key = Bytes::from_static(keyspace::DEADLINES_INCOMPLETE);
            batch.push(Write::Put { family: Family::Trees, key, value: Bytes::new() });
        }
        if has_lost_votes {
            let votes = StoredVotes { disk: disk.max(1), ..StoredVotes::default() };
            batch.push(put_meta(keyspace::META_VOTES, votes.encode()));
            batch.push(put_meta(keyspace::META_GROUPS, Bytes::new()));
            let stale =
                [keyspace::META_COMPLETE, keyspace::META_LEFTOVERS, keyspace::META_FOUNDING];
            batch.extend(stale.map(delete_meta));
        }
        engine.apply(&[batch], Durability::Synced)?;
        Ok(Some(Repaired { objects: pass.objects, has_lost_votes, has_record: record.is_some() }))
    }
}

/// Makes the node compare all its partitions with the other owners before it serves them, because a crash may have taken
/// its last acknowledged writes, which were not synced.
///
/// The other owners may have crashed too. Their copies still count, so that a power failure needs no operator.
pub fn note_lost_tail(engine: &dyn Engine) -> Result<(), StorageError> {
    if engine.get(Family::Meta, keyspace::META_RECORD)?.is_none() {
        return Ok(());
    }
    let terms = |stored: Option<RefillTerms>| {
        stored.unwrap_or_else(|| RefillTerms { accepts_loss: true, ..RefillTerms::default() })
    };
    engine.apply(&[refill_writes(engine, all_partitions().collect(), terms)?], Durability::Synced)
}

/// Returns the writes that add partitions to the stored refill. `terms` gets the terms of that refill, if there is one.
fn refill_writes(
    engine: &dyn Engine,
    mut lacking: BTreeSet<Partition>,
    terms: impl FnOnce(Option<RefillTerms>) -> RefillTerms,
) -> Result<Batch, StorageError> {
    let stored = engine.get(Family::Meta, keyspace::META_REFILL)?;
    let lost = keyspace::decode_lost_places(stored.as_deref());
    // The record outlives its refill if it lists lost places.
    let stored = stored.filter(|bits| keyspace::decode_partitions(bits).next().is_some());
    lacking.extend(stored.iter().flat_map(|bits| keyspace::decode_partitions(bits)));
    let terms = terms(stored.as_deref().map(keyspace::decode_refill_terms));
    Ok(vec![
        keyspace::refill_write(lacking.into_iter().collect(), terms, &lost),
        delete_meta(keyspace::META_BOOKMARKS),
    ])
}

/// Returns the prefix of the rows of the large collection that a write changes.
fn rows_of(write: &Write) -> Option<Vec<u8>> {
    match write {
        Write::Put { family: Family::Data, key, value } if keyspace::place_of(key).is_some() => {
            let stored = StoredObject::decode(value.clone()).ok()?;
            Some(keyspace::rows_prefix(key, stored.header.large()?.location()?.rows))
        }
        Write::Put { family: Family::Data, key, .. }
        | Write::Delete { family: Family::Data, key } => {
            keyspace::split_row(key).map(|(prefix, _)| prefix.to_vec())
        }
        _ => None,
    }
}

fn may_lack_eviction_times(report: &Report, namespaces: Option<&Namespaces>) -> bool {
    let has_times = |lost: &LostRange| {
        lost.family == Family::Trees
            && lost.last.as_ref().is_none_or(|last| last[..] > *keyspace::DERIVED_END)
    };
    namespaces.is_some_and(|it| it.all().any(Namespace::evicts))
        && report.lost_ranges.iter().any(has_times)
}

fn all_partitions() -> impl Iterator<Item = Partition> {
    (0..SLOTS).filter_map(keyspace::partition)
}

/// Whether the lost ranges may include a key of the data family from `from` up to but not including `to`.
fn is_lost(report: &Report, (from, to): &(Bytes, Bytes)) -> bool {
    let mut lost = report.lost_ranges.iter().filter(|lost| lost.family == Family::Data);
    lost.any(|lost| lost.first < to && lost.last.as_ref().is_none_or(|last| from <= last))
}

fn set_aside_range() -> (Bytes, Bytes) {
    (keyspace::set_aside_key(&[]), keyspace::set_aside_key(&keyspace::data_end()))
}

fn put_meta(key: &'static [u8], value: Bytes) -> Write {
    Write::Put { family: Family::Meta, key: Bytes::from_static(key), value }
}

fn delete_meta(key: &'static [u8]) -> Write {
    Write::Delete { family: Family::Meta, key: Bytes::from_static(key) }
}

/// Passes each page of a range to `visit`.
fn scan(
    engine: &dyn Engine,
    family: Family,
    (mut from, to): (Bytes, Bytes),
    mut visit: impl FnMut(Vec<(Bytes, Bytes)>) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    loop {
        let page = engine.scan(family, &from..&to, PAGE)?;
        let next = page.entries.last().filter(|_| page.more).map(|(key, _)| keyspace::after(key));
        visit(page.entries)?;
        let Some(next) = next else { return Ok(()) };
        from = next;
    }
}
