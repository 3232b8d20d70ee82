//! The methods of [`Keys`] for a step that serves all slots with the same owners.
//!
//! Each program has a slot of its own. A program that may span slots can also use the other keys of the group.

use std::sync::Arc;

use moim_core::maps::VecMap;
use moim_core::ring::{Partition, PartitionCount, Slot};

use super::{KeySet, Keys};

#[derive(Clone, Debug)]
pub(super) struct Group {
    count: PartitionCount,
    /// The group's partitions, in order.
    partitions: Arc<[Partition]>,
    /// The locked keys of each slot that has any.
    locked: VecMap<Slot, KeySet>,
}

impl Group {
    #[inline]
    pub(super) fn has(&self, slot: Slot) -> bool {
        self.partitions.len() == usize::from(self.count.get())
            || self.partitions.binary_search(&self.count.of(slot)).is_ok()
    }

    #[inline]
    pub(super) fn has_locks(&self) -> bool {
        !self.locked.is_empty()
    }

    #[inline]
    pub(super) fn is_locked(&self, key: &[u8]) -> bool {
        self.has_locks() && self.locked.get(&Slot::of_key(key)).is_some_and(|it| it.contains(key))
    }
}

impl Keys {
    /// Lets the step serve these partitions, which must be in order. [`Self::run_in`] must precede each run.
    pub fn serve_group(&mut self, count: PartitionCount, partitions: Arc<[Partition]>) {
        self.group = Some(Box::new(Group { count, partitions, locked: VecMap::new() }));
    }

    /// Gives the next run the slot of this key, if the step serves a group.
    #[inline]
    pub fn run_in(&mut self, key: &[u8]) {
        if self.group.is_some() {
            self.rules.slot = Some(Slot::of_key(key));
        }
    }

    /// Sets the keys of one slot that the next programs must wait for.
    pub fn set_locked_in(&mut self, slot: Slot, locked: KeySet) {
        match &mut self.group {
            None => self.set_locked(locked),
            Some(group) if locked.is_empty() => drop(group.locked.remove(&slot)),
            Some(group) => drop(group.locked.insert(slot, locked)),
        }
    }

    /// Whether one key can take over the pages of another. The pages must stay in their partition.
    pub(super) fn share_pages(&self, source: &[u8], target: &[u8]) -> bool {
        self.group.is_none() || Slot::of_key(source) == Slot::of_key(target)
    }
}
