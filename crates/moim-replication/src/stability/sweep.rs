//! The sweep, which finds the keys that can be forgotten.
//!
//! It runs in the node instead of in the engine's compaction, so that the cache and the Merkle
//! trees are updated too, and so that each key is judged by its newest state.
//!
//! A pass lists only the summaries that are due: tombstones, headers, and values whose slice has
//! ended. With nothing due, it reads nothing. It pays the rate limiter for its reads, except for as
//! many keys as clients write meanwhile. It therefore keeps up even at the limiter's lowest rate.
//!
//! Some due keys are *blocked*, usually because a member is down. Each pass reads those again, so
//! the next pass waits in proportion to the bytes that were read in vain.
//!
//! A long pass resumes after a restart. A page that cannot be read is skipped with the rest of its
//! partition.

use bytes::Bytes;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_protocol::api::{ListedPage, ReadId};
use moim_protocol::keyspace;
use moim_protocol::limits::EvictionTime;
use moim_protocol::summary::{DUE_CLOCK_PAIRS, Summary, SummaryRead};
use moim_protocol::target::Target;
use moim_state::node_state::{NodeState, Timer};
use moim_state::rate_limiter::Grant;

use super::Stability;

/// Tells whether the replica would forget or shrink an object of this tree now.
pub type MayForget = fn(Place, &Summary, &NodeState) -> bool;

/// The average rate of useless reads while more keys may have become removable.
const USELESS_BYTES_PER_MS: u64 = 1_024;

/// The same while nothing seems to change. Such passes find the keys whose locks have ended.
const IDLE_BYTES_PER_MS: u64 = 8;

/// The reads that the removal of one key justifies.
const BYTES_PER_REMOVAL: u64 = 32 << 10;

/// The costs of work in memory, which reads no file: skipping one key, and loading one.
const SKIP_BYTES: u64 = 32;
const LOAD_BYTES: u64 = 256;

/// The interval at which a pass persists its position, in milliseconds. A shorter pass writes nothing.
const BOOKMARK_MS: u64 = 10_000;

/// The progress of the sweep.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The current pass, or the last one.
    pass: Option<Pass>,
    /// The outstanding read of a page, if any.
    reading: Option<ReadId>,
    /// The number of partitions that the last finished pass could not read.
    skipped: u64,
    /// The number of objects that had been written at the last tick.
    written: u64,
    /// The number of keys that may still be swept in this tick without the rate limiter.
    unmetered_keys: u64,
    /// Whether the keys of the last page have justified its reads.
    is_useful: bool,
    /// The [`Pass::clearings`] that are known to hide no stored value.
    swept_clearings: u64,
    /// When the rate limiter is asked again, on the monotonic clock.
    retry_mono_ms: u64,
}

/// One pass over all partitions.
#[derive(Debug, Default)]
struct Pass {
    /// The persisted key at which to continue, or `None` after the last page.
    from: Option<Bytes>,
    began_mono_ms: u64,
    /// When the position is next persisted, on the monotonic clock.
    bookmark_mono_ms: u64,
    /// The value of [`changes`] at the start.
    changes: u64,
    /// The value of [`removals`] at the start.
    removals: u64,
    /// A checksum of the eviction times at the start.
    evictions: u64,
    /// A checksum of the times up to which trees had been cleared at the start.
    clearings: u64,
    /// When the next slice after the start ends, in Unix milliseconds.
    next_slice_ms: u64,
    /// Whether the pass began at a bookmark.
    is_resumed: bool,
    has_hidden_values: bool,
    /// The number of partitions that could not be read.
    skipped: u64,
    cost_bytes: u64,
    /// The number of keys that the replica was asked to forget.
    candidates: u64,
    /// For each tree, the first blocked collection (true) and the first other blocked key (false).
    blocked: SlabMap<(Place, bool), Summary>,
}

impl Pass {
    fn new(state: &NodeState) -> Self {
        let trees = state.store.trees();
        let partitions = state.placement.ring().into_iter().flat_map(|it| it.partitions().all());
        let places = keyspace::partition(0)
            .zip(partitions.last())
            .map(|(first, last)| trees.places(first..=last));
        let slices = places
            .into_iter()
            .flatten()
            .filter_map(|it| trees.slices(it, state.now.wall_ms).next());
        Self {
            from: Some(state.bookmarks.sweep.clone()),
            began_mono_ms: state.now.mono_ms,
            bookmark_mono_ms: state.now.mono_ms + BOOKMARK_MS,
            changes: changes(state),
            removals: removals(state),
            evictions: checksum(state, |time| time.until.as_u64()),
            clearings: checksum(state, |time| time.cleared.as_u64()),
            next_slice_ms: slices.map(|(slice, _)| slice.end_ms()).min().unwrap_or(u64::MAX),
            is_resumed: !state.bookmarks.sweep.is_empty(),
            ..Self::default()
        }
    }

    /// Whether the next pass should begin.
    fn is_outdated(&self, may_forget: MayForget, state: &NodeState) -> bool {
        let age_ms = state.now.mono_ms.saturating_sub(self.began_mono_ms);
        if self.from.is_some() || age_ms < u64::from(state.options.sweep_period_ms) {
            return false;
        }
        let removals = self.candidates.min(removals(state) - self.removals);
        let useless_bytes = self.cost_bytes.saturating_sub(removals * BYTES_PER_REMOVAL);
        age_ms >= useless_bytes / IDLE_BYTES_PER_MS
            || (age_ms >= useless_bytes / USELESS_BYTES_PER_MS
                && self.may_have_missed_keys(may_forget, state))
    }

    fn may_have_missed_keys(&self, may_forget: MayForget, state: &NodeState) -> bool {
        self.is_resumed
            || self.skipped > 0
            || self.changes != changes(state)
            || self.next_slice_ms <= state.now.wall_ms
            || self.evictions != checksum(state, |time| time.until.as_u64())
            || self.blocked.iter().any(|(&(place, _), first)| may_forget(place, first, state))
    }

    /// Returns the keys of a page that might be forgotten, each with the bytes of its load.
    fn select(
        &mut self,
        page: ListedPage,
        may_forget: MayForget,
        state: &NodeState,
    ) -> Vec<(Target, u64)> {
        let mut selected = Vec::new();
        for (key, encoded) in page.entries {
            let Some(target) = state.placement.target_of(&key) else { continue };
            let Ok(summary) = Summary::decode(encoded) else { continue };
            let place = target.place();
            // The copies that this node holds as a fallback are removed with their hints.
            if !state.placement.repairs(place) {
                continue;
            }
            let is_live = summary.is_live(state.now.wall_ms);
            if may_forget(place, &summary, state) {
                self.has_hidden_values |=
                    is_live && !summary.is_siblings() && !keyspace::is_hidden(&key);
                selected.push((target, summary.object_bytes + LOAD_BYTES));
            } else if !is_live {
                self.note_blocked(place, Summary { whole: None, ..summary });
            }
        }
        selected
    }

    fn note_blocked(&mut self, place: Place, summary: Summary) {
        let order = |it: &Summary| (it.collection_deadline_ms(), it.written);
        let key = (place, summary.collection_deadline_ms().is_some());
        if self.blocked.get(&key).is_none_or(|first| order(&summary) < order(first)) {
            self.blocked.insert(key, summary);
        }
    }

    /// Sets the key at which to continue. `None` ends the pass.
    fn move_to(&mut self, from: Option<Bytes>, state: &mut NodeState) {
        debug_assert!(from.is_none() || from > self.from, "the sweep would never end");
        let bookmark = from.clone().unwrap_or_default();
        let is_due = from.is_none() || self.bookmark_mono_ms <= state.now.mono_ms;
        if is_due && state.bookmarks.sweep != bookmark {
            state.bookmarks.sweep = bookmark;
            state.bookmarks.is_changed = true;
            self.bookmark_mono_ms = state.now.mono_ms + BOOKMARK_MS;
        }
        self.from = from;
    }
}

impl Stability {
    /// Starts a pass if one is due. Called on every tick.
    pub fn tick_sweep(&mut self, may_forget: MayForget, state: &mut NodeState) {
        let sweep = &mut self.sweep;
        // Twice the rate of writes also clears a backlog.
        sweep.unmetered_keys = 2 * (state.store.written() - sweep.written);
        sweep.written = state.store.written();
        if sweep.pass.as_ref().is_none_or(|pass| pass.is_outdated(may_forget, state)) {
            sweep.pass = Some(Pass::new(state));
        }
        self.continue_sweep(state);
    }

    /// Reads the next page of the current pass, as soon as the rate limiter allows.
    pub fn continue_sweep(&mut self, state: &mut NodeState) {
        let sweep = &mut self.sweep;
        let Some(Pass { from: Some(from), clearings, .. }) = &sweep.pass else { return };
        if sweep.reading.is_some() {
            return;
        }
        if (sweep.unmetered_keys == 0 || !sweep.is_useful)
            && let Grant::Wait(wait_ms) = state.pay_for_scans()
        {
            if sweep.retry_mono_ms <= state.now.mono_ms {
                sweep.retry_mono_ms = state.now.mono_ms + u64::from(wait_ms);
                state.timers.set(sweep.retry_mono_ms, Timer::Sweep);
            }
            return;
        }
        // The engine does not know about cleared trees, or about a lower limit for vector clocks.
        let lists_all =
            *clearings != sweep.swept_clearings || state.options.clock_pairs_max < DUE_CLOCK_PAIRS;
        let now_ms = state.now.wall_ms.max(state.clock.last().millis());
        sweep.reading = Some(state.read_summaries(SummaryRead {
            from: from.clone(),
            to: keyspace::data_end(),
            gaps: moim_storage::Gaps::NONE,
            limit: state.options.sweep_page_keys,
            due_ms: if lists_all { None } else { Some(now_ms) },
        }));
    }

    /// Whether this read is the sweep's outstanding page.
    pub fn awaits_page(&self, id: ReadId) -> bool {
        self.sweep.reading == Some(id)
    }

    /// Returns the number of partitions that the sweep has been unable to read.
    pub fn unswept(&self) -> u64 {
        self.sweep.pass.as_ref().map_or(0, |pass| pass.skipped).max(self.sweep.skipped)
    }

    /// Handles a page, or `None` after a read error. Returns the keys that might be forgotten. The
    /// page may be older than the cache, so the caller must judge each key by its current state.
    pub fn on_page(
        &mut self,
        page: Option<ListedPage>,
        may_forget: MayForget,
        state: &mut NodeState,
    ) -> Vec<Target> {
        let sweep = &mut self.sweep;
        sweep.reading = None;
        let Some(pass) = &mut sweep.pass else { return Vec::new() };
        let next = if let Some(page) = &page {
            page.next_key()
        } else {
            // Reads and anti-entropy report and repair the damage.
            pass.skipped += 1;
            next_partition(
                pass.from.as_deref().unwrap_or_default(),
                state.placement.partition_count(),
            )
        };
        let page = page.unwrap_or_default();
        let least_bytes =
            if next.is_some() { SKIP_BYTES * state.options.sweep_page_keys as u64 } else { 0 };
        let page_bytes = page.read_bytes.max(least_bytes);
        let (targets, loads): (Vec<_>, Vec<_>) =
            pass.select(page, may_forget, state).into_iter().unzip();
        let keys = targets.len() as u64;
        pass.candidates += keys;
        pass.cost_bytes +=
            page_bytes + loads.iter().map(|&it| it.min(BYTES_PER_REMOVAL / 2)).sum::<u64>();
        let bytes = page_bytes + loads.iter().sum::<u64>();
        sweep.is_useful = bytes <= keys * BYTES_PER_REMOVAL;
        if sweep.unmetered_keys > 0 && sweep.is_useful {
            sweep.unmetered_keys = sweep.unmetered_keys.saturating_sub(keys);
        } else {
            state.note_scanned(bytes);
        }
        pass.move_to(next, state);
        if pass.from.is_none() {
            sweep.skipped = pass.skipped;
            if !pass.is_resumed && pass.skipped == 0 && !pass.has_hidden_values {
                sweep.swept_clearings = pass.clearings;
            }
        }
        targets
    }
}

/// Returns the number of objects that this node has written or forgotten.
fn changes(state: &NodeState) -> u64 {
    state.store.written() + state.stats.forgotten
}

/// Returns the number of objects and clock pairs that this node has forgotten or shrunk.
fn removals(state: &NodeState) -> u64 {
    state.stats.forgotten + state.stats.collections_shrunk + state.stats.clock_pairs_pruned
}

/// Returns a number that changes whenever this field of an eviction time does.
fn checksum(state: &NodeState, field: fn(EvictionTime) -> u64) -> u64 {
    state.store.evicted.all().fold(0, |sum, (_, time)| field(time).wrapping_add(sum))
}

/// Returns the start of the partition after that of a persisted key, if there is one among `count`.
fn next_partition(persisted: &[u8], count: u16) -> Option<Bytes> {
    let number = persisted.first_chunk().map_or(0, |&bytes| u16::from_be_bytes(bytes));
    let next = number.checked_add(1).filter(|&next| next < count).and_then(keyspace::partition)?;
    Some(keyspace::partitions_range(next, next).0)
}

#[cfg(test)]
mod tests {
    use moim_core::NamespaceId;
    use moim_core::clock::Hlc;
    use moim_core::object::Object;
    use moim_protocol::limits::tombstone;
    use moim_protocol::stored::StoredObject;
    use moim_protocol::summary::SUMMARY_RULE;

    use super::*;

    const BLOCKED: MayForget = |_, _, _| false;
    const REMOVABLE: MayForget = |_, _, _| true;

    /// A page with one tombstone, which has cost a megabyte.
    fn page(key: &[u8], more: bool) -> ListedPage {
        let key =
            keyspace::data_key(keyspace::partition(key[0].into()).unwrap(), NamespaceId(0), key);
        let summary =
            SUMMARY_RULE.summary(&key, &Object::Lww(tombstone(Hlc::from_millis(1))).encode());
        ListedPage { read_bytes: 1_000_000, ..ListedPage::new(vec![(key, summary)], more) }
    }

    /// Lets time pass. If a pass then begins, ends it and returns the number of its candidates.
    fn sweep(
        it: &mut Stability,
        after_ms: u64,
        rule: MayForget,
        state: &mut NodeState,
    ) -> Option<usize> {
        state.now.mono_ms += after_ms;
        it.tick_sweep(rule, state);
        it.sweep.reading?;
        Some(it.on_page(Some(page(&[0], false)), rule, state).len())
    }

    #[test]
    fn blocked_keys_are_rarely_read_until_they_can_be_removed() {
        let it = &mut Stability::default();
        let state = &mut NodeState::first_of_three();
        assert_eq!(sweep(it, 0, BLOCKED, state), Some(0));
        assert_eq!(sweep(it, 120_000, BLOCKED, state), None);
        assert_eq!(sweep(it, 10_000, BLOCKED, state), Some(0));
        assert_eq!(sweep(it, 10_000, REMOVABLE, state), Some(1));
        assert_eq!(sweep(it, 10_000, REMOVABLE, state), None, "the replica has kept the key");
        state.stats.forgotten += 1;
        assert_eq!(sweep(it, 1_000, REMOVABLE, state), Some(1));
    }

    #[test]
    fn writes_of_clients_do_not_shorten_the_wait_after_a_useless_pass() {
        let state = &mut NodeState::first_of_three();
        let cost_bytes = 60_000 * USELESS_BYTES_PER_MS;
        let pass = Pass { from: None, cost_bytes, candidates: 2_000, ..Pass::new(state) };
        let key = keyspace::data_key(keyspace::partition(0).unwrap(), NamespaceId(0), b"key");
        state.store.note_loaded(&key, None, true);
        for ms in 1..=pass.candidates {
            let object = Object::Lww(tombstone(Hlc::from_millis(ms)));
            state.store.put(key.clone(), StoredObject::new(object));
        }
        assert_eq!(changes(state) - pass.changes, pass.candidates);
        state.now.mono_ms += 30_000;
        assert!(!pass.is_outdated(REMOVABLE, state));
        state.stats.collections_shrunk += pass.candidates;
        assert!(pass.is_outdated(REMOVABLE, state));
    }

    #[test]
    fn a_pass_waits_for_the_rate_limiter() {
        let it = &mut Stability::default();
        let state = &mut NodeState::first_of_three();
        it.tick_sweep(BLOCKED, state);
        let waits = (0..3).any(|partition| {
            it.on_page(Some(page(&[partition], true)), BLOCKED, state);
            it.continue_sweep(state);
            it.sweep.reading.is_none()
        });
        assert!(waits);
        it.sweep.unmetered_keys = 1_000;
        it.continue_sweep(state);
        assert!(it.sweep.reading.is_none(), "writes do not pay for useless pages");
        state.now.mono_ms += 5_000;
        it.continue_sweep(state);
        assert!(it.sweep.reading.is_some());
    }
}
