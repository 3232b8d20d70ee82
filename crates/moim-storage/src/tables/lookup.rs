//! Looks up individual keys in the tables.
//!
//! Callers cache the values that they read, which takes less memory than caching whole blocks. A block therefore enters
//! the block cache only if it holds many other entries or the read had to wait for the disk. Any other block is
//! decompressed into a reusable buffer.

use std::ops::Range;

use bytes::Bytes;
use parking_lot::Mutex;

use super::block::{Block, HUGE_BYTES};
use super::filter::KeyHash;
use super::store::Store;
use super::table::{self, Buffers, Table};
use super::version::TableRef;
use crate::files::Files;
use crate::{COPIED_BYTES_MAX, Cached, CopyValue, Family, StorageError};

/// A block with this many entries is worth caching.
const MANY_ENTRIES: usize = 8;

/// Larger buffers are not returned to the pool.
const BUFFERS_BYTES_MAX: usize = 64 << 10;

/// Reusable buffers, one for each concurrent read.
#[derive(Debug, Default)]
pub(super) struct BufferPool(Mutex<Vec<Buffers>>);

impl BufferPool {
    fn lend<T>(&self, read: impl FnOnce(&mut Buffers) -> T) -> T {
        let mut buffers = self.0.lock().pop().unwrap_or_default();
        let found = read(&mut buffers);
        if buffers.bytes() <= BUFFERS_BYTES_MAX {
            self.0.lock().push(buffers);
        }
        found
    }
}

/// The result of a lookup in one table.
enum TableLookup {
    /// The value, or `None` for a deletion.
    BlockEntry(Option<Bytes>),
    Nothing,
    /// The lookup needs a disk read.
    OnDisk,
}

/// The key and the options of a lookup.
#[derive(Clone, Copy)]
struct Query<'key> {
    key: &'key [u8],
    hash: KeyHash,
    may_wait: bool,
    copy: CopyValue,
}

impl<F: Files> Store<F> {
    /// Looks a key up in the tables, optionally without waiting for the disk.
    pub(super) fn find(
        &self,
        family: Family,
        key: &[u8],
        may_wait: bool,
    ) -> Result<Cached, StorageError> {
        let query = Query { key, hash: KeyHash::of(key), may_wait, copy: Bytes::copy_from_slice };
        let version = self.version();
        self.buffers
            .lend(|buffers| self.find_among(version.of(family).holders(key), query, buffers))
    }

    /// Looks many keys up without waiting for the disk. Filters and indexes exceed the processor's caches, so it
    /// prefetches all filters, then all indexes, and then reads the blocks.
    pub(super) fn find_many(
        &self,
        family: Family,
        keys: &[&[u8]],
        copy: CopyValue,
    ) -> Vec<Result<Cached, StorageError>> {
        let version = self.version();
        let mut holders = Vec::with_capacity(4 * keys.len());
        let mut queries = Vec::with_capacity(keys.len());
        for &key in keys {
            let first = holders.len();
            holders.extend(version.of(family).holders(key));
            let query = Query { key, hash: KeyHash::of(key), may_wait: false, copy };
            queries.push((query, first..holders.len()));
        }
        let holders = |range: &Range<usize>| holders[range.clone()].iter().copied();
        for (query, range) in &queries {
            holders(range).for_each(|holder| holder.table.prefetch_filter(query.hash));
        }
        for (query, range) in &queries {
            if let Some(holder) = holders(range).find(|holder| holder.table.may_hold(query.hash)) {
                holder.table.prefetch_index(query.key);
            }
        }
        self.buffers.lend(|buffers| {
            let mut copied_bytes = 0;
            let find = |(query, range)| {
                if copied_bytes >= COPIED_BYTES_MAX {
                    return Ok(Cached::NeedsDisk);
                }
                let found = self.find_among(holders(&range), query, buffers);
                if let Ok(Cached::Known(Some(value))) = &found {
                    copied_bytes += value.len();
                }
                found
            };
            queries.into_iter().map(find).collect()
        })
    }

    /// Returns the result of the first table that has the key.
    fn find_among<'table>(
        &self,
        holders: impl Iterator<Item = &'table TableRef<F>>,
        query: Query<'_>,
        buffers: &mut Buffers,
    ) -> Result<Cached, StorageError>
    where
        F: 'table,
    {
        let (mut spared, mut in_vain) = (0, 0);
        let mut found = Cached::Known(None);
        for holder in holders {
            if !holder.table.may_hold(query.hash) {
                spared += 1;
                continue;
            }
            if !holder.erased.is_empty() && holder.erased.covers(query.key) {
                continue;
            }
            match self.counters.noted(self.find_in(&holder.table, query, buffers))? {
                TableLookup::BlockEntry(value) => {
                    found = Cached::Known(value);
                    break;
                }
                TableLookup::Nothing => in_vain += 1,
                TableLookup::OnDisk => {
                    found = Cached::NeedsDisk;
                    break;
                }
            }
        }
        self.counters.note_filters(spared, in_vain);
        Ok(found)
    }

    fn find_in(
        &self,
        table: &Table<F>,
        query: Query<'_>,
        buffers: &mut Buffers,
    ) -> Result<TableLookup, StorageError> {
        let number = table.seek(query.key);
        if let Some(block) = self.cache.get(table, number) {
            return look_up(&block, query, table.number);
        }
        if let Some(block) = table.block_at_once(number, buffers)? {
            if block.count() >= MANY_ENTRIES {
                self.cache.insert(table, number, block.to_shared());
            }
            return look_up(&block, query, table.number);
        }
        if !query.may_wait {
            return Ok(TableLookup::OnDisk);
        }
        let block = table.block(number, buffers)?;
        if block.bytes() < HUGE_BYTES {
            self.cache.insert(table, number, block.to_shared());
        }
        look_up(&block, query, table.number)
    }
}

fn look_up<C: AsRef<[u8]>>(
    block: &Block<C>,
    Query { key, copy, .. }: Query<'_>,
    table: u64,
) -> Result<TableLookup, StorageError> {
    let contradicts =
        || StorageError::Corruption(format!("{} is inconsistent", table::name(table)));
    let at = block.seek(key).ok_or_else(contradicts)?;
    if at == block.count() {
        return Ok(TableLookup::Nothing);
    }
    let entry = block.entry(at).ok_or_else(contradicts)?;
    if block.key(entry) != key {
        return Ok(TableLookup::Nothing);
    }
    Ok(TableLookup::BlockEntry(block.value(entry).map(copy)))
}
