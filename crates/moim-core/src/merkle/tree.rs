//! The Merkle trees of one replica, which every write updates incrementally.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use foldhash::fast::FixedState;

use super::{Slice, entry_hash};
use crate::NamespaceId;
use crate::object::{Object, Stamp, Version};
use crate::ring::Partition;

/// The number of groups in a slice, and of leaves in a group of [`Slice::NEVER`]. One step down the tree compares this
/// many sums.
pub const GROUPS: usize = 16;

/// The capacity that the list of changed cells keeps between batches.
const CHANGES_USUAL: usize = 1_024;

/// Identifies a tree by the partition and namespace that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place {
    /// The partition.
    pub partition: Partition,
    /// The namespace.
    pub namespace: NamespaceId,
}

/// Identifies a cell. Ids sort by the end of their slice, so the cells of passed slices form one range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CellId {
    /// The expiry slice.
    pub slice: Slice,
    /// The tree.
    pub place: Place,
    /// The leading bits of its keys' hashes.
    pub leaf: u8,
}

/// The sum of the entries' hashes and the number of entries. Both wrap on overflow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cell {
    /// The sum of [`entry_hash`] over the entries.
    pub sum: u64,
    /// The number of entries, without those of hidden keys and staging keys.
    pub count: u64,
}

impl Cell {
    /// Whether both the sum and the count are zero.
    pub fn is_empty(self) -> bool {
        self == Self::default()
    }

    fn add(&mut self, other: Self) {
        self.sum = self.sum.wrapping_add(other.sum);
        self.count = self.count.wrapping_add(other.count);
    }

    fn negative(self) -> Self {
        Self { sum: self.sum.wrapping_neg(), count: self.count.wrapping_neg() }
    }
}

/// A cell with its number, in 16 bytes instead of 24. Many different lifetimes need millions of cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Leaf {
    sum: u64,
    count: i32,
    number: u8,
}

impl Leaf {
    #[expect(clippy::cast_possible_truncation, reason = "one cell has far fewer than 2³¹ entries")]
    fn new(number: u8, cell: Cell) -> Self {
        Self { sum: cell.sum, count: cell.count.cast_signed() as i32, number }
    }

    fn cell(self) -> Cell {
        Cell { sum: self.sum, count: i64::from(self.count).cast_unsigned() }
    }
}

/// The cells of one slice of one tree. It is removed when its last cell is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Leaves {
    total: Cell,
    /// Sorted by number. There are at most 256.
    cells: Vec<Leaf>,
}

impl Leaves {
    /// Returns the leaf's new cell.
    fn add(&mut self, leaf: u8, mut cell: Cell) -> Cell {
        self.total.add(cell);
        match self.find(leaf) {
            Ok(at) => {
                cell.add(self.cells[at].cell());
                self.cells[at] = Leaf::new(leaf, cell);
                if cell.is_empty() {
                    self.cells.remove(at);
                }
            }
            Err(_) if cell.is_empty() => {}
            Err(at) => {
                // With many lifetimes, most slices have one or two cells. A vector would start with four.
                if self.cells.len() < 2 {
                    self.cells.reserve_exact(1);
                }
                self.cells.insert(at, Leaf::new(leaf, cell));
            }
        }
        let is_known = !self.cells.is_empty() || self.total.is_empty();
        debug_assert!(is_known, "a slice's sum differs from its cells");
        cell
    }

    fn cell(&self, leaf: u8) -> Option<Cell> {
        self.find(leaf).ok().map(|at| self.cells[at].cell())
    }

    /// Estimates a leaf's index. Leaves are hash bits and thus evenly spread, so interpolation lands close. With many
    /// cells, it touches one cache line where a binary search touches four.
    fn likely(&self, leaf: u8) -> usize {
        (usize::from(leaf) * self.cells.len()) >> u8::BITS
    }

    /// Returns the index of a leaf, or the index at which to insert it.
    fn find(&self, leaf: u8) -> Result<usize, usize> {
        let mut at = self.likely(leaf);
        at += self.cells[at..].iter().take_while(|other| other.number < leaf).count();
        at -= self.cells[..at].iter().rev().take_while(|other| other.number >= leaf).count();
        debug_assert_eq!(
            at,
            self.cells.partition_point(|other| other.number < leaf),
            "cells are in the order of leaves"
        );
        match self.cells.get(at) {
            Some(found) if found.number == leaf => Ok(at),
            _ => Err(at),
        }
    }
}

#[expect(
    clippy::disallowed_types,
    reason = "the hasher's seed is fixed and the map is never iterated"
)]
type Map = std::collections::HashMap<(Place, Slice), Leaves, FixedState>;

/// All Merkle trees of one replica.
///
/// Writes are frequent, so they find their slice with a single hash lookup. Ordered traversal uses a separate index,
/// which changes only when a slice is created or removed.
#[derive(Clone, Debug, Default)]
pub struct Trees {
    leaves: Map,
    index: BTreeMap<Place, BTreeSet<Slice>>,
    /// The number of cells in each slice, sorted so that checking for passed slices is cheap.
    slices: BTreeMap<Slice, usize>,
    passed_ms: u64,
    /// The last `passed_ms` written to disk. `passed_since` records whether anything has since been dropped or ignored
    /// because its slice passed later than that.
    stored_passed_ms: u64,
    passed_since: bool,
    /// The new contents of the changed cells, in the order of the changes.
    changed: Vec<(CellId, Cell)>,
}

impl Trees {
    /// Creates empty trees. Slices that end at or before `passed_ms` have passed permanently.
    pub fn new(passed_ms: u64) -> Self {
        Self { passed_ms, ..Self::default() }
    }

    /// Sets a cell that was loaded from disk.
    pub fn restore(&mut self, id: CellId, mut cell: Cell) {
        cell.add(self.cell(id).negative());
        self.add(id, cell);
    }

    /// Restores the stored time up to which slices had passed.
    pub fn restore_passed(&mut self, passed_ms: u64) {
        self.pass(passed_ms);
        (self.stored_passed_ms, self.passed_since) = (passed_ms, false);
    }

    /// Updates the trees after a key's object has changed from `old` to `new`.
    pub fn change<V>(
        &mut self,
        place: Place,
        (key, key_hash): (&[u8], u32),
        old: Option<&Object<V>>,
        new: Option<&Object<V>>,
    ) {
        let entry = |counted: CountedVersion| entry(place, key, key_hash, counted);
        if let (Some(old), Some(new)) = (old, new)
            && let (Some(from), Some(to)) = (sole_counted(old), sole_counted(new))
            && from != to
        {
            // A typical write replaces one version, often in the same cell. That needs only one
            // walk.
            let (from_id, from) = entry(from);
            let (id, mut cell) = entry(to);
            if from_id == id {
                cell.add(from.negative());
            } else {
                self.note(from_id, from.negative());
            }
            return self.note(id, cell);
        }
        let (old, new) = (all_counted(old), all_counted(new));
        for gone in old.clone().filter(|gone| new.clone().all(|other| other != *gone)) {
            let (id, cell) = entry(gone);
            self.note(id, cell.negative());
        }
        for come in new.filter(|come| old.clone().all(|other| other != *come)) {
            let (id, cell) = entry(come);
            self.note(id, cell);
        }
    }

    /// Removes a whole tree, because the replica no longer stores its data.
    pub fn drop_place(&mut self, place: Place) {
        for slice in self.index.remove(&place).unwrap_or_default() {
            let Some(leaves) = self.leaves.remove(&(place, slice)) else { continue };
            let cells = leaves.cells.iter().map(|it| CellId { slice, place, leaf: it.number });
            self.changed.extend(cells.map(|id| (id, Cell::default())));
            self.count(slice, leaves.cells.len(), 0);
        }
        self.check();
    }

    /// Drops the slices that end at or before `wall_ms`. This is permanent, even if the clock later goes back. Returns
    /// the tree and the number of entries of each dropped slice.
    pub fn pass(&mut self, wall_ms: u64) -> Vec<(Place, u64)> {
        let mut fallen = Vec::new();
        if wall_ms <= self.passed_ms {
            return fallen;
        }
        self.passed_ms = wall_ms;
        let is_due = |slice: &Slice| slice.has_passed(wall_ms);
        if !self.slices.keys().next().is_some_and(is_due) {
            return fallen;
        }
        self.slices.retain(|slice, _| !is_due(slice));
        for (&place, tree) in &mut self.index {
            while let Some(slice) = tree.first().copied().filter(is_due) {
                tree.pop_first();
                let leaves = self.leaves.remove(&(place, slice));
                fallen.extend(leaves.map(|leaves| (place, leaves.total.count)));
            }
        }
        self.index.retain(|_, tree| !tree.is_empty());
        self.passed_since |= !fallen.is_empty();
        self.check();
        fallen
    }

    /// Returns the time up to which slices have been dropped, in Unix milliseconds.
    pub fn passed_ms(&self) -> u64 {
        self.passed_ms
    }

    /// Returns the time up to which slices have passed, if it must be stored along with the changed cells. Without it,
    /// a node that restarts with an earlier clock could subtract entries from a slice that no longer counts them.
    pub fn take_passed(&mut self) -> Option<u64> {
        if !std::mem::take(&mut self.passed_since) {
            return None;
        }
        self.stored_passed_ms = self.passed_ms;
        Some(self.passed_ms)
    }

    /// Returns each cell that has changed since the last call once, with its current contents.
    pub fn take_changes(&mut self) -> Vec<(CellId, Cell)> {
        // Sort first by the fields that differ most often.
        self.changed.sort_unstable_by_key(|(id, _)| (id.place, id.leaf, id.slice));
        self.changed.dedup_by_key(|(id, _)| *id);
        let changes = self.changed.iter().map(|&(id, _)| (id, self.cell(id))).collect();
        self.forget_changes();
        changes
    }

    /// Returns the result of each change in order. That is cheaper than [`Self::take_changes`], but a cell can appear twice.
    pub fn changes(&self) -> &[(CellId, Cell)] {
        &self.changed
    }

    /// Clears the changes after they have been stored.
    pub fn forget_changes(&mut self) {
        self.changed.clear();
        self.changed.shrink_to(CHANGES_USUAL);
    }

    /// Returns the first partition from this one on that has a cell.
    pub fn next_partition(&self, partition: Partition) -> Option<Partition> {
        let first = Place { partition, namespace: NamespaceId(0) };
        self.index.range(first..).next().map(|(place, _)| place.partition)
    }

    /// Returns all cells of a partition.
    pub fn cells_of(&self, partition: Partition) -> Vec<(CellId, Cell)> {
        let mut all = Vec::new();
        for place in self.places(partition..=partition) {
            for &slice in &self.index[&place] {
                let cells = self.leaves[&(place, slice)].cells.iter();
                all.extend(cells.map(|it| (CellId { slice, place, leaf: it.number }, it.cell())));
            }
        }
        all
    }

    /// Whether [`Self::take_changes`] would return any cell.
    pub fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Returns a cell, which is empty if it has no entries.
    pub fn cell(&self, id: CellId) -> Cell {
        let leaves = self.leaves.get(&(id.place, id.slice));
        leaves.and_then(|leaves| leaves.cell(id.leaf)).unwrap_or_default()
    }

    /// Returns the non-empty trees of a range of partitions, in order. A reversed range, which a peer may send, yields
    /// none.
    pub fn places(&self, partitions: RangeInclusive<Partition>) -> impl Iterator<Item = Place> {
        let first = Place { partition: *partitions.start(), namespace: NamespaceId(0) };
        let last = Place { partition: *partitions.end(), namespace: NamespaceId(u32::MAX) };
        let held = (first <= last).then(|| self.index.range(first..=last));
        held.into_iter().flatten().map(|(&place, _)| place)
    }

    /// Returns the slices of a tree that end after `horizon_ms`, each with its sum.
    pub fn slices(&self, place: Place, horizon_ms: u64) -> impl Iterator<Item = (Slice, Cell)> {
        let slices = self.index.get(&place).into_iter().flatten().copied();
        slices
            .filter(move |slice| !slice.has_passed(horizon_ms))
            .filter_map(move |slice| Some((slice, self.leaves.get(&(place, slice))?.total)))
    }

    /// Returns the root of a tree: the sum of its slices that end after `horizon_ms`.
    pub fn root(&self, place: Place, horizon_ms: u64) -> Cell {
        let mut root = Cell::default();
        self.slices(place, horizon_ms).for_each(|(_, cell)| root.add(cell));
        root
    }

    /// Returns the sums of a slice's groups. Group `g` holds the keys whose hashes start with the four bits of `g`.
    pub fn groups(&self, place: Place, slice: Slice) -> [u64; GROUPS] {
        let mut sums = [0_u64; GROUPS];
        let leaves = self.leaves.get(&(place, slice));
        for leaf in leaves.into_iter().flat_map(|leaves| &leaves.cells) {
            let sum = &mut sums[slice.group(leaf.number)];
            *sum = sum.wrapping_add(leaf.sum);
        }
        sums
    }

    /// Returns the sums of the leaves in one group of [`Slice::NEVER`]. Leaf `l` of group `g` holds the keys whose
    /// hashes start with the byte `16 * g + l`.
    pub fn leaves(&self, place: Place, group: u8) -> [u64; GROUPS] {
        let mut sums = [0_u64; GROUPS];
        for (sum, low) in sums.iter_mut().zip(0_u8..) {
            let leaf = (group << 4) | low;
            *sum = self.cell(CellId { slice: Slice::NEVER, place, leaf }).sum;
        }
        sums
    }

    /// Returns the number of cells in use.
    pub fn cells(&self) -> usize {
        self.slices.values().sum()
    }

    /// Estimates the memory used, assuming that maps are two thirds full, and vectors four fifths.
    pub fn bytes(&self) -> usize {
        const SLICE_BYTES: usize = size_of::<((Place, Slice), Leaves)>() + size_of::<Slice>();
        self.cells() * size_of::<Leaf>() * 5 / 4 + self.leaves.len() * SLICE_BYTES * 3 / 2
    }

    /// Loads the cells for these key hashes into the CPU cache in one batch, before they are updated.
    pub fn prefetch(&self, keys: impl Iterator<Item = (Place, Slice, u32)>) {
        // The lookups are independent of each other, so their cache misses overlap.
        let find = |(place, slice, key_hash): (Place, Slice, u32)| {
            Some((self.leaves.get(&(place, slice))?, slice.leaf(key_hash)))
        };
        let leaves: Vec<_> = keys.filter_map(find).collect();
        for (leaves, leaf) in leaves {
            // The leaf is a few cells from its likely position, possibly in an adjacent cache line.
            let likely = leaves.likely(leaf);
            let read = |at: usize| leaves.cells.get(at).map_or(0, |leaf| leaf.number);
            std::hint::black_box(read(likely.saturating_sub(2)) ^ read(likely) ^ read(likely + 2));
        }
    }

    fn note(&mut self, id: CellId, cell: Cell) {
        if let Some(result) = self.add(id, cell) {
            self.changed.push((id, result));
        } else {
            self.passed_since |= !id.slice.has_passed(self.stored_passed_ms);
        }
    }

    /// Adds to a cell and returns the result, unless the cell's slice has passed.
    fn add(&mut self, id: CellId, cell: Cell) -> Option<Cell> {
        if id.slice.has_passed(self.passed_ms) {
            return None;
        }
        let leaves = self.leaves.entry((id.place, id.slice)).or_default();
        let before = leaves.cells.len();
        let result = leaves.add(id.leaf, cell);
        let after = leaves.cells.len();
        if before == 0 {
            self.index.entry(id.place).or_default().insert(id.slice);
        }
        if after == 0 {
            self.end(id.place, id.slice);
        }
        self.count(id.slice, before, after);
        self.check();
        Some(result)
    }

    /// Asserts that the index and the cell counts are empty exactly when the trees are.
    fn check(&self) {
        let is_empty = self.leaves.is_empty();
        debug_assert_eq!(self.index.is_empty(), is_empty, "the index differs from the trees");
        debug_assert_eq!(self.slices.is_empty(), is_empty, "the cell counts differ from the trees");
    }

    /// Removes a slice of a tree after its last cell is gone.
    fn end(&mut self, place: Place, slice: Slice) {
        self.leaves.remove(&(place, slice));
        if let Some(tree) = self.index.get_mut(&place) {
            tree.remove(&slice);
            if tree.is_empty() {
                self.index.remove(&place);
            }
        }
    }

    fn count(&mut self, slice: Slice, before: usize, after: usize) {
        if before == after {
            return;
        }
        let cells = self.slices.entry(slice).or_default();
        debug_assert!(*cells + after >= before, "more cells were removed than exist");
        *cells = (*cells + after).saturating_sub(before);
        if *cells == 0 {
            self.slices.remove(&slice);
        }
    }
}

/// Compares contents only, and ignores which changes still have to be written to disk.
impl PartialEq for Trees {
    fn eq(&self, other: &Self) -> bool {
        (&self.leaves, self.passed_ms) == (&other.leaves, other.passed_ms)
    }
}

/// A version that the trees count, which is any version with a value.
#[derive(Clone, Copy, Debug)]
struct CountedVersion {
    stamp: Stamp,
    slice: Slice,
}

/// Compares stamps only, because a stamp identifies a version.
impl PartialEq for CountedVersion {
    fn eq(&self, other: &Self) -> bool {
        self.stamp == other.stamp
    }
}

#[inline]
fn counted<V>(version: &Version<V>) -> Option<CountedVersion> {
    version.value().map(|_| CountedVersion { stamp: version.stamp(), slice: Slice::of(version) })
}

/// The counted version of an object that cannot have several.
#[inline]
fn sole_counted<V>(object: &Object<V>) -> Option<CountedVersion> {
    match object {
        Object::Lww(version) => counted(version),
        Object::Collection(collection) => counted(&collection.summary_without_base()),
        Object::Siblings(_) => None,
    }
}

fn all_counted<V>(object: Option<&Object<V>>) -> impl Iterator<Item = CountedVersion> + Clone {
    let several =
        if let Some(Object::Siblings(siblings)) = object { siblings.versions() } else { &[] };
    object.and_then(sole_counted).into_iter().chain(several.iter().filter_map(counted))
}

#[inline]
fn entry(place: Place, key: &[u8], key_hash: u32, counted: CountedVersion) -> (CellId, Cell) {
    let CountedVersion { stamp, slice } = counted;
    let id = CellId { slice, place, leaf: slice.leaf(key_hash) };
    (
        id,
        Cell {
            sum: entry_hash(place.namespace, key, stamp),
            count: (!crate::hidden::is_unlisted(key)).into(),
        },
    )
}
