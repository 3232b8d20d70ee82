//! Connects `metering` and `eviction` to the rest of the node.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{ListedPage, ReadId};
use moim_protocol::limits::{EvictedPage, LimitMessage, NamespaceUsage};
use moim_protocol::rule::EvictionRule;
use moim_replication::eviction::{self, Steps};
use moim_state::node_state::{NodeState, Timer};
use moim_steps::coordinator::Coordinator;
use moim_steps::fence::Fence;

use super::Node;

/// The interval of the periodic work, in milliseconds. It is longer while no namespace has a limit.
const TICK_MS: u64 = 100;
const IDLE_TICK_MS: u64 = 1_000;

/// The parts that know about running steps.
struct RunningSteps<'a> {
    coordinator: &'a Coordinator,
    fence: &'a Fence,
}

impl Steps for RunningSteps<'_> {
    fn is_busy(&self, place: Place, state: &NodeState) -> bool {
        (self.fence.has_open_step(place, state)
            || self.coordinator.queues().has_any_in(place, state)
            || state.store.locks.tables().any(|(locked, ..)| locked == place)
            || state.store.locks.parts.open().any(|part| {
                part.place.namespace == place.namespace
                    && part.partitions(state.partitions_in_force()).any(|it| it == place.partition)
            }))
            && state.keeps(EvictionRule::Steps)
    }

    fn holds(&self, place: Place, key: &[u8], state: &NodeState) -> bool {
        self.fence.has_open_vote_on(place, key)
            || moim_core::hidden::is_hidden(key)
            || state.store.locks.is_locked(place.namespace, key)
    }
}

impl Node {
    /// The size and the counters of a namespace.
    pub fn namespace_usage(&self, namespace: NamespaceId) -> NamespaceUsage {
        self.metering.usage(namespace, &self.state)
    }

    /// The number of keys that this node stores. It is unknown until the node has counted them.
    pub fn stored_keys(&self) -> Option<u64> {
        self.state.store.counted_keys()
    }

    /// The eviction time of each tree that has one. Checkers use them.
    pub fn eviction_times(&self) -> BTreeMap<Place, Hlc> {
        self.state.store.evicted.all().map(|(place, time)| (place, time.until)).collect()
    }

    /// Evicts a key as if the hand had chosen it, unless it was written in the last `age_ms`. The simulator uses this
    /// to show that every choice is safe.
    pub(super) fn evict_key(&mut self, namespace: NamespaceId, key: Bytes, age_ms: u32) {
        let state = &mut self.state;
        let Some(partition) = state.placement.partition_of(namespace, &key) else { return };
        let place = Place { partition, namespace };
        let previous = state.store.evicted.of(place).until;
        let until = previous.max(Hlc::from_millis(state.now.wall_ms.saturating_sub(age_ms.into())));
        eviction::evict(
            &EvictedPage { place, previous, until, hashes: 0..=0, keys: vec![key] },
            state,
        );
    }

    pub(super) fn on_limits_tick(&mut self) {
        self.update_limits();
        let state = &mut self.state;
        let is_active = state.store.is_recounting()
            || state.placement.namespaces().all().any(|it| it.max_bytes.is_some());
        state
            .timers
            .set(state.now.mono_ms + if is_active { TICK_MS } else { IDLE_TICK_MS }, Timer::Limits);
    }

    fn update_limits(&mut self) {
        if self.state.adopted && self.state.halted.is_none() {
            self.metering.on_tick(&|place| self.consensus.key_count(place), &mut self.state);
            self.eviction.on_tick(
                &RunningSteps { coordinator: &self.coordinator, fence: &self.fence },
                &mut self.state,
            );
        }
    }

    /// Called at the end of each turn.
    pub(super) fn advance_eviction(&mut self) {
        if self.state.limits.record_seen.0 != self.state.placement.version() {
            self.update_limits();
        }
        self.eviction.advance(
            &RunningSteps { coordinator: &self.coordinator, fence: &self.fence },
            &mut self.state,
        );
        self.run_local();
    }

    /// Called before the node reports its progress in a ring change.
    pub(super) fn advance_end_of_eviction(&mut self) {
        let oldest = || {
            let all = [
                self.coordinator.quorums().oldest(),
                self.fence.oldest(),
                self.replica.oldest_load(),
            ];
            all.into_iter().flatten().min()
        };
        self.eviction.advance_ending(oldest, &mut self.state);
    }

    pub(super) fn on_limits(&mut self, from: NodeId, message: LimitMessage) {
        match message {
            LimitMessage::Usage(reports) => self.metering.on_report(from, reports, &mut self.state),
            message => self.eviction.on_message(from, message, &mut self.state),
        }
    }

    pub(super) fn on_eviction_page(&mut self, id: ReadId, page: Option<ListedPage>) {
        let steps = RunningSteps { coordinator: &self.coordinator, fence: &self.fence };
        self.eviction.on_page(id, page, &steps, &mut self.state);
    }
}
