//! The writes in one region's queue: their order, their memory, and joining those of one key.
//!
//! An item is in flight or in one of three sets. A failed item is *parked*. After a delay, the
//! parked items become *due*, and go before the *fresh* ones. Another failure pauses the due items,
//! so a region that rejects everything gets one window for each delay.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::object::JoinResult;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::admitted::AtomicWriteId;
use moim_state::node_state::{NodeState, RemoteWrite};
use moim_state::owners::Owners;
use smallvec::SmallVec;

use super::refreshes::is_refresh;

/// The memory of a queued write in addition to its key and object.
const WRITE_OVERHEAD_BYTES: u64 = 512;

/// The write of one key, or the writes of one step.
#[derive(Debug)]
pub(in crate::replica) struct Item {
    /// The keys and their encoded objects. All have the same owners.
    pub(super) writes: SmallVec<(Target, Bytes), 1>,
    atomic: Option<AtomicWriteId>,
    pub(super) uses_margin: bool,
    /// Whether an object is the stub of a large collection, whose elements an owner may fetch.
    pub(super) has_stub: bool,
    /// Whether the region is known to lack the value of a refresh.
    needs_values: bool,
    /// The start of the oldest request, and a monotonic time before that.
    pub(super) begun: Hlc,
    pub(super) begun_mono_ms: Option<u64>,
    pub(super) queued_mono_ms: u64,
    pub(super) attempts: u32,
    pub(super) stored_by: Owners,
}

impl Item {
    pub(super) fn target(&self) -> &Target {
        &self.writes[0].0
    }

    /// Whether the next attempt may be abridged. A stub must keep its place among its key's items.
    pub(super) fn may_omit_values(&self) -> bool {
        self.attempts == 0 && !self.needs_values && !self.has_stub
    }

    /// Whether the item may take the later writes of its key.
    fn is_plain(&self) -> bool {
        self.atomic.is_none() && !self.has_stub && !self.uses_margin
    }
}

fn memory_bytes((target, object): &(Target, Bytes)) -> u64 {
    WRITE_OVERHEAD_BYTES + (target.data_key.len() + object.len()) as u64
}

/// See the module's documentation. Items are numbered in the order of their arrival.
#[derive(Debug, Default)]
pub(in crate::replica) struct Items {
    by_id: BTreeMap<u64, Box<Item>>,
    /// The latest item of each key.
    by_key: BTreeMap<Bytes, u64>,
    by_begun: BTreeSet<(Hlc, u64)>,
    fresh: BTreeSet<u64>,
    due: BTreeSet<u64>,
    parked: BTreeSet<u64>,
    is_paused: bool,
    retry_mono_ms: Option<u64>,
    bytes: u64,
    last_id: u64,
}

impl Items {
    pub(super) fn add(&mut self, write: &RemoteWrite, state: &NodeState) {
        let id = self.join(write).unwrap_or_else(|| self.append(write, state));
        let Some(item) = self.by_id.get_mut(&id) else { return };
        if write.begun < item.begun {
            self.by_begun.remove(&(item.begun, id));
            self.by_begun.insert((write.begun, id));
            item.begun = write.begun;
            item.begun_mono_ms = state.mono_ms_before(write.begun);
        }
    }

    /// Joins a write into the latest item of its key, if that is possible, and returns the item.
    fn join(&mut self, write: &RemoteWrite) -> Option<u64> {
        let id = *self.by_key.get(&write.target.data_key)?;
        let is_waiting = self.is_waiting(id);
        let item = self.by_id.get_mut(&id).filter(|it| it.atomic.or(write.atomic).is_none())?;
        let is_plain = item.is_plain() && write.stored.header.large().is_none();
        let queued = &mut item.writes[0].1;
        if *queued == write.stored.encoded {
            return Some(id);
        }
        if !is_waiting || !is_plain {
            return None;
        }
        let header = StoredObject::decode(queued.clone()).ok()?.header;
        item.needs_values |= !is_refresh(&header) || !is_refresh(&write.stored.header);
        let joined = match header.join(&write.stored.header).ok()? {
            JoinResult::Unchanged => return Some(id),
            JoinResult::Incoming => write.stored.encoded.clone(),
            JoinResult::Merged(both) => StoredObject::readable(&both)?.encoded,
        };
        self.bytes = self.bytes + joined.len() as u64 - queued.len() as u64;
        *queued = joined;
        item.stored_by.clear();
        Some(id)
    }

    /// Adds a write to the item of its step, or to a new one.
    fn append(&mut self, write: &RemoteWrite, state: &NodeState) -> u64 {
        let last = self.by_id.get(&self.last_id).filter(|it| it.attempts == 0);
        if write.atomic.is_none() || last.is_none_or(|it| it.atomic != write.atomic) {
            self.last_id += 1;
            self.fresh.insert(self.last_id);
            self.by_begun.insert((write.begun, self.last_id));
        }
        let item = self.by_id.entry(self.last_id).or_insert_with(|| {
            Box::new(Item {
                writes: SmallVec::new(),
                atomic: write.atomic,
                uses_margin: write.uses_margin,
                has_stub: false,
                needs_values: false,
                begun: write.begun,
                begun_mono_ms: state.mono_ms_before(write.begun),
                queued_mono_ms: state.now.mono_ms,
                attempts: 0,
                stored_by: Owners::new(),
            })
        });
        let added = (write.target.apart(), write.stored.encoded.clone());
        self.bytes += memory_bytes(&added);
        self.by_key.insert(added.0.data_key.clone(), self.last_id);
        item.has_stub |= write.stored.header.large().is_some();
        item.writes.push(added);
        self.last_id
    }

    pub(super) fn remove(&mut self, id: u64) {
        let Some(item) = self.by_id.remove(&id) else { return };
        for write in &item.writes {
            self.bytes -= memory_bytes(write);
            if self.by_key.get(&write.0.data_key) == Some(&id) {
                self.by_key.remove(&write.0.data_key);
            }
        }
        self.by_begun.remove(&(item.begun, id));
        for set in [&mut self.fresh, &mut self.due, &mut self.parked] {
            set.remove(&id);
        }
        debug_assert_eq!(self.by_begun.len(), self.by_id.len(), "the age index is out of date");
        debug_assert!(!self.by_id.is_empty() || self.bytes == 0, "an empty queue has a size");
    }

    /// The item that goes next.
    pub(super) fn next(&self) -> Option<u64> {
        let due = if self.is_paused { None } else { self.due.first() };
        due.or_else(|| self.fresh.first()).copied()
    }

    /// Takes an item that the caller sends, parks or removes.
    pub(super) fn take(&mut self, id: u64) {
        if !self.fresh.remove(&id) {
            self.due.remove(&id);
        }
    }

    /// Takes back an item whose relay lacks a value. That attempt does not count.
    pub(super) fn send_whole(&mut self, id: u64) {
        if let Some(item) = self.by_id.get_mut(&id) {
            item.needs_values = true;
            item.attempts = 0;
            self.fresh.insert(id);
        }
    }

    /// Keeps an item for another attempt, by `retry_mono_ms` at the latest.
    pub(super) fn park(&mut self, id: u64, retry_mono_ms: u64) {
        self.parked.insert(id);
        self.retry_mono_ms = Some(retry_mono_ms.min(self.retry_mono_ms.unwrap_or(u64::MAX)));
    }

    /// Holds back the due items until the next retry, because one of them has failed again.
    pub(super) fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Ends a delay that has passed. Each due item gets its attempt before any gets another.
    pub(super) fn retry_if_due(&mut self, mono_ms: u64) {
        if self.retry_mono_ms.take_if(|at_ms| *at_ms <= mono_ms).is_some() {
            self.is_paused = false;
        }
        if self.retry_mono_ms.is_none() && self.due.is_empty() {
            self.retry_all();
        }
    }

    pub(super) fn retry_all(&mut self) {
        self.due.append(&mut self.parked);
        self.is_paused = false;
        self.retry_mono_ms = None;
    }

    fn sets(&self) -> [&BTreeSet<u64>; 3] {
        [&self.fresh, &self.due, &self.parked]
    }

    pub(super) fn is_waiting(&self, id: u64) -> bool {
        self.sets().iter().any(|set| set.contains(&id))
    }

    /// The first item that is not in flight.
    pub(super) fn first_waiting(&self) -> Option<u64> {
        self.sets().iter().filter_map(|set| set.first()).min().copied()
    }

    /// The first item that has had no chance to leave yet.
    pub(super) fn first_fresh(&self) -> Option<&Item> {
        self.get(*self.fresh.first()?)
    }

    /// The item with the oldest request.
    pub(super) fn oldest(&self) -> Option<&Item> {
        self.get(self.by_begun.first()?.1)
    }

    pub(super) fn get(&self, id: u64) -> Option<&Item> {
        self.by_id.get(&id).map(|item| &**item)
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut Item> {
        self.by_id.get_mut(&id).map(|item| &mut **item)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &Item)> {
        self.by_id.iter().map(|(&id, item)| (id, &**item))
    }

    pub(in crate::replica) fn has_any_of(&self, namespace: NamespaceId) -> bool {
        self.iter().any(|(_, item)| item.target().namespace == namespace)
    }

    pub(super) fn count(&self) -> u64 {
        self.by_id.len() as u64
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}
