//! Sends a refresh across the link without its values ([`moim_protocol::abridged`]).
//!
//! The relay takes the values from its own copy, which it reads from disk if necessary. It then
//! handles the whole item as usual. If its copy has other values, it rejects the item, and the
//! queue sends that item whole.

use bytes::Bytes;
use moim_core::maps::SlabMap;
use moim_core::object::Header;
use moim_protocol::abridged;
use moim_protocol::api::ReplicaError;
use moim_protocol::message::regions::RelayedStep;
use moim_protocol::rule::Safeguard;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Asker;
use moim_state::node_state::NodeState;

use crate::replica::{Replica, Work};

/// A larger object crosses whole. The window counts the bytes on the link, so it would not limit
/// the memory that the relay needs.
const OBJECT_BYTES_MAX: usize = 32 << 10;

/// Whether the last write of an object has changed only deadlines.
pub(super) fn is_refresh(header: &Header) -> bool {
    match header {
        Header::Lww(version) => version.is_refresh(),
        Header::Collection(collection) => collection.summary().is_refresh(),
        Header::Siblings(_) => false,
    }
}

/// Returns the abridged form of a refresh.
pub(super) fn abridge(object: &Bytes, state: &NodeState) -> Option<Bytes> {
    let bytes_min = state.options.cached_value_large_bytes;
    if !(bytes_min..=OBJECT_BYTES_MAX).contains(&object.len()) {
        return None;
    }
    let stored = StoredObject::decode(object.clone()).ok().filter(|it| is_refresh(&it.header))?;
    abridged::abridge_all(&stored, bytes_min)
}

/// The abridged items that wait for the relay's disk, by number. Each has work in `loads`, which
/// limits them and holds back the low watermark.
#[derive(Debug, Default)]
pub(in crate::replica) struct AbridgedItems {
    waiting: SlabMap<u64, AbridgedItem>,
    last: u64,
}

#[derive(Debug)]
struct AbridgedItem {
    asker: Asker,
    relayed: RelayedStep,
    /// The number of objects that are still abridged.
    awaited: usize,
}

impl Replica {
    /// Looks up the keys of an item's abridged objects.
    pub(super) fn restore_item(&mut self, mut relayed: RelayedStep, state: &mut NodeState) {
        let step = &relayed.step;
        let Some(first) = step.writes.first() else { return };
        let asker = state.asker(relayed.asker, first.op, step.budget_ms);
        self.abridged_items.last += 1;
        let number = self.abridged_items.last;
        let lookup = |at: u32| {
            let at = at as usize;
            let target =
                Self::local_target(step.namespace, &step.writes.get(at)?.key, state).ok()?;
            Some(Work::Restore { number, at, target })
        };
        let Some(lookups) = relayed.abridged.drain(..).map(lookup).collect::<Option<Vec<_>>>()
        else {
            return Self::refuse_write(asker, ReplicaError::LacksValue, state);
        };
        let item = AbridgedItem { asker, relayed, awaited: lookups.len() };
        self.abridged_items.waiting.insert(number, item);
        for lookup in lookups {
            self.work(lookup, state);
        }
    }

    /// Restores one object of an item from the relay's copy. Relays the item after the last one.
    pub(in crate::replica) fn restore_object(
        &mut self,
        number: u64,
        at: usize,
        copy: Option<&StoredObject>,
        state: &mut NodeState,
    ) {
        let Some(mut item) = self.abridged_items.waiting.remove(&number) else { return };
        let object = &mut item.relayed.step.writes[at].object;
        let verifies = state.keeps(Safeguard::RestoredValues);
        let Some(whole) = copy.and_then(|base| abridged::restore(object, base, verifies)) else {
            return Self::refuse_write(item.asker, ReplicaError::LacksValue, state);
        };
        *object = whole;
        item.awaited -= 1;
        if item.awaited > 0 {
            self.abridged_items.waiting.insert(number, item);
            return;
        }
        item.relayed.step.budget_ms = state.budget_ms(item.asker.until_mono_ms);
        match super::relay::single_write(&item.relayed) {
            Some(write) => self.on_relay(item.asker.op, write, state),
            None => self.on_relayed_step(item.relayed, state),
        }
    }
}
