//! The pass over the objects of a salvaged disk. It removes the objects that cannot be trusted, and computes the Merkle
//! trees from the others.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::maps::SlabMap;
use moim_core::merkle::{Place, Trees};
use moim_core::object::paged::{NAME_BYTES, Shape, is_intact};
use moim_core::object::{Assembly, Collection};
use moim_core::ring::Partition;
use moim_protocol::keyspace;
use moim_protocol::keyspace::RefillTerms;
use moim_protocol::stored::StoredObject;
use moim_state::node_state::field_deadline_ms;
use moim_state::store::Footprint;
use moim_steps::consensus::salvage::{self as groups, Census};
use moim_storage::{Batch, Durability, Engine, Family, PageLimit, StorageError, Write};

use super::derived::{self, Cleared};
use super::only_copy::keep_remains;
use super::replay::Recorder;
use super::scope::Scope;
use super::{PAGE, refill_writes, scan, set_aside_range};

/// Tells which objects cannot be trusted.
pub(super) struct Doubts<'a> {
    /// Whether the large collection with this key and this prefix of rows may have lost a row.
    pub(super) may_lack_rows: &'a dyn Fn(&Bytes, &[u8]) -> bool,
    /// Whether a key has no other owner.
    pub(super) is_only_copy: &'a dyn Fn(&Bytes) -> bool,
    /// The keys and values whose correction may be wrong.
    pub(super) guessed: BTreeSet<(Bytes, Bytes)>,
}

/// A pass over the objects of a scope.
pub(super) struct Pass<'a> {
    engine: &'a dyn Engine,
    doubts: Doubts<'a>,
    /// The partitions that may have lost an object.
    lacking: BTreeSet<Partition>,
    pub(super) scope: Scope,
    trees: Trees,
    /// The sizes of the kept objects, unless the node will count them.
    sizes: Option<SlabMap<Place, Footprint>>,
    /// The prefixes of the rows that the kept stubs name.
    named_rows: BTreeSet<Bytes>,
    groups: SlabMap<Place, Census>,
    /// The stubs in consistent groups, by their data keys.
    logged_stubs: SlabMap<Bytes, Collection>,
    /// The stubs that are set aside, and whether an earlier salvage has done that.
    stubs_aside: SlabMap<Bytes, (Collection, bool)>,
    has_set_aside: bool,
    pub(super) objects: u64,
}

impl<'a> Pass<'a> {
    /// Deletes the stored trees and sizes of the scope.
    pub(super) fn new(
        engine: &'a dyn Engine,
        scope: Scope,
        lacking: BTreeSet<Partition>,
        doubts: Doubts<'a>,
    ) -> Result<Self, StorageError> {
        let Cleared { scope, passed_ms, keeps_sizes } = derived::clear(engine, scope)?;
        Ok(Self {
            engine,
            doubts,
            lacking,
            scope,
            trees: Trees::new(passed_ms),
            sizes: keeps_sizes.then(SlabMap::new),
            named_rows: BTreeSet::new(),
            groups: SlabMap::new(),
            logged_stubs: SlabMap::new(),
            stubs_aside: SlabMap::new(),
            has_set_aside: false,
            objects: 0,
        })
    }

    /// Counts the usable objects of a page, and deletes the others.
    pub(super) fn check_objects(&mut self, page: Vec<(Bytes, Bytes)>) -> Result<(), StorageError> {
        let mut batch = Batch::new();
        for (key, value) in page {
            let Some((place, hash, user_key)) = keyspace::place_of(&key) else { continue };
            let Some(stored) = self.usable(&key, value, place)? else {
                self.lacking.insert(place.partition);
                batch.push(Write::Delete { family: Family::Data, key });
                continue;
            };
            self.objects += 1;
            if let Some(sizes) = &mut self.sizes {
                sizes.entry(place).or_default().add_all(&Footprint::of(&key, &stored));
            }
            let header = stored.header;
            self.named_rows.extend(header.large().map(|stub| keyspace::rows_of_stub(&key, stub).0));
            if keyspace::is_logged(&header) {
                self.groups.entry(place).or_default().count(&header);
                self.logged_stubs.extend(header.large().map(|stub| (key, stub.clone())));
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

    pub(super) fn write_sizes(&self) -> Result<(), StorageError> {
        for (&place, sum) in self.sizes.iter().flatten() {
            let sum = sum.clone().after(self.trees.passed_ms());
            let rows = sum.entries().map(|(slice, size)| (place, slice, size));
            self.apply(keyspace::size_writes(rows.collect()))?;
        }
        Ok(())
    }

    /// Returns the object if it stays in place.
    fn usable(
        &mut self,
        key: &Bytes,
        value: Bytes,
        place: Place,
    ) -> Result<Option<StoredObject>, StorageError> {
        let Ok(StoredObject { header, encoded }) = StoredObject::decode(value) else {
            return Ok(None);
        };
        // A group's keys are marked as damaged all together.
        if keyspace::is_logged(&header) {
            return Ok(Some(StoredObject { header, encoded }));
        }
        let has_rows = header.large().map_or(Ok(true), |stub| self.has_rows(key, place, stub))?;
        if has_rows && !self.doubts.guessed.contains(&(key.clone(), encoded.clone())) {
            return Ok(Some(StoredObject { header, encoded }));
        }
        if (self.doubts.is_only_copy)(key) {
            return match header.large() {
                Some(stub) => keep_remains(self.engine, key, stub, Shape::DEFAULT),
                None => Ok(Some(StoredObject { header, encoded })),
            };
        }
        let (family, aside) = (Family::Meta, keyspace::set_aside_key(key));
        let earlier = self.engine.get(family, &aside)?.and_then(|it| StoredObject::decode(it).ok());
        if earlier.is_none_or(|it| it.header.written() <= header.written()) {
            self.apply(vec![Write::Put { family, key: aside, value: encoded }])?;
            self.stubs_aside
                .extend(header.large().map(|stub| (key.clone(), (stub.clone(), false))));
        }
        Ok(None)
    }

    /// Whether a stub certainly has all its rows.
    fn has_rows(&self, key: &Bytes, place: Place, stub: &Collection) -> Result<bool, StorageError> {
        let rows = keyspace::rows_of_stub(key, stub);
        let Some(location) = stub.location() else { return Ok(false) };
        let may_lack_rows = (self.doubts.may_lack_rows)(key, &rows.0);
        if location.is_paged && (may_lack_rows || self.lacking.contains(&place.partition)) {
            let Some(used) = self.intact_pages(&rows.0, stub)? else { return Ok(false) };
            if may_lack_rows {
                self.delete_unused_pages(rows, &used)?;
            }
            return Ok(true);
        }
        if may_lack_rows {
            return Ok(false);
        }
        if !self.lacking.contains(&place.partition) {
            return Ok(true);
        }

        let (mut assembly, mut is_valid) = (Assembly::new(stub, None), true);
        scan(self.engine, Family::Data, rows, |page| {
            is_valid &= assembly.add_rows(page.into_iter().map(|(_, row)| row)).is_ok();
            Ok(())
        })?;
        let whole = assembly.finish(location.node).ok().filter(|_| is_valid);
        Ok(whole.is_some_and(|whole| whole.size().elements == stub.size().elements))
    }

    /// Returns the names of the root and the pages of a paged stub, if they all match their checksums.
    fn intact_pages(
        &self,
        prefix: &Bytes,
        stub: &Collection,
    ) -> Result<Option<BTreeSet<[u8; NAME_BYTES]>>, StorageError> {
        let names = RefCell::new(BTreeSet::<[u8; NAME_BYTES]>::new());
        let has_all = is_intact(stub, |name| {
            names.borrow_mut().extend(name.last_chunk::<NAME_BYTES>().copied());
            self.engine.get(Family::Data, &keyspace::row_key(prefix, name))
        })?;
        Ok(has_all.then_some(names.into_inner()))
    }

    /// Deletes the other rows of a volume. Damage can remove a list of garbage, or bring back an old list that names used pages.
    fn delete_unused_pages(
        &self,
        rows: (Bytes, Bytes),
        used: &BTreeSet<[u8; NAME_BYTES]>,
    ) -> Result<(), StorageError> {
        let family = Family::Data;
        let is_used =
            |key: &Bytes| key.last_chunk::<NAME_BYTES>().is_some_and(|it| used.contains(it));
        scan(self.engine, family, rows, |page| {
            let unused = page.into_iter().filter(|(key, _)| !is_used(key));
            self.apply(unused.map(|(key, _)| Write::Delete { family, key }).collect())
        })
    }

    /// Keeps the rows of the objects that this or an earlier salvage has set aside, and marks their partitions.
    pub(super) fn check_set_aside(&mut self) -> Result<(), StorageError> {
        scan(self.engine, Family::Meta, set_aside_range(), |page| {
            for (key, value) in page {
                let data_key = key.slice(keyspace::META_SET_ASIDE.len()..);
                // Discarding the entry must not delete the rows of an object that is in place.
                if let Some((place, ..)) = keyspace::place_of(&data_key)
                    && let Ok(StoredObject { header, .. }) = StoredObject::decode(value)
                    && header.large().is_none_or(|it| {
                        self.named_rows.insert(keyspace::rows_of_stub(&data_key, it).0)
                    })
                {
                    self.lacking.insert(place.partition);
                    self.has_set_aside = true;
                    if let Some(stub) = header.large() {
                        self.stubs_aside.entry(data_key).or_insert_with(|| (stub.clone(), true));
                    }
                } else {
                    self.apply(vec![Write::Delete { family: Family::Meta, key }])?;
                }
            }
            Ok(())
        })
    }

    fn apply(&self, batch: Batch) -> Result<(), StorageError> {
        self.engine.apply(&[batch], Durability::Written)
    }

    /// Returns the writes that mark the lacking partitions and their groups. `version` is that of the stored record.
    pub(super) fn meta_writes(
        &self,
        version: u64,
        recorder: &Recorder<'_>,
    ) -> Result<Batch, StorageError> {
        let mut stored = BTreeMap::new();
        scan(self.engine, Family::Meta, keyspace::groups_range(), |page| {
            stored.extend(page);
            Ok(())
        })?;
        let (mut batch, damaged) = groups::mark(&stored, &self.groups, &self.lacking, version);
        self.record_losses(&damaged, recorder)?;
        // Staged rows have no stub, so they were deleted.
        for (from, to) in self.scope.rows() {
            let [from, to] = [from, to].map(|row| keyspace::staged_key(&row));
            batch.push(Write::DeleteRange { family: Family::Meta, from, to });
        }
        if !self.lacking.is_empty() {
            let terms = RefillTerms {
                accepts_loss: false,
                is_salvaged: true,
                is_disk_lost: false,
                has_set_aside: self.has_set_aside,
            };
            batch.extend(refill_writes(self.engine, self.lacking.clone(), |_| terms)?);
        }
        Ok(batch)
    }

    fn record_losses(
        &self,
        damaged: &SlabMap<Place, bool>,
        recorder: &Recorder<'_>,
    ) -> Result<(), StorageError> {
        for (&place, &was_damaged) in damaged {
            recorder.record_group(place, was_damaged)?;
            let [keys, _] = keyspace::group_ranges(place);
            for stub in self.logged_stubs.range(keys) {
                recorder.record_collection(stub, Some(place), was_damaged)?;
            }
        }
        for (key, (stub, was_damaged)) in &self.stubs_aside {
            recorder.record_collection((key, stub), None, *was_damaged)?;
        }
        Ok(())
    }

    pub(super) fn delete_orphaned_rows(&self) -> Result<(), StorageError> {
        self.scope.rows().into_iter().try_for_each(|range| self.delete_orphaned_rows_in(range))
    }

    fn delete_orphaned_rows_in(&self, (mut next, end): (Bytes, Bytes)) -> Result<(), StorageError> {
        let (family, first) = (Family::Data, PageLimit { entries_max: 1, ..PAGE });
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

    pub(super) fn delete_orphaned_hints(&self) -> Result<(), StorageError> {
        self.scope.objects().into_iter().try_for_each(|range| self.delete_orphaned_hints_in(range))
    }

    fn delete_orphaned_hints_in(&self, range: (Bytes, Bytes)) -> Result<(), StorageError> {
        scan(self.engine, Family::Hints, range, |page| {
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

// Only a build with debug assertions has the fixture.
#[cfg(test)]
#[cfg(debug_assertions)]
mod tests {
    use super::*;

    #[test]
    fn a_doubted_volume_stays_only_if_its_pages_are_intact() {
        moim_state::pages::fixture::with_paged_list(|engine, key, rows| {
            let family = Family::Data;
            let is_kept = || {
                let doubts = Doubts {
                    may_lack_rows: &|_, _| true,
                    is_only_copy: &|_| false,
                    guessed: BTreeSet::new(),
                };
                let stub = engine.get(family, &key).unwrap().unwrap();
                Pass::new(engine, Scope::WHOLE_DISK, BTreeSet::new(), doubts)
                    .unwrap()
                    .check_objects(vec![(key.clone(), stub)])
                    .unwrap();
                engine.get(family, &key).unwrap().is_some()
            };
            assert!(is_kept());
            assert_eq!(
                engine.get(family, &rows[1]).unwrap(),
                None,
                "the list of garbage is deleted"
            );
            assert!(is_kept(), "a page in use was deleted");
            let page = Write::Delete { family, key: rows.last().unwrap().clone() };
            engine.apply(&[vec![page]], Durability::Written).unwrap();
            assert!(!is_kept());
        });
    }

    #[test]
    fn the_only_copy_of_a_paged_list_keeps_its_items_in_pages() {
        moim_state::pages::fixture::with_paged_list(|engine, key, rows| {
            let family = Family::Data;
            let stored =
                || StoredObject::decode(engine.get(family, &key).unwrap().unwrap()).unwrap();
            let old = stored().header.large().unwrap().clone();
            let root = Write::Delete { family, key: rows[0].clone() };
            engine.apply(&[vec![root]], Durability::Written).unwrap();
            keep_remains(engine, &key, &old, Shape::TINY).unwrap();
            let new = stored().header.large().unwrap().clone();
            let prefix = moim_state::pages::prefix_of(&key, &new).unwrap();
            assert!(
                is_intact(&new, |name| engine.get(family, &keyspace::row_key(&prefix, name)))
                    .unwrap()
            );
            assert_eq!(new.size(), old.size());
            assert!(rows.iter().all(|row| engine.get(family, row).unwrap().is_none()));
        });
    }
}
