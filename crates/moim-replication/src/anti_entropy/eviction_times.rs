//! Passes eviction times to an owner that is being filled.
//!
//! For each key, the new owner must reach at least the state that the source had when the refill began. That takes three
//! steps in this order:
//!
//! 1. The bulk transfer sends every object of a tree that evicts. A key that it omits was evicted at the source.
//! 2. The new owner adopts the source's eviction time, which covers the omitted keys that the new owner lacks.
//! 3. The comparison finds the omitted keys that it holds. The source answers them with its implied tombstone.

use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_protocol::exchange::{Answer, ExchangeQuestion, Terms};
use moim_protocol::keyspace;
use moim_protocol::limits::EvictionTime;
use moim_protocol::namespace::Namespace;
use moim_protocol::rule::EvictionRule;
use moim_state::node_state::NodeState;

use super::AntiEntropy;
use super::asking::Asking;

impl Asking<'_> {
    pub(super) fn ask_eviction_times(&mut self, task: u64) {
        let (first, last) = self.exchange.span;
        if let Some((first, last)) = keyspace::partition(first).zip(keyspace::partition(last)) {
            self.ask(task, ExchangeQuestion::EvictionTimes(first, last));
        }
    }

    pub(super) fn on_eviction_times(&mut self, times: &[(Place, EvictionTime)]) {
        if !times.iter().all(|(_, time)| self.state.is_plausible(time.until)) {
            return self.abort("its clock is ahead");
        }
        let state = &mut *self.state;
        for &(place, time) in times {
            let is_wanted = state.completeness.is_receiving(place.partition)
                || !state.keeps(EvictionRule::InheritFirst);
            if is_wanted && state.placement.repairs(place) && state.keeps(EvictionRule::Inherit) {
                let horizon_ms = time.horizon_ms.min(self.exchange.terms.horizon_ms);
                state.raise_eviction_time(place, EvictionTime { horizon_ms, ..time });
                state.limits.hidden_garbage.insert(place);
            }
        }
    }
}

impl AntiEntropy {
    pub(super) fn eviction_times(
        peer: NodeId,
        first: Partition,
        last: Partition,
        state: &NodeState,
    ) -> Answer {
        let is_asked = |place: Place| {
            (first..=last).contains(&place.partition) && state.placement.both_own(peer, place)
        };
        Answer::EvictionTimes(
            state.store.evicted.all().filter(|&(place, _)| is_asked(place)).collect(),
        )
    }

    /// Counts a finished comparison towards the refill or the move of a partition, and towards the end of eviction.
    pub(super) fn note_compared(
        with: (NodeId, bool),
        partition: Partition,
        terms: &Terms,
        state: &mut NodeState,
    ) {
        let ((peer, is_intact), clocks) = (with, terms.since.max(terms.theirs));
        if state.is_ending_eviction()
            && is_intact
            && state.completeness.is_filled(partition)
            && state.is_plausible(clocks)
        {
            state.clock.observe(clocks);
            state.completeness.ending_compared.insert((partition, peer));
        }
        let has_evictions = || {
            !state.store.evicted.is_empty()
                || state.placement.namespaces().all().any(Namespace::evicts)
        };
        if state.completeness.is_receiving(partition) && has_evictions() {
            // Only this node's refill exchanges take the three steps.
            if !terms.inherits {
                return;
            }
            for namespace in state.placement.namespaces().every() {
                let skipped =
                    EvictionTime { horizon_ms: terms.horizon_ms, ..EvictionTime::default() };
                state.store.raise_eviction_time(Place { partition, namespace }, skipped);
            }
        }
        state.completeness.compared(with, (partition, terms.horizon_ms), &state.placement);
        state.clear_doubtful_trees();
    }
}
