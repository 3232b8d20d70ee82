//! Turns the rows of a collection into pages, while its key stays available.
//!
//! The node copies a snapshot into a staged volume, a little in each turn. Writes go on as rows meanwhile. It then copies the
//! changes since that snapshot, until the pages equal the stored state, and switches the stub in the same turn.
//!
//! A node converts one key at a time. A conversion that fails leaves its staged pages, and the next write continues it.

use bytes::Bytes;
use moim_core::object::paged::{Allowance, Miss, Rebuild};
use moim_core::object::{Collection, Header};
use moim_protocol::mutations::{Mutation, PageMutation};
use moim_protocol::stored::StoredObject;
use moim_state::node_state::NodeState;

use super::QueueId;
use super::build::start_for;
use super::stage::is_disk_behind;
use crate::replica::Replica;

#[derive(Debug)]
pub(super) struct Conversion {
    key: Bytes,
    rebuild: Rebuild,
    /// The state that is being copied.
    snapshot: Collection,
    /// The state of the last write. It stays in memory even if the cache evicts it.
    latest: Collection,
}

impl Conversion {
    /// Does the work of one turn. Returns whether the conversion goes on.
    fn advance(&mut self, state: &mut NodeState) -> bool {
        let (key, held) = (self.key.clone(), state.store.peek_header(&self.key));
        let own = held.as_ref().and_then(Header::large);
        if !own
            .is_some_and(|own| own.digest() == self.latest.digest() && state.needs_conversion(own))
            || !state.store.pages.can_follow(&key, own, self.rebuild.draft.base())
        {
            return false;
        }
        if state.has_bug(Mutation::Pages(PageMutation::ConversionMissesWrites)) {
            self.snapshot = self.latest.clone();
        }
        let turn_bytes = state.options.pages.turn_bytes;
        match Allowance::deferring(u64::MAX).attempt(|| self.copy(turn_bytes)) {
            Ok(Some(paged)) => {
                let header = Header::Collection(paged.to_large(state.own()));
                state.store.put(key, StoredObject { header, encoded: Bytes::new() });
                false
            }
            Ok(None) => {
                let (draft, now_ms) = (&mut self.rebuild.draft, state.now.mono_ms);
                state.store.write_pages(|pages, writes| pages.spill(&key, draft, now_ms, writes));
                if !state.store.large.has_room_for_pages() {
                    draft.unload();
                }
                true
            }
            Err(miss) => miss == Miss::Later,
        }
    }

    /// Copies about this many bytes. Returns the pages if they equal the latest state.
    fn copy(&mut self, bytes: u64) -> Option<Collection> {
        while self.rebuild.draft.work_bytes < bytes {
            match self.rebuild.step() {
                Some(paged) if paged.digest() == self.latest.digest() => return Some(paged),
                Some(_) => {
                    self.rebuild.follow(&self.snapshot, &self.latest);
                    self.snapshot = self.latest.clone();
                }
                None => {}
            }
        }
        self.rebuild.draft.work_bytes = 0;
        None
    }
}

impl Replica {
    /// Notes the state that this node stores as rows, and starts its conversion if it belongs in pages.
    pub(super) fn begin_conversion(
        &mut self,
        key: &Bytes,
        rows: &Collection,
        state: &mut NodeState,
    ) {
        if let Some(conversion) = &mut self.collection_transfers.conversion {
            if conversion.key == key {
                conversion.latest = rows.clone();
            }
        } else if state.may_convert()
            && state.belongs_in_pages(rows)
            && let Some(start) = start_for(key, None, rows, state)
        {
            let (key, rebuild) = (Bytes::copy_from_slice(key), Rebuild::copy(start, rows));
            state.store.pin(&key);
            let conversion =
                Conversion { key, rebuild, snapshot: rows.clone(), latest: rows.clone() };
            self.collection_transfers.conversion = Some(Box::new(conversion));
            self.collection_transfers.tick_within(1, state);
            self.look_for_left_over_rows(state);
        }
    }

    pub(super) fn advance_conversion(&mut self, state: &mut NodeState) {
        let Some(conversion) = &mut self.collection_transfers.conversion else { return };
        // A transfer of the same key uses its staged versions too.
        if self.collection_transfers.keys.contains_key(&QueueId::local(&conversion.key))
            || self.loads.has(&conversion.key)
        {
            self.collection_transfers.tick_within(super::TICK_MS, state);
        } else if is_disk_behind(state) || conversion.advance(state) {
            self.collection_transfers.tick_within(1, state);
        } else {
            state.store.unpin(&conversion.key);
            self.collection_transfers.conversion = None;
        }
    }
}
