//! Finishes a long fetch from another data centre while local writes go on.
//!
//! A write deletes the staged versions of its key. A fetch that outgrows its memory therefore
//! continues in a second volume:
//!
//! 1. The node copies its collection there, so that only the difference crosses the long link.
//! 2. It turns that volume into the remote state.
//! 3. It merges a snapshot of its own collection into the volume.
//! 4. In one turn, it adds the writes since that snapshot, and stores the volume as its copy.
//!
//! `build` runs the first three steps. A fetch that fails leaves the volume for the next one.

use bytes::Bytes;
use moim_core::object::paged::{Rebuild, attempt};
use moim_core::object::{Collection, Header, JoinError};
use moim_state::node_state::NodeState;
use moim_state::pages::side_key;

use super::QueueId;
use super::build::{Build, Goal};
use super::room::Reservation;
use crate::replica::Replica;

/// The inputs of the third step.
#[derive(Debug)]
pub(super) struct SideMerge {
    fetched: Collection,
    snapshot: Collection,
}

impl SideMerge {
    /// Adds the writes since the snapshot to `merged`. If that fails, the ordinary join adds them.
    pub(super) fn finish(
        self,
        key: &Bytes,
        merged: &Collection,
        state: &mut NodeState,
    ) -> Collection {
        if !merged.can_be_large() {
            return self.fetched;
        }
        let node = state.own();
        let current = own_copy(key, state)
            .and_then(|own| attempt(|| merged.merge_changes(&self.snapshot, &own, node)).ok()?);
        let whole = current.unwrap_or_else(|| merged.to_large(node));
        // The write must not wait for a page, because a local write would overtake it.
        attempt(|| whole.update_indexes()).map_or(self.fetched, |()| whole)
    }
}

/// Returns this node's large collection with its elements.
fn own_copy(key: &Bytes, state: &mut NodeState) -> Option<Collection> {
    let held = state.store.peek_header(key)?;
    let stub = held.large()?;
    let opened = attempt(|| state.store.open(key, stub)).ok()?;
    opened.ok().or_else(|| state.store.large.find(stub.digest()))
}

impl Replica {
    /// Starts the third step, if the job is a write that merges with this node's copy.
    pub(super) fn begin_side_merge(
        &mut self,
        queue: &QueueId,
        fetched: Collection,
        state: &mut NodeState,
    ) {
        let job = self.collection_transfers.first_job(queue);
        if job.is_some_and(|it| it.background.is_some())
            && let Some(start) = fetched.base_version()
            && let Some(held) = state.store.peek_header(&queue.key)
            && let Err(JoinError::NeedsElements) = held.join(&Header::Collection(fetched.clone()))
            && let Some(own) = own_copy(&queue.key, state)
        {
            let merge = SideMerge { fetched: fetched.unloaded(), snapshot: own.unloaded() };
            let rebuild = Rebuild::copy(start.unloaded(), &fetched)
                .merging(&Header::Collection(own.unloaded()));
            let build = Build::new(Goal::SideMerge(rebuild, merge), Some(side_key(&queue.key)));
            return self.begin_build(queue, build, Reservation::NONE, state);
        }
        self.end_side_job(queue, fetched, state);
    }

    /// Ends the first job with a state of the side volume, so that its write can take that volume.
    pub(super) fn end_side_job(
        &mut self,
        queue: &QueueId,
        whole: Collection,
        state: &mut NodeState,
    ) {
        if self.collection_transfers.transfer(&queue.other()).is_none() {
            state.store.write_pages(|pages, writes| pages.adopt_side_volume(&queue.key, writes));
        }
        if let Some(catch_up) = self.collection_transfers.keys.get_mut(queue) {
            catch_up.was_outdated = false;
        }
        state.store.large.keep_unstored(&queue.key, &whole);
        self.end_job(queue, Ok(Some(whole)), state);
    }
}
