//! Frees the disk space of large trims.
//!
//! Each write of a paged collection also deletes some of its garbage. A trim can leave gigabytes, and no write may follow it. So
//! every owner notes the long lists of garbage in the entries that it applies, and the leader works through them in further entries.
//!
//! If all owners restart, the rest of a trim's garbage can wait for the next write of its key. So
//! can the pages of an unfinished conversion.

use std::collections::BTreeMap;

use moim_core::merkle::Place;
use moim_core::object::paged::{Name, Volume};
use moim_protocol::consensus::RowWrite;
use moim_protocol::keyspace;
use moim_state::node_state::NodeState;
use moim_state::pages::COLLECTED_ROWS;

/// A list with up to this many pages waits for the next write of its collection.
const SHORT_LIST_PAGES: usize = 32;

/// A longer list waits this many milliseconds for that write.
const WAIT_MS: u64 = 1_000;

/// A list is tried again after this many milliseconds if it could not be read, or if its entry was not chosen.
const RETRY_MS: u64 = 10_000;

/// The long lists of one group by volume and version, each with the time at which it is due.
#[derive(Debug, Default)]
pub(super) struct Garbage(BTreeMap<(u128, u64), u64>);

impl Garbage {
    /// Notes the changes of lists among the rows of an entry.
    pub(super) fn note(&mut self, rows: &[RowWrite], now_ms: u64) {
        for row in rows {
            match (row, row.in_volume()) {
                (RowWrite::DeleteAll(id), _) => self.0.retain(|(volume, _), _| volume != id),
                (RowWrite::Delete(_), Some((id, Name::Garbage(version)))) => {
                    self.0.remove(&(id, version));
                }
                (RowWrite::Put(_, list), Some((id, Name::Garbage(version)))) => {
                    if let Some(due_ms) = self.0.get_mut(&(id, version)) {
                        *due_ms = now_ms;
                    } else if Volume::lists_more_than(list, SHORT_LIST_PAGES) {
                        self.0.insert((id, version), now_ms + WAIT_MS);
                    }
                }
                _ => {}
            }
        }
    }

    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        self.0.values().any(|&due_ms| due_ms <= now_ms)
    }

    /// Returns the deletions for one entry. It leaves out the volumes that the entry writes anyway.
    pub(super) fn collect(
        &mut self,
        place: Place,
        is_written: impl Fn(u128) -> bool,
        state: &mut NodeState,
    ) -> Vec<RowWrite> {
        let (mut rows, now_ms) = (Vec::new(), state.now.mono_ms);
        for (&(id, version), due_ms) in &mut self.0 {
            let (start, room) = (rows.len(), (2 * COLLECTED_ROWS).saturating_sub(rows.len()));
            if room == 0 || *due_ms > now_ms || is_written(id) {
                continue;
            }
            *due_ms = now_ms + RETRY_MS;
            let volume = state.store.pages.volume(&keyspace::group_row(place, &id.to_be_bytes()));
            volume.collect(version.saturating_sub(1), version, room, &mut rows);
            // A read has failed, so the list is unchanged.
            if let [(_, Some(_))] = rows[start..] {
                rows.pop();
            }
        }
        rows.into_iter().map(RowWrite::of_volume).collect()
    }
}
