//! The pages of a collection that a step reads from another node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use moim_core::object::paged::{Miss, PageSource, Volume};

/// The pages that another node has sent, and those that runs have missed since.
#[derive(Debug, Default)]
pub(super) struct RemotePages(Mutex<Rows>);

#[derive(Debug, Default)]
pub(super) struct Rows {
    pub(super) arrived: BTreeMap<Bytes, Bytes>,
    pub(super) missed: BTreeSet<Bytes>,
}

impl RemotePages {
    pub(super) fn rows(&self) -> MutexGuard<'_, Rows> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PageSource for RemotePages {
    /// Defers even the root, which cannot change while its key is locked.
    fn read(&self, key: &Bytes, _may_defer: bool) -> Result<Option<Bytes>, Miss> {
        let mut rows = self.rows();
        let row = rows.arrived.get(key).cloned();
        rows.missed.extend(row.is_none().then(|| key.clone()));
        row.map(Some).ok_or(Miss::Later)
    }
}

/// A paged collection on another node.
#[derive(Debug)]
pub(super) struct Elements {
    pub(super) pages: Arc<RemotePages>,
    pub(super) volume: Arc<Volume>,
    pub(super) rounds: u64,
}
