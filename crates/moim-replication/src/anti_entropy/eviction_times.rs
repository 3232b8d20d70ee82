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
use moim_state::node_state::Turn;

use super::AntiEntropy;

impl AntiEntropy {
    pub(super) fn ask_eviction_times(&mut self, peer: NodeId, turn: &mut Turn) {
        let Some((first, last)) = self.exchanges.get_mut(peer).map(|it| it.span) else { return };
        if let Some((first, last)) = keyspace::partition(first).zip(keyspace::partition(last)) {
            self.question(peer, ExchangeQuestion::EvictionTimes(first, last), turn);
        }
    }

    pub(super) fn eviction_times(
        peer: NodeId,
        first: Partition,
        last: Partition,
        turn: &Turn,
    ) -> Answer {
        let is_asked = |place: Place| {
            (first..=last).contains(&place.partition) && turn.placement.both_own(peer, place)
        };
        Answer::EvictionTimes(
            turn.store.evicted.all().filter(|&(place, _)| is_asked(place)).collect(),
        )
    }

    pub(super) fn on_eviction_times(
        &mut self,
        peer: NodeId,
        times: &[(Place, EvictionTime)],
        turn: &mut Turn,
    ) {
        if !times.iter().all(|(_, time)| turn.is_plausible(time.until)) {
            return self.end_exchange(peer, Some("its clock is ahead"), turn);
        }
        let Some(exchange) = self.exchanges.get_mut(peer) else { return };
        exchange.needs_eviction_times = false;
        for &(place, time) in times {
            let is_wanted = turn.completeness.is_receiving(place.partition)
                || !turn.keeps(EvictionRule::InheritFirst);
            if is_wanted && turn.placement.repairs(place) && turn.keeps(EvictionRule::Inherit) {
                let horizon_ms = time.horizon_ms.min(exchange.terms.horizon_ms);
                turn.raise_eviction_time(place, EvictionTime { horizon_ms, ..time });
                turn.limits.hidden_garbage.insert(place);
            }
        }
        self.go_on(peer, turn);
    }

    /// Counts a finished comparison towards the refill or the move of a partition, and towards the end of eviction.
    pub(super) fn note_compared(
        with: (NodeId, bool),
        partition: Partition,
        terms: &Terms,
        turn: &mut Turn,
    ) {
        let ((peer, is_intact), clocks) = (with, terms.since.max(terms.theirs));
        if turn.is_ending_eviction()
            && is_intact
            && turn.completeness.is_filled(partition)
            && turn.is_plausible(clocks)
        {
            turn.clock.observe(clocks);
            turn.completeness.ending_compared.insert((partition, peer));
        }
        let has_evictions = || {
            !turn.store.evicted.is_empty()
                || turn.placement.namespaces().all().any(Namespace::evicts)
        };
        if turn.completeness.is_receiving(partition) && has_evictions() {
            // Only this node's refill exchanges take the three steps.
            if !terms.inherits {
                return;
            }
            for namespace in turn.placement.namespaces().every() {
                let skipped =
                    EvictionTime { horizon_ms: terms.horizon_ms, ..EvictionTime::default() };
                turn.store.raise_eviction_time(Place { partition, namespace }, skipped);
            }
        }
        turn.completeness.compared(with, (partition, terms.horizon_ms), &turn.placement);
        turn.clear_doubtful_trees();
    }
}
