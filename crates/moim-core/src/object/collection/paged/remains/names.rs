//! Tells which fields and members a damaged volume no longer had, from its index for scans.
//!
//! A lost branch takes its edits with it, so the leaves below it can still have removed elements. The index records the same
//! removals in pages of its own. It is read once and in order, and each name then takes eight bytes of memory.

use super::super::super::Element;
use super::super::super::tree::Role;
use super::super::{PagedVersion, Rule, scan_index};
use super::Walk;

#[derive(Debug)]
pub(super) struct Names {
    walk: Walk,
    /// The kinds and hashes of the entries that were read, in ascending order.
    prefixes: Vec<u64>,
}

impl Names {
    pub(super) fn new(version: Option<&PagedVersion>) -> Self {
        let index = version.filter(|_| Rule::SalvageReadsIndex.holds()).map(|it| &it.trees.by_hash);
        Self { walk: Walk::new(index, Role::Index), prefixes: Vec::new() }
    }

    /// Reads one page of the index. Returns true instead if none is left.
    pub(super) fn advance(&mut self) -> bool {
        if self.walk.unread.is_empty() {
            return true;
        }
        self.prefixes.extend(self.walk.step().iter().map(|it| scan_index::prefix(it)));
        false
    }

    /// Whether the index proves that the pages had no element with this name.
    pub(super) fn lacks(&self, element: &Element) -> bool {
        element.is_scanned() && {
            let entry = scan_index::entry(element);
            self.prefixes.binary_search(&scan_index::prefix(&entry)).is_err()
                && !self.walk.has_gap_at(&entry)
        }
    }
}
