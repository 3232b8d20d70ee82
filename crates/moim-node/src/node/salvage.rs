//! Makes a disk that has lost some records safe to start from (INV-6).
//!
//! [`moim_storage::salvage`] keeps the readable records of a damaged engine. Any other record may be absent or have an
//! older value. [`Salvage::repair`] then restores the invariants between the records, before the node starts:
//!
//! | lost record | consequence |
//! |---|---|
//! | an object or a tombstone | Its partition is refilled, and serves nothing until then. |
//! | perhaps a row of a large collection | The collection is deleted, and its partition is refilled. |
//! | a key of a consistent group | The group's keys are marked as damaged, and are replaced by a copy. |
//! | a cell of a Merkle tree | The trees are computed again from the objects. |
//! | a vote, a hint, or a record of unknown kind | The disk gets a new name and loses its votes. All partitions are refilled. |
//!
//! A large collection has no checksum over its rows. A copy with a missing and an outdated row would look complete, and
//! a join would remove the missing element from the other owners. So the suspicion of a lost row is enough, unless
//! the collection has no other owner.
//!
//! No counter is reused. Epochs and ids of rows include a random number of the run. The node's peers raise its
//! generation and its batch number, as after the loss of a whole disk.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::merkle::{Place, Trees};
use moim_core::object::{Assembly, Collection};
use moim_core::ring::{Partition, SLOTS};
use moim_storage::salvage::{LostRange, Owner, Report};
use moim_storage::{Batch, Durability, Engine, Family, PageLimit, StorageError, Write};

use crate::consensus::salvage::{self as groups, Census};
use crate::copies::RefillTerms;
use crate::keyspace::{self, StoredTrees};
use crate::namespace::Namespaces;
use crate::stored::StoredObject;
use crate::turn::field_deadline_ms;
use crate::wire::StoredVotes;

const PAGE: PageLimit = PageLimit { entries_max: 1_024, bytes_max: 1 << 20 };

/// The result of [`Salvage::repair`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Repaired {
    /// The objects that were kept, including tombstones.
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
    progress: &'a mut dyn FnMut(u64),
}

impl Owner for Salvage<'_> {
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

    fn progress(&mut self, bytes: u64) {
        (self.progress)(bytes);
    }
}

impl<'a> Salvage<'a> {
    /// Starts the salvage of the node `own`. `progress` gets the bytes of each part that was read.
    pub fn new(own: NodeId, progress: &'a mut dyn FnMut(u64)) -> Self {
        Self { own, doubtful_rows: BTreeSet::new(), is_after_unknown_writes: false, progress }
    }

    /// Repairs an engine that has the losses of `report`. `disk` is a random number, which becomes the disk's new name
    /// if it loses its votes. `configured` has the namespaces of the configuration.
    pub fn repair(
        self,
        engine: &dyn Engine,
        report: &Report,
        configured: &Namespaces,
        disk: u64,
    ) -> Result<Repaired, StorageError> {
        let record = engine.get(Family::Meta, keyspace::META_RECORD)?;
        let record = record.and_then(|record| crate::wire::decode_record(record).ok());
        let is_vital = |range: &LostRange| matches!(range.family, Family::Meta | Family::Hints);
        // Damage that the salvage has not found again may be anywhere.
        let has_lost_votes = report.has_unknown_loss
            || report.lost_ranges.is_empty()
            || report.lost_ranges.iter().any(is_vital)
            || record.is_none();
        let is_lacking = |&at: &Partition| {
            let ranges = [keyspace::partitions_range(at, at), keyspace::rows_of_partition(at)];
            has_lost_votes || ranges.iter().any(|range| is_lost(report, range))
        };
        // No refill can replace the only copy of a collection, so doubt is no reason to delete it.
        let namespaces = record.as_ref().map(|record| configured.in_record(record));
        let is_only_copy = |key: &Bytes| -> Option<bool> {
            let (ring, (place, ..)) = (&record.as_ref()?.ring, keyspace::place_of(key)?);
            let policy = namespaces.as_ref()?.get(place.namespace);
            let is_only_owner =
                policy.is_some_and(|it| ring.holders_of(place.partition, &it.n).eq([self.own]));
            Some(ring.machines() == 1 || is_only_owner)
        };
        let is_doubtful = |key: &Bytes, prefix: &[u8]| {
            let ranges = [(key.clone(), keyspace::after(key)), keyspace::rows_range(prefix)];
            let lacks_change = report.has_unknown_loss && self.doubtful_rows.contains(prefix);
            (lacks_change || ranges.iter().any(|range| is_lost(report, range)))
                && is_only_copy(key) != Some(true)
        };
        let mut pass =
            Pass::new(engine, all_partitions().filter(is_lacking).collect(), &is_doubtful)?;
        scan(engine, Family::Data, (Bytes::new(), keyspace::data_end()), |page| {
            (self.progress)(page.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum());
            pass.check_objects(page)
        })?;
        pass.delete_orphaned_rows()?;
        pass.delete_orphaned_hints()?;
        let mut batch = pass.meta_writes(record.as_ref().map_or(0, |record| record.version))?;
        if has_lost_votes {
            let votes = StoredVotes { disk: disk.max(1), ..StoredVotes::default() };
            batch.push(put_meta(keyspace::META_VOTES, votes.encode()));
            batch.push(put_meta(keyspace::META_GROUPS, Bytes::new()));
            batch.extend([keyspace::META_COMPLETE, keyspace::META_LEFTOVERS].map(delete_meta));
        }
        engine.apply(&[batch], Durability::Synced)?;
        Ok(Repaired { objects: pass.objects, has_lost_votes, has_record: record.is_some() })
    }
}

/// Makes the node compare all its partitions with the other owners before it serves them, because a power failure may
/// have taken writes that it had acknowledged without a sync. Votes and consistent groups are always synced.
///
/// The other owners may have lost power too. Their copies still count, because the configured durability accepts that.
pub fn note_power_failure(engine: &dyn Engine) -> Result<(), StorageError> {
    if engine.get(Family::Meta, keyspace::META_RECORD)?.is_none() {
        return Ok(());
    }
    let terms = |stored: Option<RefillTerms>| {
        stored.unwrap_or(RefillTerms { accepts_loss: true, is_salvaged: false })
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
    lacking.extend(stored.iter().flat_map(|bits| keyspace::decode_partitions(bits)));
    let terms = terms(stored.as_deref().map(keyspace::decode_refill_terms));
    Ok(vec![
        keyspace::refill_write(lacking.into_iter().collect(), terms),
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

fn all_partitions() -> impl Iterator<Item = Partition> {
    (0..SLOTS).filter_map(keyspace::partition)
}

/// Whether the lost ranges may include a key of the data family from `from` up to but not including `to`.
fn is_lost(report: &Report, (from, to): &(Bytes, Bytes)) -> bool {
    let mut lost = report.lost_ranges.iter().filter(|lost| lost.family == Family::Data);
    lost.any(|lost| lost.first < to && lost.last.as_ref().is_none_or(|last| from <= last))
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

/// A pass over all objects.
struct Pass<'a> {
    engine: &'a dyn Engine,
    /// Whether the large collection with this key and this prefix of rows may have lost a row.
    is_doubtful: &'a dyn Fn(&Bytes, &[u8]) -> bool,
    /// The partitions that may have lost an object.
    lacking: BTreeSet<Partition>,
    trees: Trees,
    /// The prefixes of the rows that the kept stubs name.
    named_rows: BTreeSet<Vec<u8>>,
    groups: BTreeMap<Place, Census>,
    objects: u64,
}

impl<'a> Pass<'a> {
    /// Deletes the stored trees, and has the node rebuild the index of deadlines.
    fn new(
        engine: &'a dyn Engine,
        lacking: BTreeSet<Partition>,
        is_doubtful: &'a dyn Fn(&Bytes, &[u8]) -> bool,
    ) -> Result<Self, StorageError> {
        let family = Family::Trees;
        let passed = engine.get(family, keyspace::TREES_PASSED)?;
        let passed_ms =
            passed.and_then(|it| it.first_chunk().copied()).map_or(0, u64::from_be_bytes);
        let (from, to) = (Bytes::new(), Bytes::from_static(&keyspace::TREES_END));
        let mut batch = vec![Write::DeleteRange { family, from, to }];
        batch.extend(keyspace::passed_writes(passed_ms));
        let key = Bytes::from_static(keyspace::DEADLINES_INCOMPLETE);
        batch.push(Write::Put { family, key, value: Bytes::new() });
        engine.apply(&[batch], Durability::Written)?;
        let (trees, named_rows, groups) = (Trees::new(passed_ms), BTreeSet::new(), BTreeMap::new());
        Ok(Self { engine, is_doubtful, lacking, trees, named_rows, groups, objects: 0 })
    }

    /// Counts the usable objects of a page, and deletes the others.
    fn check_objects(&mut self, page: Vec<(Bytes, Bytes)>) -> Result<(), StorageError> {
        let mut batch = Batch::new();
        for (key, value) in page {
            let Some((place, hash, user_key)) = keyspace::place_of(&key) else { continue };
            let header = StoredObject::decode(value).ok().map(|stored| stored.header);
            let stub = header.as_ref().and_then(|header| header.large());
            let is_logged = header.as_ref().is_some_and(keyspace::is_logged);
            let has_rows =
                stub.map_or(Ok(true), |it| self.keep_rows(&key, (place, is_logged), it))?;
            let Some(header) = header.filter(|_| has_rows) else {
                self.lacking.insert(place.partition);
                batch.push(Write::Delete { family: Family::Data, key });
                continue;
            };
            self.objects += 1;
            if is_logged {
                self.groups.entry(place).or_default().count(&header);
                continue;
            }
            self.trees.change(place, (user_key, hash), None, Some(&header));
            if let Some(deadline_ms) = field_deadline_ms(&header) {
                let key = keyspace::deadline_row(deadline_ms, &key);
                batch.push(Write::Put { family: Family::Trees, key, value: Bytes::new() });
            }
        }
        batch.extend(keyspace::cell_writes(self.trees.take_changes()));
        self.engine.apply(&[batch], Durability::Written)
    }

    /// Whether a stub has its rows. If so, they are kept. A group's keys are not trusted anyway, so doubt is no reason
    /// to delete them.
    fn keep_rows(
        &mut self,
        key: &Bytes,
        (place, is_logged): (Place, bool),
        stub: &Collection,
    ) -> Result<bool, StorageError> {
        let Some(location) = stub.location() else { return Ok(false) };
        let prefix = keyspace::rows_prefix(key, location.rows);
        if !is_logged && (self.is_doubtful)(key, &prefix) {
            return Ok(false);
        }
        if self.lacking.contains(&place.partition) {
            let (mut assembly, mut is_valid) = (Assembly::new(stub, None), true);
            scan(self.engine, Family::Data, keyspace::rows_range(&prefix), |page| {
                is_valid &= assembly.add_rows(page.into_iter().map(|(_, row)| row)).is_ok();
                Ok(())
            })?;
            let whole = assembly.finish(location.node).ok().filter(|_| is_valid);
            if whole.is_none_or(|whole| whole.size().elements != stub.size().elements) {
                return Ok(false);
            }
        }
        self.named_rows.insert(prefix);
        Ok(true)
    }

    /// Returns the writes that mark the lacking partitions and their groups. `version` is that of the stored record.
    fn meta_writes(&self, version: u64) -> Result<Batch, StorageError> {
        let mut stored = BTreeMap::new();
        scan(self.engine, Family::Meta, keyspace::groups_range(), |page| {
            stored.extend(page);
            Ok(())
        })?;
        let mut batch = groups::mark(&stored, &self.groups, &self.lacking, version);
        // Staged rows have no stub, so they were deleted.
        let (from, to) = keyspace::staged_range();
        batch.push(Write::DeleteRange { family: Family::Meta, from, to });
        if !self.lacking.is_empty() {
            let terms = RefillTerms { accepts_loss: false, is_salvaged: true };
            batch.extend(refill_writes(self.engine, self.lacking.clone(), |_| terms)?);
        }
        Ok(batch)
    }

    fn delete_orphaned_rows(&self) -> Result<(), StorageError> {
        let (family, first) = (Family::Data, PageLimit { entries_max: 1, ..PAGE });
        let (mut next, end) = keyspace::all_rows();
        while let Some((row, _)) = self.engine.scan(family, &next..&end, first)?.entries.pop() {
            next = keyspace::after(&row);
            let Some((prefix, id)) = keyspace::split_row(&row) else { continue };
            let (from, to) = keyspace::rows_range(prefix);
            next = next.max(to.clone());
            // The id 0 is that of a group's index of deadlines.
            if id != 0 && !self.named_rows.contains(prefix) {
                let delete = Write::DeleteRange { family, from, to };
                self.engine.apply(&[vec![delete]], Durability::Written)?;
            }
        }
        Ok(())
    }

    fn delete_orphaned_hints(&self) -> Result<(), StorageError> {
        scan(self.engine, Family::Hints, (Bytes::new(), keyspace::data_end()), |page| {
            let mut batch = Batch::new();
            for (key, _) in page {
                if self.engine.get(Family::Data, &key)?.is_none() {
                    batch.push(Write::Delete { family: Family::Hints, key });
                }
            }
            self.engine.apply(&[batch], Durability::Written)
        })
    }
}
