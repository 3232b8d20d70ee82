//! The eviction times of this node's trees. A time is stored in the batch that raises it, so it is on disk no later than
//! the removals that rely on it.

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_core::object::Header;
use moim_protocol::api::BatchId;
use moim_protocol::keyspace;
use moim_protocol::limits::EvictionTime;

use super::{Observation, Store};

/// The trees that have an eviction time, each with the batch that stores it.
#[derive(Debug, Default)]
pub struct EvictionTimes {
    pub(super) by_place: SlabMap<Place, (EvictionTime, BatchId)>,
    /// The join of all times. It spares most reads of live values the lookup.
    highest: EvictionTime,
}

impl EvictionTimes {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_place.is_empty()
    }

    /// A tree's time, which is zero if it has none.
    pub fn of(&self, place: Place) -> EvictionTime {
        self.by_place.get(&place).map_or_default(|(time, _)| *time)
    }

    pub fn has(&self, place: Place) -> bool {
        self.by_place.contains_key(&place)
    }

    pub fn all(&self) -> impl Iterator<Item = (Place, EvictionTime)> {
        self.by_place.iter().map(|(&place, &(time, _))| (place, time))
    }

    /// If a key with this stored object counts as evicted, returns its tree, the time, and the batch with that time.
    #[inline]
    pub(crate) fn implied(
        &self,
        key: &[u8],
        held: Option<&Header>,
    ) -> Option<(Place, Hlc, BatchId)> {
        if self.is_empty()
            || held.is_some_and(|it| !self.highest.hides(it))
            || keyspace::is_hidden(key)
        {
            return None;
        }
        let (place, ..) = keyspace::place_of(key)?;
        let &(time, batch) = self.by_place.get(&place)?;
        held.is_none_or(|it| time.hides(it)).then_some((place, time.until, batch))
    }

    pub(crate) fn insert(&mut self, place: Place, time: EvictionTime, batch: BatchId) {
        self.highest = self.highest.join(time);
        self.by_place.insert(place, (time, batch));
    }
}

impl Store {
    /// Joins a time into that of a tree. This is always safe, because it acts like a deletion of some keys.
    pub fn raise_eviction_time(&mut self, place: Place, time: EvictionTime) {
        let old = self.evicted.of(place);
        let new = old.join(time);
        if new != old && new.until > Hlc::ZERO {
            let batch = self.write(keyspace::eviction_time_write(place, Some(new)));
            self.evicted.insert(place, new, batch);
        }
        if new.cleared > old.cleared {
            self.leased.note(place, None);
            self.observed.note(|| Observation::Dropped);
        }
    }

    pub fn drop_eviction_time(&mut self, place: Place) {
        if self.evicted.by_place.remove(&place).is_some() {
            self.write(keyspace::eviction_time_write(place, None));
        }
    }

    /// Like [`Self::remove`], but also invalidates the key in the caches of clients.
    pub fn remove_evicted(&mut self, key: &Bytes) -> BatchId {
        self.observed.note_write(key, None);
        self.remove(key)
    }
}
