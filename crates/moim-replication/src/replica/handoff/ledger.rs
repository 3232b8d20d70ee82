//! The in-memory index of all hints, with a delivery queue for each owner. It is rebuilt at every
//! start from the hint records on disk (`record`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_protocol::api::ReadId;
use moim_protocol::keyspace;

use super::record::HintRecord;

/// The bytes that a hint counts in addition to its object, for its bookkeeping in memory and on
/// disk. This also limits the number of small hints.
const HINT_OVERHEAD_BYTES: u64 = 512;

/// The sort key of hints: the creation time in Unix milliseconds, then a serial number.
type Order = (u64, u64);

/// The hint for one key.
#[derive(Debug)]
struct Hint {
    record: HintRecord,
    serial: u64,
    /// Increases whenever the object changes. An owner that acknowledged an earlier generation must
    /// get the object again.
    generation: u64,
    /// The owners that have the current generation.
    acknowledged: Vec<NodeId>,
}

impl Hint {
    fn order(&self) -> Order {
        (self.record.created_ms, self.serial)
    }

    fn bytes(&self) -> u64 {
        HINT_OVERHEAD_BYTES + u64::from(self.record.object_bytes)
    }

    /// The owners that get the object next: first those that this node stood in for, then all
    /// others. If there are none, the hint is discharged.
    fn due<'a>(&'a self, owners: &'a [NodeId]) -> impl Iterator<Item = NodeId> + 'a {
        let targets_first = self.targets_first(owners);
        let is_due = move |owner: &NodeId| {
            self.lacks(*owner) && (!targets_first || self.record.targets.contains(owner))
        };
        owners.iter().copied().filter(is_due)
    }

    /// Whether an owner that this node stood in for still lacks the object.
    fn targets_first(&self, owners: &[NodeId]) -> bool {
        owners.iter().any(|&owner| self.lacks(owner) && self.record.targets.contains(&owner))
    }

    fn lacks(&self, owner: NodeId) -> bool {
        !self.acknowledged.contains(&owner)
    }
}

/// The hints waiting for one owner.
#[derive(Debug, Default)]
struct HintQueue {
    waiting: BTreeMap<Order, Bytes>,
    in_flight: usize,
    /// The number of consecutive rejections and timeouts.
    failures: u32,
    /// When the next delivery attempt is due. Each owner has one timer.
    retry_mono_ms: Option<u64>,
}

/// The progress of reading the hint records from disk after a start.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ReadProgress {
    /// The records from this key on have not been requested.
    From(Bytes),
    /// The records from this key on are being read.
    Page(ReadId, Bytes),
    /// All records have been read.
    Done,
}

/// All hints of this node.
#[derive(Debug)]
pub(crate) struct Ledger {
    by_key: BTreeMap<Bytes, Hint>,
    queues: VecMap<NodeId, HintQueue>,
    orders: BTreeSet<Order>,
    stamps: BTreeSet<(Hlc, u64)>,
    bytes: u64,
    next: u64,
    reading: ReadProgress,
}

/// The next hint to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NextHint {
    pub(crate) key: Bytes,
    pub(crate) generation: u64,
    /// The size of the object.
    pub(crate) bytes: u64,
}

impl Ledger {
    pub(crate) fn new() -> Self {
        Self {
            by_key: BTreeMap::new(),
            queues: VecMap::new(),
            orders: BTreeSet::new(),
            stamps: BTreeSet::new(),
            bytes: 0,
            next: 0,
            reading: ReadProgress::From(Bytes::new()),
        }
    }

    /// Whether the hint store has room for an object of this size under `key`.
    pub(crate) fn has_room(&self, key: &Bytes, object_bytes: usize, bytes_max: u64) -> bool {
        let overhead = if self.by_key.contains_key(key) { 0 } else { HINT_OVERHEAD_BYTES };
        self.bytes + overhead + object_bytes as u64 <= bytes_max
    }

    /// The hint record of `key`, if there is one.
    pub(crate) fn record(&self, key: &Bytes) -> Option<&HintRecord> {
        self.by_key.get(key).map(|hint| &hint.record)
    }

    /// Adds or updates a hint. The object is new or has changed, so no owner is known to have it.
    pub(crate) fn note(&mut self, key: &Bytes, record: HintRecord, owners: &[NodeId]) {
        // Copy the key, so that a long-lived hint does not keep the request's buffer alive.
        let key = &Bytes::copy_from_slice(key);
        let (serial, generation) = if let Some(before) = self.by_key.remove(key) {
            self.uncount(&before);
            (before.serial, before.generation + 1)
        } else {
            self.next += 1;
            (self.next, 0)
        };
        let hint = Hint { record, serial, generation, acknowledged: Vec::new() };
        self.bytes += hint.bytes();
        self.orders.insert(hint.order());
        self.stamps.insert((hint.record.oldest, serial));
        self.by_key.insert(key.clone(), hint);
        self.check();
        self.enqueue(key, owners);
    }

    /// Asserts that the indexes agree with the hints.
    fn check(&self) {
        let count = self.by_key.len();
        debug_assert_eq!(self.orders.len(), count, "the age index is out of date");
        debug_assert_eq!(self.stamps.len(), count, "the timestamp index is out of date");
        debug_assert!(count > 0 || self.bytes == 0, "an empty ledger has a size");
    }

    /// Queues a hint for the owners that get it next, and returns them.
    fn enqueue(&mut self, key: &Bytes, owners: &[NodeId]) -> Vec<NodeId> {
        let Some(hint) = self.by_key.get(key) else { return Vec::new() };
        let due: Vec<_> = hint.due(owners).collect();
        for &owner in &due {
            let queue = self.queues.entry(owner).or_default();
            queue.waiting.insert(hint.order(), key.clone());
        }
        due
    }

    /// The oldest hint for `owner`, if the limit on hints in flight allows another.
    pub(crate) fn next(&mut self, owner: NodeId, in_flight_max: usize) -> Option<NextHint> {
        let queue = self.queues.get_mut(&owner)?;
        while queue.in_flight < in_flight_max {
            let first = queue.waiting.first_entry()?;
            let key = first.get().clone();
            match self.by_key.get(&key) {
                Some(hint) if hint.lacks(owner) => {
                    let bytes = u64::from(hint.record.object_bytes);
                    let generation = hint.generation;
                    return Some(NextHint { key, generation, bytes });
                }
                // The hint has ended, or the owner has already acknowledged it.
                _ => first.remove(),
            };
        }
        None
    }

    /// Marks the hint that `next` returned as in flight.
    pub(crate) fn take_off(&mut self, owner: NodeId) {
        if let Some(queue) = self.queues.get_mut(&owner) {
            let taken = queue.waiting.pop_first();
            debug_assert!(taken.is_some(), "no hint was queued");
            queue.in_flight += 1;
        }
    }

    /// The current generation of the object under `key`.
    pub(crate) fn generation(&self, key: &Bytes) -> Option<u64> {
        self.by_key.get(key).map(|hint| hint.generation)
    }

    /// Records that `owner` has this generation of the object. Returns the owners that get it next,
    /// or none if this was the last.
    pub(crate) fn acknowledge(
        &mut self,
        owner: NodeId,
        key: &Bytes,
        generation: u64,
        owners: &[NodeId],
    ) -> Vec<NodeId> {
        self.land(owner);
        if let Some(queue) = self.queues.get_mut(&owner) {
            queue.failures = 0;
        }
        let Some(hint) = self.by_key.get_mut(key) else { return Vec::new() };
        if hint.generation != generation || hint.acknowledged.contains(&owner) {
            return hint.due(owners).collect();
        }
        let targets_first = hint.targets_first(owners);
        hint.acknowledged.push(owner);
        if targets_first && !hint.targets_first(owners) {
            return self.enqueue(key, owners);
        }
        hint.due(owners).collect()
    }

    /// Requeues a hint that `owner` rejected or did not acknowledge. It goes to the back, so that
    /// one undeliverable key does not block the others. Returns the number of consecutive failures.
    pub(crate) fn fail(&mut self, owner: NodeId, key: &Bytes, wall_ms: u64) -> u32 {
        self.land(owner);
        let Some(queue) = self.queues.get_mut(&owner) else { return 0 };
        queue.failures = queue.failures.saturating_add(1);
        if let Some(hint) = self.by_key.get(key) {
            queue.waiting.insert((wall_ms, hint.serial), key.clone());
        }
        queue.failures
    }

    /// Records that a hint is no longer in flight to `owner`.
    pub(crate) fn land(&mut self, owner: NodeId) {
        if let Some(queue) = self.queues.get_mut(&owner) {
            debug_assert!(queue.in_flight > 0, "no hint was in flight");
            queue.in_flight = queue.in_flight.saturating_sub(1);
        }
    }

    /// Whether every owner has the object under `key`.
    pub(crate) fn is_discharged(&self, key: &Bytes, owners: &[NodeId]) -> bool {
        self.by_key.get(key).is_some_and(|hint| hint.due(owners).next().is_none())
    }

    /// Forgets all acknowledgements of a hint, so that it is offered to every owner again.
    pub(crate) fn reopen(&mut self, key: &Bytes, owners: &[NodeId]) {
        if let Some(hint) = self.by_key.get_mut(key) {
            hint.acknowledged.clear();
            self.enqueue(key, owners);
        }
    }

    /// Removes a hint.
    pub(crate) fn forget(&mut self, key: &Bytes) {
        if let Some(hint) = self.by_key.remove(key) {
            self.uncount(&hint);
        }
        self.check();
    }

    fn uncount(&mut self, hint: &Hint) {
        self.bytes -= hint.bytes();
        self.orders.remove(&hint.order());
        self.stamps.remove(&(hint.record.oldest, hint.serial));
    }

    /// Schedules a delivery attempt. Returns whether a timer must be set, which is unnecessary if
    /// an earlier one is pending.
    pub(crate) fn arm(&mut self, owner: NodeId, at_mono_ms: u64) -> bool {
        let Some(queue) = self.queues.get_mut(&owner) else { return false };
        let needed = queue.retry_mono_ms.is_none_or(|set| at_mono_ms < set);
        if needed {
            queue.retry_mono_ms = Some(at_mono_ms);
        }
        needed
    }

    /// Records that the owner's timer has fired.
    pub(crate) fn disarm(&mut self, owner: NodeId, mono_ms: u64) {
        if let Some(queue) = self.queues.get_mut(&owner)
            && queue.retry_mono_ms.is_some_and(|at| at <= mono_ms)
        {
            queue.retry_mono_ms = None;
        }
    }

    /// The hinted keys of a partition.
    pub(crate) fn keys_of(&self, partition: Partition) -> impl Iterator<Item = Bytes> {
        let begins = partition.get().to_be_bytes();
        let from = (Bound::Included(&begins[..]), Bound::Unbounded);
        let keys = self.by_key.range::<[u8], _>(from).map(|(key, _)| key);
        keys.take_while(move |key| key.starts_with(&begins)).cloned()
    }

    /// The hinted keys of one namespace in a partition.
    pub(crate) fn keys_in(&self, place: Place) -> impl Iterator<Item = Bytes> {
        let (from, to) = keyspace::data_range(place.partition, place.namespace, 0);
        self.by_key.range(from..to).map(|(key, _)| key.clone())
    }

    /// The first hinted key from `from` up to but not including `to`.
    pub(crate) fn first_between(&self, from: &Bytes, to: &Bytes) -> Option<Bytes> {
        self.by_key.range::<Bytes, _>(from..to).next().map(|(key, _)| key.clone())
    }

    /// The places that have hints.
    pub(crate) fn places(&self) -> impl Iterator<Item = Place> {
        let first_from = |from: &Bytes| {
            let (key, _) = self.by_key.range::<Bytes, _>(from..).next()?;
            Some(keyspace::place_of(key)?.0)
        };
        std::iter::successors(first_from(&Bytes::new()), move |place| {
            first_from(&keyspace::data_range(place.partition, place.namespace, 0).1)
        })
    }

    /// Whether there are hints for one namespace in a partition.
    pub(crate) fn has_any_in(&self, place: Place) -> bool {
        self.keys_in(place).next().is_some()
    }

    /// Drops the queues of nodes that are no longer members.
    pub(crate) fn wait_only_for(&mut self, members: &[NodeId]) {
        self.queues.retain(|owner, _| members.contains(owner));
    }

    /// The owners that have queued hints.
    pub(crate) fn awaited(&self) -> Vec<NodeId> {
        let waits = self.queues.iter().filter(|(_, queue)| !queue.waiting.is_empty());
        waits.map(|(&owner, _)| owner).collect()
    }

    /// The number of hints that are queued or in flight for `owner`.
    pub(crate) fn count_for(&self, owner: NodeId) -> u64 {
        let count = |queue: &HintQueue| (queue.waiting.len() + queue.in_flight) as u64;
        self.queues.get(&owner).map_or(0, count)
    }

    pub(crate) fn count(&self) -> u64 {
        self.by_key.len() as u64
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The creation time of the oldest hint, in Unix milliseconds.
    pub(crate) fn oldest_ms(&self) -> Option<u64> {
        self.orders.first().map(|&(created_ms, _)| created_ms)
    }

    /// The oldest timestamp in any hinted object, or `None` if there are no hints. While the
    /// records are still being read from disk, it is zero.
    pub(crate) fn oldest(&self) -> Option<Hlc> {
        match self.reading {
            ReadProgress::Done => self.stamps.first().map(|&(oldest, _)| oldest),
            _ => Some(Hlc::default()),
        }
    }

    /// Whether all records have been read from disk.
    pub(crate) fn is_read(&self) -> bool {
        self.reading == ReadProgress::Done
    }

    /// The key at which to continue reading, unless a read is in progress or all are done.
    pub(crate) fn unread(&self) -> Option<Bytes> {
        match &self.reading {
            ReadProgress::From(key) => Some(key.clone()),
            ReadProgress::Page(..) | ReadProgress::Done => None,
        }
    }

    /// Records that a page is being read.
    pub(crate) fn begin_page(&mut self, id: ReadId, from: Bytes) {
        debug_assert_eq!(self.reading, ReadProgress::From(from.clone()), "records were skipped");
        self.reading = ReadProgress::Page(id, from);
    }

    /// Whether `id` is the read of the current page.
    pub(crate) fn awaits_page(&self, id: ReadId) -> bool {
        matches!(self.reading, ReadProgress::Page(awaited, _) if awaited == id)
    }

    /// Records that the page could not be read, so that it is requested again.
    pub(crate) fn fail_page(&mut self) {
        if let ReadProgress::Page(_, from) = &self.reading {
            self.reading = ReadProgress::From(from.clone());
        }
    }

    /// Records that the page has arrived. The next one begins at `from`, which is `None` after the
    /// last page.
    pub(crate) fn end_page(&mut self, from: Option<Bytes>) {
        self.reading = from.map_or(ReadProgress::Done, ReadProgress::From);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn take(ledger: &mut Ledger, owner: u64, in_flight_max: usize) -> Option<Bytes> {
        let next = ledger.next(NodeId(owner), in_flight_max)?;
        ledger.take_off(NodeId(owner));
        Some(next.key)
    }

    fn key(name: &'static str) -> Bytes {
        Bytes::from_static(name.as_bytes())
    }

    fn record(created_ms: u64, target: u64) -> HintRecord {
        let targets = vec![NodeId(target)];
        HintRecord { created_ms, oldest: Hlc::from_millis(created_ms), object_bytes: 100, targets }
    }

    #[test]
    fn targets_get_it_first_then_the_other_owners_then_it_is_discharged() {
        let mut ledger = Ledger::new();
        ledger.note(&key("k"), record(5, 2), &OWNERS);
        assert_eq!(take(&mut ledger, 1, 9), None);
        assert_eq!(take(&mut ledger, 2, 9), Some(key("k")));
        let next = ledger.acknowledge(NodeId(2), &key("k"), 0, &OWNERS);
        assert_eq!(next, [NodeId(1), NodeId(3)]);
        assert!(!ledger.is_discharged(&key("k"), &OWNERS));
        for owner in next {
            assert!(take(&mut ledger, owner.0, 9).is_some());
            ledger.acknowledge(owner, &key("k"), 0, &OWNERS);
        }
        assert!(ledger.is_discharged(&key("k"), &OWNERS));
        ledger.forget(&key("k"));
        assert_eq!((ledger.count(), ledger.bytes(), ledger.oldest_ms()), (0, 0, None));
    }

    #[test]
    fn an_object_that_changed_in_flight_is_sent_again() {
        let mut ledger = Ledger::new();
        ledger.note(&key("k"), record(5, 2), &OWNERS[1..2]);
        assert!(take(&mut ledger, 2, 9).is_some());
        ledger.note(&key("k"), record(5, 2), &OWNERS[1..2]);
        ledger.acknowledge(NodeId(2), &key("k"), 0, &OWNERS[1..2]);
        assert!(!ledger.is_discharged(&key("k"), &OWNERS[1..2]));
        assert!(take(&mut ledger, 2, 9).is_some());
        ledger.acknowledge(NodeId(2), &key("k"), 1, &OWNERS[1..2]);
        assert!(ledger.is_discharged(&key("k"), &OWNERS[1..2]));
    }

    #[test]
    fn the_oldest_goes_first_and_few_are_in_flight() {
        let mut ledger = Ledger::new();
        for (name, created_ms) in [("b", 2), ("c", 3), ("a", 1)] {
            ledger.note(&key(name), record(created_ms, 2), &OWNERS);
        }
        assert_eq!(take(&mut ledger, 2, 2), Some(key("a")));
        assert_eq!(take(&mut ledger, 2, 2), Some(key("b")));
        assert_eq!(take(&mut ledger, 2, 2), None);
        assert_eq!(ledger.fail(NodeId(2), &key("a"), 9), 1);
        assert_eq!(take(&mut ledger, 2, 2), Some(key("c")), "a waits behind it");
        assert_eq!(ledger.count_for(NodeId(2)), 3);
    }
}
