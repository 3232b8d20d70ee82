//! The store's support for read leases and for reads between two turns.

use bytes::Bytes;
use moim_core::object::Header;

use super::Store;
use crate::api::BatchId;
use crate::stored::StoredObject;

/// The state that the store shares with the part `leases`.
#[derive(Debug, Default)]
pub(crate) struct Leased {
    /// Whether this node has granted any lease.
    pub(crate) is_on: bool,
    /// The persisted keys that have changed since the part last looked.
    pub(crate) changed: Vec<Bytes>,
    /// The memory of all promises. It counts towards the size of the cache.
    pub(crate) bytes: u64,
}

impl Leased {
    #[inline]
    pub(super) fn note_change(&mut self, key: &Bytes) {
        if self.is_on {
            self.changed.push(key.clone());
        }
    }
}

impl Store {
    /// Returns the header of a cached key, and the batch that wrote it. This does not count as a use.
    pub(crate) fn cached_header(&self, key: &Bytes) -> Option<(Option<Header>, BatchId)> {
        self.peek_at(key).map(|entry| (entry.object.header(), entry.batch))
    }

    /// Like [`Self::look`], but leaves the statistics to the caller, which may still fall back to a quorum read.
    pub(crate) fn cached(&mut self, key: &Bytes) -> Option<(Option<StoredObject>, BatchId)> {
        let at = self.find(key).filter(|&at| !self.cache.get(at).object.is_header())?;
        self.cache.note_header_use(at);
        self.cache.note_use(at);
        let entry = self.cache.get(at);
        let stored = entry.object.stored();
        self.observed.note_deadlines(key, stored.as_ref().map(|it| &it.header));
        Some((stored, entry.batch))
    }
}
