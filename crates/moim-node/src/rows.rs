//! Decides which rows of large collections a write of this node's copy puts and deletes.
//!
//! The stub on disk names a set of rows by an id that is never used twice. A write changes the rows in the batch that
//! changes the stub, so they always match.
//!
//! A collection that was fetched from another node can be too large for one batch. Its rows are *staged* first: they
//! are written under a new id, in many batches. The write then only has to name that id. A marker in the meta family
//! lets the node delete staged rows after a crash.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::object::{Collection, Row};
use moim_storage::{Family, Write};

use crate::keyspace;
use crate::options::Mutation;

/// The rows of a collection up to this length are deleted one by one. Deleting a range makes the engine flush sooner.
const DELETED_SINGLY_MAX: u64 = 1_024;

/// How long staged rows wait for a write that uses them, in milliseconds. Repairs and retries come back sooner.
const STAGED_MS: u64 = 30_000;

/// The ids of rows, and the rows that are staged.
#[derive(Debug, Default)]
pub(crate) struct Rows {
    /// The last id that was issued. Its upper half is the run of the node.
    last: u128,
    staged: BTreeMap<Bytes, Staged>,
    mutation: Option<Mutation>,
}

#[derive(Debug)]
struct Staged {
    id: u128,
    state: Collection,
    /// The number of rows that have been written.
    written: usize,
    until_mono_ms: u64,
}

impl Staged {
    fn is_complete(&self) -> bool {
        self.written as u64 == self.state.size().elements
    }
}

/// The rows that a key has on disk.
pub(crate) struct StoredRows {
    pub(crate) id: u128,
    /// Their elements, if they are in memory.
    pub(crate) state: Option<Collection>,
}

impl Rows {
    pub(crate) fn new(run: u64, mutation: Option<Mutation>) -> Self {
        Self { last: u128::from(run) << u64::BITS, staged: BTreeMap::new(), mutation }
    }

    /// Adds the writes that replace the `old` rows of a key with those of `new`. Returns the id of the new rows.
    pub(crate) fn replace(
        &mut self,
        key: &Bytes,
        (old, new): (Option<StoredRows>, Option<&Collection>),
        writes: &mut Vec<Write>,
    ) -> Option<u128> {
        let id = new.map(|new| self.write(key, (old.as_ref(), new), writes));
        if let Some(old) = old.filter(|old| Some(old.id) != id) {
            let prefix = keyspace::rows_prefix(key, old.id);
            match old.state.filter(|state| state.size().elements <= DELETED_SINGLY_MAX) {
                Some(state) => {
                    writes
                        .extend(state.rows(0, u64::MAX).iter().map(|row| delete(&prefix, &row.0)));
                }
                None => writes.push(delete_all(&prefix)),
            }
        }
        id
    }

    fn write(
        &mut self,
        key: &Bytes,
        (old, new): (Option<&StoredRows>, &Collection),
        writes: &mut Vec<Write>,
    ) -> u128 {
        let staged = self.staged.get(key).filter(|it| it.is_complete() && new.has_seen(&it.state));
        let stored = old.and_then(|old| Some((old.id, old.state.as_ref()?)));
        let start = staged.map(|staged| (staged.id, &staged.state)).or(stored);
        let changed = start.and_then(|(id, state)| Some((id, new.rows_after(state)?)));
        let Some((id, mut changes)) = changed else {
            self.last += 1;
            put_all(&keyspace::rows_prefix(key, self.last), new.rows(0, u64::MAX), writes);
            return self.last;
        };
        let prefix = keyspace::rows_prefix(key, id);
        if staged.is_some() {
            self.staged.remove(key);
            writes.push(Write::Delete { family: Family::Meta, key: keyspace::staged_key(&prefix) });
        }
        if self.mutation == Some(Mutation::RowsLeftBehind) {
            changes.removed.clear();
        }
        writes.extend(changes.removed.iter().map(|name| delete(&prefix, name)));
        put_all(&prefix, changes.added, writes);
        id
    }

    /// Starts to stage the rows of a state, in place of any that are staged for its key.
    pub(crate) fn begin_staging(
        &mut self,
        key: &Bytes,
        state: Collection,
        writes: &mut Vec<Write>,
    ) {
        self.discard(|staged_key, _| staged_key == key, writes);
        self.last += 1;
        let marker = keyspace::staged_key(&keyspace::rows_prefix(key, self.last));
        writes.push(Write::Put { family: Family::Meta, key: marker, value: Bytes::new() });
        let staged = Staged { id: self.last, state, written: 0, until_mono_ms: u64::MAX };
        self.staged.insert(Bytes::copy_from_slice(key), staged);
    }

    /// Stages further rows of a key, with elements of about `bytes`. Returns whether no more remain.
    pub(crate) fn stage(
        &mut self,
        key: &Bytes,
        (bytes, mono_ms): (u64, u64),
        writes: &mut Vec<Write>,
    ) -> bool {
        let Some(staged) = self.staged.get_mut(key) else { return true };
        let rows = staged.state.rows(staged.written, bytes);
        staged.written += rows.len();
        staged.until_mono_ms = mono_ms + STAGED_MS;
        put_all(&keyspace::rows_prefix(key, staged.id), rows, writes);
        staged.is_complete()
    }

    /// Deletes the staged rows for which `is_useless` holds. It gets their key and the time until which they wait.
    pub(crate) fn discard(
        &mut self,
        is_useless: impl Fn(&Bytes, u64) -> bool,
        writes: &mut Vec<Write>,
    ) {
        for (key, staged) in self.staged.extract_if(.., |key, it| is_useless(key, it.until_mono_ms))
        {
            writes.extend(unstage(&keyspace::rows_prefix(&key, staged.id)));
        }
    }

    /// Deletes the rows that this marker stands for, if an earlier run has staged them.
    pub(crate) fn discard_left_over(&self, marker: &[u8], writes: &mut Vec<Write>) {
        if let Some((prefix, id)) = keyspace::staged_rows(marker)
            && id >> u64::BITS != self.last >> u64::BITS
        {
            writes.extend(unstage(prefix));
        }
    }
}

fn put_all(prefix: &[u8], rows: Vec<Row>, writes: &mut Vec<Write>) {
    let put = |(name, value): Row| Write::Put {
        family: Family::Data,
        key: keyspace::row_key(prefix, &name),
        value,
    };
    writes.extend(rows.into_iter().map(put));
}

fn delete(prefix: &[u8], name: &[u8]) -> Write {
    Write::Delete { family: Family::Data, key: keyspace::row_key(prefix, name) }
}

fn delete_all(prefix: &[u8]) -> Write {
    let (from, to) = keyspace::rows_range(prefix);
    Write::DeleteRange { family: Family::Data, from, to }
}

fn unstage(prefix: &[u8]) -> [Write; 2] {
    [delete_all(prefix), Write::Delete { family: Family::Meta, key: keyspace::staged_key(prefix) }]
}
