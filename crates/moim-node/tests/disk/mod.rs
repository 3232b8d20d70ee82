//! A fake disk that a script shares with its node, which reads the pages of collections from it.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use moim_core::object::paged::{Miss, PageSource};
use moim_storage::memory::MemoryEngine;
use moim_storage::{Engine, Family};

pub(crate) struct Disk(Mutex<MemoryEngine>);

impl Disk {
    pub(crate) fn empty() -> Arc<Self> {
        Arc::new(Self(Mutex::new(MemoryEngine::new(None))))
    }

    pub(crate) fn engine(&self) -> MutexGuard<'_, MemoryEngine> {
        self.0.lock().unwrap()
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
