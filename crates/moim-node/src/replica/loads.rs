//! Keys that are being read from disk, and the work that waits for each, in order.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use foldhash::fast::FixedState;
use moim_core::clock::Hlc;
use smallvec::SmallVec;

use super::Work;
use crate::api::ReadId;

#[expect(
    clippy::disallowed_types,
    reason = "the hasher is seeded by an argument and the map is never iterated"
)]
type Map = std::collections::HashMap<Bytes, Load, FixedState>;

/// What waits for one key: seldom more than one.
pub(crate) type Waiting = SmallVec<[Work; 1]>;

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct Loads {
    by_key: Map,
    /// The key that each reads, and when it began.
    reads: BTreeMap<ReadId, (Bytes, Hlc)>,
    /// Reads of keys that have been removed since, with all that belonged to their trees: what they bring is of no use.
    outdated: BTreeSet<ReadId>,
    /// Work that waits, over all keys.
    waiting: usize,
}

/// A key that is being read.
#[derive(Debug, Default)]
struct Load {
    waiting: Waiting,
    /// Memory did not answer.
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

    /// Queues work behind what waits for its key already.
    pub(super) fn queue(&mut self, work: Work) {
        let load = self.by_key.get_mut(work.data_key()).expect("its key is being read");
        load.waiting.push(work);
        self.waiting += 1;
    }

    /// The key of this work is being read from now on.
    pub(super) fn begin(&mut self, id: ReadId, work: Work, now: Hlc) {
        let key = work.data_key().clone();
        let is_before = |(&last, &(_, begun)): (&ReadId, &(_, Hlc))| last < id && begun <= now;
        debug_assert!(self.reads.last_key_value().is_none_or(is_before), "the first is the oldest");
        self.waiting += 1;
        self.reads.insert(id, (key.clone(), now));
        let load = Load { waiting: Waiting::from([work]), from_disk: false };
        let replaced = self.by_key.insert(key, load);
        assert!(replaced.is_none(), "what waited for a key is lost");
    }

    /// The key that a read is about, until it has ended.
    pub(super) fn key(&self, id: ReadId) -> Option<&Bytes> {
        self.reads.get(&id).map(|(key, _)| key)
    }

    /// A read waits for the disk.
    pub(super) fn note_disk(&mut self, id: ReadId) {
        let key = self.reads.get(&id).map(|(key, _)| key);
        if let Some(load) = key.and_then(|key| self.by_key.get_mut(key)) {
            load.from_disk = true;
        }
    }

    /// All keys of which this is true are removed.
    pub(super) fn outdate(&mut self, is_removed: impl Fn(&Bytes) -> bool) {
        let removed = self.reads.iter().filter(|(_, (key, _))| is_removed(key));
        self.outdated.extend(removed.map(|(&id, _)| id));
    }

    /// Whether what a read brings has been removed since.
    pub(super) fn is_outdated(&mut self, id: ReadId) -> bool {
        self.outdated.remove(&id)
    }

    /// A read has ended. Returns its key, and what waited for it.
    pub(super) fn end(&mut self, id: ReadId) -> Option<(Bytes, Waiting)> {
        let (key, _) = self.reads.remove(&id)?;
        let Load { mut waiting, from_disk } = self.by_key.remove(&key).unwrap_or_default();
        self.waiting -= waiting.len();
        debug_assert_eq!(self.by_key.len(), self.reads.len(), "a key waits for a read that ended");
        debug_assert!(!self.reads.is_empty() || self.waiting == 0, "work waits for no key");
        if from_disk {
            waiting.iter_mut().for_each(Work::note_disk);
        }
        Some((key, waiting))
    }

    /// Since when something may wait for a key to be read. Reads are named in the order in which they begin.
    pub(super) fn oldest(&self) -> Option<Hlc> {
        self.reads.first_key_value().map(|(_, &(_, begun))| begun)
    }

    /// How much work waits.
    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }
}
