//! Reads a page of summaries, for the server and for all simulated disks.

use bytes::Bytes;
use moim_storage::{Engine, Gaps, PageLimit, StorageError};

use super::SUMMARY_RULE;
use crate::disk::ListedPage;

/// The size limit of a page. An engine without stored summaries applies it to the values.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// A request for the summaries in a range of the data family.
#[derive(Clone, Debug)]
pub struct SummaryRead {
    /// The first persisted key.
    pub from: Bytes,
    /// The end of the range, exclusive.
    pub to: Bytes,
    /// The parts of the range to skip. A read of due entries has none.
    pub gaps: Gaps,
    /// The maximum number of entries.
    pub limit: usize,
    /// Selects the entries that are due for the sweep at this Unix millisecond. Such a page may be
    /// empty before the range ends, and may miss concurrent writes.
    pub due_ms: Option<u64>,
}

impl SummaryRead {
    /// A request for all entries.
    pub fn new((from, to): (Bytes, Bytes), limit: usize) -> Self {
        Self { from, to, gaps: Gaps::NONE, limit, due_ms: None }
    }

    /// Reads the page from an engine. May block.
    pub fn run(&self, engine: &dyn Engine) -> Result<ListedPage, StorageError> {
        let range = &self.from[..]..&self.to[..];
        let limit = PageLimit { entries_max: self.limit, bytes_max: PAGE_BYTES_MAX };
        let Some(due_ms) = self.due_ms else {
            return engine.summaries(SUMMARY_RULE, range, &self.gaps, limit).map(ListedPage::from);
        };
        let page = engine.due(SUMMARY_RULE, range, due_ms, limit)?;
        Ok(ListedPage {
            entries: page.entries,
            more: page.next.is_some(),
            skipped_to: page.next,
            read_bytes: page.read_bytes,
        })
    }

    /// Computes the page from a page of the values in the same range.
    pub fn summarize(&self, values: &ListedPage) -> ListedPage {
        let wanted = values.entries.iter().filter(|(key, value)| {
            self.due_ms.is_none_or(|due_ms| SUMMARY_RULE.sweep_ms(key, value) <= due_ms)
        });
        let entries: Vec<_> =
            wanted.map(|(key, value)| (key.clone(), SUMMARY_RULE.summary(key, value))).collect();
        let read_bytes = entries.iter().map(|(key, it)| (key.len() + it.len()) as u64).sum();
        ListedPage { entries, more: values.more, skipped_to: values.next_key(), read_bytes }
    }
}
