//! Finds the entries of a memory table that are due for the sweep.
//!
//! The table remembers the range that the current pass has searched, and the earliest sweep time
//! in it. Each write lowers that time if necessary. Searches skip the range until the time comes.

use std::ops::Range;

use bytes::Bytes;
use parking_lot::Mutex;

use super::Memtable;
use crate::summary::{NEVER, SummaryRule, has_come};
use crate::{Family, PageLimit};

/// The most entries that one search examines. Writers wait meanwhile.
const SEARCH_ENTRIES: usize = if cfg!(test) { 5 } else { 2 << 10 };

/// The result of the earlier searches, if any.
#[derive(Debug, Default)]
pub(super) struct DueMemo(Mutex<Option<Searched>>);

#[derive(Clone, Debug)]
struct Searched {
    rule: SummaryRule,
    range: Range<Bytes>,
    /// A lower bound on the sweep times in the range.
    earliest_ms: u64,
}

impl Clone for DueMemo {
    fn clone(&self) -> Self {
        Self(Mutex::new(self.0.lock().clone()))
    }
}

impl DueMemo {
    /// Records a new value of [`Family::Data`].
    pub(super) fn note_write(&mut self, key: &[u8], value: &[u8]) {
        if let Some(searched) = self.0.get_mut() {
            searched.earliest_ms = searched.earliest_ms.min(searched.rule.sweep_ms(key, value));
        }
    }
}

impl Searched {
    /// Whether a search at `from` can extend this range. A new pass over a due range starts again,
    /// because the due entries may have been overwritten.
    fn is_extended_by(&self, from: &[u8], now_ms: u64) -> bool {
        let is_new_pass = self.range.start == from && has_come(self.earliest_ms, now_ms);
        (&self.range.start[..]..=&self.range.end[..]).contains(&from) && !is_new_pass
    }
}

/// The due entries at the start of a range.
#[derive(Debug, Default)]
pub(crate) struct DueValues {
    pub(crate) values: Vec<(Bytes, Bytes)>,
    /// The first key that was not examined, if any.
    pub(crate) next: Option<Bytes>,
}

impl Memtable {
    /// Searches the start of a range. All calls must pass the same rule.
    pub(crate) fn due(
        &self,
        rule: SummaryRule,
        range: &Range<&[u8]>,
        now_ms: u64,
        limit: PageLimit,
    ) -> DueValues {
        let mut from = Bytes::copy_from_slice(range.start);
        let mut memo = self.due_memo.0.lock();
        memo.take_if(|searched| !searched.is_extended_by(&from, now_ms));
        let empty = || Searched { rule, range: from.clone()..from.clone(), earliest_ms: NEVER };
        let searched = memo.get_or_insert_with(empty);
        if !has_come(searched.earliest_ms, now_ms) {
            from = searched.range.end.clone();
        }
        let mut found = DueValues::default();
        if &from[..] >= range.end {
            return found;
        }
        let table = self.table(Family::Data);
        let order = table.order.view(&table.entries);
        for (seen, entry) in order.within(&from[..]..range.end).enumerate() {
            let key = entry.key.to_bytes();
            if seen == SEARCH_ENTRIES || found.values.len() >= limit.entries_max.max(1) {
                found.next = Some(key);
                break;
            }
            let sweep_ms = entry.value.bytes().map_or(NEVER, |value| rule.sweep_ms(&key, value));
            searched.earliest_ms = searched.earliest_ms.min(sweep_ms);
            if has_come(sweep_ms, now_ms) {
                found.values.extend(entry.value.to_shared().map(|value| (key, value)));
            }
        }
        let reached = found.next.as_deref().unwrap_or(range.end);
        if reached > &searched.range.end[..] {
            searched.range.end = Bytes::copy_from_slice(reached);
        }
        found
    }
}
