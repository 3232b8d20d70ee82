//! The state of size limits that several parts use: each namespace's counters, whether it is full, and the work that other
//! parts leave for `eviction`.

use std::collections::BTreeSet;

use moim_commands::Keys;
use moim_commands::program::Access;
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::hidden::is_hidden;
use moim_core::maps::VecMap;
use moim_core::merkle::Place;
use moim_core::object::Header;
use moim_core::ring::{Partition, Slot};
use moim_protocol::api::{BatchId, Failure, Outcome, ReplicaError};
use moim_protocol::limits::{EvictionTime, Fullness, LimitMessage, Traffic, is_eviction};
use moim_protocol::membership::Generations;
use moim_protocol::message::Message;
use moim_protocol::namespace::Namespace;
use moim_protocol::program::Program;
use moim_protocol::rule::{EvictionRule, Safeguard};
use moim_protocol::target::Target;

use super::{NOTHING, NodeState};

/// The state of one namespace.
#[derive(Debug, Default)]
pub struct Meter {
    pub traffic: Traffic,
    /// The estimated size of one copy of the whole namespace.
    pub bytes: u64,
    /// If the namespace evicts, the stored bytes above which this replica rejects writes.
    pub ceiling_bytes: Option<u64>,
    /// The keys that were read and whose owners have not been told yet.
    pub hits: Vec<(Partition, u32)>,
    /// The number of this node's victims that the replica has yet to remove.
    pub removing: usize,
    pub evicted_age_ms: u64,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Limits {
    pub meters: VecMap<NamespaceId, Meter>,
    /// The trees with stable tombstones, which wait for a later eviction time.
    pub stable_garbage: BTreeSet<Place>,
    /// The trees that may store objects which their eviction time hides.
    pub hidden_garbage: BTreeSet<Place>,
    /// A version of the cluster record, and a time at which this node had it.
    pub record_seen: (u64, Hlc),
    /// For each namespace that no longer evicts, a time at which this node knew that. Owners can be left with different
    /// eviction times, but all of those are earlier.
    pub ended: VecMap<NamespaceId, Hlc>,
    pub ending: EndingProgress,
}

/// This node's trees in the current round of a switch from `evict` to `reject`.
#[derive(Clone, Copy, Debug, Default)]
pub struct EndingProgress {
    pub left: u64,
    pub total: u64,
}

impl Limits {
    #[inline]
    pub fn meter(&mut self, namespace: NamespaceId) -> &mut Meter {
        self.meters.entry(namespace).or_default()
    }

    /// Counts `count` reads of a key.
    #[inline]
    pub fn count_reads(
        &mut self,
        namespace: NamespaceId,
        is_hit: bool,
        count: usize,
    ) -> &mut Meter {
        let meter = self.meter(namespace);
        *(if is_hit { &mut meter.traffic.hits } else { &mut meter.traffic.misses }) += count as u64;
        meter
    }

    /// Counts a use of a key, for which `readers` clients wait. A hit protects the key from eviction.
    #[inline]
    pub fn note_use(&mut self, target: &Target, is_hit: bool, readers: usize) {
        let meter = self.count_reads(target.namespace, is_hit, readers);
        if is_hit && meter.ceiling_bytes.is_some() {
            meter.hits.push((target.partition, target.hash()));
        }
    }

    /// Counts the keys of a program that has just run, if it only reads.
    pub fn count_program(&mut self, namespace: NamespaceId, program: &Program, keys: &Keys) {
        if program.access() == Access::Read && !program.is_lock_request() {
            for key in &program.keys {
                self.count_reads(namespace, keys.has_value(key), 1);
            }
        }
    }

    /// Counts the rejections in an outcome for a client.
    #[inline]
    pub fn count_rejections(&mut self, outcome: &Outcome) {
        let all =
            if let Outcome::Pipeline(all) = outcome { all } else { std::slice::from_ref(outcome) };
        for outcome in all {
            if let Outcome::Failed(Failure::NamespaceFull(full)) = outcome {
                self.meter(full.namespace).traffic.rejections += 1;
            }
        }
    }
}

/// A key for the replica to evict.
#[derive(Debug)]
pub struct Victim {
    pub target: Target,
    /// The key stays if it was written after this time.
    pub until: Hlc,
    /// Whether this node has chosen the key, and therefore counts and announces its eviction.
    pub is_chosen_here: bool,
}

impl NodeState {
    /// Moves the counters of each namespace from its generation in `before` to its current one.
    pub fn keep_traffic(&mut self, before: &Generations) {
        let mut moved = Vec::new();
        for policy in self.placement.namespaces().all() {
            let former = before.of(policy.origin()).id;
            if former != policy.id() {
                moved.push((policy.id(), std::mem::take(&mut self.limits.meter(former).traffic)));
            }
        }
        for (id, traffic) in moved {
            self.limits.meter(id).traffic = traffic;
        }
    }

    pub fn evicts(&self, namespace: NamespaceId) -> bool {
        self.placement.policy(namespace).is_some_and(Namespace::evicts)
    }

    /// Whether any namespace is switching from `evict` to `reject`.
    pub fn is_ending_eviction(&self) -> bool {
        self.record().is_some_and(|it| it.next.is_some())
            && self.placement.namespaces().all().any(Namespace::is_ending_eviction)
    }

    /// Whether a tree evicts, or still has its eviction time from before a change of the policy.
    pub fn has_evictions(&self, place: Place) -> bool {
        self.evicts(place.namespace) || self.store.evicted.has(place)
    }

    /// Whether all owners of a tree have stopped evicting, and repair has spread their evictions.
    pub fn has_eviction_ended(&self, place: Place) -> bool {
        let (version, since) = self.limits.record_seen;
        !self.evicts(place.namespace)
            && version == self.placement.version()
            && self.stable_until(place) > since.max(self.store.evicted.of(place).until)
    }

    /// The size and the limit of a namespace, if it rejects new data.
    #[inline]
    pub fn fullness(&self, namespace: NamespaceId) -> Option<Fullness> {
        let max_bytes = self.placement.policy(namespace).filter(|it| !it.evicts())?.max_bytes?;
        let bytes = self.limits.meters.get(&namespace)?.bytes;
        // A backup may exceed the limit a little, and must still be restored whole.
        let is_restoring =
            || self.record().is_some_and(|it| it.backups.restores.contains_key(&namespace));
        (bytes > max_bytes && !is_restoring()).then_some(Fullness { namespace, bytes, max_bytes })
    }

    /// Rejects a write while eviction does not keep up.
    #[inline]
    pub fn check_ceiling(&self, target: &Target, object: &Header) -> Result<(), ReplicaError> {
        let namespace = target.namespace;
        let ceiling_bytes = self.limits.meters.get(&namespace).and_then(|it| it.ceiling_bytes);
        let is_above =
            ceiling_bytes.is_some_and(|it| self.store.sizes.of(namespace).stored_bytes > it);
        // A read cannot report a miss until it has written the eviction back.
        if is_above && !is_eviction(object) && !self.may_unlock(target) {
            return Err(ReplicaError::Overloaded);
        }
        Ok(())
    }

    /// Whether a wide step may need this write to release its locks. Its keys cannot be evicted before that.
    fn may_unlock(&self, target: &Target) -> bool {
        self.is_locked(target)
            || self.store.locks.parts.get(&(target.namespace, target.shared_key())).is_some()
            || (is_hidden(target.key())
                && self.store.locks.has_locks(target.namespace, Slot::of_key(target.key())))
    }

    /// If a key with this stored object counts as evicted, returns the time of its implied tombstone, and the batch that a
    /// reply about it reveals.
    #[inline]
    pub fn implied(&self, key: &[u8], held: Option<&Header>) -> Option<(Hlc, BatchId)> {
        let (place, until, batch) = self.store.evicted.implied(key, held)?;
        self.placement.owns_place(place).then_some((until, batch))
    }

    /// Raises the eviction time of a tree. The caller must have checked a peer's time against the clock.
    pub fn raise_eviction_time(&mut self, place: Place, time: EvictionTime) {
        self.clock.observe(time.until);
        if self.keeps(EvictionRule::SameBatch) {
            self.store.raise_eviction_time(place, time);
        } else {
            let time = self.store.evicted.of(place).join(time);
            self.store.evicted.insert(place, time, NOTHING);
        }
    }

    /// Whether this node must finish its rejoin check before a refill or a move compares with it. Until then it would
    /// count as a source that has lost data, and the other owner would empty its caches.
    pub fn defers_comparisons(&self) -> bool {
        self.completeness.is_rejoining()
            && self.placement.namespaces().all().any(Namespace::evicts)
            && self.keeps(Safeguard::RejoinFirst)
    }

    /// Evicts every key of the trees whose refill or move has ended with too few intact sources. The clock has passed all
    /// objects that the sources have sent.
    pub fn clear_doubtful_trees(&mut self) {
        if self.completeness.refill.is_none() && self.completeness.moving.is_none() {
            return;
        }
        let refills = self.completeness.refill.iter_mut().chain(&mut self.completeness.moving);
        let places: Vec<Place> = refills.flat_map(|it| std::mem::take(&mut it.doubtful)).collect();
        for place in places {
            if self.keeps(EvictionRule::Empty) {
                let now = self.stamp();
                self.raise_eviction_time(
                    place,
                    EvictionTime { cleared: now, ..EvictionTime::at(now) },
                );
                self.limits.hidden_garbage.insert(place);
            }
        }
    }

    pub fn send_limits(&mut self, to: moim_core::NodeId, message: LimitMessage) {
        if self.can_ask(to) {
            self.send_plain(to, Message::Limits(Box::new(message)));
        }
    }
}
