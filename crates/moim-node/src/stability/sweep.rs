//! The sweep: looks through what is stored, a page at a time, for what may be forgotten. Through the node and not by the
//! engine's compaction, so that memory and trees follow, and so that a key is judged by its newest state.
//!
//! It keeps up with the rate at which keys come and go: while it finds much to forget it goes faster, up to a few keys for each that
//! is written. So it costs little where keys stay, and elsewhere in proportion to the writes.

use bytes::Bytes;
use moim_storage::Family;

use super::Stability;
use crate::api::{Effect, ListedPage, ReadId};
use crate::keyspace;
use crate::target::Target;
use crate::turn::Turn;

/// Where the sweep stands.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// A page being read.
    reading: Option<ReadId>,
    /// The next persisted key; empty before the first.
    from: Bytes,
    /// Pages left in this tick.
    pages_left: u64,
    /// Objects that had been written, and forgotten, when this tick began.
    written: u64,
    forgotten: u64,
    /// When the next pass over everything may begin, on the monotonic clock.
    next_pass_mono_ms: u64,
}

/// Above every persisted key: no partition has this number.
const END: &[u8] = &[0xff; 2];

/// Keys that are looked at in addition for each that was forgotten in the last tick. The sweep gains speed where more than one in so
/// many may be forgotten, so that is about how many there are at the most. To have fewer, it would read more values in vain.
const KEYS_PER_FORGOTTEN: u64 = 3;

impl Sweep {
    /// Goes on, if it is time.
    pub(super) fn go_on(&mut self, turn: &mut Turn) {
        self.pages_left = self.pages_of_tick(turn);
        let begins = self.from.is_empty();
        if begins && turn.now.mono_ms < self.next_pass_mono_ms {
            return;
        }
        if begins {
            self.next_pass_mono_ms = turn.now.mono_ms + u64::from(turn.options.sweep_period_ms);
        }
        self.read_page(turn);
    }

    fn pages_of_tick(&mut self, turn: &Turn) -> u64 {
        let since = |last: &mut u64, now: u64| now - std::mem::replace(last, now);
        let written = since(&mut self.written, turn.store.written());
        let forgotten = since(&mut self.forgotten, turn.stats.forgotten);
        let more_keys = KEYS_PER_FORGOTTEN * forgotten.min(written);
        let more_pages = more_keys / turn.options.sweep_page_keys as u64;
        u64::from(turn.options.sweep_pages_per_tick) + more_pages
    }

    fn read_page(&mut self, turn: &mut Turn) {
        if self.reading.is_some() || self.pages_left == 0 {
            return;
        }
        self.pages_left -= 1;
        let id = turn.store.next_read();
        self.reading = Some(id);
        let (from, to) = (self.from.clone(), Bytes::from_static(END));
        let (family, limit) = (Family::Data, turn.options.sweep_page_keys);
        turn.effects.push(Effect::List { id, family, from, to, limit });
    }
}

impl Stability {
    /// Whether a read is a page for the sweep.
    pub(crate) fn awaits_page(&self, id: ReadId) -> bool {
        self.sweep.reading == Some(id)
    }

    /// The page has been dealt with: on to the next. The sweep begins again with its next pass where one could not be read.
    pub(crate) fn end_page(&mut self, page: &Result<ListedPage, String>, turn: &mut Turn) {
        self.sweep.reading = None;
        let page = page.as_ref().ok().filter(|page| page.more);
        let last = page.and_then(|page| page.entries.last()).map(|(key, _)| key);
        let gets_on = last.is_none_or(|last| *last >= self.sweep.from);
        debug_assert!(gets_on, "the sweep would never end");
        self.sweep.from = last.map_or_else(Bytes::new, keyspace::after);
        if last.is_some() {
            self.sweep.read_page(turn);
        }
    }
}

/// A page for the sweep has been read. Returns the keys that deserve a closer look: the page may be older than what memory
/// holds, so they are judged by their present state.
pub(crate) fn to_forget(page: &Result<ListedPage, String>, turn: &Turn) -> Vec<Target> {
    // Damage is for others to report and repair.
    let Ok(page) = page else { return Vec::new() };
    let is_candidate = |(_, encoded): &&(Bytes, Bytes)| may_be_forgotten(encoded, turn.now.wall_ms);
    let candidates = page.entries.iter().filter(is_candidate);
    let targets = candidates.filter_map(|(key, _)| turn.placement.target_of(key));
    // A copy kept for others has a hint of its own, which says when it goes.
    targets.filter(|target| turn.placement.owns(target)).collect()
}

/// Whether an encoded object is worth a closer look. Reads the fixed places only.
fn may_be_forgotten(encoded: &Bytes, wall_ms: u64) -> bool {
    let expires_ms = moim_core::object::expiry_of(encoded);
    let expired = expires_ms != 0 && expires_ms <= wall_ms;
    expired || !moim_core::object::is_plain_value(encoded)
}
