//! Counts each change of an object, and recounts trees from the disk while they are being written.
//!
//! A recount adds up pages in key order. A change behind its cursor is applied to its sums. A change ahead of the cursor is
//! remembered until it is durable, because a page may or may not include it before that.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_core::object::Header;
use moim_protocol::api::{BatchId, ListedPage};
use moim_protocol::keyspace::{self, POSITIONS_END};
use moim_protocol::stored::StoredObject;
use moim_protocol::summary::Summary;

use super::{Footprint, Store};

/// A recount in progress.
#[derive(Debug)]
pub(super) struct Recount {
    /// The [positions](keyspace::position_of) of the trees that are not finished.
    positions: Range<u64>,
    cursor: Bytes,
    /// The sizes of those trees up to the cursor.
    sums: SlabMap<Place, Footprint>,
    /// The objects ahead of the cursor that the disk may not have yet.
    recent: BTreeMap<Bytes, (BatchId, Footprint)>,
    /// The batch that must be durable before the next page is read. If it is set, a page that arrives is outdated.
    awaited: Option<BatchId>,
}

impl Recount {
    pub(super) fn new(positions: Range<u64>, batch: BatchId) -> Self {
        let cursor = keyspace::key_at(positions.start);
        Self {
            positions,
            cursor,
            sums: SlabMap::new(),
            recent: BTreeMap::new(),
            awaited: Some(batch),
        }
    }

    /// Adds the objects of a page and moves the cursor behind it.
    fn add(&mut self, page: ListedPage) {
        let last = page.entries.last().filter(|_| page.more);
        self.cursor = last
            .map_or_else(|| keyspace::key_at(self.positions.end), |(key, _)| keyspace::after(key));
        let ahead = self.recent.split_off(&self.cursor);
        let recent = std::mem::replace(&mut self.recent, ahead);
        let mut add = |key: &Bytes, footprint: &Footprint| {
            if let Some((place, ..)) = keyspace::place_of(key) {
                self.sums.entry(place).or_default().add_all(footprint);
            }
        };
        for (key, encoded) in page.entries.into_iter().filter(|(key, _)| !recent.contains_key(key))
        {
            if let Ok(summary) = Summary::decode(encoded) {
                add(&key, &Footprint::of_summary(&key, &summary));
            }
        }
        for (key, (_, footprint)) in &recent {
            add(key, footprint);
        }
    }
}

impl Store {
    /// Starts to count sizes, unless this disk does so already. The objects that exist are counted by a recount.
    pub fn start_counting(&mut self) {
        if !std::mem::replace(&mut self.is_counting, true) {
            let batch = self.write(keyspace::counted_write(0));
            self.recount = Some(Recount::new(0..POSITIONS_END, batch));
        }
    }

    /// Starts the recount of one tree, unless another recount is running.
    pub fn start_recount(&mut self, place: Place) {
        let (position, batch) = (keyspace::position_of(place), self.last_batch());
        self.recount.get_or_insert_with(|| Recount::new(position..position + 1, batch));
    }

    pub fn is_recounting(&self) -> bool {
        self.recount.is_some()
    }

    /// Returns the number of keys, once all trees have been counted.
    pub fn counted_keys(&self) -> Option<u64> {
        let is_first_count =
            self.recount.as_ref().is_some_and(|it| it.positions.end == POSITIONS_END);
        (self.is_counting && !is_first_count).then(|| self.sizes.keys())
    }

    /// Counts the replacement of an object. `old` has the header and the length of the record.
    pub(super) fn count_change(
        &mut self,
        key: &Bytes,
        old: Option<(&Header, usize)>,
        new: Option<&StoredObject>,
    ) {
        let Some((place, ..)) = keyspace::place_of(key).filter(|_| self.is_counting) else {
            return;
        };
        let written_bytes = new.map_or(0, |it| key.len() + it.encoded.len()) as u64;
        let mut difference = Footprint::default();
        difference.add_change(key, old, new);
        if let Some(recount) =
            self.recount.as_mut().filter(|it| it.positions.contains(&keyspace::position_of(place)))
        {
            if *key < recount.cursor {
                recount.sums.entry(place).or_default().add_all(&difference);
            } else {
                let new = new.map_or_default(|it| Footprint::of(key, it));
                recount.recent.insert(Bytes::copy_from_slice(key), (self.next_batch, new));
            }
        }
        if !difference.is_empty() {
            difference = difference.after(self.trees.passed_ms());
        }
        self.sizes.add(place, &difference, written_bytes);
    }

    /// Counts the removal of a whole tree.
    pub(super) fn count_drop(&mut self, place: Place) {
        self.sizes.set(place, Footprint::default());
        let position = keyspace::position_of(place);
        if let Some(recount) = self.recount.as_mut().filter(|it| it.positions.contains(&position)) {
            recount.sums.remove(&place);
            recount.awaited = Some(self.next_batch);
        }
    }

    /// The range from which the recount needs a page, if it can be read now. No other page may be outstanding.
    pub fn next_recount_range(&mut self, durable: BatchId) -> Option<(Bytes, Bytes)> {
        let recount = self.recount.as_mut().filter(|it| it.awaited <= Some(durable))?;
        recount.awaited = None;
        recount.recent.retain(|_, (batch, _)| *batch > durable);
        Some((recount.cursor.clone(), keyspace::key_at(recount.positions.end)))
    }

    /// Adds a page of summaries to the recount, and replaces the sizes of the trees that are now finished.
    pub fn add_recount_page(&mut self, page: ListedPage) {
        let Some(mut recount) = self.recount.take_if(|it| it.awaited.is_none()) else { return };
        recount.add(page);
        let Range { start, end } = recount.positions;
        let next = keyspace::place_of(&recount.cursor)
            .map_or(end, |(place, ..)| keyspace::position_of(place));
        for place in self.sizes.places_in(start..next) {
            recount.sums.entry(place).or_default();
        }
        for (place, sum) in recount.sums.remove_if(|&place, _| keyspace::position_of(place) < next)
        {
            self.sizes.set(place, sum.after(self.trees.passed_ms()));
        }
        if end == POSITIONS_END && next > start {
            self.write(keyspace::counted_write(next));
        }
        recount.positions.start = next;
        self.recount = (next < end).then_some(recount);
    }
}
