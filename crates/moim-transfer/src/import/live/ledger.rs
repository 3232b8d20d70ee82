//! A file with the keys that an import, or an export to a server, has written.
//!
//! A comparison deletes a key that the source no longer has only if the ledger names it. Keys that others have written
//! to the same namespace therefore stay. A key is added before it is written, and removed after it is deleted, so the
//! ledger is complete even after a crash.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use crate::Result;
use crate::durable::sync;
use crate::import::entry::{Entry, Item, id};
use crate::import::large::LargeValue;
use crate::import::sorter::{Sorter, read_item, write_item};
use crate::import::state;

const NAME: &str = "ledger";

/// Each item of the file is a key's id and one of these bytes.
const ADDED: u8 = 1;
const REMOVED: u8 = 0;

/// The file is compacted when it has doubled, and has also grown by this much.
const GROWTH_BYTES_MIN: u64 = 64 << 20;

pub(crate) struct Ledger {
    directory: PathBuf,
    file: File,
    bytes: u64,
    compacted_bytes: u64,
}

impl Ledger {
    /// Opens the ledger in a directory. An item that a crash has cut short is dropped.
    pub(crate) fn open(directory: &Path) -> Result<Self> {
        let file = File::options().append(true).create(true).open(directory.join(NAME));
        let file = file.map_err(state::failed(directory))?;
        let mut ledger =
            Self { directory: directory.to_owned(), file, bytes: 0, compacted_bytes: 0 };
        ledger.compact(|_| Ok(()))?;
        Ok(ledger)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(crate) fn before_writing(&mut self, batch: &[Entry]) -> Result<()> {
        self.append(batch, ADDED)
            .and_then(|()| sync(&self.file))
            .map_err(state::failed(&self.directory))
    }

    pub(crate) fn after_writing(&mut self, batch: &[Entry]) -> Result<()> {
        self.append(batch, REMOVED).map_err(state::failed(&self.directory))?;
        if self.bytes > 2 * self.compacted_bytes + GROWTH_BYTES_MIN {
            self.compact(|_| Ok(()))?;
        }
        Ok(())
    }

    /// Appends the batch's writes for [`ADDED`], and its deletions for [`REMOVED`].
    fn append(&mut self, batch: &[Entry], change: u8) -> io::Result<()> {
        let mut bytes = Vec::new();
        for entry in batch {
            if let Item::Record(record) | Item::Large(LargeValue { record, .. }) = &entry.item
                && record.versions.is_empty() == (change == REMOVED)
            {
                let mut item = id(&entry.namespace, &record.key);
                item.push(change);
                write_item(&mut bytes, &item)?;
            }
        }
        self.bytes += bytes.len() as u64;
        self.file.write_all(&bytes)
    }

    /// Rewrites the file with one item for each key that is still there, and passes the ids of those keys to `visit`.
    pub(crate) fn compact(&mut self, mut visit: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        let failed = state::failed(&self.directory);
        let (path, new_path) = (self.directory.join(NAME), self.directory.join("new"));
        let mut old = BufReader::new(File::open(&path).map_err(&failed)?);
        // The rank falls, so that the last change of a key is sorted first.
        let (mut sorter, mut rank) = (Sorter::new(&self.directory), u64::MAX);
        while let Some(mut item) = read_item(&mut old).map_err(&failed)?
            && let Some(change) = item.pop()
        {
            rank -= 1;
            item.extend(rank.to_be_bytes());
            item.push(change);
            sorter.push(item)?;
        }
        let mut new = BufWriter::new(File::create(&new_path).map_err(&failed)?);
        let mut previous = Vec::new();
        sorter.drain(|item| {
            let (id, [.., change]) =
                item.split_last_chunk::<9>().expect("a rank and a change follow");
            if id == previous {
                return Ok(());
            }
            previous = id.to_vec();
            if *change == REMOVED {
                return Ok(());
            }
            write_item(&mut new, &[id, &[ADDED]].concat()).map_err(&failed)?;
            visit(id)
        })?;
        self.file = new.into_inner().map_err(|error| failed(error.into_error()))?;
        sync(&self.file).and_then(|()| fs::rename(&new_path, &path)).map_err(&failed)?;
        self.bytes = self.file.metadata().map_err(&failed)?.len();
        self.compacted_bytes = self.bytes;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use moim_api::record::{KeyRecord, ValueType};

    use super::*;

    #[test]
    fn the_ledger_names_the_keys_that_may_exist_after_a_crash() {
        let entry =
            |record| Entry { namespace: "0".into(), place: None, item: Item::Record(record) };
        let put =
            |key: &'static str| entry(KeyRecord::new(key.into(), ValueType::String, "".into(), 0));
        let delete = |key: &'static str| entry(KeyRecord::deletion(key.into()));
        let directory = tempfile::tempdir().unwrap();
        let mut ledger = Ledger::open(directory.path()).unwrap();
        for batch in [[put("a"), put("b"), put("c")], [delete("a"), delete("b"), put("c")]] {
            ledger.before_writing(&batch).unwrap();
            ledger.after_writing(&batch).unwrap();
        }
        ledger.before_writing(&[put("a"), delete("c")]).unwrap();
        ledger.file.write_all(&[9, 0, 0, 0, 1]).unwrap();

        let (mut ledger, mut ids) = (Ledger::open(directory.path()).unwrap(), Vec::new());
        ledger.before_writing(&[put("d")]).unwrap();
        let collect = |id: &[u8]| {
            ids.push(id.to_vec());
            Ok(())
        };
        ledger.compact(collect).unwrap();
        assert_eq!(ids, [b"a", b"c", b"d"].map(|key| id("0", key)));
    }
}
