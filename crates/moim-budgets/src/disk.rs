//! A node's disk: the memory engine, and counts of what the node writes to it.
//!
//! A server has another engine, so the allocations and instructions of this module are not counted.

use std::sync::Arc;

use bytes::Bytes;
use moim_alloc::Counting;
use moim_core::object::paged::{Miss, Name, PageSource};
use moim_protocol::Input;
use moim_protocol::api::{BatchId, ListedPage, ReadId};
use moim_protocol::keyspace::{self, META_BATCH, META_CLOCK_BOUND, META_COMPLETE, META_SEEN_RUNS};
use moim_protocol::stored_vote::EXCERPT_RULE;
use moim_protocol::summary::SummaryRead;
use moim_storage::excerpt::Excerpts;
use moim_storage::memory::MemoryEngine;
use moim_storage::patch::patch_for;
use moim_storage::{Batch, Durability, Engine, Family, PageLimit, Write};

use crate::counts::Totals;

/// The log stores an operation, a family and two lengths before each key.
const WRITE_HEAD_BYTES: usize = 10;

/// The records that a node also writes without requests.
const PERIODIC: [&[u8]; 4] = [META_BATCH, META_CLOCK_BOUND, META_COMPLETE, META_SEEN_RUNS];

struct Pages(MemoryEngine);

impl std::fmt::Debug for Pages {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Pages")
    }
}

impl PageSource for Pages {
    fn read(&self, key: &Bytes, _may_defer: bool) -> Result<Option<Bytes>, Miss> {
        self.0.get(Family::Data, key).or(Err(Miss::Unreadable))
    }
}

pub(crate) struct Disk {
    pages: Arc<Pages>,
    excerpts: Excerpts,
    /// The last batch that is not synced yet.
    unsynced: Option<BatchId>,
    /// Whether requests have caused any of the unsynced batches.
    has_request_writes: bool,
}

impl Disk {
    pub(crate) fn new() -> Self {
        let pages = Arc::new(Pages(MemoryEngine::new(None)));
        let excerpts = Excerpts::new(EXCERPT_RULE);
        Self { pages, excerpts, unsynced: None, has_request_writes: false }
    }

    pub(crate) fn pages(&self) -> Arc<dyn PageSource> {
        Arc::<Pages>::clone(&self.pages)
    }

    #[inline(never)]
    pub(crate) fn commit(&mut self, id: BatchId, batch: &Batch, totals: &mut Totals) {
        let logged_bytes = uncounted(totals, || self.logged_bytes(batch));
        let apply = || self.pages.0.apply(std::slice::from_ref(batch), Durability::Written);
        uncounted(totals, apply).expect("the memory engine does not fail");
        self.unsynced = Some(id);
        if batch.iter().all(is_periodic) {
            return;
        }
        self.has_request_writes = true;
        totals.logged_bytes += logged_bytes as u64;
        for write in batch {
            totals.pages += u64::from(is_page(write));
        }
    }

    /// A load is so short that the log still has the previous value of each key.
    fn logged_bytes(&mut self, batch: &Batch) -> usize {
        let base_of = |key: &[u8]| self.pages.0.get(Family::Data, key).ok().flatten();
        let had_part = |key: &[u8], place: std::ops::Range<usize>, part: &[u8]| {
            let source = self.pages.0.get(Family::Meta, key).ok().flatten();
            source.is_some_and(|it| it.get(place) == Some(part))
        };
        let bytes = |write: &Write| {
            let excerpt = self.excerpts.excerpt_for(write, had_part);
            let patch = excerpt.or_else(|| patch_for(write, keyspace::PATCH_RULE, base_of));
            patch.as_ref().unwrap_or(write).bytes() + write.count() * WRITE_HEAD_BYTES
        };
        let total = batch.iter().map(bytes).sum();
        self.excerpts.end_record();
        total
    }

    /// Syncs all committed batches as one group. Returns the last one, and whether the group has writes of requests.
    pub(crate) fn sync(&mut self) -> Option<(BatchId, bool)> {
        Some((self.unsynced.take()?, std::mem::take(&mut self.has_request_writes)))
    }

    #[inline(never)]
    pub(crate) fn load(&self, id: ReadId, family: Family, key: &[u8]) -> Input {
        Input::Loaded(id, self.pages.0.get(family, key).map_err(|error| error.to_string()))
    }

    #[inline(never)]
    pub(crate) fn list(
        &self,
        id: ReadId,
        family: Family,
        keys: std::ops::Range<&[u8]>,
        entries_max: usize,
        totals: &mut Totals,
    ) -> Input {
        let limit = PageLimit { entries_max, bytes_max: usize::MAX };
        let page = uncounted(totals, || self.pages.0.scan(family, keys, limit));
        let page = page.map_err(|error| error.to_string());
        Input::Listed(id, page.map(ListedPage::from))
    }

    #[inline(never)]
    pub(crate) fn list_summaries(
        &self,
        id: ReadId,
        read: &SummaryRead,
        totals: &mut Totals,
    ) -> Input {
        let page = uncounted(totals, || read.run(&self.pages.0));
        Input::Listed(id, page.map_err(|error| error.to_string()))
    }
}

fn uncounted<T>(totals: &mut Totals, work: impl FnOnce() -> T) -> T {
    let before = Counting::allocations();
    let result = work();
    totals.engine_allocations += Counting::allocations() - before;
    result
}

fn is_periodic(write: &Write) -> bool {
    matches!(write, Write::Put { family: Family::Meta, key, .. } if PERIODIC.contains(&&key[..]))
}

fn is_page(write: &Write) -> bool {
    matches!(write, Write::Put { family: Family::Data, key, .. }
        if keyspace::is_row_of_volume(key) && !matches!(Name::of_key(key), Some(Name::Tail(_))))
}
