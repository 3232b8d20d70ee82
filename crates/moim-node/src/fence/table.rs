//! The table of an owner's groups. A step looks up its group about twenty times, so the table is indexed by partition.

use moim_core::NamespaceId;
use moim_core::merkle::Place;
use smallvec::SmallVec;

use super::group::Group;

/// The groups of one partition, sorted by namespace.
type Row = SmallVec<[(NamespaceId, Box<Group>); 1]>;

/// The groups, in the order of their places.
#[derive(Debug, Default)]
pub(super) struct Groups(Vec<Row>);

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the interface of a map")]
impl Groups {
    pub(super) fn get(&self, place: &Place) -> Option<&Group> {
        let row = self.0.get(usize::from(place.partition.get()))?;
        row.iter().find(|it| it.0 == place.namespace).map(|it| &*it.1)
    }

    pub(super) fn get_mut(&mut self, place: &Place) -> Option<&mut Group> {
        let row = self.0.get_mut(usize::from(place.partition.get()))?;
        row.iter_mut().find(|it| it.0 == place.namespace).map(|it| &mut *it.1)
    }

    pub(super) fn contains_key(&self, place: &Place) -> bool {
        self.get(place).is_some()
    }

    /// Adds a group whose place has none.
    pub(super) fn insert(&mut self, group: Group) -> &mut Group {
        debug_assert!(
            !self.contains_key(&group.place),
            "a place has only one promise and one vote"
        );
        let (partition, namespace) =
            (usize::from(group.place.partition.get()), group.place.namespace);
        self.0.resize_with(self.0.len().max(partition + 1), Row::new);
        let row = &mut self.0[partition];
        let at = row.partition_point(|it| it.0 < namespace);
        row.insert(at, (namespace, Box::new(group)));
        &mut row[at].1
    }

    pub(super) fn retain(&mut self, mut stays: impl FnMut(Place, &mut Group) -> bool) {
        for row in &mut self.0 {
            row.retain(|(_, group)| stays(group.place, group));
        }
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Group> {
        self.0.iter_mut().flatten().map(|it| &mut *it.1)
    }
}
