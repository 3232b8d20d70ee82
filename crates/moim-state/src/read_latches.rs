//! The keys that running steps have read. A *read latch* keeps this node's copy of a key unchanged
//! until the step is decided.
//!
//! A majority of the owners latches every key of a step. So a plain write that the step has missed
//! cannot be acknowledged before the step takes effect, and no read can return it earlier. A write
//! of an unlatched key waits for nothing.
//!
//! Latches are only in memory, and store the hashes of keys. A collision makes a request wait for
//! one step.

use std::collections::{BTreeMap, BTreeSet};

use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_protocol::message::fence::StepId;
use moim_protocol::scope::{GroupId, Scope};
use moim_protocol::target::Target;

/// The number of counters that tell an unlatched key from a latched one without a search.
const BUCKETS: usize = 1 << 13;

/// A search scans the latches of a step unless they are more than this.
const SCANNED_MAX: usize = 2_048;

/// The most keys that [`Woken`] lists. With more, all writes run again.
const WOKEN_MAX: usize = 64;

/// Why keys are latched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// This step has read them.
    Step(StepId),
    /// This owner has dropped the vote with this serial number, and may lack its writes.
    Repair(u64),
    /// This owner has lost the latches of its last run. They could have been on any key of the
    /// group.
    Restart,
}

/// How latches affect a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hold {
    None,
    /// The latches will not end soon. The request proceeds, and its reply counts only where steps
    /// merge.
    Overdue,
    /// The request must wait until the latches end.
    Waits,
}

/// The partition and the hash of a key.
type Latch = (u16, u32);

#[derive(Debug)]
struct LatchSet {
    reason: Reason,
    keys: Vec<Latch>,
    /// The same keys, once they are more than [`SCANNED_MAX`].
    index: BTreeSet<Latch>,
    since_mono_ms: u64,
}

impl LatchSet {
    fn has(&self, latch: Latch) -> bool {
        if self.index.is_empty() { self.keys.contains(&latch) } else { self.index.contains(&latch) }
    }
}

#[derive(Debug, Default)]
struct GroupLatches {
    sets: Vec<LatchSet>,
    /// The group's partitions, while [`Reason::Restart`] latches all their keys.
    restarted: Option<Scope>,
    is_overdue: bool,
    /// Whether the namespace usually has other voters. Their requests must not depend on this group,
    /// so they ignore its overdue latches.
    is_secondary: bool,
}

/// The keys whose waiting writes must run again.
///
/// A restarted owner repairs thousands of keys one by one. The end of one repair must not run the writes of all others.
#[derive(Debug, Default)]
pub struct Woken {
    is_all: bool,
    hashes: Vec<u32>,
}

impl Woken {
    /// Adds the key with this hash.
    pub fn add(&mut self, hash: u32) {
        self.is_all |= self.hashes.len() == WOKEN_MAX;
        if !self.is_all {
            self.hashes.push(hash);
        }
    }

    /// Whether the writes of the key with this hash must run again.
    #[inline]
    pub fn has(&self, hash: u32) -> bool {
        self.is_all || self.hashes.contains(&hash)
    }
}

/// The read latches of all groups.
#[derive(Debug, Default)]
pub struct ReadLatches {
    groups: BTreeMap<GroupId, GroupLatches>,
    /// The number of latches in each bucket of hashes. It is empty until the first latch.
    counts: Vec<u32>,
    restarted: usize,
    /// How often latches have ended.
    pub ended: u64,
    /// The number of requests that wait in the replica.
    pub waiting: usize,
    /// The replica takes this when it runs the waiting requests.
    pub woken: Woken,
    /// When the last [`Reason::Restart`] has ended, as long as earlier writes may still arrive.
    pub recovered: Option<Hlc>,
}

impl ReadLatches {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Whether a group has any latches.
    #[inline]
    pub fn has(&self, group: GroupId) -> bool {
        self.groups.contains_key(&group)
    }

    /// Latches keys.
    pub fn add<'key>(
        &mut self,
        (group, reason): (GroupId, Reason),
        keys: impl Iterator<Item = &'key Target>,
        mono_ms: u64,
    ) {
        let mut keys = keys.map(latch_of).peekable();
        if keys.peek().is_none() {
            return;
        }
        self.counts.resize(BUCKETS, 0);
        let sets = &mut self.groups.entry(group).or_default().sets;
        let at = sets.iter().rposition(|set| set.reason == reason).unwrap_or_else(|| {
            sets.push(LatchSet {
                reason,
                keys: Vec::new(),
                index: BTreeSet::new(),
                since_mono_ms: mono_ms,
            });
            sets.len() - 1
        });
        let set = &mut sets[at];
        let indexed = if set.index.is_empty() { 0 } else { set.keys.len() };
        set.keys.extend(keys.inspect(|&latch| self.counts[bucket(latch)] += 1));
        if set.keys.len() > SCANNED_MAX {
            set.index.extend(&set.keys[indexed..]);
        }
    }

    /// Latches all keys of a group for [`Reason::Restart`].
    pub fn add_all(&mut self, group: GroupId, scope: Scope) {
        let latches = self.groups.entry(group).or_default();
        self.restarted += usize::from(latches.restarted.replace(scope).is_none());
    }

    /// Ends the latches of a group whose reasons match. Returns whether there were any.
    pub fn remove(&mut self, group: GroupId, ends: impl Fn(Reason) -> bool) -> bool {
        let Some(latches) = self.groups.get_mut(&group) else { return false };
        let mut has_ended = latches.restarted.take_if(|_| ends(Reason::Restart)).is_some();
        self.restarted -= usize::from(has_ended);
        self.woken.is_all |= has_ended;
        for set in latches.sets.extract_if(.., |set| ends(set.reason)) {
            set.keys.iter().for_each(|&latch| self.counts[bucket(latch)] -= 1);
            if let Reason::Repair(_) = set.reason {
                set.keys.iter().for_each(|&(_, hash)| self.woken.add(hash));
            } else {
                self.woken.is_all = true;
            }
            has_ended = true;
        }
        if latches.sets.is_empty() && latches.restarted.is_none() {
            self.groups.remove(&group);
        }
        self.ended += u64::from(has_ended);
        has_ended
    }

    /// Whether a group's latches will not end soon.
    pub fn is_overdue(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|latches| latches.is_overdue)
    }

    /// Records whether a group's latches are overdue. Returns whether they have just become so.
    pub fn set_overdue(&mut self, group: GroupId, is_overdue: bool) -> bool {
        let latches = self.groups.get_mut(&group);
        let is_new = latches
            .is_some_and(|it| !std::mem::replace(&mut it.is_overdue, is_overdue) && is_overdue);
        self.woken.is_all |= is_new;
        is_new
    }

    /// Records whether the namespace of a group usually has other voters.
    pub(crate) fn set_secondary(&mut self, group: GroupId, is_secondary: bool) {
        if let Some(latches) = self.groups.get_mut(&group) {
            latches.is_secondary = is_secondary;
        }
    }

    /// The reasons of a group's latches on single keys, each with the time at which it began.
    pub fn reasons(&self, group: GroupId) -> impl Iterator<Item = (Reason, u64)> {
        let sets = self.groups.get(&group).into_iter().flat_map(|latches| &latches.sets);
        sets.map(|set| (set.reason, set.since_mono_ms))
    }

    /// Returns false if a key is certainly not latched.
    #[inline]
    pub fn may_have(&self, target: &Target) -> bool {
        let is_counted = || self.counts.get(bucket(latch_of(target))).is_some_and(|&it| it > 0);
        !self.is_empty() && (self.restarted > 0 || is_counted())
    }

    /// The strongest hold of a key's latches. `hold_for` gets the reason of a latch, and whether
    /// the latch is overdue.
    pub fn hold(&self, target: &Target, hold_for: impl Fn(Reason, bool) -> Hold) -> Hold {
        let (latch, mut hold) = (latch_of(target), Hold::None);
        for latches in self.in_namespace(target.namespace) {
            if latches.is_overdue && latches.is_secondary {
                continue;
            }
            // A search takes longer than asking for the hold.
            let matters = |it: &&LatchSet| hold_for(it.reason, latches.is_overdue) != Hold::None;
            let sets = latches.sets.iter().filter(matters).filter(|set| set.has(latch));
            let restarted = latches.restarted.iter().filter(|it| it.contains(target.partition));
            for reason in sets.map(|set| set.reason).chain(restarted.map(|_| Reason::Restart)) {
                hold = hold.max(hold_for(reason, latches.is_overdue));
            }
        }
        hold
    }

    /// The steps that have latched a key.
    pub fn steps_of(&self, target: &Target) -> impl Iterator<Item = StepId> {
        let sets = self.in_namespace(target.namespace).flat_map(|latches| &latches.sets);
        sets.filter_map(move |set| match set.reason {
            Reason::Step(step) if set.has(latch_of(target)) => Some(step),
            _ => None,
        })
    }

    /// Whether this owner is recovering from a restart, or has done so recently.
    #[inline]
    pub fn follows_restart(&self) -> bool {
        self.restarted > 0 || self.recovered.is_some()
    }

    /// Whether a key is latched for [`Reason::Restart`].
    pub fn is_recovering(&self, target: &Target) -> bool {
        let mut scopes = self.in_namespace(target.namespace).flat_map(|latches| &latches.restarted);
        scopes.any(|it| it.contains(target.partition))
    }

    /// Whether a step has latched any key of a partition.
    pub fn has_any_in(&self, place: Place) -> bool {
        let mut sets = self.in_namespace(place.namespace).flat_map(|latches| &latches.sets);
        sets.any(|set| set.keys.iter().any(|latch| latch.0 == place.partition.get()))
    }

    fn in_namespace(&self, namespace: NamespaceId) -> impl Iterator<Item = &GroupLatches> {
        self.groups.range(GroupId::range(namespace, 0)).map(|(_, latches)| latches)
    }
}

#[inline]
fn latch_of(target: &Target) -> Latch {
    (target.partition.get(), target.hash())
}

#[inline]
fn bucket((_, hash): Latch) -> usize {
    hash as usize % BUCKETS
}

#[cfg(test)]
mod tests {
    use moim_core::ring::{PartitionCount, Slot};

    use super::*;

    fn target(namespace: u32, key: &str) -> Target {
        let partition = PartitionCount::DEFAULT.of(Slot::of_key(key.as_bytes()));
        Target::new(NamespaceId(namespace), key.as_bytes(), partition)
    }

    fn is_held(latches: &ReadLatches, target: &Target) -> bool {
        latches.may_have(target) && latches.hold(target, |_, _| Hold::Waits) == Hold::Waits
    }

    #[test]
    fn a_key_stays_latched_until_its_last_reason_ends() {
        let (mut latches, key) = (ReadLatches::default(), target(0, "a"));
        let group = GroupId::of_one(key.place());
        for serial in [1, 2] {
            latches.add((group, Reason::Repair(serial)), std::iter::once(&key), 0);
        }
        assert!(!is_held(&latches, &target(0, "b")) && !is_held(&latches, &target(1, "a")));
        assert!(latches.remove(group, |it| it == Reason::Repair(1)) && is_held(&latches, &key));
        assert!(latches.remove(group, |it| it == Reason::Repair(2)) && latches.is_empty());
        assert!(latches.counts.iter().all(|&count| count == 0));
    }

    #[test]
    fn the_end_of_a_small_repair_wakes_only_its_keys() {
        let keys: Vec<_> = (0..2 * WOKEN_MAX).map(|at| target(0, &at.to_string())).collect();
        let (mut latches, group) = (ReadLatches::default(), GroupId::of_one(keys[0].place()));
        let woken = |latches: &mut ReadLatches| {
            let woken = std::mem::take(&mut latches.woken);
            keys.iter().take_while(|key| woken.has(key.hash())).count()
        };
        let step = Reason::Step(StepId::default());
        latches.add((group, Reason::Repair(1)), keys[..2].iter(), 0);
        latches.add((group, Reason::Repair(2)), keys.iter(), 0);
        latches.add((group, step), keys.iter(), 0);
        latches.add_all(group, Scope::new(&[keys[0].partition]));
        latches.remove(group, |it| it == Reason::Repair(1));
        assert_eq!(woken(&mut latches), 2);
        latches.set_overdue(group, true);
        assert_eq!(woken(&mut latches), keys.len());
        for reason in [Reason::Repair(2), step, Reason::Restart] {
            latches.remove(group, |it| it == reason);
            assert_eq!(woken(&mut latches), keys.len(), "{reason:?}");
        }
    }

    #[test]
    fn a_large_step_latches_exactly_its_keys() {
        let keys: Vec<_> = (0..2 * SCANNED_MAX).map(|at| target(0, &at.to_string())).collect();
        let (mut latches, group) = (ReadLatches::default(), GroupId::of_one(keys[0].place()));
        for key in &keys[1..] {
            latches.add((group, Reason::Repair(1)), std::iter::once(key), 0);
        }
        assert!(keys[1..].iter().all(|key| is_held(&latches, key)) && !is_held(&latches, &keys[0]));
    }

    #[test]
    fn a_restart_latches_every_key_of_its_partitions() {
        let (mut latches, key) = (ReadLatches::default(), target(0, "a"));
        let group = GroupId::of_one(key.place());
        latches.add_all(group, Scope::new(&[key.partition]));
        assert!(is_held(&latches, &target(0, "{a}other")) && !is_held(&latches, &target(0, "b")));
        assert!(latches.remove(group, |it| it == Reason::Restart) && latches.is_empty());
    }
}
