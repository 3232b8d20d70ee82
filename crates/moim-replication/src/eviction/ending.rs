//! Finishes all evictions before a switch from `evict` to `reject` takes effect.
//!
//! An eviction on one owner outranks the key on the others, including all its later revisions. So the switch is a ring
//! change. Its first record stops new evictions. Two rounds follow, each under its own record, in which every owner
//! compares its keys with every other owner.
//!
//! 1. The first round spreads the evictions, and moves each owner's clock past all eviction times. From then on, the
//!    owner ranks new keys above those times. It waits for its earlier requests.
//! 2. The second round spreads the evictions of the keys that were written or copied during the first.

use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_protocol::limits::EvictionTime;
use moim_state::node_state::NodeState;

use super::Eviction;

impl Eviction {
    /// Updates this node's progress in the current round. `oldest` is the start of its oldest unfinished request.
    pub fn advance_ending(&mut self, oldest: impl Fn() -> Option<Hlc>, state: &mut NodeState) {
        let (places, version) = (ending_places(state), state.placement.version());
        let is_left = |place: &&Place| {
            !is_compared(**place, state) || self.collector.has_work_in(**place, state)
        };
        let mut left = places.iter().filter(is_left).count() as u64;
        if left == 0 && !places.is_empty() {
            if self.round_compared.0 != version {
                self.round_compared = (version, raise_floors(&places, state));
            }
            left = oldest().is_some_and(|it| it < self.round_compared.1).into();
        }
        (state.limits.ending.left, state.limits.ending.total) = (left, places.len() as u64);
    }
}

/// Prepares the comparisons under a new record, or after a restart.
pub(super) fn begin_round(state: &mut NodeState) {
    for place in ending_places(state) {
        let time = state.store.evicted.of(place);
        if state.is_plausible(time.until) {
            state.clock.observe(time.until);
        }
        // A comparison does not notice that a stored object counts as evicted, so such objects must be removed.
        if time.cleared > Hlc::ZERO {
            state.limits.hidden_garbage.insert(place);
        }
    }
}

/// The trees that this node currently owns in the namespaces that are switching, grouped by namespace.
fn ending_places(state: &NodeState) -> Vec<Place> {
    let placement = &state.placement;
    let mut places = Vec::new();
    for policy in placement.namespaces().all().filter(|it| it.is_ending_eviction()) {
        let namespace = policy.id();
        let owned = placement.owned().filter(|&at| placement.is_in_force(at, policy));
        places.extend(owned.map(|partition| Place { partition, namespace }));
    }
    places
}

fn is_compared(Place { partition, namespace }: Place, state: &NodeState) -> bool {
    let Some(policy) = state.placement.policy(namespace) else { return true };
    state.placement.other_owners(partition, policy).into_iter().all(|owner| {
        state.placement.is_gone(owner)
            || state.completeness.ending_compared.contains(&(partition, owner))
    })
}

/// Makes new keys rank at the current time, and returns that time.
fn raise_floors(places: &[Place], state: &mut NodeState) -> Hlc {
    let now = state.stamp();
    for trees in places.chunk_by(|a, b| a.namespace == b.namespace) {
        state.limits.ended.insert(trees[0].namespace, now);
        // After a restart, only an eviction time shows that the namespace was a cache.
        if !trees.iter().any(|&place| state.store.evicted.has(place)) {
            state.raise_eviction_time(trees[0], EvictionTime::at(Hlc::ZERO.next()));
        }
    }
    now
}
