//! Answers which consistent groups this node owns.

use moim_core::NamespaceId;
use moim_core::merkle::Place;

use super::Placement;

impl Placement {
    /// Whether the cluster has a consistent namespace.
    pub fn has_groups(&self) -> bool {
        !self.consistent.is_empty()
    }

    #[inline]
    pub fn is_consistent(&self, namespace: NamespaceId) -> bool {
        self.consistent.binary_search(&namespace).is_ok()
    }

    /// Whether this node owns a tree whose copies are kept equal by repair, and not by a log.
    pub fn repairs(&self, place: Place) -> bool {
        self.owns_place(place) && !self.is_consistent(place.namespace)
    }

    /// Whether this node is a current or next owner of a consistent group.
    pub fn owns_group(&self, place: Place) -> bool {
        self.is_consistent(place.namespace)
            && place.partition.get() < self.partition_count()
            && self.owns_place(place)
            && !self.is_gone(self.own)
    }

    /// The groups for which [`Self::owns_group`] holds.
    pub fn owned_groups(&self) -> impl Iterator<Item = Place> {
        let of = move |&namespace: &NamespaceId| {
            let home = self.homes.get(&namespace).copied();
            let all = self.ring().filter(|_| home.is_none()).into_iter();
            let partitions = all.flat_map(|ring| ring.partitions().all()).chain(home);
            partitions.map(move |partition| Place { partition, namespace })
        };
        self.consistent.iter().flat_map(of).filter(|&place| self.owns_group(place))
    }

    /// Whether a group is moving and this node is one of its next owners.
    pub fn awaits_group(&self, place: Place) -> bool {
        let table = self.table_of(place);
        table.is_some_and(|it| {
            it.is_moving(place.partition) && it.is_next(self.own, place.partition)
        })
    }
}
