//! The memory table, which holds the writes since the last flush in key order. Reads consult it before the sorted
//! tables.
//!
//! Invariants:
//!
//! - Its entry for a key is newer than the entry in any older table.
//! - A deletion is stored as a tombstone, because an older table may hold the key.
//! - A range deletion removes this table's entries at once, and is remembered so that it also hides those of older
//!   tables.
//!
//! Most writes go to recently written keys. A write therefore finds its entry by hash (`index`) and overwrites it in
//! place. Only new keys have to be sorted (`order`), which is done in batches. A write thus misses about two cache
//! lines (`entries`), where a tree search would miss a dozen.
//!
//! Keys are copied. Values are shared with the writer, unless they are small enough to fit in the entry.

mod due;
mod entries;
mod index;
mod key;
mod order;
mod ranges;
mod value;

#[cfg(test)]
mod tests;

use std::hint::black_box;
use std::ops::Range;

use bytes::Bytes;
use foldhash::fast::FixedState;

pub(crate) use self::ranges::Ranges;

use self::due::DueMemo;
use self::entries::{Entries, Entry};
use self::index::Index;
use self::key::{Key, Sought};
use self::order::{Order, PLACE_BYTES};
use self::value::Value;
use crate::heap::block_bytes;
use crate::{Batch, Family, Gaps, PageLimit, Write};

/// The overhead of an entry: its cache line, its slot in the order, and its cells in a half-full index.
const ENTRY_OVERHEAD_BYTES: usize = size_of::<Entry>() + PLACE_BYTES + 8;

/// The number of entries prefetched during a full iteration. They and their allocations fit into the L1 cache.
const ENTRIES_AHEAD: usize = 64;

/// The sample size for estimating how many values are shared, to within about 10%.
const ENTRIES_ASKED: usize = 256;

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// The value, or `None` for a deletion.
    Known(Option<Bytes>),
    /// The table has no entry, so older tables must be searched.
    Unknown,
}

/// The recent writes of all families.
#[derive(Clone, Debug)]
pub(crate) struct Memtable {
    families: [FamilyTable; Family::ALL.len()],
    bytes: usize,
    /// The part of [`Self::bytes`] in values that may be shared.
    shared_bytes: usize,
    /// The part of [`Self::bytes`] in deleted ranges.
    erased_bytes: usize,
    /// The part of [`Self::bytes`] in stale entries.
    stale_bytes: usize,
    due_memo: DueMemo,
}

#[derive(Clone, Debug)]
struct FamilyTable {
    hashes: FixedState,
    entries: Entries,
    index: Index,
    order: Order,
    erased: Ranges,
}

impl FamilyTable {
    fn new(hashes: FixedState) -> Self {
        let (entries, index) = (Entries::default(), Index::default());
        Self { hashes, entries, index, order: Order::default(), erased: Ranges::default() }
    }

    fn hashed(&self, key: &[u8]) -> (&Self, u64) {
        (self, Sought::new(key).hash(&self.hashes))
    }

    fn find(&self, key: &Sought<'_>) -> Option<u32> {
        self.index
            .find(key.hash(&self.hashes), |position| self.entries.get(position).key.parts() == *key)
    }

    /// Adds a new key and returns the entry's size.
    fn add(&mut self, key: &Sought<'_>, value: Value) -> usize {
        let entry = Entry { key: Key::new(key), value };
        let bytes = key_bytes(&entry.key);
        let position = self.entries.add(entry);
        let (entries, hashes) = (&self.entries, &self.hashes);
        let hash_of = |at| entries.get(at).key.parts().hash(hashes);
        self.index.add(key.hash(hashes), position, hash_of);
        self.order.add(key.prefix(), position, entries);
        bytes
    }

    /// Removes the entries of a range. Returns each with whether it was stale.
    fn remove(&mut self, from: &[u8], to: &[u8]) -> impl Iterator<Item = (Entry, bool)> {
        let range = (&Sought::new(from), &Sought::new(to));
        let gone = self.order.remove(range, &self.entries);
        gone.into_iter().map(|position| {
            let (entries, hashes) = (&self.entries, &self.hashes);
            let hash_of = |at| entries.get(at).key.parts().hash(hashes);
            self.index.remove(hash_of(position), position, hash_of);
            self.entries.remove(position)
        })
    }
}

/// Prefetches the cells of these hashes, and then their keys.
fn prefetch(hashes: &[(&FamilyTable, u64)]) {
    for (table, hash) in hashes {
        table.index.prefetch(*hash);
    }
    let keys: Vec<_> = hashes
        .iter()
        .filter_map(|(table, hash)| Some(&table.entries.get(table.index.guess(*hash)?).key))
        .collect();
    black_box(keys.iter().fold(0, |all, key| all ^ key.prefix()));
    black_box(keys.iter().fold(0, |all, key| all ^ key.end()));
}

impl Memtable {
    /// Creates an empty table.
    pub(crate) fn new(hash_seed: u64) -> Self {
        let families = Family::ALL.map(|_| FamilyTable::new(FixedState::with_seed(hash_seed)));
        Self {
            families,
            bytes: 0,
            shared_bytes: 0,
            erased_bytes: 0,
            stale_bytes: 0,
            due_memo: DueMemo::default(),
        }
    }

    /// Looks a key up in this table.
    pub(crate) fn get(&self, family: Family, key: &[u8]) -> Lookup {
        let table = self.table(family);
        match table.find(&Sought::new(key)) {
            Some(position) => Lookup::Known(table.entries.get(position).value.to_shared()),
            None if table.erased.covers(key) => Lookup::Known(None),
            None => Lookup::Unknown,
        }
    }

    /// Returns the value of a key, unless its entry is stale.
    pub(crate) fn fresh_value(&self, family: Family, key: &[u8]) -> Option<&[u8]> {
        let table = self.table(family);
        let position = table.find(&Sought::new(key)).filter(|&at| !table.entries.is_stale(at))?;
        table.entries.get(position).value.bytes()
    }

    /// Prefetches the memory that these batches will touch. The cache misses overlap here, while [`Self::apply`] would
    /// wait for each in turn.
    pub(crate) fn prefetch(&self, batches: &[Batch]) {
        let hashed = |family: Family, key: &[u8]| self.table(family).hashed(key);
        let mut hashes = Vec::with_capacity(2 * batches.iter().map(Vec::len).sum::<usize>());
        for write in batches.iter().flatten() {
            match write {
                Write::Put { family, key, .. } | Write::Delete { family, key } => {
                    hashes.push(hashed(*family, key));
                }
                Write::PutMany(puts) => {
                    hashes.extend(puts.entries().map(|(key, _)| hashed(puts.family(), key)));
                }
                Write::DeleteRange { .. } => {}
            }
        }
        prefetch(&hashes);
    }

    /// Like [`Self::prefetch`] for keys that are about to be read.
    pub(crate) fn prefetch_keys(&self, family: Family, keys: &[&[u8]]) {
        let table = self.table(family);
        prefetch(&keys.iter().map(|key| table.hashed(key)).collect::<Vec<_>>());
    }

    /// Applies a write.
    pub(crate) fn apply(&mut self, write: &Write) {
        match write {
            Write::Put { family, key, value } => drop(self.set(*family, key, Value::new(value))),
            Write::PutMany(puts) => {
                for (key, value) in puts.entries() {
                    self.set(puts.family(), key, Value::copy(value));
                }
            }
            Write::Delete { family, key } => drop(self.set(*family, key, Value::NONE)),
            Write::DeleteRange { family, from, to } => self.erase(*family, from, to),
        }
    }

    /// Applies a write, and leaves the replaced value in it. The thread that frees the write has probably allocated
    /// both.
    pub(crate) fn exchange(&mut self, write: &mut Write) {
        let Write::Put { family, key, value } = write else { return self.apply(write) };
        let new = Value::take(value);
        if let Some(Value::Long(old)) = self.set(*family, key, new) {
            *value = old;
        }
    }

    /// Sets a key's value, and returns its previous value in this table.
    fn set(&mut self, family: Family, key: &[u8], value: Value) -> Option<Value> {
        if family == Family::Data
            && let Some(value) = value.bytes()
        {
            self.due_memo.note_write(key, value);
        }
        let new = value.block_bytes();
        self.shared_bytes += new;
        self.bytes += new;
        let table = &mut self.families[family.index()];
        let key = Sought::new(key);
        let Some(position) = table.find(&key) else {
            self.bytes += table.add(&key, value);
            return None;
        };
        let (old, was_stale) = table.entries.replace(position, value);
        let gone = old.block_bytes();
        if was_stale {
            self.stale_bytes -= key_bytes(&table.entries.get(position).key) + gone;
        }
        self.shared_bytes -= gone;
        self.bytes -= gone;
        Some(old)
    }

    fn erase(&mut self, family: Family, from: &Bytes, to: &Bytes) {
        if from >= to {
            return;
        }
        let table = &mut self.families[family.index()];
        for (entry, was_stale) in table.remove(from, to) {
            let (key_bytes, bytes) = (key_bytes(&entry.key), entry.value.block_bytes());
            self.bytes -= key_bytes + bytes;
            self.shared_bytes -= bytes;
            self.stale_bytes -= if was_stale { key_bytes + bytes } else { 0 };
        }
        table.erased.add(Bytes::copy_from_slice(from), Bytes::copy_from_slice(to));
        let bytes = size_of::<Entry>() + block_bytes(from.len()) + block_bytes(to.len());
        self.bytes += bytes;
        self.erased_bytes += bytes;
    }

    /// Marks all entries as *stale*. An entry stays stale until its key is written again.
    pub(crate) fn mark(&mut self) {
        self.families.iter_mut().for_each(|table| table.entries.mark());
        self.stale_bytes = self.bytes - self.erased_bytes;
    }

    /// How much of [`Self::bytes`] is stale.
    pub(crate) fn stale_bytes(&self) -> usize {
        self.stale_bytes
    }

    /// Returns about `bytes_max` of the next stale entries of one family, or `None` at the end.
    pub(crate) fn stale(&self, from: StaleCursor, bytes_max: usize) -> Option<Stale> {
        let (family, first) = Family::ALL.into_iter().skip(from.family).find_map(|family| {
            let start = if family.index() == from.family { from.position } else { 0 };
            Some((family, self.table(family).entries.next_stale(start)?))
        })?;
        let entries = &self.table(family).entries;
        let (mut batch, mut positions, mut bytes) = (Batch::new(), Vec::new(), 0);
        let mut next = Some(first);
        while let Some(position) = next.filter(|_| bytes < bytes_max) {
            let Entry { key, value } = entries.get(position);
            bytes += key_bytes(key) + value.len();
            let key = key.to_bytes();
            batch.push(match value.to_shared() {
                Some(value) => Write::Put { family, key, value },
                None => Write::Delete { family, key },
            });
            positions.push(position);
            next = entries.next_stale(position + 1);
        }
        let cursor = StaleCursor { family: family.index(), position: next.unwrap_or(u32::MAX) };
        Some(Stale { family, positions, batch, next: cursor })
    }

    /// Marks these entries as fresh.
    pub(crate) fn refresh(&mut self, stale: &Stale) {
        let table = &mut self.families[stale.family.index()];
        for &position in &stale.positions {
            if table.entries.refresh(position) {
                let Entry { key, value } = table.entries.get(position);
                self.stale_bytes -= key_bytes(key) + value.block_bytes();
            }
        }
    }

    /// Whether ranges were deleted.
    pub(crate) fn has_erased(&self) -> bool {
        self.families.iter().any(|table| !table.erased.is_empty())
    }

    /// Returns all entries of a family in key order, including deletions. They are scattered in memory, so they are
    /// prefetched in groups.
    pub(crate) fn entries(&self, family: Family) -> impl Iterator<Item = (Bytes, Option<&[u8]>)> {
        let table = self.table(family);
        let mut all = table.order.all(&table.entries);
        let ahead = std::iter::from_fn(move || {
            let some: Vec<_> = all.by_ref().take(ENTRIES_AHEAD).collect();
            black_box(some.iter().fold(0, |all, entry| all ^ entry.key.prefix()));
            black_box(
                some.iter().fold(0, |all, entry| all ^ entry.key.end() ^ entry.value.start()),
            );
            (!some.is_empty()).then_some(some)
        });
        ahead.flatten().map(|entry| (entry.key.to_bytes(), entry.value.bytes()))
    }

    /// The deleted ranges of a family, sorted and disjoint.
    pub(crate) fn erased(&self, family: Family) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.table(family).erased.iter()
    }

    /// How many entries a family has, deletions included.
    pub(crate) fn len(&self, family: Family) -> usize {
        self.table(family).entries.len()
    }

    /// Whether nothing was written.
    pub(crate) fn is_empty(&self) -> bool {
        self.families.iter().all(|table| table.entries.len() == 0 && table.erased.is_empty())
    }

    /// The estimated memory use.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The part of [`Self::bytes`] in values that the caller may also hold.
    pub(crate) fn shared_bytes(&self) -> usize {
        self.shared_bytes
    }

    /// Estimates from a sample how much of [`Self::bytes`] only this table holds.
    pub(crate) fn alone_bytes(&self) -> usize {
        let given: usize = self.families.iter().map(|table| table.entries.given()).sum();
        let every = (given / ENTRIES_ASKED).max(1);
        let asked = self.families.iter().flat_map(|table| table.entries.every(every));
        // Short values are rarely shared, so each entry counts with its size.
        let (mut all, mut shared) = (0_u128, 0_u128);
        for Entry { value, .. } in asked {
            let bytes = value.block_bytes() as u128;
            all += bytes;
            shared += if value.is_shared() == Some(true) { bytes } else { 0 };
        }
        let shared_bytes = self.shared_bytes as u128 * shared / all.max(1);
        self.bytes - usize::try_from(shared_bytes).unwrap_or(self.shared_bytes)
    }

    fn table(&self, family: Family) -> &FamilyTable {
        &self.families[family.index()]
    }

    /// Returns the start of a range, as far as a page of `limit` can need it. It omits the keys in the gaps.
    pub(crate) fn slice(
        &self,
        family: Family,
        range: &Range<Bytes>,
        gaps: &Gaps,
        limit: PageLimit,
    ) -> Slice {
        let table = self.table(family);
        let entries = Vec::with_capacity(limit.room() + 1);
        let mut slice = Slice { entries, until: range.end.clone(), ..Slice::default() };
        let deletions_max = limit.entries_max.max(DELETIONS_PER_SLICE);
        let (mut values, mut deletions, mut bytes) = (0_usize, 0_usize, 0);
        let order = table.order.view(&table.entries);
        let parts = gaps.parts(&range.start..&range.end);
        for Entry { key, value } in parts.flat_map(|part| order.within(part)) {
            if values > limit.entries_max || bytes > limit.bytes_max || deletions > deletions_max {
                slice.until = key.to_bytes();
                break;
            }
            if value.bytes().is_none() {
                deletions += 1;
            } else {
                values += 1;
                bytes = bytes.saturating_add(key.len() + value.len());
            }
            slice.entries.push((key.to_bytes(), value.to_shared()));
        }
        slice.erased = table.erased.within(&range.start, &slice.until);
        slice
    }
}

/// A slice ends early after this many deletions.
const DELETIONS_PER_SLICE: usize = 1 << 10;

/// The beginning of a range in one memory table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Slice {
    /// In order; `None` is a deletion.
    pub(crate) entries: Vec<(Bytes, Option<Bytes>)>,
    /// The deleted ranges, which hide entries of older tables.
    pub(crate) erased: Ranges,
    /// The slice is complete up to this key, exclusive.
    pub(crate) until: Bytes,
}

/// The position of a search for stale entries.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StaleCursor {
    family: usize,
    position: u32,
}

/// Some stale entries of a family, as writes that can be logged again.
#[derive(Clone, Debug)]
pub(crate) struct Stale {
    family: Family,
    positions: Vec<u32>,
    pub(crate) batch: Batch,
    pub(crate) next: StaleCursor,
}

/// The size of an entry with this key and no value.
fn key_bytes(key: &Key) -> usize {
    ENTRY_OVERHEAD_BYTES + key.block_bytes()
}
