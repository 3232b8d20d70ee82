//! Shows a script the values that this node holds, so that it finds a long chain of keys in a few rounds.
//!
//! These values only name the keys to read next. The script's result comes from the ordinary reads of its step.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use moim_commands::{Held, Keys, Preview};
use moim_core::NamespaceId;
use moim_core::object::paged::Pager;
use moim_core::ring::{PartitionCount, Slot};
use moim_protocol::api::Found;
use moim_protocol::keyspace::data_key;
use moim_protocol::namespace::Namespace;
use moim_protocol::stored::StoredObject;
use moim_state::node_state::NodeState;
use moim_state::store::{CacheLookup, SharedCache};

/// A script gets a preview after this many rounds of reading. A preview can wait for the disk within a turn.
const ROUNDS_MIN: u32 = 8;

/// The most keys that are previewed in one round.
const READS_MAX: u32 = 512;

/// Which of a step's keys this node stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stored {
    AllKeys,
    SomeKeys,
}

/// The values that a consistent batch has written but not stored yet. A large collection is `None`.
pub(crate) type Unstored = Arc<BTreeMap<Bytes, Option<Held>>>;

#[derive(Debug)]
struct OwnCopies {
    unstored: Unstored,
    cache: SharedCache,
    /// `None` while the disk is slow.
    disk: Option<Arc<Pager>>,
    reads: AtomicU32,
    namespace: NamespaceId,
    only_slot: Option<Slot>,
    partitions: PartitionCount,
    stored: Stored,
}

/// Gives a preview to a program that has taken this many rounds, if it needs one.
#[inline]
pub(crate) fn offer(
    keys: &mut Keys,
    rounds: u32,
    namespace: NamespaceId,
    stored: Stored,
    unstored: impl FnOnce() -> Unstored,
    state: &NodeState,
) {
    if rounds >= ROUNDS_MIN {
        // This node may lack recent keys, so every other round guesses the values of missing keys.
        keys.set_preview(Arc::new(OwnCopies {
            unstored: unstored(),
            cache: state.store.shared_cache(),
            disk: (!state.has_slow_disk()).then(|| Arc::clone(&state.store.pages.pager)),
            reads: AtomicU32::new(0),
            namespace,
            only_slot: state.placement.policy(namespace).and_then(Namespace::only_slot),
            partitions: state.partitions_in_force(),
            stored: if rounds.is_multiple_of(2) { stored } else { Stored::SomeKeys },
        }));
    }
}

impl Preview for OwnCopies {
    fn value(&self, key: &[u8], now_ms: u64) -> Option<Held> {
        if self.reads.fetch_add(1, Ordering::Relaxed) >= READS_MAX {
            return None;
        }
        if let Some(held) = self.unstored.get(key) {
            return held.clone();
        }
        let partition = self.partitions.of(self.only_slot.unwrap_or_else(|| Slot::of_key(key)));
        let key = data_key(partition, self.namespace, key);
        let object = match self.cache.peek(&key) {
            CacheLookup::Ready(object, _) => object,
            CacheLookup::Absent => {
                self.disk.as_ref()?.row(&key).map(StoredObject::decode).transpose().ok()?
            }
        };
        match object {
            Some(object) => value_of(&object, now_ms),
            None => (self.stored == Stored::AllKeys).then_some(Held::Missing),
        }
    }
}

/// The value that a preview shows for an object. A large collection has none, because its elements are stored apart.
pub(crate) fn value_of(object: &StoredObject, now_ms: u64) -> Option<Held> {
    object.header.large().is_none().then(|| {
        let collection = object.header.collection(now_ms).filter(|it| !it.is_counter()).cloned();
        Found { collection, versions: object.live(now_ms), ..Found::default() }.held()
    })
}
