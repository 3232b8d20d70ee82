//! Lets a node read the pages that it has written and that its engine may not have applied yet.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use moim_core::object::paged::{Background, Miss, PageSource};
use moim_protocol::api::BatchId;

#[derive(Debug)]
pub(super) struct Unsynced {
    disk: Arc<dyn PageSource>,
    rows: Mutex<Rows>,
}

#[derive(Debug, Default)]
struct Rows {
    /// The rows in the order of their writes. Few are ever read, so they enter `by_key` only before a read.
    recent: VecDeque<(BatchId, Bytes, Bytes)>,
    by_key: BTreeMap<Bytes, (BatchId, Bytes)>,
}

impl Unsynced {
    pub(super) fn new(disk: Arc<dyn PageSource>) -> Self {
        Self { disk, rows: Mutex::default() }
    }

    fn rows(&self) -> MutexGuard<'_, Rows> {
        self.rows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, batch: BatchId, key: &Bytes, row: &Bytes) {
        self.rows().recent.push_back((batch, key.clone(), row.clone()));
    }

    pub(super) fn forget_up_to(&self, durable: BatchId) {
        let Rows { recent, by_key } = &mut *self.rows();
        recent.drain(..recent.partition_point(|(batch, ..)| *batch <= durable));
        by_key.retain(|_, (batch, _)| *batch > durable);
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        let Rows { recent, by_key } = &mut *self.rows();
        // A write is often followed by the collection of its garbage, whose list is among its last rows.
        if let Some((.., row)) = recent.iter().rev().take(2).find(|it| it.1 == key) {
            return Some(row.clone());
        }
        by_key.extend(recent.drain(..).map(|(batch, key, row)| (key, (batch, row))));
        by_key.get(key).map(|(_, row)| row.clone())
    }
}

impl PageSource for Unsynced {
    fn read(&self, key: &Bytes, may_defer: bool) -> Result<Option<Bytes>, Miss> {
        self.get(key).map_or_else(|| self.disk.read(key, may_defer), |row| Ok(Some(row)))
    }

    fn background(&self) -> Option<Arc<dyn Background>> {
        self.disk.background()
    }
}
