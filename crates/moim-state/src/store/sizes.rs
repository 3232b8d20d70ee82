//! The size of every tree. A batch includes the sizes that its objects have changed, so they match after a crash.

use std::collections::BTreeMap;
use std::ops::Range;

use moim_core::NamespaceId;
use moim_core::maps::VecMap;
use moim_core::merkle::{Place, Slice};
use moim_core::ring::Partition;
use moim_protocol::keyspace::{self, SizeRow};

use super::footprint::Footprint;

/// The sizes of one namespace's trees.
#[derive(Debug, Default)]
pub struct NamespaceSizes {
    pub trees: BTreeMap<Partition, Footprint>,
    /// The sum of the trees' stored bytes.
    pub stored_bytes: u64,
    /// For each partition, whether this node is its evictor, and the stored bytes of those partitions.
    assigned: Vec<bool>,
    pub assigned_bytes: u64,
    /// The bytes that were written since the node started.
    pub written_bytes: u64,
    /// Increases whenever a size changes.
    pub changes: u64,
}

impl NamespaceSizes {
    pub fn is_assigned(&self, partition: Partition) -> bool {
        self.assigned.get(usize::from(partition.get())) == Some(&true)
    }
}

static EMPTY: NamespaceSizes = NamespaceSizes {
    trees: BTreeMap::new(),
    stored_bytes: 0,
    assigned: Vec::new(),
    assigned_bytes: 0,
    written_bytes: 0,
    changes: 0,
};

/// The sizes of all trees on this node.
#[derive(Debug, Default)]
pub struct Sizes {
    namespaces: VecMap<NamespaceId, NamespaceSizes>,
    /// The sizes that the current batch must store, in the order of their changes.
    changed: Vec<SizeRow>,
    /// No slice ends before this Unix millisecond.
    next_end_ms: u64,
}

impl Sizes {
    pub(super) fn restore(rows: &[SizeRow]) -> Self {
        let mut sizes = Self::default();
        for &(place, slice, size) in rows {
            let mut row = Footprint::default();
            row.add(slice, size);
            sizes.add(place, &row, 0);
            sizes.changed.clear();
        }
        sizes
    }

    pub fn of(&self, namespace: NamespaceId) -> &NamespaceSizes {
        self.namespaces.get(&namespace).unwrap_or(&EMPTY)
    }

    /// Returns the number of keys in all trees.
    pub(super) fn keys(&self) -> u64 {
        let trees = self.namespaces.values().flat_map(|sizes| sizes.trees.values());
        trees.map(Footprint::keys).fold(0, u64::saturating_add)
    }

    /// Sets the partitions for which this node is the evictor.
    pub fn assign(&mut self, namespace: NamespaceId, assigned: Vec<bool>) {
        let sizes = self.namespaces.entry(namespace).or_default();
        sizes.assigned = assigned;
        let trees = sizes.trees.iter().filter(|(at, _)| sizes.is_assigned(**at));
        sizes.assigned_bytes =
            trees.fold(0, |sum, (_, tree)| tree.stored_bytes().wrapping_add(sum));
    }

    /// Adds a difference to a tree. It must not include a slice that has passed, except to remove that slice.
    pub(super) fn add(&mut self, place: Place, difference: &Footprint, written_bytes: u64) {
        let sizes = self.namespaces.entry(place.namespace).or_default();
        sizes.written_bytes += written_bytes;
        if difference.is_empty() {
            return;
        }
        let tree = sizes.trees.entry(place.partition).or_default();
        let before = tree.stored_bytes();
        for (slice, size) in difference.entries() {
            self.changed.push((place, slice, tree.add(slice, size)));
            self.next_end_ms = self.next_end_ms.min(slice.map_or(u64::MAX, Slice::end_ms));
        }
        let growth = tree.stored_bytes().wrapping_sub(before);
        if tree.is_empty() {
            sizes.trees.remove(&place.partition);
        }
        sizes.changes += 1;
        sizes.stored_bytes = sizes.stored_bytes.wrapping_add(growth);
        if sizes.is_assigned(place.partition) {
            sizes.assigned_bytes = sizes.assigned_bytes.wrapping_add(growth);
        }
    }

    /// Replaces the size of a tree.
    pub(super) fn set(&mut self, place: Place, mut tree: Footprint) {
        if let Some(old) = self.of(place.namespace).trees.get(&place.partition) {
            tree = tree.minus(old);
        }
        if !tree.is_empty() {
            self.add(place, &tree, 0);
        }
    }

    /// The trees that have a size and whose [position](keyspace::position_of) is in a range.
    pub(super) fn places_in(&self, positions: Range<u64>) -> Vec<Place> {
        let first = u16::try_from(positions.start >> 32).ok().and_then(keyspace::partition);
        let (Some(first), mut places) = (first, Vec::new()) else { return Vec::new() };
        for (&namespace, sizes) in &self.namespaces {
            let later =
                sizes.trees.range(first..).map(|(&partition, _)| Place { partition, namespace });
            let within = later.take_while(|&it| keyspace::position_of(it) < positions.end);
            places.extend(within.filter(|&it| keyspace::position_of(it) >= positions.start));
        }
        places
    }

    /// Stops counting the values in the slices that end at or before this Unix millisecond.
    pub(super) fn pass(&mut self, passed_ms: u64) {
        if passed_ms < self.next_end_ms {
            return;
        }
        let (mut due, mut next_end_ms) = (Vec::new(), u64::MAX);
        for (&namespace, sizes) in &self.namespaces {
            for (&partition, tree) in &sizes.trees {
                let ends = || tree.entries().filter_map(|(slice, _)| slice.map(Slice::end_ms));
                if ends().any(|end_ms| end_ms <= passed_ms) {
                    due.push((Place { partition, namespace }, tree.clone().after(passed_ms)));
                }
                next_end_ms =
                    ends().filter(|&end_ms| end_ms > passed_ms).fold(next_end_ms, u64::min);
            }
        }
        for (place, tree) in due {
            self.set(place, tree);
        }
        self.next_end_ms = next_end_ms;
    }

    /// Returns the first partition from this one on that has a size.
    pub(super) fn next_partition(&self, from: Partition) -> Option<Partition> {
        self.namespaces.values().filter_map(|it| Some(*it.trees.range(from..).next()?.0)).min()
    }

    /// Returns all sizes of a partition.
    pub(super) fn rows_of(&self, partition: Partition) -> Vec<SizeRow> {
        let mut rows = Vec::new();
        for (&namespace, sizes) in &self.namespaces {
            if let Some(tree) = sizes.trees.get(&partition) {
                let place = Place { partition, namespace };
                rows.extend(tree.entries().map(|(slice, size)| (place, slice, size)));
            }
        }
        rows
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Returns the latest value of each size that has changed since the last call.
    pub(super) fn take_changes(&mut self) -> Vec<SizeRow> {
        let mut changed = std::mem::take(&mut self.changed);
        changed.reverse();
        changed.sort_by_key(|&(place, slice, _)| (place, slice));
        changed.dedup_by_key(|&mut (place, slice, _)| (place, slice));
        changed
    }
}
