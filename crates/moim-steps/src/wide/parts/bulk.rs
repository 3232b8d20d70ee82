//! Commits a *bulk step*. It has one large program, or one `MSET`, `DEL` or `UNLINK` on very many slots.
//!
//! Each group gets several small parts, so it serves other requests between them. A step that only
//! overwrites or deletes is *blind*: the coordinator reads no key, and the parts count the deleted
//! keys. Concurrent writes therefore cause no conflict. A blind part that meets a lock is sent
//! again, while the other parts stay prepared.

use bytes::Bytes;
use moim_commands::program::Access;
use moim_core::NodeId;
use moim_core::maps::{SlabMap, VecMap};
use moim_core::ring::Slot;
use moim_protocol::program::Program;
use moim_protocol::scope::GroupId;
use moim_state::node_state::NodeState;

use crate::wide::requests::slot_keys_max;

/// A part takes no further slot if it would exceed this many bytes. Each key counts at least [`KEY_BYTES_MIN`].
const PART_BYTES: u64 = 512 << 10;
const KEY_BYTES_MIN: u64 = 512;

/// The most bytes of a part, which is stored as one value. Only a part with a single slot gets that large.
const PART_BYTES_MAX: u64 = 24 << 20;

/// The parts in flight have about this many bytes, so that no request spends its timeout in a queue.
const FLIGHT_BYTES: u64 = 2 * PART_BYTES;

/// How often a refused part is sent again. The step gives up sooner if the lock belongs to a node with a lower id, because that
/// node may be waiting for this step.
const RETRIES_MAX: u8 = 40;
const YIELDING_RETRIES_MAX: u8 = 5;

/// The state of a bulk step.
#[derive(Debug)]
pub(in crate::wide) struct Bulk {
    /// The number of each slot's part within its group.
    numbers: SlabMap<Slot, usize>,
    pub(in crate::wide) calls_max: usize,
    /// Whether the step has read no key, so that a refused part can be sent again.
    pub(super) is_blind: bool,
}

impl Bulk {
    /// Divides keys, each with the bytes of its write. Returns `None` if one slot is too large for a part.
    pub(super) fn new<'key>(
        keys: impl Iterator<Item = (&'key Bytes, u64)>,
        is_blind: bool,
        group_of: impl Fn(Slot) -> GroupId,
        state: &NodeState,
    ) -> Option<Self> {
        let mut sizes = SlabMap::<Slot, (usize, u64)>::new();
        let keys_max = slot_keys_max(state);
        for (key, bytes) in keys {
            let (slot_keys, slot_bytes) = sizes.entry(Slot::of_key(key)).or_default();
            *slot_keys += 1;
            *slot_bytes += bytes;
            if *slot_keys > keys_max || *slot_bytes > PART_BYTES_MAX {
                return None;
            }
        }
        let mut last_parts = VecMap::<GroupId, (usize, u64)>::new();
        let mut numbers = SlabMap::new();
        let mut largest_bytes = 1;
        for (slot, (slot_keys, slot_bytes)) in sizes {
            let slot_bytes = slot_bytes.max(slot_keys as u64 * KEY_BYTES_MIN);
            let (number, bytes) = last_parts.entry(group_of(slot)).or_default();
            if *bytes + slot_bytes > PART_BYTES {
                *number += 1;
                *bytes = 0;
            }
            *bytes += slot_bytes;
            largest_bytes = (*bytes).max(largest_bytes);
            numbers.insert(slot, *number);
        }
        let calls_max = usize::try_from(FLIGHT_BYTES.div_ceil(largest_bytes)).unwrap_or(1);
        Some(Self { numbers, calls_max, is_blind })
    }

    pub(super) fn number_of(&self, slot: Slot) -> usize {
        self.numbers.get(&slot).copied().unwrap_or(0)
    }
}

/// Whether a program gets a bulk step. A small `MSET` does not. Concurrent `MSET`s of the same keys then share one step, instead
/// of aborting each other.
pub(in crate::wide) fn needs_bulk_step(program: &Program) -> bool {
    let shares_steps =
        || program.access() == Access::Overwrite && program.code.weight() as u64 <= FLIGHT_BYTES;
    program.is_large() || (program.is_bulk() && !shares_steps())
}

/// How often a part with these conflicts is sent again.
pub(super) fn retries_max(conflicts: &[(Bytes, Option<NodeId>)], state: &NodeState) -> u8 {
    let yields = conflicts.iter().any(|(_, holder)| holder.is_some_and(|it| it < state.own()));
    if yields { YIELDING_RETRIES_MAX } else { RETRIES_MAX }
}
