//! Lets a running script read the object cache.
//!
//! A step's keys outlive the turn, so they cannot borrow the store. The cache moves behind a shared handle for one run instead.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{CacheLookup, Store};
use crate::cache::Cache;

/// The object cache during [`Store::with_shared_cache`], and an empty cache at other times.
#[derive(Clone, Debug)]
pub struct SharedCache(Arc<Mutex<Cache>>);

impl SharedCache {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Cache::new(0, 0))))
    }

    /// Looks up a key, without counting that as a use. The object may belong to a dropped tree.
    pub fn peek(&self, key: &[u8]) -> CacheLookup {
        let cache = self.lock();
        let entry = cache.find(key).map(|at| cache.get(at)).filter(|it| !it.is_header());
        entry.map_or(CacheLookup::Absent, |it| CacheLookup::Ready(it.stored(), it.batch()))
    }

    fn lock(&self) -> MutexGuard<'_, Cache> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store {
    pub fn shared_cache(&self) -> SharedCache {
        self.shared_cache.clone()
    }

    /// Calls `run` while [`Self::shared_cache`] holds the cached objects. `run` must not unwind.
    #[cold]
    pub fn with_shared_cache<R>(&mut self, run: impl FnOnce() -> R) -> R {
        std::mem::swap(&mut self.cache, &mut self.shared_cache.lock());
        let result = run();
        std::mem::swap(&mut self.cache, &mut self.shared_cache.lock());
        result
    }
}
