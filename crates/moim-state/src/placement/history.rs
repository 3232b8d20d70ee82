//! Remembers the records in which the owners of each partition last changed.

use std::collections::BTreeMap;

use moim_core::ring::Partition;

/// The record versions of a partition's latest changes, as far as this run knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Since {
    /// The latest change of its current or next owners.
    pub(super) any: u64,
    /// The latest change of its owners in force. A skipped record counts as a change.
    pub(super) in_force: u64,
}

/// The changes of all partitions. Many partitions change together, so they share an entry.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Each partition's index into `entries`.
    by_partition: Vec<u16>,
    entries: Vec<Since>,
}

impl History {
    #[inline]
    pub(super) fn of(&self, partition: Partition) -> Option<Since> {
        let at = *self.by_partition.get(usize::from(partition.get()))?;
        Some(self.entries[usize::from(at)])
    }
}

impl FromIterator<Since> for History {
    /// Takes the changes in the order of the partitions.
    fn from_iter<I: IntoIterator<Item = Since>>(changes: I) -> Self {
        let (mut entries, mut known) = (Vec::new(), BTreeMap::new());
        let index_of = |since| {
            *known.entry(since).or_insert_with(|| {
                entries.push(since);
                u16::try_from(entries.len() - 1).expect("there are no more entries than partitions")
            })
        };
        Self { by_partition: changes.into_iter().map(index_of).collect(), entries }
    }
}
