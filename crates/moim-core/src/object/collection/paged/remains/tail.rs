//! Reads the writes that are left of a damaged volume's tail. A removed element never returns, so their order is irrelevant.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::super::super::{Collection, Element};
use super::super::tail::{ROWS_MAX, TailRow};
use super::super::{Name, PageSource, PagedVersion, Rule};
use super::{FetchedRows, Queue};
use crate::clock::Hlc;
use crate::sort::CompactSort as _;

/// Damage can bring back the tails of earlier versions. A scan keeps the latest rows, as many as this many tails can have.
const TAILS_MAX: usize = 4;

/// A scan for all rows of tails.
#[derive(Debug, Default)]
pub(crate) struct TailScan {
    next: Option<Bytes>,
    rows: BTreeMap<u64, TailRow>,
}

/// The elements that those rows add and remove, each in storage order.
#[derive(Debug)]
pub(super) struct TailChanges {
    pub(super) added: Queue,
    removed: Vec<Arc<Element>>,
    /// If a row is lost, the time after which its elements were written.
    lost_after: Option<Hlc>,
}

impl TailScan {
    /// Reads one row. Returns true instead if the scan has ended. This must run in an attempt.
    pub(crate) fn advance(&mut self, rows: &FetchedRows) -> bool {
        let key = |number| Bytes::copy_from_slice(&Name::Tail(number).encode());
        let names = self.next.clone().unwrap_or_else(|| key(0))..key(u64::MAX);
        if names.is_empty() {
            return true;
        }
        let (name, rest) = rows.step(names).unwrap_or_else(|miss| miss.raise());
        if let Some(Name::Tail(number)) = name {
            let row = rows.read(&key(number), true).unwrap_or_else(|miss| miss.raise());
            self.rows
                .extend(row.and_then(|row| TailRow::decode(&row).ok()).map(|row| (number, row)));
            if self.rows.len() > TAILS_MAX * usize::from(ROWS_MAX) {
                self.rows.pop_first();
            }
        }
        self.next = Some(rest);
        false
    }

    /// Returns the length of the tail that leads from a root to the stub, or `None` if that root may be outdated.
    pub(super) fn length(&self, root: &PagedVersion, stub: &Collection) -> Option<u64> {
        if root.is_stored_as(stub) {
            return Some(0);
        }
        let start = root.position().tail().start;
        let mut rows = self.rows.range(start..start + u64::from(ROWS_MAX));
        rows.find(|(_, row)| row.digest == stub.digest()).map(|(last, _)| last + 1 - start)
    }

    /// Returns the changes up to the stub. Without a root, the rows of all versions count.
    pub(super) fn changes(&self, root: Option<&PagedVersion>, stub: &Collection) -> TailChanges {
        let start = root.map_or(0, |it| it.position().tail().start);
        let length = root.and_then(|it| self.length(it, stub)).unwrap_or(u64::MAX);
        let (mut added, mut removed, mut count) = (Vec::new(), Vec::new(), 0);
        for (_, row) in self.rows.range(start..start.saturating_add(length)) {
            if row.written <= stub.written() && Rule::SalvageReadsTail.holds() {
                added.extend_from_slice(&row.added);
                removed.extend_from_slice(&row.removed);
                count += 1;
            }
        }
        added.compact_sort_by(|a, b| a.storage_order(b));
        removed.compact_sort_by(|a, b| a.storage_order(b));
        let has_gap = count < length && Rule::LostTailIsNoRemoval.holds();
        let lost_after = root.filter(|_| has_gap).map(PagedVersion::written);
        TailChanges { added: added.into(), removed, lost_after }
    }
}

impl TailChanges {
    pub(super) fn removes(&self, element: &Element) -> bool {
        self.removed.binary_search_by(|it| it.storage_order(element)).is_ok()
    }

    pub(super) fn may_have_lost(&self, element: &Element) -> bool {
        self.lost_after.is_some_and(|time| element.id.time > time)
    }
}
