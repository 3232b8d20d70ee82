//! The keys that running steps have read. A *mark* keeps this node's copy of a key unchanged until the step is decided.
//!
//! A majority of the owners marks every key of a step. So a plain write that the step has missed cannot be acknowledged
//! before the step takes effect, and no read can return it earlier. A write of an unmarked key waits for nothing.
//!
//! Marks are only in memory, and store the hashes of keys. A collision makes a request wait for one step.

use std::collections::{BTreeMap, BTreeSet};

use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_protocol::message::fence::StepId;
use moim_protocol::scope::{GroupId, Scope};
use moim_protocol::target::Target;

/// The number of counters that tell an unmarked key from a marked one without a search.
const BUCKETS: usize = 1 << 13;

/// A search scans the marks of a step unless they are more than this.
const SCANNED_MAX: usize = 2_048;

/// The most keys that [`Woken`] lists. With more, all writes run again.
const WOKEN_MAX: usize = 64;

/// Why keys are marked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// This step has read them.
    Step(StepId),
    /// This owner has dropped the vote with this serial number, and may lack its writes.
    Repair(u64),
    /// This owner has lost the marks of its last run. They could have been on any key of the group.
    Restart,
}

/// How marks affect a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hold {
    None,
    /// The marks will not end soon. The request proceeds, and its reply counts only where steps merge.
    Overdue,
    /// The request must wait until the marks end.
    Waits,
}

/// The partition and the hash of a key.
type Mark = (u16, u32);

#[derive(Debug)]
struct MarkSet {
    reason: Reason,
    keys: Vec<Mark>,
    /// The same keys, once they are more than [`SCANNED_MAX`].
    index: BTreeSet<Mark>,
    since_mono_ms: u64,
}

impl MarkSet {
    fn has(&self, mark: Mark) -> bool {
        if self.index.is_empty() { self.keys.contains(&mark) } else { self.index.contains(&mark) }
    }
}

#[derive(Debug, Default)]
struct GroupMarks {
    sets: Vec<MarkSet>,
    /// The group's partitions, while [`Reason::Restart`] marks all their keys.
    restarted: Option<Scope>,
    is_overdue: bool,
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

/// The marks of all groups.
#[derive(Debug, Default)]
pub struct Marks {
    groups: BTreeMap<GroupId, GroupMarks>,
    /// The number of marks in each bucket of hashes. It is empty until the first mark.
    counts: Vec<u32>,
    restarted: usize,
    /// The number of requests that wait in the replica.
    pub waiting: usize,
    /// The replica takes this when it runs the waiting requests.
    pub woken: Woken,
    /// When the last [`Reason::Restart`] has ended, as long as earlier writes may still arrive.
    pub recovered: Option<Hlc>,
}

impl Marks {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Whether a group has any marks.
    #[inline]
    pub fn has(&self, group: GroupId) -> bool {
        self.groups.contains_key(&group)
    }

    /// Marks keys.
    pub fn add<'key>(
        &mut self,
        (group, reason): (GroupId, Reason),
        keys: impl Iterator<Item = &'key Target>,
        mono_ms: u64,
    ) {
        let mut keys = keys.map(mark_of).peekable();
        if keys.peek().is_none() {
            return;
        }
        self.counts.resize(BUCKETS, 0);
        let sets = &mut self.groups.entry(group).or_default().sets;
        let at = sets.iter().rposition(|set| set.reason == reason).unwrap_or_else(|| {
            sets.push(MarkSet {
                reason,
                keys: Vec::new(),
                index: BTreeSet::new(),
                since_mono_ms: mono_ms,
            });
            sets.len() - 1
        });
        let set = &mut sets[at];
        let indexed = if set.index.is_empty() { 0 } else { set.keys.len() };
        set.keys.extend(keys.inspect(|&mark| self.counts[bucket(mark)] += 1));
        if set.keys.len() > SCANNED_MAX {
            set.index.extend(&set.keys[indexed..]);
        }
    }

    /// Marks all keys of a group for [`Reason::Restart`].
    pub fn add_all(&mut self, group: GroupId, scope: Scope) {
        let marks = self.groups.entry(group).or_default();
        self.restarted += usize::from(marks.restarted.replace(scope).is_none());
    }

    /// Ends the marks of a group whose reasons match. Returns whether there were any.
    pub fn remove(&mut self, group: GroupId, ends: impl Fn(Reason) -> bool) -> bool {
        let Some(marks) = self.groups.get_mut(&group) else { return false };
        let mut has_ended = marks.restarted.take_if(|_| ends(Reason::Restart)).is_some();
        self.restarted -= usize::from(has_ended);
        self.woken.is_all |= has_ended;
        for set in marks.sets.extract_if(.., |set| ends(set.reason)) {
            set.keys.iter().for_each(|&mark| self.counts[bucket(mark)] -= 1);
            if let Reason::Repair(_) = set.reason {
                set.keys.iter().for_each(|&(_, hash)| self.woken.add(hash));
            } else {
                self.woken.is_all = true;
            }
            has_ended = true;
        }
        if marks.sets.is_empty() && marks.restarted.is_none() {
            self.groups.remove(&group);
        }
        has_ended
    }

    /// Whether a group's marks will not end soon.
    pub fn is_overdue(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|marks| marks.is_overdue)
    }

    /// Records whether a group's marks are overdue. Returns whether they have just become so.
    pub fn set_overdue(&mut self, group: GroupId, is_overdue: bool) -> bool {
        let marks = self.groups.get_mut(&group);
        let is_new = marks
            .is_some_and(|it| !std::mem::replace(&mut it.is_overdue, is_overdue) && is_overdue);
        self.woken.is_all |= is_new;
        is_new
    }

    /// The reasons of a group's marks on single keys, each with the time at which it began.
    pub fn reasons(&self, group: GroupId) -> impl Iterator<Item = (Reason, u64)> {
        let sets = self.groups.get(&group).into_iter().flat_map(|marks| &marks.sets);
        sets.map(|set| (set.reason, set.since_mono_ms))
    }

    /// Returns false if a key is certainly not marked.
    #[inline]
    pub fn may_have(&self, target: &Target) -> bool {
        let is_counted = || self.counts.get(bucket(mark_of(target))).is_some_and(|&it| it > 0);
        !self.is_empty() && (self.restarted > 0 || is_counted())
    }

    /// The strongest hold of a key's marks. `hold_for` gets the reason of a mark, and whether the mark is overdue.
    pub fn hold(&self, target: &Target, hold_for: impl Fn(Reason, bool) -> Hold) -> Hold {
        let (mark, mut hold) = (mark_of(target), Hold::None);
        for marks in self.in_namespace(target.namespace) {
            let sets = marks.sets.iter().filter(|set| set.has(mark));
            let restarted = marks.restarted.iter().filter(|it| it.contains(target.partition));
            for reason in sets.map(|set| set.reason).chain(restarted.map(|_| Reason::Restart)) {
                hold = hold.max(hold_for(reason, marks.is_overdue));
            }
        }
        hold
    }

    /// The steps that have marked a key.
    pub fn steps_of(&self, target: &Target) -> impl Iterator<Item = StepId> {
        let sets = self.in_namespace(target.namespace).flat_map(|marks| &marks.sets);
        sets.filter_map(move |set| match set.reason {
            Reason::Step(step) if set.has(mark_of(target)) => Some(step),
            _ => None,
        })
    }

    /// Whether this owner is recovering from a restart, or has done so recently.
    #[inline]
    pub fn follows_restart(&self) -> bool {
        self.restarted > 0 || self.recovered.is_some()
    }

    /// Whether a key is marked for [`Reason::Restart`].
    pub fn is_recovering(&self, target: &Target) -> bool {
        let mut scopes = self.in_namespace(target.namespace).flat_map(|marks| &marks.restarted);
        scopes.any(|it| it.contains(target.partition))
    }

    /// Whether a step has marked any key of a partition.
    pub fn has_any_in(&self, place: Place) -> bool {
        let mut sets = self.in_namespace(place.namespace).flat_map(|marks| &marks.sets);
        sets.any(|set| set.keys.iter().any(|mark| mark.0 == place.partition.get()))
    }

    fn in_namespace(&self, namespace: NamespaceId) -> impl Iterator<Item = &GroupMarks> {
        self.groups.range(GroupId::range(namespace, 0)).map(|(_, marks)| marks)
    }
}

#[inline]
fn mark_of(target: &Target) -> Mark {
    (target.partition.get(), target.hash())
}

#[inline]
fn bucket((_, hash): Mark) -> usize {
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

    fn is_held(marks: &Marks, target: &Target) -> bool {
        marks.may_have(target) && marks.hold(target, |_, _| Hold::Waits) == Hold::Waits
    }

    #[test]
    fn a_key_stays_marked_until_its_last_reason_ends() {
        let (mut marks, key) = (Marks::default(), target(0, "a"));
        let group = GroupId::of_one(key.place());
        for serial in [1, 2] {
            marks.add((group, Reason::Repair(serial)), std::iter::once(&key), 0);
        }
        assert!(!is_held(&marks, &target(0, "b")) && !is_held(&marks, &target(1, "a")));
        assert!(marks.remove(group, |it| it == Reason::Repair(1)) && is_held(&marks, &key));
        assert!(marks.remove(group, |it| it == Reason::Repair(2)) && marks.is_empty());
        assert!(marks.counts.iter().all(|&count| count == 0));
    }

    #[test]
    fn the_end_of_a_small_repair_wakes_only_its_keys() {
        let keys: Vec<_> = (0..2 * WOKEN_MAX).map(|at| target(0, &at.to_string())).collect();
        let (mut marks, group) = (Marks::default(), GroupId::of_one(keys[0].place()));
        let woken = |marks: &mut Marks| {
            let woken = std::mem::take(&mut marks.woken);
            keys.iter().take_while(|key| woken.has(key.hash())).count()
        };
        let step = Reason::Step(StepId::default());
        marks.add((group, Reason::Repair(1)), keys[..2].iter(), 0);
        marks.add((group, Reason::Repair(2)), keys.iter(), 0);
        marks.add((group, step), keys.iter(), 0);
        marks.add_all(group, Scope::new(&[keys[0].partition]));
        marks.remove(group, |it| it == Reason::Repair(1));
        assert_eq!(woken(&mut marks), 2);
        marks.set_overdue(group, true);
        assert_eq!(woken(&mut marks), keys.len());
        for reason in [Reason::Repair(2), step, Reason::Restart] {
            marks.remove(group, |it| it == reason);
            assert_eq!(woken(&mut marks), keys.len(), "{reason:?}");
        }
    }

    #[test]
    fn a_large_step_marks_exactly_its_keys() {
        let keys: Vec<_> = (0..2 * SCANNED_MAX).map(|at| target(0, &at.to_string())).collect();
        let (mut marks, group) = (Marks::default(), GroupId::of_one(keys[0].place()));
        for key in &keys[1..] {
            marks.add((group, Reason::Repair(1)), std::iter::once(key), 0);
        }
        assert!(keys[1..].iter().all(|key| is_held(&marks, key)) && !is_held(&marks, &keys[0]));
    }

    #[test]
    fn a_restart_marks_every_key_of_its_partitions() {
        let (mut marks, key) = (Marks::default(), target(0, "a"));
        let group = GroupId::of_one(key.place());
        marks.add_all(group, Scope::new(&[key.partition]));
        assert!(is_held(&marks, &target(0, "{a}other")) && !is_held(&marks, &target(0, "b")));
        assert!(marks.remove(group, |it| it == Reason::Restart) && marks.is_empty());
    }
}
