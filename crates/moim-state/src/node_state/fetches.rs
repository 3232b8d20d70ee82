//! The large collections that this node is fetching from other owners.
//!
//! A leader cannot run a step on such a collection. While a fetch is slow, this node therefore leaves the collection's group
//! to the next owner, which usually has the collection. A backlog of changes counts as a fetch.

use bytes::Bytes;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_protocol::rule::FenceRule;
use moim_protocol::target::Target;

use super::NodeState;

/// A fetch is slow after this part of the request timeout.
const SLOW_PART: u32 = 5;

/// The time at which the fetch of each key began.
#[derive(Debug, Default)]
pub struct Fetches(SlabMap<Place, SlabMap<Bytes, u64>>);

impl Fetches {
    /// Records a fetch. Fetches of one key count as one until no work waits for the key.
    pub fn begin(&mut self, target: &Target, now_ms: u64) {
        self.0.entry(target.place()).or_default().entry(target.data_key.clone()).or_insert(now_ms);
    }

    pub fn end(&mut self, target: &Target) {
        let Some(keys) = self.0.get_mut(&target.place()) else { return };
        keys.remove(&target.data_key);
        if keys.is_empty() {
            self.0.remove(&target.place());
        }
    }
}

impl NodeState {
    /// Whether the fetch of a collection is slow in the group of this partition.
    pub fn has_slow_fetch(&self, place: Place) -> bool {
        let slow_ms = u64::from(self.options.request_timeout_ms / SLOW_PART);
        let is_slow = |&since_ms: &u64| since_ms + slow_ms <= self.now.mono_ms;
        let group_of =
            |it: Place| self.placement.group_of(it, self.placement.usual_voting(it.namespace));
        let is_in_group = |other| group_of(other) == group_of(place);
        self.fetches.0.iter().any(|(&at, keys)| is_in_group(at) && keys.values().any(is_slow))
            && self.keeps(FenceRule::SlowFetch)
    }
}
