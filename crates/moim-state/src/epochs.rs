//! Tracks the epochs under which this run of the node writes siblings and collections (INV-3).
//!
//! Each write in an epoch claims to have seen all earlier writes of that epoch to the same key. The node may therefore
//! continue an epoch only on an object that includes its last write. Once the node has forgotten a write to a key, it
//! cannot check that, and starts a new epoch for the key.
//!
//! A sibling is created in the node's own copy, so that copy always has the last write. A collection is created from
//! the result of a quorum read, and the node's own copy may miss it: the node may be no owner, or its disk may be full.
//! The node remembers such a write as *unconfirmed* until its own copy has it.
//!
//! The shares of a sum belong to an epoch too, so an increment is never counted twice or overwritten.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::{Epoch, Hlc};
use moim_core::merkle::Place;
use moim_core::object::{Collection, Header};
use moim_core::ring::Partition;
use moim_protocol::keyspace;

/// The number of marks that record forgotten writes. Keys share marks by hash. With more marks,
/// fewer keys have to start a new epoch when another key is forgotten.
const MARKS: usize = 1 << 16;

/// The most unconfirmed writes that are remembered. Beyond it, some keys start a new epoch.
const UNCONFIRMED_MAX: usize = 1 << 16;

/// The epoch and the time of a write to a collection.
type WriteId = (Epoch, Hlc);

/// The epochs that have begun, and the ones that must not be continued.
#[derive(Debug)]
pub struct Epochs {
    last: Epoch,
    /// For each mark, the serial of the latest epoch at the time when a write to one of its keys
    /// was last forgotten. Empty if no write was ever forgotten.
    forgotten: Vec<u32>,
    /// For each partition, the serial of the latest epoch at the time when one of its trees was
    /// last removed.
    removed: BTreeMap<Partition, u32>,
    /// The last write of each collection that this node's own copy does not have yet, by the key's hash.
    /// The flag says that it builds on another such write.
    unconfirmed: BTreeMap<(Place, u32), (WriteId, bool)>,
}

impl Epochs {
    pub(crate) fn new(run: u64) -> Self {
        Self {
            last: Epoch { run, serial: 0 },
            forgotten: Vec::new(),
            removed: BTreeMap::new(),
            unconfirmed: BTreeMap::new(),
        }
    }

    /// Begins an epoch.
    pub fn begin(&mut self) -> Epoch {
        let next = self.unused();
        if next.run != self.last.run {
            *self = Self::new(next.run);
        }
        self.last = next;
        next
    }

    /// The epoch that would begin next. After the last serial, the node continues as if it had restarted.
    pub fn unused(&self) -> Epoch {
        match self.last.serial.checked_add(1) {
            Some(serial) => Epoch { serial, ..self.last },
            None => Epoch { run: self.last.run.wrapping_add(1), serial: 1 },
        }
    }

    /// The epoch that a write to a collection may continue, given the object that was `read` and this node's own copy.
    pub fn continued(
        &mut self,
        key: &Bytes,
        node: NodeId,
        read: Option<&Header>,
        own_copy: Option<&Header>,
    ) -> Option<Epoch> {
        let last_in = |object: Option<&Header>| match object? {
            Header::Collection(collection) => last_write(collection, node),
            Header::Lww(_) | Header::Siblings(_) => None,
        };
        let (read, forgotten) = (last_in(read), self.last_forgotten(key));
        let hash = hash_of(key)?;
        let is_last = match self.unconfirmed.get(&hash) {
            Some(&(unconfirmed, _)) if Some(unconfirmed) == read => true,
            Some(_) => {
                self.unconfirmed.remove(&hash);
                self.forget(key);
                false
            }
            None => {
                read == last_in(own_copy)
                    && read
                        .is_some_and(|(epoch, _)| epoch.run == forgotten.run && epoch > forgotten)
            }
        };
        read.filter(|_| is_last).map(|(epoch, _)| epoch)
    }

    /// Records that this node has just written a collection, in a continued epoch or in [`Self::unused`].
    pub fn note_write(&mut self, (key, node): (&Bytes, NodeId), collection: &Collection) {
        let write = last_write(collection, node).expect("a collection lists its newest writer");
        if write.0 == self.unused() {
            self.begin();
        }
        if self.unconfirmed.len() >= UNCONFIRMED_MAX
            && let Some(((_, hash), _)) = self.unconfirmed.pop_first()
        {
            self.forget_mark(hash as usize % MARKS);
        }
        if let Some(hash) = hash_of(key) {
            self.unconfirmed
                .entry(hash)
                .and_modify(|it| *it = (write, true))
                .or_insert((write, false));
        }
    }

    /// Records that no node will ever store this write, so that its epoch can continue. The write of
    /// another queue may still be unconfirmed, and the next write must not claim to have seen it.
    pub fn discard_write(&mut self, key: &Bytes, node: NodeId, collection: &Collection) {
        if let Some(hash) = hash_of(key)
            && self.unconfirmed.get(&hash).copied()
                == last_write(collection, node).map(|it| (it, false))
        {
            self.unconfirmed.remove(&hash);
        }
    }

    /// Records that this node's own copy of a key is now `collection`.
    pub fn confirm(&mut self, key: &Bytes, node: NodeId, collection: &Collection) {
        if let Some(hash) = hash_of(key)
            && self
                .unconfirmed
                .get(&hash)
                .is_some_and(|&(write, _)| Some(write) == last_write(collection, node))
        {
            self.unconfirmed.remove(&hash);
        }
    }

    /// The latest epoch in which this node may have forgotten a write to the key.
    pub fn last_forgotten(&self, key: &Bytes) -> Epoch {
        let serial = self.forgotten.get(mark_of(key)).copied().unwrap_or_default();
        let removed =
            keyspace::place_of(key).and_then(|(place, ..)| self.removed.get(&place.partition));
        Epoch { serial: serial.max(removed.copied().unwrap_or_default()), ..self.last }
    }

    /// Records that some or all writes to a key have been forgotten.
    pub fn forget(&mut self, key: &Bytes) {
        self.forget_mark(mark_of(key));
    }

    fn forget_mark(&mut self, mark: usize) {
        self.forgotten.resize(MARKS, 0);
        self.forgotten[mark] = self.last.serial;
    }

    /// Records that writes to any key of a partition may have been forgotten. If the partition
    /// returns to this node, an old context may contain one of its epochs with an outdated counter.
    pub fn forget_partition(&mut self, partition: Partition) {
        self.removed.insert(partition, self.last.serial);
    }
}

/// The latest write of `node` that a collection lists.
fn last_write(collection: &Collection, node: NodeId) -> Option<WriteId> {
    let own = collection.writers().filter(|(actor, _)| actor.node == node);
    own.map(|(actor, time)| (actor.epoch, time)).max_by_key(|&(_, time)| time)
}

fn hash_of(key: &Bytes) -> Option<(Place, u32)> {
    keyspace::place_of(key).map(|(place, hash, _)| (place, hash))
}

fn mark_of(key: &Bytes) -> usize {
    keyspace::place_of(key).map_or(0, |(_, hash, _)| hash as usize % MARKS)
}
