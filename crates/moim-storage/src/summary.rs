//! Short descriptions of the values of [`Family::Data`], for work that does not need the values.
//!
//! The engine does not understand values, so its caller supplies a [`SummaryRule`]. Sorted tables
//! store the rule's results. The functions here compute them from a scan, for all other engines.

use std::ops::Range;

use bytes::Bytes;

use crate::page::PageBuilder;
use crate::{Engine, Family, Gaps, Page, PageLimit, StorageError};

/// A time that never comes.
pub const NEVER: u64 = u64::MAX;

/// The times from which an entry needs work, in milliseconds on the caller's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Due {
    /// From this time on, the [reclaim rule](crate::ReclaimRule) shrinks or removes the entry.
    pub reclaim_ms: u64,
    /// An estimate of the bytes that the reclaim rule then frees.
    pub reclaim_bytes: usize,
    /// From this time on, [`Engine::due`] returns the entry.
    pub sweep_ms: u64,
}

impl Due {
    /// The times of an entry that never needs work.
    pub const NEVER: Self = Self { reclaim_ms: NEVER, reclaim_bytes: 0, sweep_ms: NEVER };
}

/// Describes an entry, given its key and value. Both functions must depend only on their
/// arguments, and must not panic on any input.
#[derive(Clone, Copy, Debug)]
pub struct SummaryRule {
    /// Identifies the rule on disk. Raise it if a function's results change, so that the engine
    /// ignores the stored results of the earlier rule.
    pub version: u32,
    /// Appends the entry's summary to the buffer.
    pub summarize: fn(&[u8], &[u8], &mut Vec<u8>),
    /// Returns the entry's times. It runs for each write, so it must be cheap.
    pub due: fn(&[u8], &[u8]) -> Due,
}

impl PartialEq for SummaryRule {
    fn eq(&self, other: &Self) -> bool {
        self.version == other.version
    }
}

impl Eq for SummaryRule {}

impl SummaryRule {
    /// Returns the summary of an entry.
    pub fn summary(self, key: &[u8], value: &[u8]) -> Bytes {
        let mut summary = Vec::new();
        (self.summarize)(key, value, &mut summary);
        summary.into()
    }

    /// Returns [`Due::sweep_ms`] of an entry.
    pub fn sweep_ms(self, key: &[u8], value: &[u8]) -> u64 {
        (self.due)(key, value).sweep_ms
    }
}

/// One page of [`Engine::due`].
#[derive(Clone, Debug, Default)]
pub struct DuePage {
    /// Keys and their summaries, in key order. The page may be empty before the range ends.
    pub entries: Vec<(Bytes, Bytes)>,
    /// The key at which the next page starts, or `None` at the end of the range.
    pub next: Option<Bytes>,
    /// See [`Page::read_bytes`].
    pub read_bytes: u64,
}

/// Whether `time_ms` has come at `now_ms`.
pub(crate) const fn has_come(time_ms: u64, now_ms: u64) -> bool {
    time_ms <= now_ms && time_ms != NEVER
}

/// Returns the smallest key after `key`.
pub(crate) fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Implements [`Engine::summaries`] with a scan.
pub(crate) fn scan_summaries(
    engine: &(impl Engine + ?Sized),
    rule: SummaryRule,
    range: Range<&[u8]>,
    gaps: &Gaps,
    limit: PageLimit,
) -> Result<Page, StorageError> {
    let mut page = PageBuilder::new(limit);
    let mut read_bytes = 0;
    for part in gaps.parts(range) {
        let values = engine.scan(Family::Data, part, limit)?;
        read_bytes += values.read_bytes;
        let mut entries = values.entries.iter();
        let flow = entries.try_for_each(|(key, it)| page.share(key.clone(), rule.summary(key, it)));
        if flow.is_break() || values.more {
            return Ok(Page { more: true, ..page.finish(read_bytes) });
        }
    }
    Ok(page.finish(read_bytes))
}

/// Implements [`Engine::due`] with a scan.
pub(crate) fn scan_due(
    engine: &(impl Engine + ?Sized),
    rule: SummaryRule,
    range: Range<&[u8]>,
    now_ms: u64,
    limit: PageLimit,
) -> Result<DuePage, StorageError> {
    let values = engine.scan(Family::Data, range, limit)?;
    let next = if values.more { values.entries.last().map(|(key, _)| after(key)) } else { None };
    let due = values.entries.iter().filter(|it| has_come(rule.sweep_ms(&it.0, &it.1), now_ms));
    let entries = due.map(|(key, value)| (key.clone(), rule.summary(key, value))).collect();
    Ok(DuePage { entries, next, read_bytes: values.read_bytes })
}
