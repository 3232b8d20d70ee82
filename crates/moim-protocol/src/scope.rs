//! The identity of a fenced group.
//!
//! All partitions of a namespace that have the same owners form one group. A disk from below feature level 4 has a
//! group for each partition. A group is identified by its partitions and not by its owners, so it survives a ring change that
//! moves all of them together.
//!
//! A *regional* group has only the owners in one data centre. Its id never leaves that data centre.

use std::fmt;
use std::sync::Arc;

use moim_core::NamespaceId;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::merkle::Place;
use moim_core::ring::{Partition, SLOTS};

use crate::keyspace;
use crate::voting::Voting;

/// Identifies a fenced group. The groups of a namespace sort together, and those with one partition come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupId {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The hash of the group's [`Scope`], or 0 if it has one partition.
    pub scope: u64,
    /// The group's first partition.
    pub first: Partition,
    /// Whether only the owners in this data centre vote.
    pub is_regional: bool,
}

impl GroupId {
    /// The group that has only this partition.
    #[inline]
    pub fn of_one(place: Place) -> Self {
        Self { namespace: place.namespace, scope: 0, first: place.partition, is_regional: false }
    }

    /// The group of the same partitions with these voters.
    #[inline]
    #[must_use]
    pub fn with_voting(self, voting: Voting) -> Self {
        Self { is_regional: voting == Voting::Regional, ..self }
    }

    /// The group's voters.
    #[inline]
    pub fn voting(self) -> Voting {
        if self.is_regional { Voting::Regional } else { Voting::Global }
    }

    /// Whether the group has only one partition.
    #[inline]
    pub fn is_single(self) -> bool {
        self.scope == 0
    }

    /// The place of its first partition.
    #[inline]
    pub fn place(self) -> Place {
        Place { partition: self.first, namespace: self.namespace }
    }

    /// The ids of the groups of a namespace whose scope hash is at least `scope`.
    pub fn range(namespace: NamespaceId, scope: u64) -> std::ops::RangeInclusive<Self> {
        let [first, last] =
            [0, SLOTS - 1].map(|it| keyspace::partition(it).expect("a slot can be a partition"));
        let start = Self { namespace, scope, first, is_regional: false };
        start..=Self { namespace, scope: u64::MAX, first: last, is_regional: true }
    }
}

/// The partitions of a group, in order. There is at least one.
#[derive(Clone, PartialEq, Eq)]
pub struct Scope {
    hash: u64,
    partitions: Arc<[Partition]>,
}

impl Scope {
    /// The scope with these partitions, which must be in order.
    pub fn new(partitions: &[Partition]) -> Self {
        assert!(!partitions.is_empty(), "a group has a partition");
        debug_assert!(partitions.is_sorted_by(|one, other| one < other), "a scope is in order");
        let mut scope = Self { hash: 0, partitions: partitions.into() };
        if partitions.len() > 1 {
            let mut encoded = Vec::new();
            scope.put(&mut encoded);
            scope.hash = moim_core::fingerprint(&encoded).max(1);
        }
        scope
    }

    /// The id of the global group that has this scope in a namespace.
    #[inline]
    pub fn id(&self, namespace: NamespaceId) -> GroupId {
        GroupId { namespace, scope: self.hash, first: self.partitions[0], is_regional: false }
    }

    /// The partitions.
    #[inline]
    pub fn partitions(&self) -> &Arc<[Partition]> {
        &self.partitions
    }

    /// The places of the partitions in a namespace.
    pub fn places(&self, namespace: NamespaceId) -> impl Iterator<Item = Place> {
        self.partitions.iter().map(move |&partition| Place { partition, namespace })
    }

    /// Whether the scope has this partition.
    #[inline]
    pub fn contains(&self, partition: Partition) -> bool {
        // A scope without gaps, as on three nodes, needs no search.
        self.partitions.get(usize::from(partition.get())) == Some(&partition)
            || self.partitions.binary_search(&partition).is_ok()
    }

    /// Whether the scopes have a partition in common.
    pub fn overlaps(&self, other: &Self) -> bool {
        let is_smaller = self.partitions.len() <= other.partitions.len();
        let (smaller, larger) = if is_smaller { (self, other) } else { (other, self) };
        smaller.partitions.iter().any(|&partition| larger.contains(partition))
    }

    /// Encodes the scope as runs of consecutive partitions. Each run is the gap before it and its length.
    pub fn put(&self, out: &mut Vec<u8>) {
        let runs = || self.partitions.chunk_by(|one, next| one.get() + 1 == next.get());
        out.put_varint(runs().count() as u64);
        let mut end = 0;
        for run in runs() {
            let start = u64::from(run[0].get());
            out.put_varint(start - end);
            out.put_varint(run.len() as u64);
            end = start + run.len() as u64;
        }
    }

    /// Decodes the output of [`Self::put`].
    pub fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        let (mut partitions, mut end) = (Vec::new(), 0);
        for _ in 0..reader.count("runs of a scope", SLOTS.into())? {
            let start = end + reader.count("gap in a scope", usize::from(SLOTS) - end)?;
            end = start + reader.count("run in a scope", usize::from(SLOTS) - start)?;
            let numbers = (start..end).filter_map(|number| u16::try_from(number).ok());
            partitions.extend(numbers.filter_map(keyspace::partition));
        }
        if partitions.is_empty() {
            return Err(DecodeError::Invalid("scope"));
        }
        Ok(Self::new(&partitions))
    }
}

impl fmt::Debug for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Scope({} from {})", self.partitions.len(), self.partitions[0].get())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn scope(numbers: impl IntoIterator<Item = u16>) -> Scope {
        Scope::new(&numbers.into_iter().filter_map(keyspace::partition).collect::<Vec<_>>())
    }

    #[test]
    fn a_scope_of_one_partition_has_the_id_of_feature_level_3() {
        let place = Place { partition: keyspace::partition(7).unwrap(), namespace: NamespaceId(2) };
        assert_eq!(scope([7]).id(place.namespace), GroupId::of_one(place));
        assert!(!scope([7, 8]).id(place.namespace).is_single());
    }

    proptest! {
        #[test]
        fn a_scope_behaves_like_a_set(
            one in prop::collection::btree_set(0..40_u16, 1..30),
            other in prop::collection::btree_set(0..40_u16, 1..30),
        ) {
            let (first, second) = (scope(one.iter().copied()), scope(other.iter().copied()));
            prop_assert_eq!(first.overlaps(&second), !one.is_disjoint(&other));
            prop_assert_eq!(first.id(NamespaceId(0)) == second.id(NamespaceId(0)), one == other);
            for number in 0..40 {
                prop_assert_eq!(first.contains(keyspace::partition(number).unwrap()), one.contains(&number));
            }
            let mut encoded = Vec::new();
            first.put(&mut encoded);
            prop_assert_eq!(Scope::take(&mut Reader::new(encoded.into())), Ok(first));
        }
    }
}
