//! Commits a *bulk step*. It has one large program, or one `MSET`, `DEL` or `UNLINK` on very many slots.
//!
//! Each group gets several small parts, so it serves other requests between them. A step that only
//! overwrites or deletes is *blind*: the coordinator reads no key, and the parts count the deleted
//! keys. Concurrent writes therefore cause no conflict. A blind part that meets a lock is sent
//! again, while the other parts stay prepared.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_commands::program::Access;
use moim_core::maps::{SlabMap, VecMap};
use moim_core::ring::{SLOTS, Slot};
use moim_core::{NodeId, fingerprint};
use moim_protocol::program::Program;
use moim_protocol::scope::GroupId;
use moim_state::node_state::NodeState;

/// A part has about this many bytes. Each key counts at least [`KEY_BYTES_MIN`].
const PART_BYTES: u64 = 512 << 10;
const KEY_BYTES_MIN: u64 = 512;

/// The most bytes of one key's write. A part is stored as one value.
const WRITE_BYTES_MAX: u64 = 24 << 20;

/// The parts in flight have about this many bytes, so that no request spends its timeout in a queue.
const FLIGHT_BYTES: u64 = 2 * PART_BYTES;

/// How often a refused part is sent again. The step gives up sooner if the lock belongs to a node with a lower id, because that
/// node may be waiting for this step.
const RETRIES_MAX: u8 = 40;
const YIELDING_RETRIES_MAX: u8 = 5;

/// The state of a bulk step.
#[derive(Debug)]
pub(in crate::wide) struct Bulk {
    /// The number of each slot's first part within its group, and how many parts share the slot's keys.
    numbers: SlabMap<Slot, (u64, u64)>,
    pub(in crate::wide) calls_max: usize,
    /// Whether the step has read no key, so that a refused part can be sent again.
    pub(super) is_blind: bool,
}

impl Bulk {
    /// Divides keys, each with the bytes of its write. Returns `None` if a write is too large for a part.
    pub(super) fn new<'key>(
        keys: impl Iterator<Item = (&'key Bytes, u64)>,
        is_blind: bool,
        group_of: impl Fn(Slot) -> GroupId,
    ) -> Option<Self> {
        let mut sizes = SlabMap::<Slot, u64>::new();
        let mut largest_bytes = PART_BYTES;
        for (key, bytes) in keys {
            *sizes.entry(Slot::of_key(key)).or_default() += bytes.max(KEY_BYTES_MIN);
            largest_bytes = largest_bytes.max(bytes);
        }
        let mut last_parts = VecMap::<GroupId, (u64, u64)>::new();
        let mut numbers = SlabMap::new();
        for (slot, slot_bytes) in sizes {
            let (number, bytes) = last_parts.entry(group_of(slot)).or_default();
            if *bytes + slot_bytes > PART_BYTES {
                *number += 1;
                *bytes = 0;
            }
            let count = slot_bytes.div_ceil(PART_BYTES);
            numbers.insert(slot, (*number, count));
            *number += count - 1;
            *bytes += slot_bytes;
        }
        let total_bytes: u64 =
            last_parts.values().map(|it| it.0 * PART_BYTES + it.1.min(PART_BYTES)).sum();
        let parts: u64 = last_parts.values().map(|it| it.0 + 1).sum();
        let part_bytes =
            if largest_bytes > PART_BYTES { largest_bytes } else { total_bytes / parts.max(1) };
        let calls_max = usize::try_from(FLIGHT_BYTES.div_ceil(part_bytes.max(1))).unwrap_or(1);
        (largest_bytes <= WRITE_BYTES_MAX).then_some(Self { numbers, calls_max, is_blind })
    }

    /// The number of a key's part within its group.
    pub(super) fn number_of(&self, slot: Slot, key: &[u8]) -> u64 {
        match self.numbers.get(&slot) {
            Some(&(first, count @ 2..)) => first + fingerprint(key) % count,
            Some(&(first, _)) => first,
            None => 0,
        }
    }
}

/// Gives each part an anchor of its own. That is the slot of its first key, unless another part has it.
#[derive(Debug, Default)]
pub(super) struct Anchors {
    taken: BTreeSet<Slot>,
    /// For each group, the first slot that may still be free.
    next: VecMap<GroupId, u16>,
}

impl Anchors {
    /// Returns `None` if the group has no slot left.
    pub(super) fn take(
        &mut self,
        wanted: Slot,
        group_of: impl Fn(Slot) -> GroupId,
    ) -> Option<Slot> {
        if self.taken.insert(wanted) {
            return Some(wanted);
        }
        let group = group_of(wanted);
        let next = self.next.entry(group).or_default();
        let mut slots = (*next..SLOTS).filter_map(Slot::new);
        let free = slots.find(|&it| group_of(it) == group && self.taken.insert(it))?;
        *next = free.get();
        Some(free)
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
