//! Merges the summaries of the memory tables with those of the sorted tables.

use std::ops::Range;

use super::{DueSearch, LsmEngine, Tables, merge, view};
use crate::files::Files;
use crate::memtable::Lookup;
use crate::page::PageBuilder;
use crate::summary::{self, DuePage, SummaryRule};
use crate::{Family, Gaps, Page, PageLimit, StorageError};

/// Implements [`crate::Engine::summaries`].
pub(super) fn summaries<F: Files, T: Tables>(
    engine: &LsmEngine<F, T>,
    rule: SummaryRule,
    range: Range<&[u8]>,
    gaps: &Gaps,
    limit: PageLimit,
) -> Result<Page, StorageError> {
    view::first_page(range, |range| {
        let memtables = engine.inner.memtables.read();
        let Some(tables) = engine.inner.tables.summary_view(rule) else {
            drop(memtables);
            let page =
                summary::scan_summaries(engine, rule, &range.start..&range.end, gaps, limit)?;
            return Ok((page, range.end));
        };
        let slices = memtables.layers().map(|table| table.slice(Family::Data, &range, gaps, limit));
        let mut slices: Vec<_> = slices.collect();
        drop(memtables);
        for (key, value) in slices.iter_mut().flat_map(|slice| &mut slice.entries) {
            *value = value.as_ref().map(|value| rule.summary(key, value));
        }
        merge::page(slices, &*tables, Family::Data, range, gaps, limit)
    })
}

/// Implements [`crate::Engine::due`].
pub(super) fn due<F: Files, T: Tables>(
    engine: &LsmEngine<F, T>,
    rule: SummaryRule,
    range: Range<&[u8]>,
    now_ms: u64,
    limit: PageLimit,
) -> Result<DuePage, StorageError> {
    if range.is_empty() {
        return Ok(DuePage::default());
    }
    let inner = &engine.inner;
    let memtables = inner.memtables.read();
    let Some(tables) = inner.tables.summary_view(rule) else {
        drop(memtables);
        return summary::scan_due(engine, rule, range, now_ms, limit);
    };
    let mut recent = memtables.active.due(rule, &range, now_ms, limit);
    if let Some(frozen) = &memtables.frozen {
        let mut older = frozen.due(rule, &range, now_ms, limit);
        older.values.retain(|(key, _)| memtables.active.get(Family::Data, key) == Lookup::Unknown);
        recent.values.extend(older.values);
        recent.next = recent.next.into_iter().chain(older.next).min();
    }
    drop(memtables);
    let is_overwritten = &|key: &[u8]| inner.find(Family::Data, key) != Lookup::Unknown;
    let search =
        DueSearch { range, pause_at: recent.next.as_deref(), now_ms, limit, is_overwritten };
    let DuePage { entries: stored, mut next, read_bytes } = tables.due(&search)?;

    let reached = recent.values.iter().filter(|(key, _)| next.as_ref().is_none_or(|it| key < it));
    let summaries = reached.map(|(key, value)| (key.clone(), rule.summary(key, value)));
    let mut entries: Vec<_> = summaries.chain(stored).collect();
    // After a concurrent flush, both sides may have a key. The stable sort keeps the newer first.
    entries.sort_by(|one, other| one.0.cmp(&other.0));
    entries.dedup_by(|one, other| one.0 == other.0);
    let mut page = PageBuilder::new(limit);
    for (key, summary) in entries {
        if page.share(key.clone(), summary).is_break() {
            next = Some(key);
            break;
        }
    }
    Ok(DuePage { entries: page.finish(read_bytes).entries, next, read_bytes })
}
