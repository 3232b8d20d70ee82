//! Tracks the epochs under which this run of the node issues dots, so that no dot is issued twice
//! (INV-3). Once the node has forgotten a write to a key, it no longer knows the key's last
//! counter, and must start a new epoch for that key.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::clock::Epoch;
use moim_core::ring::Partition;

use crate::keyspace;

/// The number of marks that record forgotten writes. Keys share marks by hash. With more marks,
/// fewer keys have to start a new epoch when another key is forgotten.
const MARKS: usize = 1 << 16;

/// The epochs that have begun, and the ones that must not be continued.
#[derive(Debug)]
pub(crate) struct Epochs {
    last: Epoch,
    /// For each mark, the serial of the latest epoch at the time when a write to one of its keys
    /// was last forgotten. Empty if no write was ever forgotten.
    forgotten: Vec<u32>,
    /// For each partition, the serial of the latest epoch at the time when one of its trees was
    /// last removed.
    removed: BTreeMap<Partition, u32>,
}

impl Epochs {
    pub(crate) fn new(run: u64) -> Self {
        Self { last: Epoch { run, serial: 0 }, forgotten: Vec::new(), removed: BTreeMap::new() }
    }

    /// Begins an epoch.
    pub(crate) fn begin(&mut self) -> Epoch {
        self.last.serial += 1;
        self.last
    }

    /// The latest epoch in which this node may have forgotten a write to the key.
    pub(crate) fn last_forgotten(&self, key: &Bytes) -> Epoch {
        let serial = self.forgotten.get(mark_of(key)).copied().unwrap_or_default();
        let removed =
            keyspace::place_of(key).and_then(|(place, ..)| self.removed.get(&place.partition));
        Epoch { serial: serial.max(removed.copied().unwrap_or_default()), ..self.last }
    }

    /// Records that some or all writes to a key have been forgotten.
    pub(crate) fn forget(&mut self, key: &Bytes) {
        self.forgotten.resize(MARKS, 0);
        self.forgotten[mark_of(key)] = self.last.serial;
    }

    /// Records that writes to any key of a partition may have been forgotten. If the partition
    /// returns to this node, an old context may contain one of its epochs with an outdated counter.
    pub(crate) fn forget_partition(&mut self, partition: Partition) {
        self.removed.insert(partition, self.last.serial);
    }
}

fn mark_of(key: &Bytes) -> usize {
    keyspace::place_of(key).map_or(0, |(_, hash, _)| hash as usize % MARKS)
}
