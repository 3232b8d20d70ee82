//! The epochs that this run counts dots under (INV-3).

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::clock::Epoch;
use moim_core::ring::Partition;

use crate::keyspace;

/// Keys share these marks by their hashes. With more of them a key's epochs last longer where much is forgotten.
const MARKS: usize = 1 << 16;

/// Which epochs have begun, and which may be continued.
#[derive(Debug)]
pub(crate) struct Epochs {
    last: Epoch,
    /// The serial of the last epoch when a write to one of these keys was last forgotten; empty if none ever was.
    forgotten: Vec<u32>,
    /// The same when a whole tree of a partition was last removed.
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

    /// The last epoch of which this node may have forgotten a write to the key.
    pub(crate) fn last_forgotten(&self, key: &Bytes) -> Epoch {
        let serial = self.forgotten.get(mark_of(key)).copied().unwrap_or_default();
        let removed =
            keyspace::place_of(key).and_then(|(place, ..)| self.removed.get(&place.partition));
        Epoch { serial: serial.max(removed.copied().unwrap_or_default()), ..self.last }
    }

    /// Writes to a key leave no trace here any more, or not all of them.
    pub(crate) fn forget(&mut self, key: &Bytes) {
        self.forgotten.resize(MARKS, 0);
        self.forgotten[mark_of(key)] = self.last.serial;
    }

    /// The same of any keys of a partition. Should it come back, an old context may bring an epoch of theirs along, with a counter
    /// that is behind.
    pub(crate) fn forget_partition(&mut self, partition: Partition) {
        self.removed.insert(partition, self.last.serial);
    }
}

fn mark_of(key: &Bytes) -> usize {
    keyspace::place_of(key).map_or(0, |(_, hash, _)| hash as usize % MARKS)
}
