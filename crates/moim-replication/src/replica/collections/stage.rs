//! Stages the rows of a fetched collection, and deletes the rows that an earlier run has staged. Staging takes many turns,
//! so that other keys are served meanwhile.

use moim_core::object::{Collection, Header};
use moim_protocol::api::{DiskRoom, Effect, ListedPage, ReadId, ReplicaError};
use moim_protocol::keyspace;
use moim_state::node_state::{NodeState, Purpose};
use moim_storage::Family;

use super::room::Reservation;
use super::{QueueId, Transfer, Waiter};
use crate::replica::Replica;

/// The rows of a fetched collection are staged if its new elements take more than this many chunks.
const UNSTAGED_CHUNKS_MAX: u64 = 4;

/// Staging pauses while this part of `unsynced_bytes_max` waits for the disk.
const UNSYNCED_PART: u64 = 8;

/// The most markers of staged rows that are read at once.
const MARKERS_MAX: usize = 1_024;

/// The search for the rows that an earlier run has staged. It starts with the first transfer of this run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum LeftOverRows {
    #[default]
    Unknown,
    Reading(ReadId),
    Deleted,
}

/// Whether a transfer should pause until more of its writes are synced. On a full disk it goes on, and fails if it must write.
pub(super) fn is_disk_behind(state: &NodeState) -> bool {
    state.disk_room != DiskRoom::Exhausted
        && state.store.unsynced_bytes() > state.options.unsynced_bytes_max / UNSYNCED_PART
}

impl Replica {
    pub(super) fn look_for_left_over_rows(&mut self, state: &mut NodeState) {
        if self.collection_transfers.left_over == LeftOverRows::Unknown {
            let (id, (from, to)) = (state.store.next_read(), keyspace::staged_range());
            self.collection_transfers.left_over = LeftOverRows::Reading(id);
            state.effects.push(Effect::List {
                id,
                family: Family::Meta,
                from,
                to,
                limit: MARKERS_MAX,
            });
        }
    }

    /// Deletes the rows of the markers that an earlier run has left.
    pub(super) fn on_markers(&mut self, page: Result<ListedPage, String>, state: &mut NodeState) {
        let is_all = page.as_ref().is_ok_and(|page| !page.more);
        self.collection_transfers.left_over =
            if is_all { LeftOverRows::Deleted } else { LeftOverRows::Unknown };
        for (marker, _) in page.unwrap_or_default().entries {
            state.store.write_rows(|rows, writes| rows.discard_left_over(&marker, writes));
        }
    }

    /// Ends the first job of a key with a fetched collection, which has brought elements of `added_bytes`. If this node
    /// will store many new rows, it stages them first.
    pub(super) fn take_fetched(
        &mut self,
        queue: &QueueId,
        whole: Collection,
        added_bytes: u64,
        state: &mut NodeState,
    ) {
        let key = &queue.key;
        let Some(catch_up) = self.collection_transfers.keys.get(queue) else { return };
        let is_read = catch_up.jobs.front().is_some_and(|it| matches!(it.waiter, Waiter::Read(..)));
        let gets_pages = state.store.pages.replaces_rows() && state.may_convert();
        let gets_rows =
            !gets_pages && (!is_read || state.placement.repairs(catch_up.target.place()));
        state.store.large.keep_unstored(key, &whole);
        let mut result = Ok(Some(whole.clone()));
        if gets_rows && added_bytes > UNSTAGED_CHUNKS_MAX * state.options.catch_up_chunk_bytes {
            let bytes = usize::try_from(whole.size().bytes).unwrap_or(usize::MAX);
            match state.check_room(&Header::Collection(whole.clone()), bytes, Purpose::WriteBack) {
                Ok(()) => {
                    state.store.write_rows(|rows, out| rows.begin_staging(key, whole.clone(), out));
                    self.collection_transfers.begin(
                        queue,
                        Transfer::Staging(whole),
                        Reservation::NONE,
                        state,
                    );
                    self.collection_transfers.progress.note(
                        key,
                        queue.source(),
                        0,
                        state.now.mono_ms,
                    );
                    return self.stage(queue, state);
                }
                Err(_) if is_read => {}
                Err(why) => result = Err(why),
            }
        }
        self.end_job(queue, result, state);
        self.continue_catch_up(queue, state);
    }

    /// Stages the next chunk of rows, if the disk keeps up.
    pub(super) fn stage(&mut self, queue: &QueueId, state: &mut NodeState) {
        let key = &queue.key;
        let is_full = state.disk_room == DiskRoom::Exhausted;

        let limits = (state.options.catch_up_chunk_bytes, state.now.mono_ms);
        if is_full {
            state.store.write_rows(|rows, writes| rows.discard(|staged, _| staged == key, writes));
        } else if is_disk_behind(state) {
            return self.collection_transfers.tick_within(1, state);
        } else if !state.store.write_rows(|rows, writes| rows.stage(key, limits, writes)) {
            // Staging never repeats a chunk, so the time can stand for its position.
            self.collection_transfers.progress.note(
                key,
                queue.source(),
                state.now.mono_ms,
                state.now.mono_ms,
            );
            return self.collection_transfers.tick_within(1, state);
        }
        self.collection_transfers.progress.succeed(key, queue.source());
        if let Some(Transfer::Staging(whole)) = self.collection_transfers.end(queue, state) {
            let result = if is_full { Err(ReplicaError::DiskFull) } else { Ok(Some(whole)) };
            self.end_job(queue, result, state);
            self.continue_catch_up(queue, state);
        }
    }
}
