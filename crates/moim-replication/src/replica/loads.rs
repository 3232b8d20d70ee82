//! Tracks the keys that are being read from disk. Work for such a key waits in a queue, and runs in
//! order when the read finishes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use foldhash::fast::FixedState;
use moim_core::clock::Hlc;
use moim_protocol::api::ReadId;
use smallvec::SmallVec;

use super::Work;

#[expect(
    clippy::disallowed_types,
    reason = "the hasher is seeded by an argument and the map is never iterated"
)]
type Map = std::collections::HashMap<Bytes, Load, FixedState>;

/// The work that is waiting for one key. It is rarely more than one item.
pub(crate) type WaitingWork = SmallVec<Work, 1>;

/// The disk reads in progress, and the work waiting for each.
#[derive(Debug)]
pub(super) struct Loads {
    by_key: Map,
    /// The key and the start time of each read.
    reads: BTreeMap<ReadId, (Bytes, Hlc)>,
    /// Reads whose trees were dropped after the read began. Their results must be ignored.
    outdated: BTreeSet<ReadId>,
    /// The amount of waiting work, over all keys.
    waiting: usize,
}

/// A key that is being read.
#[derive(Debug, Default)]
struct Load {
    waiting: WaitingWork,
    /// Whether the storage engine had to go to the disk.
    from_disk: bool,
}

impl Loads {
    pub(super) fn new(seed: u64) -> Self {
        let by_key = Map::with_hasher(FixedState::with_seed(seed));
        Self { by_key, reads: BTreeMap::new(), outdated: BTreeSet::new(), waiting: 0 }
    }

    /// Whether a key is being read.
    pub(super) fn has(&self, key: &Bytes) -> bool {
        self.by_key.contains_key(key)
    }

    /// Queues work behind the work that is already waiting for its key.
    pub(super) fn queue(&mut self, work: Work) {
        let load = self.by_key.get_mut(work.data_key()).expect("the key is being read");
        load.waiting.push(work);
        self.waiting += 1;
    }

    /// Records that a read has started for the key of this work.
    pub(super) fn begin(&mut self, id: ReadId, work: Work, now: Hlc) {
        let key = work.data_key().clone();
        let is_before = |(&last, &(_, begun)): (&ReadId, &(_, Hlc))| last < id && begun <= now;
        debug_assert!(
            self.reads.last_key_value().is_none_or(is_before),
            "reads must begin in order"
        );
        self.waiting += 1;
        self.reads.insert(id, (key.clone(), now));
        let load = Load { waiting: WaitingWork::from([work]), from_disk: false };
        let replaced = self.by_key.insert(key, load);
        assert!(replaced.is_none(), "the key was already being read");
    }

    /// The key of a read that is in progress.
    pub(super) fn key(&self, id: ReadId) -> Option<&Bytes> {
        self.reads.get(&id).map(|(key, _)| key)
    }

    /// Records that a read has to wait for the disk.
    pub(super) fn note_disk(&mut self, id: ReadId) {
        let key = self.reads.get(&id).map(|(key, _)| key);
        if let Some(load) = key.and_then(|key| self.by_key.get_mut(key)) {
            load.from_disk = true;
        }
    }

    /// Marks the reads of all keys that match `is_removed` as outdated.
    pub(super) fn outdate(&mut self, is_removed: impl Fn(&Bytes) -> bool) {
        let removed = self.reads.iter().filter(|(_, (key, _))| is_removed(key));
        self.outdated.extend(removed.map(|(&id, _)| id));
    }

    /// Whether the key of a read was removed after the read began.
    pub(super) fn is_outdated(&mut self, id: ReadId) -> bool {
        self.outdated.remove(&id)
    }

    /// Ends a read. Returns its key and the work that was waiting for it.
    pub(super) fn end(&mut self, id: ReadId) -> Option<(Bytes, WaitingWork)> {
        let (key, _) = self.reads.remove(&id)?;
        let Load { mut waiting, from_disk } = self.by_key.remove(&key).unwrap_or_default();
        self.waiting -= waiting.len();
        debug_assert_eq!(self.by_key.len(), self.reads.len(), "a key waits for a read that ended");
        debug_assert!(
            !self.reads.is_empty() || self.waiting == 0,
            "work is waiting without a read"
        );
        if from_disk {
            waiting.iter_mut().for_each(Work::note_disk);
        }
        Some((key, waiting))
    }

    /// The start time of the oldest read. Read ids increase with time.
    pub(super) fn oldest(&self) -> Option<Hlc> {
        self.reads.first_key_value().map(|(_, &(_, begun))| begun)
    }

    /// The amount of waiting work.
    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }
}
