//! Commits a *bulk command*, which is an `MSET`, `DEL` or `UNLINK` on very many slots. A large
//! transaction that only overwrites commits in the same way.
//!
//! Each group gets several small parts, so it serves other requests between them. The coordinator
//! reads no key, and the parts count the deleted keys. Concurrent writes therefore cause no
//! conflict. A part that meets a lock is sent again, while the other parts stay prepared.

use bytes::Bytes;
use moim_commands::program::Access;
use moim_core::NodeId;
use moim_core::maps::{SlabMap, VecMap};
use moim_core::ring::Slot;
use moim_protocol::program::Program;
use moim_protocol::scope::GroupId;
use moim_state::locks::KeyWrite;
use moim_state::node_state::NodeState;

/// A part takes no further slot if its writes would exceed this many bytes. Each write counts at least [`WRITE_BYTES_MIN`].
const PART_BYTES: u64 = 512 << 10;
const WRITE_BYTES_MIN: u64 = 512;

/// The parts in flight have about this many bytes, so that no request spends its timeout in a queue.
const FLIGHT_BYTES: u64 = 2 * PART_BYTES;

/// How often a refused part is sent again. The step gives up sooner if the lock belongs to a node with a lower id, because that
/// node may be waiting for this step.
const RETRIES_MAX: u8 = 40;
const YIELDING_RETRIES_MAX: u8 = 5;

/// The state of a step that runs a bulk command.
#[derive(Debug)]
pub(in crate::wide) struct Bulk {
    /// The number of each slot's part within its group.
    numbers: SlabMap<Slot, usize>,
    pub(in crate::wide) calls_max: usize,
    /// Whether the step has read no key, so that a refused part can be sent again.
    pub(super) is_blind: bool,
}

impl Bulk {
    pub(super) fn new(
        writes: &[KeyWrite],
        is_blind: bool,
        group_of: impl Fn(Slot) -> GroupId,
    ) -> Self {
        let mut sizes = SlabMap::<Slot, u64>::new();
        for write in writes {
            *sizes.entry(Slot::of_key(&write.key)).or_default() +=
                write.bytes().max(WRITE_BYTES_MIN);
        }
        let mut last_parts = VecMap::<GroupId, (usize, u64)>::new();
        let mut numbers = SlabMap::new();
        let mut largest_bytes = 1;
        for (slot, slot_bytes) in sizes {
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
        Self { numbers, calls_max, is_blind }
    }

    pub(super) fn number_of(&self, slot: Slot) -> usize {
        self.numbers.get(&slot).copied().unwrap_or(0)
    }
}

/// Whether a command is better off as an ordinary request. Concurrent `MSET`s of the same keys then share one step, instead of
/// aborting each other.
pub(in crate::wide) fn shares_steps(program: &Program) -> bool {
    program.access() == Access::Overwrite && program.code.weight() as u64 <= FLIGHT_BYTES
}

/// How often a part with these conflicts is sent again.
pub(super) fn retries_max(conflicts: &[(Bytes, Option<NodeId>)], state: &NodeState) -> u8 {
    let yields = conflicts.iter().any(|(_, holder)| holder.is_some_and(|it| it < state.own()));
    if yields { YIELDING_RETRIES_MAX } else { RETRIES_MAX }
}
