//! The sweep, which scans stored data page by page for keys that can be forgotten.
//!
//! It runs in the node instead of in the engine's compaction, so that the cache and the Merkle trees are updated too,
//! and so that each key is judged by its newest state.
//!
//! The sweep adapts to how fast keys are created and deleted. While it finds much to forget, it speeds up, to a few
//! keys per key written or to a fixed rate for a backlog. It thus costs little when keys are long-lived, and otherwise
//! costs in proportion to the deletions.
//!
//! After a pass that found only values without a deadline, the sweep rests until the next write.
//!
//! A long pass resumes after a restart. A page that cannot be read is skipped with the rest of its partition.
//!
//! The sweep reads live values too. It never rests on a node that evicts keys.

use bytes::Bytes;
use moim_core::object::Header;
use moim_protocol::api::{Effect, ListedPage, ReadId};
use moim_protocol::keyspace;
use moim_protocol::target::Target;
use moim_state::node_state::NodeState;
use moim_storage::Family;

use super::Stability;

/// The progress of the sweep.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The outstanding read of a page, if any.
    reading: Option<ReadId>,
    /// The persisted key at which to continue. It is empty at the start of a pass, and `None` before the first page.
    from: Option<Bytes>,
    /// When the position is next persisted, on the monotonic clock.
    bookmark_mono_ms: u64,
    /// The number of partitions that could not be read in this pass, and in the pass before.
    skipped: (u64, u64),
    /// The number of pages that may still be read in this tick.
    pages_left: u64,
    /// The total number of objects written when this tick began. `forgotten` is the same for forgotten objects.
    written: u64,
    forgotten: u64,
    /// The batch that includes all those objects.
    written_batch: moim_protocol::api::BatchId,
    /// The earliest start of the next full pass, on the monotonic clock.
    next_pass_mono_ms: u64,
    /// The number of objects that had been written when the last pass began, unless that pass found a key that may be
    /// forgotten now or later.
    clean_at: Option<u64>,
    /// When the last page was read, on the monotonic clock.
    read_mono_ms: u64,
    /// The number of keys that the last pass has read.
    keys_read: usize,
}

/// Sorts after every data key, because no partition has this number.
const END: &[u8] = &[0xff; 2];

/// The number of extra keys to scan for each key forgotten in the last tick. The sweep speeds up while more than one
/// key in this many can be forgotten, which keeps their share at about that level. A lower share would mean reading
/// more values in vain.
const KEYS_PER_FORGOTTEN: u64 = 3;

/// The number of forgotten keys per tick that speed up the sweep even without writes, as after `FLUSHDB`.
const BACKLOG_KEYS: u64 = 8_192;

/// The interval at which a pass persists its position, in milliseconds. A shorter pass writes nothing.
const BOOKMARK_MS: u64 = 10_000;

/// The longest rest after a clean pass, in milliseconds. The sweep also finds unreadable data, so it never stops.
const REST_MS: u64 = 600_000;

/// A pass over fewer keys is too cheap to need a rest.
const REST_KEYS_MIN: usize = 1_024;

impl Sweep {
    /// Continues the current pass, or starts a new one if it is due.
    pub(super) fn go_on(&mut self, state: &mut NodeState) {
        if self.written != state.store.written() {
            self.written_batch = state.store.last_batch();
        }
        self.pages_left = self.pages_of_tick(state);
        let begins = self.from.get_or_insert_with(|| state.bookmarks.sweep.clone()).is_empty();
        // Eviction hides values without a write.
        let rests = state.store.evicted.is_empty()
            && self.keys_read >= REST_KEYS_MIN
            && self.clean_at == Some(self.written)
            && state.now.mono_ms < self.read_mono_ms + REST_MS;
        if begins && (rests || state.now.mono_ms < self.next_pass_mono_ms) {
            return;
        }
        if begins {
            self.keys_read = 0;
            // A page may miss the writes that are not on disk yet.
            let sees_all = state.durable() >= self.written_batch;
            self.clean_at = (sees_all && self.reading.is_none()).then_some(self.written);
            self.next_pass_mono_ms = state.now.mono_ms + u64::from(state.options.sweep_period_ms);
            self.bookmark_mono_ms = state.now.mono_ms + BOOKMARK_MS;
        }
        self.read_page(state);
    }

    fn pages_of_tick(&mut self, state: &NodeState) -> u64 {
        let since = |last: &mut u64, now: u64| now - std::mem::replace(last, now);
        let written = since(&mut self.written, state.store.written());
        let forgotten = since(&mut self.forgotten, state.stats.forgotten);
        let more_keys = KEYS_PER_FORGOTTEN * forgotten.min(written.max(BACKLOG_KEYS));
        let more_pages = more_keys / state.options.sweep_page_keys as u64;
        u64::from(state.options.sweep_pages_per_tick) + more_pages
    }

    fn read_page(&mut self, state: &mut NodeState) {
        if self.reading.is_some() || self.pages_left == 0 {
            return;
        }
        self.pages_left -= 1;
        let id = state.store.next_read();
        self.reading = Some(id);
        let (from, to) = (self.from.clone().unwrap_or_default(), Bytes::from_static(END));
        let (family, limit) = (Family::Data, state.options.sweep_page_keys);
        state.effects.push(Effect::List { id, family, from, to, limit });
    }

    /// Sets the key at which to continue. An empty key ends the pass.
    fn move_to(&mut self, from: Bytes, state: &mut NodeState) {
        if from.is_empty() {
            self.skipped = (0, self.skipped.0);
        }
        let is_due = from.is_empty() || self.bookmark_mono_ms <= state.now.mono_ms;
        if is_due && state.bookmarks.sweep != from {
            (state.bookmarks.sweep, state.bookmarks.is_changed) = (from.clone(), true);
            self.bookmark_mono_ms = state.now.mono_ms + BOOKMARK_MS;
        }
        self.from = Some(from);
    }
}

impl Stability {
    /// Whether this read is the sweep's outstanding page.
    pub fn awaits_page(&self, id: ReadId) -> bool {
        self.sweep.reading == Some(id)
    }

    /// Returns the number of partitions that the sweep has been unable to read.
    pub fn unswept(&self) -> u64 {
        self.sweep.skipped.0.max(self.sweep.skipped.1)
    }

    /// Moves on to the next page, or to the next partition if the page could not be read.
    pub fn end_page(&mut self, page: &Result<ListedPage, String>, state: &mut NodeState) {
        let sweep = &mut self.sweep;
        let from = sweep.from.take().unwrap_or_default();
        let is_clean =
            |page: &ListedPage| !page.entries.iter().any(|it| may_be_forgotten(&it.1, u64::MAX));
        sweep.clean_at.take_if(|_| !page.as_ref().is_ok_and(is_clean));
        sweep.read_mono_ms = state.now.mono_ms;
        sweep.keys_read += page.as_ref().map_or(0, |page| page.entries.len());
        let next = if let Ok(page) = page {
            page.entries.last().filter(|_| page.more).map(|it| keyspace::after(&it.0))
        } else {
            sweep.skipped.0 += 1;
            next_partition(&from, state.placement.partition_count())
        };
        debug_assert!(next.as_ref().is_none_or(|next| *next > from), "the sweep would never end");
        let goes_on = next.is_some();
        sweep.reading = None;
        sweep.move_to(next.unwrap_or_default(), state);
        if goes_on {
            sweep.read_page(state);
        }
    }
}

/// Returns the start of the partition after that of a persisted key, if there is one among `count`.
fn next_partition(persisted: &[u8], count: u16) -> Option<Bytes> {
    let number = persisted.first_chunk().map_or(0, |&bytes| u16::from_be_bytes(bytes));
    let next = number.checked_add(1).filter(|&next| next < count).and_then(keyspace::partition)?;
    Some(keyspace::partitions_range(next, next).0)
}

/// Returns the keys in a page that might be forgotten. The page may be older than the cache, so the caller must judge
/// each key by its current state.
pub fn to_forget(page: &Result<ListedPage, String>, state: &NodeState) -> Vec<Target> {
    // Reads and anti-entropy report and repair damage, so skip the page.
    let Ok(page) = page else { return Vec::new() };
    let is_hidden = |key, encoded| {
        !state.store.evicted.is_empty()
            && state.implied(key, Header::of(encoded).as_ref()).is_some()
    };
    let candidates = page
        .entries
        .iter()
        .filter(|(key, it)| may_be_forgotten(it, state.now.wall_ms) || is_hidden(key, it));
    let targets = candidates.filter_map(|(key, _)| state.placement.target_of(key));
    // Skip copies that this node holds as a fallback. They are removed with their hints.
    targets.filter(|target| state.placement.repairs(target.place())).collect()
}

/// Whether an encoded object might be forgotten. Reads only the fixed header fields.
fn may_be_forgotten(encoded: &Bytes, wall_ms: u64) -> bool {
    let expires_ms = moim_core::object::expiry_of(encoded);
    let expired = expires_ms != 0 && expires_ms <= wall_ms;
    expired || !moim_core::object::is_plain_value(encoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets time pass. If a pass then begins, ends it with a page of these objects, and returns true.
    fn sweeps(it: &mut Stability, after_ms: u64, objects: &[&[u8]], state: &mut NodeState) -> bool {
        state.now.mono_ms += after_ms;
        it.sweep.go_on(state);
        let reads = it.sweep.reading.is_some();
        if reads {
            let entries = objects
                .iter()
                .cycle()
                .take(REST_KEYS_MIN)
                .map(|it| (Bytes::new(), Bytes::copy_from_slice(it)))
                .collect();
            it.end_page(&Ok(ListedPage { entries, more: false }), state);
        }
        reads
    }

    #[test]
    fn the_sweep_rests_only_while_it_has_nothing_to_forget() {
        // The format, the kind and the deadline.
        let (value, tombstone, expiring) = ([1, 1], [1, 2], [1, 1, 1, 0, 0, 0, 0, 0, 0, 0]);
        let (it, state) = (&mut Stability::default(), &mut NodeState::first_of_three());
        let period_ms = state.options.sweep_period_ms.into();
        assert!(sweeps(it, period_ms, &[&value, &tombstone], state));
        assert!(sweeps(it, period_ms, &[&value, &expiring], state));
        assert!(sweeps(it, period_ms, &[&value], state));
        assert!(!sweeps(it, period_ms, &[&value], state));
        assert!(sweeps(it, REST_MS, &[&value], state));
    }
}
