//! A fake disk that a script shares with its node, which reads the pages of collections from it.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use moim_core::object::paged::{Miss, PageSource};
use moim_storage::memory::MemoryEngine;
use moim_storage::{Batch, Durability, Engine, Family, PageLimit, Snapshot, Write};

pub(crate) struct Disk(Mutex<MemoryEngine>);

impl Disk {
    pub(crate) fn empty() -> Arc<Self> {
        Arc::new(Self(Mutex::new(MemoryEngine::new(None))))
    }

    pub(crate) fn engine(&self) -> MutexGuard<'_, MemoryEngine> {
        self.0.lock().unwrap()
    }

    /// A view of the objects and hints, as they will be after these batches.
    pub(crate) fn snapshot_with<'a>(
        &self,
        unsynced: impl Iterator<Item = &'a Batch>,
    ) -> Box<dyn Snapshot> {
        let all = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
        let puts = |family| {
            let entries =
                self.engine().scan(family, &[][..]..&[0xff; 64][..], all).unwrap().entries;
            entries.into_iter().map(|(key, value)| Write::Put { family, key, value }).collect()
        };
        let batches = [Family::Data, Family::Hints].map(puts).into_iter().chain(unsynced.cloned());
        let copy = MemoryEngine::new(None);
        copy.apply(&batches.collect::<Vec<_>>(), Durability::Written).unwrap();
        copy.snapshot()
    }
}

impl PageSource for Disk {
    fn read(&self, key: &Bytes, _may_defer: bool) -> Result<Option<Bytes>, Miss> {
        self.engine().get(Family::Data, key).or(Err(Miss::Unreadable))
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Disk")
    }
}
