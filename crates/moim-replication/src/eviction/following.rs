//! Repeats the evictions of other owners, and lets the eviction times of all owners converge.
//!
//! An owner has a *gap* in a tree if it has missed an eviction or is behind. It may then have missed writes too, and a
//! later eviction time would evict those keys everywhere. So it replaces the victims with tombstones, and adopts the time
//! only after its next comparison with the evictor.

use moim_core::clock::Hlc;
use moim_core::maps::SlabMap;
use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::limits::{EvictedPage, EvictionTime, LimitMessage};
use moim_protocol::rule::EvictionRule;
use moim_state::node_state::NodeState;

use super::evictors::Evictors;
use super::{Steps, may_evict, remove_keys};

/// The most pages of one tree that wait for its steps. They wait for a request timeout at most.
const WAITING_PAGES_MAX: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Following {
    waiting: SlabMap<Place, Waiting>,
    gaps: SlabMap<Place, Gap>,
    digests_mono_ms: u64,
}

#[derive(Debug)]
struct Waiting {
    until_mono_ms: u64,
    pages: Vec<(NodeId, EvictedPage)>,
}

#[derive(Debug)]
struct Gap {
    /// The latest eviction time that is known, and the owner that has it.
    until: Hlc,
    peer: NodeId,
    /// A comparison counts if it has begun at this time or later.
    noticed: Hlc,
}

impl Following {
    pub(super) fn add(&mut self, from: NodeId, page: EvictedPage, state: &NodeState) {
        let until_mono_ms = state.now.mono_ms + u64::from(state.options.request_timeout_ms);
        let waiting = self
            .waiting
            .entry(page.place)
            .or_insert_with(|| Waiting { until_mono_ms, pages: Vec::new() });
        waiting.pages.push((from, page));
    }

    /// Applies the pages that have arrived. This owner may still have to store a step that the evictor has finished.
    pub(super) fn advance(
        &mut self,
        evictors: &Evictors,
        steps: &impl Steps,
        state: &mut NodeState,
    ) {
        let is_due = |&place: &Place, it: &mut Waiting| {
            it.pages.len() > WAITING_PAGES_MAX
                || it.until_mono_ms <= state.now.mono_ms
                || !steps.is_busy(place, state)
        };
        let due: Vec<_> = self.waiting.remove_if(is_due).flat_map(|(_, it)| it.pages).collect();
        for (from, page) in due {
            let place = page.place;
            if !may_evict(place, state) || !state.is_plausible(page.until) {
                continue;
            }
            let has_gap = state.store.evicted.of(place).until < page.previous
                || evictors.is_behind(from, place.partition, state);
            if has_gap && state.keeps(EvictionRule::Behind) {
                self.note_gap(from, place, page.until, state);
            } else {
                state.raise_eviction_time(place, EvictionTime::at(page.until));
            }
            remove_keys(&page, false, state);
        }
    }

    /// Records that a peer has this eviction time.
    pub(super) fn note_gap(
        &mut self,
        peer: NodeId,
        place: Place,
        until: Hlc,
        state: &mut NodeState,
    ) {
        if until > state.store.evicted.of(place).until
            && state.is_plausible(until)
            && may_evict(place, state)
        {
            state.clock.observe(until);
            let noticed = state.clock.last().next();
            let gap = self.gaps.entry(place).or_insert(Gap { until, peer, noticed });
            if until > gap.until {
                (gap.until, gap.peer) = (until, peer);
            }
        }
    }

    /// Adopts the times of the trees that have been compared since their gaps were noticed.
    pub(super) fn close_gaps(&mut self, steps: &impl Steps, state: &mut NodeState) {
        self.gaps.retain(|&place, gap| {
            if !may_evict(place, state) {
                return false;
            }
            let counts = |peer| {
                peer == gap.peer
                    || !state.can_ask(gap.peer)
                    || !state.placement.both_own(gap.peer, place)
            };
            let is_compared =
                state.completeness.comparisons.has_any_since(place.partition, gap.noticed, counts);
            let overdue_ms =
                gap.noticed.millis() + 3 * u64::from(state.options.exchange_interval_ms);
            let may_raise = || state.now.wall_ms > overdue_ms || !steps.is_busy(place, state);
            if is_compared && !state.completeness.is_receiving(place.partition) && may_raise() {
                state.raise_eviction_time(place, EvictionTime::at(gap.until));
            }
            let is_open = state.store.evicted.of(place).until < gap.until;
            if !is_open {
                state.limits.hidden_garbage.insert(place);
            }
            is_open
        });
    }

    /// Asks the other owners for their times, if those differ and that is due.
    pub(super) fn send_digests(
        &mut self,
        namespaces: impl Iterator<Item = NamespaceId>,
        state: &mut NodeState,
    ) {
        if state.now.mono_ms < self.digests_mono_ms {
            return;
        }
        self.digests_mono_ms = state.now.mono_ms + u64::from(state.options.exchange_interval_ms);
        for namespace in namespaces {
            for peer in state.placement.co_owners().to_vec() {
                let digest = digest(&shared_times(peer, namespace, state));
                state.send_limits(peer, LimitMessage::TimesDigest(namespace, digest));
            }
        }
    }
}

pub(super) fn on_digest(peer: NodeId, namespace: NamespaceId, theirs: u64, state: &mut NodeState) {
    let times = shared_times(peer, namespace, state);
    if digest(&times) != theirs {
        state.send_limits(peer, LimitMessage::Times(times));
    }
}

fn shared_times(
    peer: NodeId,
    namespace: NamespaceId,
    state: &NodeState,
) -> Vec<(Place, EvictionTime)> {
    let is_shared =
        |place: Place| place.namespace == namespace && state.placement.both_own(peer, place);
    state.store.evicted.all().filter(|&(place, _)| is_shared(place)).collect()
}

fn digest(times: &[(Place, EvictionTime)]) -> u64 {
    let fields =
        times.iter().flat_map(|(place, time)| [place.partition.get().into(), time.until.as_u64()]);
    moim_core::fingerprint(&fields.flat_map(u64::to_be_bytes).collect::<Vec<_>>())
}
