//! Tells the keys that an export has written from the target's own keys.
//!
//! The ledger on disk names every key that the export has written. It also keeps the deleted keys, because a target that
//! restarts from a snapshot has them again. A Bloom filter of a fixed size answers questions about single keys.

use std::path::Path;

use moim_api::record::{Bytes, KeyRecord, ValueType};
use xxhash_rust::xxh3::xxh3_128;

use crate::Result;
use crate::import::entry::{Entry, Item, id};
use crate::import::live::Ledger;

/// The size of the filter.
const FILTER_BYTES: usize = 16 << 20;

pub(super) struct Owned {
    ledger: Ledger,
    filter: Vec<u8>,
}

impl Owned {
    /// Opens the ledger in a directory. The filter knows its keys after the first [`Self::list`].
    pub(super) fn open(directory: &Path) -> Result<Self> {
        Ok(Self { ledger: Ledger::open(directory)?, filter: vec![0; FILTER_BYTES] })
    }

    /// Passes the id of each key to `visit`.
    pub(super) fn list(&mut self, mut visit: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        self.filter.fill(0);
        self.ledger.compact(|id| {
            mark(&mut self.filter, id);
            visit(id)
        })
    }

    /// Returns false only if the export has never written the key.
    pub(super) fn may_have(&self, database: &str, key: &[u8]) -> bool {
        bits(&id(database, key)).all(|(at, bit)| self.filter[at] & bit != 0)
    }

    /// Records keys durably.
    pub(super) fn add<'a>(
        &mut self,
        database: &str,
        keys: impl Iterator<Item = &'a Bytes>,
    ) -> Result<()> {
        let mut entries = Vec::new();
        for key in keys {
            mark(&mut self.filter, &id(database, key));
            entries.push(entry(
                database,
                KeyRecord::new(key.clone(), ValueType::String, Bytes::new(), 0),
            ));
        }
        if entries.is_empty() { Ok(()) } else { self.ledger.before_writing(&entries) }
    }

    /// Takes keys out of the ledger that the target has rejected.
    pub(super) fn remove(&mut self, database: &str, keys: &[Bytes]) -> Result<()> {
        let deletions = keys.iter().map(|key| entry(database, KeyRecord::deletion(key.clone())));
        self.ledger.after_writing(&deletions.collect::<Vec<_>>())
    }
}

fn entry(database: &str, record: KeyRecord) -> Entry {
    Entry { namespace: database.to_owned(), place: None, item: Item::Record(record) }
}

fn mark(filter: &mut [u8], id: &[u8]) {
    bits(id).for_each(|(at, bit)| filter[at] |= bit);
}

/// The four bits of an id in the filter, each as the index of a byte and a mask.
fn bits(id: &[u8]) -> impl Iterator<Item = (usize, u8)> + use<> {
    let hash = xxh3_128(id).to_le_bytes();
    (0..4).map(move |word| {
        let number = u32::from_le_bytes(hash.as_chunks().0[word]);
        ((number >> 3) as usize % FILTER_BYTES, 1 << (number & 7))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_run_owns_the_written_keys_and_no_others() {
        let directory = tempfile::tempdir().unwrap();
        let keys = ["written", "taken"].map(Bytes::from);
        let mut first = Owned::open(directory.path()).unwrap();
        first.add("0", keys.iter()).unwrap();
        first.remove("0", &keys[1..]).unwrap();

        let mut second = Owned::open(directory.path()).unwrap();
        second.list(|_| Ok(())).unwrap();
        assert!(second.may_have("0", b"written"));
        assert!(!second.may_have("1", b"written") && !second.may_have("0", b"taken"));
    }
}
