//! Siblings: the versions of a key that no later write has seen, with the causal context that covers them.

use bytes::Bytes;

use super::encoding::COUNTER_MAX;
use super::{Content, JoinResult, Object, Version};
use crate::NodeId;
use crate::clock::{Actor, Causality, Dot, Epoch, Hlc, VersionVector};

/// The most concurrent versions that a key can hold. Further puts are rejected until a client resolves the siblings.
/// This limits an object's size to this many times the size limit of a key-value pair.
pub const SIBLINGS_MAX: usize = 64;

/// A set of concurrent versions with one causal context. Every version's dot is in the context. A dot that is in the
/// context but has no version was overwritten, was deleted or has expired.
#[derive(Clone, Debug, Default)]
pub struct Siblings {
    context: VersionVector,
    /// For each (actor, counter) pair of the context, in order, the time of the last write that affected the pair. See
    /// [`Siblings::prune`].
    ages: Vec<Hlc>,
    /// Sorted by dot.
    versions: Vec<Version>,
    written: Hlc,
}

/// Ignores ages. They are bookkeeping, on which replicas with the same data may briefly disagree.
impl PartialEq for Siblings {
    fn eq(&self, other: &Self) -> bool {
        (&self.context, &self.versions, self.written)
            == (&other.context, &other.versions, other.written)
    }
}

impl Eq for Siblings {}

impl Siblings {
    /// Creates the state of a key that has never been written.
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds siblings from decoded parts. Returns `None` unless each version's dot is unique and in the context.
    ///
    /// `ages` has one entry per context pair. Without it, every pair gets the time of the newest write, which delays
    /// pruning the longest.
    pub(super) fn from_parts(
        context: VersionVector,
        ages: Option<Vec<Hlc>>,
        versions: Vec<Version>,
        written: Hlc,
    ) -> Option<Self> {
        let ages = ages.unwrap_or_else(|| vec![written; context.len()]);
        let siblings = Self { context, ages, versions, written };
        siblings.is_sound().then_some(siblings)
    }

    /// Checks that every version has a value and a unique dot within the context, and that every pair has an age.
    fn is_sound(&self) -> bool {
        let Self { context, ages, versions, .. } = self;
        let covered = versions.iter().all(|version| context.contains(version.dot));
        let sorted = versions.windows(2).all(|pair| pair[0].dot < pair[1].dot);
        let valued = versions.iter().all(|version| version.value().is_some());
        covered && sorted && valued && ages.len() == context.len()
    }

    /// Returns the causal context, which covers every write seen.
    pub fn context(&self) -> &VersionVector {
        &self.context
    }

    /// Returns the age of each context pair, in the context's order.
    pub(super) fn ages(&self) -> &[Hlc] {
        &self.ages
    }

    /// Returns the concurrent versions, sorted by dot.
    pub fn versions(&self) -> &[Version] {
        &self.versions
    }

    /// Returns the timestamp of the newest write, including deletions.
    pub fn written(&self) -> Hlc {
        self.written
    }

    /// Returns the dot for the next write that `node` coordinates, following the rule described at [`Epoch`] (INV-3).
    ///
    /// The node continues an epoch only if it belongs to the current run, is in this object's context, and is later
    /// than `forgotten`, the last epoch of which the node has forgotten a write to this object. Otherwise it calls
    /// `fresh` to start a new epoch.
    ///
    /// An epoch is also skipped unless the writer has `seen` all its writes, including deletions. Then `seen` plus the
    /// new dot covers exactly what the writer knows, and can be returned as its new context. A context that included a
    /// deletion but not the versions that it deleted could bring those versions back, because a replica that adopts the
    /// context would appear to know more than it does.
    ///
    /// Finally, an epoch is skipped if it has reached the largest counter, because no decoder would accept the next
    /// dot. A node never counts that far, but a client can forge a context that claims so, even for `fresh` epochs.
    pub fn next_dot(
        &self,
        node: NodeId,
        forgotten: Epoch,
        seen: &VersionVector,
        mut fresh: impl FnMut() -> Epoch,
    ) -> Dot {
        let own = self.context.entries().iter();
        let seen_whole = own
            .filter(|(actor, _)| actor.node == node && actor.epoch.run == forgotten.run)
            .filter(|(actor, _)| actor.epoch > forgotten)
            .filter(|&&(actor, counter)| seen.get(actor) >= counter)
            .map(|&(actor, _)| actor);
        let next = |actor| Dot { actor, counter: 1 + self.context.get(actor).max(seen.get(actor)) };
        let dot = seen_whole
            .chain(std::iter::repeat_with(|| Actor { node, epoch: fresh() }))
            .map(next)
            .find(|dot| dot.counter <= COUNTER_MAX)
            .expect("there are more fresh epochs than pairs in any context");
        assert!(!self.context.contains(dot), "a dot was issued twice");
        dot
    }

    /// Adds a version, which replaces exactly the versions that its writer had `seen`.
    pub fn put(&mut self, version: Version, seen: &VersionVector) {
        assert!(!self.context.contains(version.dot), "a dot was issued twice");
        self.forget(seen, version.dot, version.written);
        let at = self.versions.partition_point(|held| held.dot < version.dot);
        self.versions.insert(at, version);
        debug_assert!(self.is_sound(), "a put produced invalid siblings");
    }

    /// Removes exactly the versions that the deleting client had `seen`. The deletion gets its own dot, so that equal
    /// contexts imply equal siblings.
    pub fn delete(&mut self, dot: Dot, written: Hlc, seen: &VersionVector) {
        assert!(!self.context.contains(dot), "a dot was issued twice");
        self.forget(seen, dot, written);
    }

    /// Joins two histories. A version survives if the other side also holds it or has never seen it. The same rule
    /// applies to versions dropped by expiry, whichever history is longer; otherwise the result would depend on the
    /// order of joins.
    pub(super) fn join(&self, incoming: &Self) -> JoinResult {
        let causality = self.context.compare(&incoming.context);
        let known_here = matches!(causality, Causality::Descendant | Causality::Equal);
        if known_here && !self.loses_to(incoming) {
            return JoinResult::Unchanged;
        }
        let known_there = matches!(causality, Causality::Ancestor | Causality::Equal);
        if known_there && !incoming.loses_to(self) {
            return JoinResult::Incoming;
        }
        let both = self.merged(incoming);
        debug_assert!(both.is_sound(), "a join produced invalid siblings");
        debug_assert!(both.context.descends(&self.context), "a join lost the local context");
        debug_assert!(both.context.descends(&incoming.context), "a join lost the incoming context");
        JoinResult::Merged(Object::Siblings(both))
    }

    /// Returns the same history without the versions for which `gone` returns true.
    #[must_use]
    pub(super) fn without(&self, gone: impl Fn(&Version) -> bool) -> Self {
        let mut kept = self.clone();
        kept.versions.retain(|version| !gone(version));
        kept
    }

    /// Shrinks the context towards `pairs_max` pairs and returns the number removed. Pairs are removed oldest first,
    /// and only if their age is at or before `stable` and no version of theirs is still held.
    ///
    /// A pair's age is the time of the last write that affected it: one that issued a dot of its actor, overwrote or
    /// deleted one of its versions, or brought the pair in with a client's context. Once that write is stable, every
    /// owner has it, and no version of the pair is stored or in flight. The pair is then no longer needed to tell old
    /// writes from new ones.
    ///
    /// Pruning by the age of the dots themselves would be wrong. A very old version may have been overwritten a moment
    /// ago, and would come back as a false sibling from a replica that has missed the overwrite.
    ///
    /// Ties are broken by actor, so that replicas with the same state prune the same pairs.
    pub fn prune(&mut self, stable: Hlc, pairs_max: usize) -> usize {
        let excess = self.context.len().saturating_sub(pairs_max);
        if excess == 0 {
            return 0;
        }
        let holds = |actor: Actor| self.versions.iter().any(|version| version.dot.actor == actor);
        let pairs = self.context.entries().iter().zip(&self.ages);
        let mut going: Vec<_> = pairs
            .filter(|((actor, _), age)| **age <= stable && !holds(*actor))
            .map(|((actor, _), age)| (*age, *actor))
            .collect();
        going.sort_unstable();
        going.truncate(excess);
        let mut gone: Vec<_> = going.into_iter().map(|(_, actor)| actor).collect();
        gone.sort_unstable();
        self.retain_actors(|actor| gone.binary_search(&actor).is_err());
        debug_assert!(self.is_sound(), "a version that is held lost its pair");
        gone.len()
    }

    /// Removes the versions that the receiving replica has already deleted and forgotten (INV-7). That replica holds
    /// `known` for this key and has received every write up to `complete`. So if a version is that old and `known` does
    /// not cover it, it must have been forgotten.
    ///
    /// Returns the remaining siblings and whether any were removed. The context is kept, so that replicas that still
    /// hold those versions learn that they are gone.
    pub fn without_forgotten(&self, known: Option<&Self>, complete: Hlc) -> (Self, bool) {
        let mut kept = self.clone();
        kept.versions.retain(|version| {
            version.written > complete
                || known.is_some_and(|known| known.context.contains(version.dot))
        });
        let any = kept.versions.len() < self.versions.len();
        (kept, any)
    }

    fn retain_actors(&mut self, keep: impl Fn(Actor) -> bool) {
        let actors: Vec<_> = self.context.entries().iter().map(|&(actor, _)| actor).collect();
        let mut kept = actors.iter().map(|&actor| keep(actor));
        self.ages.retain(|_| kept.next().unwrap_or(true));
        self.context.retain(keep);
        assert_eq!(self.ages.len(), self.context.len(), "every pair has an age");
    }

    fn age(&self, actor: Actor) -> Hlc {
        let entries = self.context.entries();
        let at = entries.binary_search_by_key(&actor, |&(known, _)| known);
        at.map_or(Hlc::ZERO, |at| self.ages[at])
    }

    fn forget(&mut self, seen: &VersionVector, dot: Dot, written: Hlc) {
        let before = self.clone();
        self.versions.retain(|held| !seen.contains(held.dot));
        self.context.merge(seen);
        self.context.insert(dot);
        let removed = |actor: Actor| {
            let mut gone = before.versions.iter().filter(|version| seen.contains(version.dot));
            gone.any(|version| version.dot.actor == actor)
        };
        let aged = |&(actor, counter): &(Actor, u64)| match before.age(actor) {
            age if counter > before.context.get(actor) || removed(actor) => age.max(written),
            age => age,
        };
        self.ages = self.context.entries().iter().map(aged).collect();
        self.written = self.written.max(written);
    }

    /// Whether `other` has seen and removed one of this object's versions.
    fn loses_to(&self, other: &Self) -> bool {
        self.versions.iter().any(|version| other.has_removed(version.dot))
    }

    fn merged(&self, other: &Self) -> Self {
        let survivors = |of: &Self, against: &Self| {
            let kept = |version: &&Version| !against.has_removed(version.dot);
            of.versions.iter().filter(kept).cloned().collect::<Vec<_>>()
        };
        let mut versions = survivors(self, other);
        versions.extend(survivors(other, self));
        versions.sort_by_key(|version| version.dot);
        versions.dedup_by_key(|version| version.dot);
        let mut context = self.context.clone();
        context.merge(&other.context);
        let older = |&(actor, _): &(Actor, u64)| self.age(actor).max(other.age(actor));
        let ages = context.entries().iter().map(older).collect();
        Self { context, ages, versions, written: self.written.max(other.written) }
    }

    /// Whether the write has been seen but is no longer held, because it was overwritten, was deleted or has expired.
    fn has_removed(&self, dot: Dot) -> bool {
        let holds = self.versions.binary_search_by_key(&dot, |version| version.dot).is_ok();
        !holds && self.context.contains(dot)
    }
}

impl Version {
    /// Creates an independent write of a value, without expiry, for a `siblings` or `lww` namespace.
    pub fn of_value(written: Hlc, dot: Dot, value: Bytes) -> Self {
        let created_ms = written.millis();
        let content = Content::Value(value);
        Self {
            written,
            dot,
            created_ms,
            expires_ms: 0,
            content,
            base: None,
            item: super::ItemMeta::NONE,
        }
    }
}
