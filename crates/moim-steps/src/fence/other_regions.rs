//! Passes the entries of a regional group on to the other regions (`replica/region_queues`).
//!
//! Only a chosen entry may leave. Any other would return through repair, after its request has run
//! again. If the leader fails before its queue has sent the entry, anti-entropy delivers the writes.

use std::num::NonZeroU64;

use moim_core::clock::Hlc;
use moim_protocol::message::fence::StepWrite;
use moim_protocol::rule::RegionRule;
use moim_protocol::scope::GroupId;
use moim_state::admitted::AtomicWriteId;
use moim_state::node_state::{NodeState, RemoteWrite};

use super::round::Batch;

/// Queues the entry of a round that has just been chosen.
pub(super) fn queue_chosen(group: GroupId, batch: &Batch, state: &mut NodeState) {
    if group.is_regional
        && let Some(entry) = &batch.entry
        && (batch.step.is_some() || state.keeps(RegionRule::TakeoverQueues))
    {
        queue(group, &batch.writes, entry.begun, state);
    }
}

/// The writes of one slot travel together. Those of different slots may have different owners.
fn queue(group: GroupId, writes: &[StepWrite], begun: Hlc, state: &mut NodeState) {
    let Some(policy) = state.placement.policy(group.namespace) else { return };
    let mut writes: Vec<_> =
        writes.iter().map(|it| (policy.slot_of(it.target.key()), it)).collect();
    writes.sort_by_key(|(slot, _)| *slot);
    for of_slot in writes.chunk_by(|one, other| one.0 == other.0) {
        // The highest bit keeps these ids apart from those of merging steps.
        let atomic = if of_slot.len() > 1 {
            NonZeroU64::new(state.next_op().0 | 1 << 63).map(AtomicWriteId)
        } else {
            None
        };
        for (_, StepWrite { target, stored, frees_room, .. }) in of_slot {
            state.send_to_regions(&RemoteWrite {
                target: target.clone(),
                stored: stored.clone(),
                begun,
                atomic,
                uses_margin: *frees_room,
            });
        }
    }
}
