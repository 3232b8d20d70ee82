//! The table of an owner's fenced partitions. A step looks up its partition about twenty times, so the table is a vector.

use moim_core::NamespaceId;
use moim_core::merkle::Place;
use smallvec::SmallVec;

use super::partition::FencedPartition;

/// The states of one partition, sorted by namespace.
type Row = SmallVec<[(NamespaceId, Box<FencedPartition>); 1]>;

/// The partitions, in the order of their places.
#[derive(Debug, Default)]
pub(super) struct Partitions(Vec<Row>);

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the interface of a map")]
impl Partitions {
    pub(super) fn get(&self, place: &Place) -> Option<&FencedPartition> {
        let row = self.0.get(usize::from(place.partition.get()))?;
        row.iter().find(|it| it.0 == place.namespace).map(|it| &*it.1)
    }

    pub(super) fn get_mut(&mut self, place: &Place) -> Option<&mut FencedPartition> {
        let row = self.0.get_mut(usize::from(place.partition.get()))?;
        row.iter_mut().find(|it| it.0 == place.namespace).map(|it| &mut *it.1)
    }

    pub(super) fn contains_key(&self, place: &Place) -> bool {
        self.get(place).is_some()
    }

    /// Adds a partition whose place has none.
    pub(super) fn insert(&mut self, partition: FencedPartition) -> &mut FencedPartition {
        debug_assert!(
            !self.contains_key(&partition.place),
            "a place has only one promise and one vote"
        );
        let index = usize::from(partition.place.partition.get());
        let namespace = partition.place.namespace;
        self.0.resize_with(self.0.len().max(index + 1), Row::new);
        let row = &mut self.0[index];
        let at = row.partition_point(|it| it.0 < namespace);
        row.insert(at, (namespace, Box::new(partition)));
        &mut row[at].1
    }

    pub(super) fn retain(&mut self, mut stays: impl FnMut(Place, &mut FencedPartition) -> bool) {
        for row in &mut self.0 {
            row.retain(|(_, partition)| stays(partition.place, partition));
        }
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut FencedPartition> {
        self.0.iter_mut().flatten().map(|it| &mut *it.1)
    }
}
