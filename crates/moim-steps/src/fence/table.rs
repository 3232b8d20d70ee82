//! The table of an owner's fenced groups. A step looks up its group about twenty times, so the table is a vector.

use std::collections::BTreeSet;

use moim_protocol::scope::GroupId;
use smallvec::SmallVec;

use super::group::FencedGroup;

/// The groups that begin with one partition, in the order of their ids.
type Row = SmallVec<(GroupId, Box<FencedGroup>), 1>;

/// The groups, by their first partition.
#[derive(Debug, Default)]
pub(super) struct Groups {
    rows: Vec<Row>,
    /// The groups with several partitions. The others cannot overlap each other.
    wide: BTreeSet<GroupId>,
}

impl Groups {
    #[inline]
    pub(super) fn get(&self, id: GroupId) -> Option<&FencedGroup> {
        let row = self.rows.get(usize::from(id.first.get()))?;
        row.iter().find(|it| it.0 == id).map(|it| &*it.1)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, id: GroupId) -> Option<&mut FencedGroup> {
        let row = self.rows.get_mut(usize::from(id.first.get()))?;
        row.iter_mut().find(|it| it.0 == id).map(|it| &mut *it.1)
    }

    /// Adds a new group, and links it with the groups that overlap it.
    pub(super) fn insert(&mut self, mut group: FencedGroup) {
        let id = group.id;
        debug_assert!(self.get(id).is_none(), "a group has only one promise and one vote");
        let wide = self.wide.range(GroupId::range(id.namespace, 1)).copied();
        let single =
            group.scope.places(id.namespace).map(|it| GroupId::of_one(it).with_voting(id.voting()));
        // Global and regional groups have separate promises and votes.
        let others = wide.filter(|it| it.is_regional == id.is_regional).chain(single);
        let overlaps =
            |&other: &GroupId| self.get(other).is_some_and(|it| it.scope.overlaps(&group.scope));
        group.overlaps = others.filter(overlaps).collect();
        for &other in &group.overlaps {
            self.get_mut(other).expect("the group was just found").overlaps.insert(id);
        }
        self.wide.extend((!id.is_single()).then_some(id));
        let index = usize::from(id.first.get());
        self.rows.resize_with(self.rows.len().max(index + 1), Row::new);
        let row = &mut self.rows[index];
        row.insert(row.partition_point(|it| it.0 < id), (id, Box::new(group)));
    }

    pub(super) fn remove(&mut self, id: GroupId) -> Option<Box<FencedGroup>> {
        let row = self.rows.get_mut(usize::from(id.first.get()))?;
        let (_, group) = row.remove(row.iter().position(|it| it.0 == id)?);
        self.wide.remove(&id);
        for &other in &group.overlaps {
            self.get_mut(other).expect("overlaps are mutual").overlaps.remove(&id);
        }
        Some(group)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut FencedGroup> {
        self.rows.iter_mut().flatten().map(|it| &mut *it.1)
    }
}
