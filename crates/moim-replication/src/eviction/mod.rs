//! Keeps the namespaces with `when_full = "evict"` within their limits, by choosing keys for the replicas to remove.
//!
//! This part decides only the size and the hit ratio. Any owner may raise an eviction time and evict any older key at any
//! moment; `replica/evicted` has the rules that make this safe.
//!
//! Eviction reads the values of the keys that it examines.
//!
//! | file | contents |
//! |---|---|
//! | `evictors` | which owner evicts in a partition |
//! | `share` | how many bytes this node may hold |
//! | `recency` | which keys were read or written lately |
//! | `hand` | listing keys and choosing victims |
//! | `following` | repeating the evictions of other owners |
//! | `garbage` | removing tombstones below the limit, and dropping the eviction times of a former cache |
//! | `ending` | finishing all evictions before a switch to `reject` takes effect |

mod ending;
mod evictors;
mod following;
mod garbage;
mod hand;
mod recency;
mod share;

use std::collections::BTreeSet;

use moim_core::clock::Hlc;
use moim_core::maps::{SlabMap, VecMap};
use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{ListedPage, ReadId};
use moim_protocol::limits::{EvictedPage, EvictionTime, LimitMessage};
use moim_protocol::namespace::Namespace;
use moim_protocol::target::Target;
use moim_state::node_state::{NodeState, Task, Victim};

use self::evictors::Evictors;
use self::following::Following;
use self::garbage::Collector;
use self::hand::{Hand, Visit};
use self::recency::{HitReports, ReadBits, WriteTimes};
use self::share::Share;

/// The interval of the work that visits every tree, in milliseconds.
const UPKEEP_MS: u64 = 1_000;

/// Tells eviction about the steps that have read keys and not yet stored their writes.
///
/// Such a write ranks by the version that the step has read. It would lose against the eviction of that version. If the key
/// was missing, it would lose against any later eviction time.
pub trait Steps {
    /// Whether a tree has a running step, an open vote or a lock on this node.
    fn is_busy(&self, place: Place, state: &NodeState) -> bool;

    /// Whether a key has an open vote or a lock on this node, or stores the state of wide steps.
    fn holds(&self, place: Place, key: &[u8], state: &NodeState) -> bool;
}

/// This node's state for all evicting namespaces.
#[derive(Debug, Default)]
pub struct Eviction {
    caches: VecMap<NamespaceId, Cache>,
    evictors: Evictors,
    following: Following,
    collector: Collector,
    /// The pages that the hands are reading.
    pages: SlabMap<ReadId, Visit>,
    upkeep_mono_ms: u64,
    /// The record version of the last round of `ending` whose comparisons this node has finished, and the time of that.
    round_compared: (u64, Hlc),
}

/// The state of one evicting namespace.
#[derive(Debug, Default)]
struct Cache {
    share: Share,
    hits: HitReports,
    reads: ReadBits,
    writes: WriteTimes,
    hand: Hand,
}

impl Eviction {
    pub fn on_tick(&mut self, steps: &impl Steps, state: &mut NodeState) {
        let is_new_record = self.follow_record(state);
        let is_upkeep_due = state.now.mono_ms >= self.upkeep_mono_ms;
        if !self.caches.is_empty() && (self.evictors.update(is_upkeep_due, state) || is_new_record)
        {
            for (&namespace, cache) in &mut self.caches {
                cache.share.assign(namespace, &self.evictors, state);
            }
        }
        for (&namespace, cache) in &mut self.caches {
            cache.hits.send(namespace, state);
            cache.hand.wake();
            if is_upkeep_due {
                cache.reads.resize(state.store.sizes.of(namespace));
            }
        }
        if is_upkeep_due {
            self.upkeep_mono_ms = state.now.mono_ms + UPKEEP_MS;
            self.following.close_gaps(steps, state);
            self.following.send_digests(self.caches.keys().copied(), state);
            garbage::cover_stable_tombstones(steps, state);
            self.collector.start_round(state);
        }
    }

    /// Creates and drops the states of namespaces. Returns whether the cluster record has changed.
    fn follow_record(&mut self, state: &mut NodeState) -> bool {
        let (before, version) = (state.limits.record_seen.0, state.placement.version());
        // The node dates the record below, so it waits for the time unless clients write without it.
        let awaits_time = state.avoids_stamps() && !state.has_stamped();
        if before == version || awaits_time {
            return false;
        }
        ending::begin_round(state);
        state.limits.record_seen =
            (version, state.clock.last().max(Hlc::from_millis(state.now.wall_ms)));
        let ended: Vec<_> = self.caches.remove_if(|&id, _| !state.evicts(id)).collect();
        note_ended(ended.iter().map(|(id, _)| *id).collect(), state);
        for (namespace, _) in ended {
            let meter = state.limits.meter(namespace);
            (meter.ceiling_bytes, meter.hits) = (None, Vec::new());
            self.pages.retain(|_, visit| visit.place.namespace != namespace);
        }
        for namespace in
            state.placement.namespaces().all().filter(|it| it.evicts()).map(Namespace::id)
        {
            let share = if before == 0 { Share::default() } else { Share::UNLIMITED };
            self.caches.entry(namespace).or_insert_with(|| Cache { share, ..Cache::default() });
        }
        true
    }

    /// Evicts if a namespace is above its share. Called at the end of each turn.
    #[inline]
    pub fn advance(&mut self, steps: &impl Steps, state: &mut NodeState) {
        if self.caches.is_empty() || state.halted.is_some() {
            return;
        }
        self.following.advance(&self.evictors, steps, state);
        for (&namespace, cache) in &mut self.caches {
            cache.hits.send_if_due(namespace, cache.share.owned_bytes, state);
            cache.share.follow_size(namespace, state);
            cache.writes.note(
                state.store.sizes.of(namespace).written_bytes,
                cache.share.owned_bytes,
                state.clock.last(),
            );
            if let Some(excess) =
                cache.share.excess(state.store.sizes.of(namespace), &state.options)
            {
                cache.hand.start_wave(namespace, excess, &mut self.pages, state);
            }
        }
    }

    pub fn on_message(&mut self, from: NodeId, message: LimitMessage, state: &mut NodeState) {
        match message {
            LimitMessage::Behind(is_behind) => self.evictors.note(from, is_behind),
            LimitMessage::Hits(namespace, hits) => {
                if let Some(cache) = self.caches.get_mut(&namespace) {
                    cache.reads.set_all(&hits);
                }
            }
            LimitMessage::Evicted(page) => {
                if let Some(cache) = self.caches.get_mut(&page.place.namespace) {
                    cache.reads.clear(page.place.partition, &page.hashes);
                    self.following.add(from, page, state);
                }
            }
            LimitMessage::TimesDigest(namespace, digest) => {
                following::on_digest(from, namespace, digest, state);
            }
            LimitMessage::Times(times) => {
                for (place, time) in times {
                    self.following.note_gap(from, place, time.until, state);
                }
            }
            LimitMessage::Usage(_) => unreachable!("the node passes reports to metering"),
        }
    }

    pub fn awaits_page(&self, id: ReadId) -> bool {
        self.pages.contains_key(&id) || self.collector.awaits_page(id)
    }

    /// Handles a page of keys, or `None` after a read error.
    pub fn on_page(
        &mut self,
        id: ReadId,
        page: Option<ListedPage>,
        steps: &impl Steps,
        state: &mut NodeState,
    ) {
        let Some(visit) = self.pages.remove(&id) else {
            return self.collector.on_page(page, state);
        };
        if let Some(cache) = self.caches.get_mut(&visit.place.namespace) {
            cache.on_page(visit, page, steps, state);
        }
    }

    /// Makes this node count as behind, because its peers have not sent it writes while it was paused.
    pub fn note_pause(&mut self, gap_ms: u64, state: &NodeState) {
        if gap_ms > u64::from(state.options.request_timeout_ms) {
            self.evictors.fall_behind(state);
        }
    }
}

/// Records the time for these former caches, and for those that a restart or a refill has left eviction times of.
fn note_ended(mut namespaces: BTreeSet<NamespaceId>, state: &mut NodeState) {
    let known = std::mem::take(&mut state.limits.ended);
    namespaces.extend(known.keys());
    namespaces.extend(state.store.evicted.all().map(|(place, _)| place.namespace));
    for id in namespaces {
        if state.placement.policy(id).is_some_and(|it| !it.evicts()) {
            let time = known.get(&id).copied().unwrap_or_else(|| state.stamp());
            state.limits.ended.insert(id, time);
        }
    }
}

/// Whether this node owns a tree whose namespace evicts.
fn may_evict(place: Place, state: &NodeState) -> bool {
    state.evicts(place.namespace)
        && place.partition.get() < state.placement.partition_count()
        && state.placement.owns_place(place)
}

/// Evicts the keys that this node has chosen, and tells the other owners.
pub fn evict(page: &EvictedPage, state: &mut NodeState) {
    let Some(policy) =
        state.placement.policy(page.place.namespace).filter(|_| may_evict(page.place, state))
    else {
        return;
    };
    let (owners, _) = state.placement.owners_for(page.place.partition, policy);
    state.raise_eviction_time(page.place, EvictionTime::at(page.until));
    remove_keys(page, true, state);
    let own = state.own();
    for owner in owners.into_iter().filter(|&owner| owner != own) {
        state.send_limits(owner, LimitMessage::Evicted(page.clone()));
    }
}

fn remove_keys(page: &EvictedPage, is_chosen_here: bool, state: &mut NodeState) {
    let Place { partition, namespace } = page.place;
    let victims = page.keys.iter().map(|key| Victim {
        target: Target::new(namespace, key, partition),
        until: page.until,
        is_chosen_here,
    });
    state.tasks.push_back(Task::Evict(victims.collect()));
}
