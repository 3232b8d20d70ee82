//! Removes the objects that the hand does not reach, and drops the eviction times of namespaces that no longer evict.

use std::collections::BTreeSet;

use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_protocol::api::{BatchId, ListedPage, ReadId};
use moim_protocol::keyspace;
use moim_protocol::limits::EvictedPage;
use moim_protocol::summary::Summary;
use moim_state::node_state::{NodeState, Task, Victim};
use moim_state::rate_limiter::Grant;

use super::hand::Visit;
use super::{Steps, evict};

/// Raises the eviction times of the trees in which the sweep has found stable tombstones. Its next pass removes them.
/// Without this, tombstones would pile up below the limit, and then push out live keys.
pub(super) fn cover_stable_tombstones(steps: &impl Steps, state: &mut NodeState) {
    for place in std::mem::take(&mut state.limits.stable_garbage) {
        let (previous, until) = (state.store.evicted.of(place).until, state.stable_until(place));
        if until > previous
            && state.store.sizes.of(place.namespace).is_assigned(place.partition)
            && !steps.is_busy(place, state)
        {
            evict(&EvictedPage { place, previous, until, hashes: 0..=0, keys: Vec::new() }, state);
        }
    }
}

/// Scans trees for the objects that their eviction times hide. The sweep finds those that a restart leaves.
#[derive(Debug, Default)]
pub(super) struct Collector {
    places: BTreeSet<Place>,
    /// The batch that must be durable before those trees are read.
    awaited: BatchId,
    scan: Option<Scan>,
}

#[derive(Debug)]
struct Scan {
    id: ReadId,
    place: Place,
    /// Whether the earlier pages had no hidden object.
    is_clean: bool,
}

impl Collector {
    pub(super) fn awaits_page(&self, id: ReadId) -> bool {
        self.scan.as_ref().is_some_and(|scan| scan.id == id)
    }

    /// Whether a tree is being scanned, or waits for that.
    pub(super) fn has_work_in(&self, place: Place, state: &NodeState) -> bool {
        state.limits.hidden_garbage.contains(&place)
            || self.places.contains(&place)
            || self.scan.as_ref().is_some_and(|scan| scan.place == place)
    }

    pub(super) fn start_round(&mut self, state: &mut NodeState) {
        if self.scan.is_some() {
            return;
        }
        if self.places.is_empty() {
            self.places = std::mem::take(&mut state.limits.hidden_garbage);
            self.places.extend(
                state
                    .store
                    .evicted
                    .all()
                    .map(|(place, _)| place)
                    .filter(|&it| state.has_eviction_ended(it)),
            );
            self.awaited = state.store.last_batch();
        }
        if self.awaited <= state.durable() {
            self.start_tree(state);
        }
    }

    fn start_tree(&mut self, state: &mut NodeState) {
        if self.places.is_empty() || state.pay_for_scans() != Grant::Go {
            return;
        }
        self.scan = self.places.pop_first().map(|place| Scan {
            id: Visit::new(place).read(state),
            place,
            is_clean: true,
        });
    }

    pub(super) fn on_page(&mut self, page: Option<ListedPage>, state: &mut NodeState) {
        let Some((Scan { place, is_clean, .. }, page)) = self.scan.take().zip(page) else { return };
        state.note_scanned(page.read_bytes);
        let time = state.store.evicted.of(place);
        let hidden = page.entries.iter().filter(|(key, it)| {
            !keyspace::is_hidden(key)
                && Summary::decode(it.clone()).is_ok_and(|it| it.is_hidden_by(time))
        });
        let targets = hidden.filter_map(|(key, _)| state.placement.target_of(key));
        let victims: Vec<_> = targets
            .map(|target| Victim { target, until: Hlc::ZERO, is_chosen_here: false })
            .collect();
        let is_clean = is_clean && victims.is_empty();
        state.tasks.push_back(Task::Evict(victims));
        if let Some((last, _)) = page.entries.last().filter(|_| page.more) {
            self.scan = Some(Scan {
                id: Visit { place, from: keyspace::after(last) }.read(state),
                place,
                is_clean,
            });
            return;
        }
        // A hidden object would reappear without the time.
        if is_clean && state.has_eviction_ended(place) {
            state.store.drop_eviction_time(place);
        }
        self.start_tree(state);
    }
}
