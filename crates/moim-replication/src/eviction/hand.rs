//! Chooses victims with the CLOCK algorithm, in the order of the keys on disk.
//!
//! The hand lists the keys of one partition after the other. It evicts a key that is not new, and that is dead or has not
//! been read since the hand last passed. The eviction time rises only as far as the victims need.
//!
//! The hand works in *waves*. A wave reads as many pages at once as the excess should need. The next wave starts when the
//! replica has removed the victims, so that it sees their effect on the size.

use std::collections::VecDeque;

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_protocol::api::{BatchId, ListedPage, ReadId};
use moim_protocol::keyspace;
use moim_protocol::limits::{EvictedPage, scaled};
use moim_protocol::summary::{Summary, SummaryRead};
use moim_state::node_state::NodeState;
use moim_state::store::Footprint;

use super::share::Excess;
use super::{Cache, Steps, evict, may_evict};

/// The limits of one wave: its pages, and the keys and bytes that they are expected to hold.
const WAVE_PAGES_MAX: usize = 64;
const WAVE_KEYS_MAX: u64 = 2_048;
const WAVE_BYTES_MAX: u64 = 8 << 20;
/// After this many laps without a victim, the hand also evicts keys that are new or were read.
const FRUITLESS_LAPS_MAX: u8 = 2;
/// The hand skips a partition with running steps at most this many times in a row.
const SKIPS_MAX: u8 = 3;

/// A position in a tree.
#[derive(Debug)]
pub(super) struct Visit {
    pub(super) place: Place,
    pub(super) from: Bytes,
}

impl Visit {
    pub(super) fn new(place: Place) -> Self {
        Self { place, from: keyspace::data_range(place.partition, place.namespace, 0).0 }
    }

    /// Starts to read the next page of summaries.
    pub(super) fn read(&self, state: &mut NodeState) -> ReadId {
        let (_, to) = keyspace::data_range(self.place.partition, self.place.namespace, 0);
        state.read_summaries(SummaryRead::new(
            (self.from.clone(), to),
            state.options.sweep_page_keys,
        ))
    }
}

/// The progress of eviction in one namespace.
#[derive(Debug, Default)]
pub(super) struct Hand {
    /// The number of the next partition, and the partitions that are begun but not finished.
    next: u16,
    unfinished: VecDeque<Visit>,
    /// The work that is left for the current wave, and the number of its pages that are being read.
    excess: Excess,
    reading: usize,
    lap: Lap,
    fruitless_laps: u8,
    /// A lap begins when the writes of the last one are durable, because pages come from the disk.
    awaited: BatchId,
    /// Whether the hand waits for the next tick.
    is_resting: bool,
    skips: SlabMap<Partition, u8>,
}

/// The best result of any page in the current lap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Lap {
    #[default]
    Fruitless,
    Skipped,
    Evicted,
}

impl Hand {
    pub(super) fn wake(&mut self) {
        self.is_resting = false;
    }

    /// Starts to read pages, unless the last wave is still running.
    pub(super) fn start_wave(
        &mut self,
        namespace: NamespaceId,
        excess: Excess,
        pages: &mut SlabMap<ReadId, Visit>,
        state: &mut NodeState,
    ) {
        if self.reading > 0 || state.limits.meter(namespace).removing > 0 {
            return;
        }
        self.excess = excess;
        // About every second key is a victim.
        let (mut keys, mut bytes, bytes_max) =
            (0, 0_u64, excess.bytes.saturating_mul(2).min(WAVE_BYTES_MAX));
        while !self.is_resting
            && self.awaited <= state.durable()
            && self.reading < WAVE_PAGES_MAX
            && keys < WAVE_KEYS_MAX
            && bytes < bytes_max
        {
            let Some(visit) = self.next_visit(namespace, state) else {
                if self.reading > 0 {
                    return;
                }
                self.end_lap(state);
                continue;
            };
            if let Some(tree) = state.store.sizes.of(namespace).trees.get(&visit.place.partition) {
                let listed = tree.keys().clamp(1, state.options.sweep_page_keys as u64);
                keys += listed;
                bytes =
                    bytes.saturating_add(scaled(tree.stored_bytes(), listed, tree.keys().max(1)));
            }
            self.reading += 1;
            pages.insert(visit.read(state), visit);
        }
    }

    fn next_visit(&mut self, namespace: NamespaceId, state: &NodeState) -> Option<Visit> {
        let (sizes, is_everywhere) = (state.store.sizes.of(namespace), self.excess.is_everywhere);
        let is_due = |place: &Place| {
            (is_everywhere || sizes.is_assigned(place.partition)) && may_evict(*place, state)
        };
        while let Some(visit) = self.unfinished.pop_front() {
            if is_due(&visit.place) {
                return Some(visit);
            }
        }
        let later = sizes.trees.range(keyspace::partition(self.next)?..);
        let place = later.map(|(&partition, _)| Place { partition, namespace }).find(is_due)?;
        self.next = place.partition.get() + 1;
        Some(Visit::new(place))
    }

    fn end_lap(&mut self, state: &NodeState) {
        (self.next, self.awaited) = (0, state.store.last_batch());
        match std::mem::take(&mut self.lap) {
            Lap::Evicted => {}
            Lap::Skipped => self.is_resting = true,
            Lap::Fruitless => {
                self.fruitless_laps = self.fruitless_laps.saturating_add(1);
                self.is_resting = self.fruitless_laps > FRUITLESS_LAPS_MAX;
            }
        }
    }

    /// Whether to leave a partition to a later lap, instead of raising its eviction time under running steps.
    fn skips(&mut self, place: Place, steps: &impl Steps, state: &NodeState) -> bool {
        let skips = self.skips.remove(&place.partition).unwrap_or(0);
        let is_skipped = !self.excess.is_urgent && skips < SKIPS_MAX && steps.is_busy(place, state);
        if is_skipped {
            self.skips.insert(place.partition, skips + 1);
            self.lap = self.lap.max(Lap::Skipped);
        }
        is_skipped
    }
}

impl Cache {
    /// Evicts the victims in a page, until the wave has freed enough.
    pub(super) fn on_page(
        &mut self,
        visit: Visit,
        page: Option<ListedPage>,
        steps: &impl Steps,
        state: &mut NodeState,
    ) {
        let (hand, place) = (&mut self.hand, visit.place);
        hand.reading -= 1;
        let Some(page) = page else { return };
        if hand.excess.bytes == 0 {
            return hand.unfinished.push_back(visit);
        }
        let (time, is_forced) =
            (state.store.evicted.of(place), hand.fruitless_laps >= FRUITLESS_LAPS_MAX);
        let cutoff = self.writes.cutoff().max(time.until);
        let (mut keys, mut until, mut left_bytes) = (Vec::new(), time.until, hand.excess.bytes);
        let mut next = page.next_key();
        for (data_key, encoded) in page.entries {
            if left_bytes == 0 {
                next = Some(Bytes::copy_from_slice(&data_key));
                break;
            }
            let Some((_, hash, key)) = keyspace::split_data_key(&data_key) else { continue };
            let Ok(summary) = Summary::decode(encoded) else { continue };
            let written = summary.latest;
            let is_dead = summary.is_hidden_by(time) || !summary.is_live(state.now.wall_ms);
            let is_unused =
                written <= cutoff && (is_dead || !self.reads.is_set(place.partition, hash));
            if (is_unused || is_forced)
                && state.is_plausible(written)
                && !steps.holds(place, &key, state)
            {
                until = until.max(written);
                left_bytes = left_bytes
                    .saturating_sub(Footprint::of_summary(&data_key, &summary).stored_bytes());
                keys.push(key);
            }
        }
        if until > time.until && hand.skips(place, steps, state) {
            return;
        }
        if !keys.is_empty() {
            (hand.lap, hand.excess.bytes) = (Lap::Evicted, left_bytes);
        }
        if left_bytes == 0 || (!is_forced && !keys.is_empty()) {
            hand.fruitless_laps = 0;
        }
        let last_hash =
            next.as_ref().map_or(u32::MAX, |next| keyspace::hash_of(next).saturating_sub(1));
        let hashes = keyspace::hash_of(&visit.from)..=last_hash;
        self.reads.clear(place.partition, &hashes);
        hand.unfinished.extend(next.map(|from| Visit { place, from }));
        evict(&EvictedPage { place, previous: time.until, until, hashes, keys }, state);
    }
}
