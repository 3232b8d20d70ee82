//! Chooses the partitions that a salvage checks.
//!
//! An object, its rows, its hint, its cells and its sizes all belong to one partition. A loss of
//! known keys of the data family therefore leaves the other partitions consistent.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::ring::Partition;
use moim_protocol::keyspace;
use moim_storage::salvage::Report;
use moim_storage::{Engine, Family, StorageError, Write};

use super::{all_partitions, scan, set_aside_range};

/// A set of partitions, or `None` for the whole disk.
pub(super) struct Scope(Option<BTreeSet<Partition>>);

impl Scope {
    pub(super) const WHOLE_DISK: Self = Self(None);

    /// Returns the `lacking` partitions, and the others that have a doubtful object.
    pub(super) fn of(
        engine: &dyn Engine,
        report: &Report,
        lacking: &BTreeSet<Partition>,
    ) -> Result<Self, StorageError> {
        if lacking.len() == all_partitions().count()
            || report.lost_ranges.iter().any(|range| range.family != Family::Data)
        {
            return Ok(Self::WHOLE_DISK);
        }
        let mut partitions = lacking.clone();
        // A wrongly corrected key can lie outside the range of its block.
        for write in report.guesses.iter().flat_map(|guess| &guess.writes) {
            if let Write::Put { key, .. } = write {
                partitions.extend(partition_of(key));
            }
        }
        scan(engine, Family::Meta, set_aside_range(), |page| {
            for (key, _) in page {
                partitions.extend(partition_of(&key[keyspace::META_SET_ASIDE.len()..]));
            }
            Ok(())
        })?;
        Ok(Self(Some(partitions)))
    }

    pub(super) fn is_whole_disk(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn contains(&self, partition: Partition) -> bool {
        self.0.as_ref().is_none_or(|partitions| partitions.contains(&partition))
    }

    /// The ranges of the keys of objects and hints.
    pub(super) fn objects(&self) -> Vec<(Bytes, Bytes)> {
        self.ranges((Bytes::new(), keyspace::data_end()), |at| keyspace::partitions_range(at, at))
    }

    /// The ranges of the rows of large collections.
    pub(super) fn rows(&self) -> Vec<(Bytes, Bytes)> {
        self.ranges(keyspace::all_rows(), keyspace::rows_of_partition)
    }

    /// Joins the ranges of adjacent partitions.
    fn ranges(
        &self,
        whole: (Bytes, Bytes),
        range_of: fn(Partition) -> (Bytes, Bytes),
    ) -> Vec<(Bytes, Bytes)> {
        let Some(partitions) = &self.0 else { return vec![whole] };
        let mut ranges: Vec<(Bytes, Bytes)> = Vec::new();
        for (from, to) in partitions.iter().copied().map(range_of) {
            match ranges.last_mut() {
                Some((_, end)) if *end == from => *end = to,
                _ => ranges.push((from, to)),
            }
        }
        ranges
    }
}

/// The partition of an object or a row.
fn partition_of(key: &[u8]) -> Option<Partition> {
    let place = keyspace::place_of(key).map(|(place, ..)| place);
    Some(place.or_else(|| keyspace::place_of_row(key))?.partition)
}
