//! Keeps the pages that an entry deletes while a reader on this node, such as a backup, still needs them.
//!
//! The leader does not know the readers of the other owners. So each owner postpones such a deletion by itself, and stores a
//! marker in its place. No reader survives a restart, so the next run deletes all marked rows. A copy of the group leaves them out.
//!
//! Each postponed page takes about 40 bytes of memory outside the budget.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_core::object::paged::{NAME_BYTES, Name, Volume};
use moim_protocol::consensus::RowWrite;
use moim_protocol::keyspace;
use moim_protocol::mutations::{Mutation, PageMutation};
use moim_state::node_state::NodeState;
use moim_storage::{Family, Write};

use super::acceptor::row_write;

/// The most pages that one call of [`Postponed::release`] deletes.
const RELEASED_PAGES_MAX: usize = 2_048;

/// The postponed deletions of one group, by the id of their volume.
#[derive(Debug, Default)]
pub(super) struct Postponed(SlabMap<u128, Deletions>);

#[derive(Debug)]
struct Deletions {
    volume: Arc<Volume>,
    /// The ids of the pages.
    pages: BTreeSet<u64>,
    /// The same pages in the order of their deletion, each with the version that has dropped it.
    queue: VecDeque<(u64, u64)>,
    /// Whether the group has deleted the whole volume.
    is_dropped: bool,
}

/// Stores the marker of the row with this name, or of all rows with this id.
pub(super) fn mark(place: Place, name: &[u8], state: &mut NodeState) {
    if !state.has_bug(Mutation::Pages(PageMutation::PostponedRowsUnmarked)) {
        let key = keyspace::group_marker(place, name);
        state.store.write(Write::Put { family: Family::Meta, key, value: Bytes::new() });
    }
}

/// Deletes a marker and its rows. Returns false if the meta key is not a marker.
pub(super) fn delete_marked(marker: &Bytes, state: &mut NodeState) -> bool {
    let Some(key) = keyspace::marked_group_rows(marker) else { return false };
    state.store.write(if keyspace::is_row_of_volume(&key) {
        Write::Delete { family: Family::Data, key }
    } else {
        let (from, to) = keyspace::rows_range(&key);
        Write::DeleteRange { family: Family::Data, from, to }
    });
    state.store.write(Write::Delete { family: Family::Meta, key: marker.clone() });
    true
}

impl Postponed {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Writes the rows of an entry, apart from the deletions that must wait for a reader.
    pub(super) fn write_rows(&mut self, place: Place, rows: &[RowWrite], state: &mut NodeState) {
        let list_of = |row: &RowWrite| match row.in_volume()? {
            (_, Name::Garbage(version)) => Some(version),
            _ => None,
        };
        // The deletions of pages are followed by a write of the list that names them.
        for rows in rows.split_inclusive(|row| list_of(row).is_some()) {
            let dropped_by = rows.last().and_then(list_of).unwrap_or(u64::MAX);
            for row in rows {
                if self.postpone(place, row, dropped_by, state).is_none() {
                    state.store.write_group_row(row_write(place, row));
                }
            }
        }
    }

    /// Returns `None` unless the write deletes pages that are in use.
    fn postpone(
        &mut self,
        place: Place,
        row: &RowWrite,
        dropped_by: u64,
        state: &mut NodeState,
    ) -> Option<()> {
        let (id, page) = match (row, row.in_volume()) {
            _ if state.has_bug(Mutation::Pages(PageMutation::GroupReadersIgnored)) => return None,
            (RowWrite::Delete(name), Some((id, Name::Page(page)))) => (id, Some((name, page))),
            (RowWrite::DeleteAll(id), _) => (*id, None),
            _ => return None,
        };
        let volume = state.store.pages.in_use(&keyspace::group_row(place, &id.to_be_bytes()))?;
        page.is_none_or(|(_, page)| volume.is_in_use(page, dropped_by)).then_some(())?;
        let deletions = self.0.entry(id).or_insert_with(|| Deletions {
            volume: Arc::clone(volume),
            pages: BTreeSet::new(),
            queue: VecDeque::new(),
            is_dropped: false,
        });
        if let Some((name, page)) = page {
            deletions.pages.insert(page);
            deletions.queue.push_back((page, dropped_by));
            mark(place, name, state);
        } else {
            deletions.is_dropped = true;
            mark(place, &id.to_be_bytes(), state);
        }
        Some(())
    }

    /// Whether the group has deleted the row with this persisted key.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let id = keyspace::split_row(key).filter(|_| keyspace::is_row_of_volume(key));
        id.and_then(|(_, id)| self.0.get(&id)).is_some_and(|it| {
            it.is_dropped
                || matches!(Name::of_key(key), Some(Name::Page(id)) if it.pages.contains(&id))
        })
    }

    /// Deletes rows whose readers are gone. No page of a copy may be on its way from the disk, because it could have them.
    pub(super) fn release(&mut self, place: Place, state: &mut NodeState) {
        let mut room = RELEASED_PAGES_MAX;
        self.0.retain(|id, Deletions { volume, pages, queue, is_dropped }| {
            while room > 0
                && let Some((page, _)) = queue.pop_front_if(|it| !volume.is_in_use(it.0, it.1))
            {
                let key = volume.key(Name::Page(page));
                let name = &key[key.len() - size_of::<u128>() - NAME_BYTES..];
                delete_marked(&keyspace::group_marker(place, name), state);
                pages.remove(&page);
                room -= 1;
            }
            if *is_dropped && volume.oldest_in_use().is_none() {
                delete_marked(&keyspace::group_marker(place, &id.to_be_bytes()), state);
                *is_dropped = false;
            }
            *is_dropped || !queue.is_empty()
        });
    }

    /// Deletes all markers, because the caller deletes all rows of the group.
    pub(super) fn clear(&mut self, place: Place, state: &mut NodeState) {
        if !std::mem::take(self).is_empty() {
            let [from, to] = [0, keyspace::LOCAL_ROWS]
                .map(|id| keyspace::group_marker(place, &id.to_be_bytes()));
            state.store.write(Write::DeleteRange { family: Family::Meta, from, to });
        }
    }
}
