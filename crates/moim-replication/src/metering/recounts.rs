//! Reads the pages for the store's recounts. There are two reasons for a recount:
//!
//! - The disk has objects that an earlier release has not counted, or a salvage has discarded the sizes.
//! - A consistent group has replaced or deleted a key that was not cached. The store takes such a key for a new one, so
//!   it then counts more keys than the group has.

use std::collections::BTreeSet;

use moim_core::merkle::Place;
use moim_protocol::api::{ListedPage, ReadId};
use moim_protocol::summary::SummaryRead;
use moim_state::node_state::NodeState;
use moim_state::rate_limiter::Grant;

use super::Metering;

/// The most pages that are read in one tick.
const PAGES_PER_TICK: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Recounts {
    /// The trees of the current round and of the next one. A tree that is always wrong must not delay the others.
    current: BTreeSet<Place>,
    next: BTreeSet<Place>,
    last: Option<Place>,
    reading: Option<ReadId>,
    pages_left: u32,
}

impl Recounts {
    pub(super) fn request(&mut self, place: Place) {
        if !self.current.contains(&place) && self.last != Some(place) {
            self.next.insert(place);
        }
    }

    pub(super) fn on_tick(&mut self, state: &mut NodeState) {
        if self.current.is_empty() {
            self.current = std::mem::take(&mut self.next);
        }
        self.pages_left = PAGES_PER_TICK;
        self.read_page(state);
    }

    fn read_page(&mut self, state: &mut NodeState) {
        if !state.store.is_recounting() {
            self.last = self.current.pop_first().inspect(|&place| state.store.start_recount(place));
        }
        if self.reading.is_none()
            && self.pages_left > 0
            && state.store.is_recounting()
            && state.pay_for_scans() == Grant::Go
            && let Some(range) = state.store.next_recount_range(state.durable())
        {
            self.pages_left -= 1;
            self.reading =
                Some(state.read_summaries(SummaryRead::new(range, state.options.sweep_page_keys)));
        }
    }
}

impl Metering {
    pub fn awaits_page(&self, id: ReadId) -> bool {
        self.recounts.reading == Some(id)
    }

    /// Handles the page of a recount. After a read error, the next tick tries again.
    pub fn on_page(&mut self, page: Option<ListedPage>, state: &mut NodeState) {
        self.recounts.reading = None;
        if let Some(page) = page {
            state.note_scanned(page.read_bytes);
            state.store.add_recount_page(page);
            self.recounts.read_page(state);
        }
    }
}
