//! Adds losses to the cluster record when a removal ends, and takes them out when their time is
//! over.
//!
//! [`moim_protocol::membership::Loss`] explains what a listed loss does.

use std::collections::BTreeSet;

use moim_core::NamespaceId;
use moim_core::maps::VecMap;
use moim_core::ring::Copies;
use moim_protocol::membership::{ClusterRecord, LOSS_WAIT_MS, LOSSES_MAX, Loss};
use moim_state::node_state::NodeState;

/// Returns `ended`, the record that ends the change in `before`, with the partitions whose owners
/// were all removed.
pub(super) fn listed(
    before: &ClusterRecord,
    mut ended: ClusterRecord,
    state: &NodeState,
) -> ClusterRecord {
    if before.gone.is_empty() {
        return ended;
    }
    let namespaces = state.placement.namespaces();
    let mut by_copies: VecMap<&Copies, BTreeSet<NamespaceId>> = VecMap::new();
    for id in namespaces.every() {
        // A cache does not take its old keys back, because they may have been invalidated.
        if let Some(policy) = namespaces.get(id).filter(|it| !it.is_consistent() && !it.evicts()) {
            by_copies.entry(&policy.n).or_default().insert(id);
        }
    }
    for (copies, namespaces) in by_copies {
        let owners = |partition| before.ring.holders_of(partition, copies);
        let is_lost = |&at: &_| owners(at).all(|owner| before.gone.contains(&owner));
        let partitions: BTreeSet<_> = before.ring.partitions().all().filter(is_lost).collect();
        if !partitions.is_empty() {
            let holders = partitions.iter().flat_map(|&at| owners(at)).collect();
            ended.losses.push(Loss {
                since_ms: state.now.wall_ms,
                holders,
                namespaces,
                partitions,
            });
        }
    }
    let excess = ended.losses.len().saturating_sub(LOSSES_MAX);
    ended.losses.drain(..excess);
    ended
}

/// Returns the next record if the time of a loss is over by most clocks.
pub(super) fn expired(record: &ClusterRecord, state: &NodeState) -> Option<ClusterRecord> {
    let is_over = |loss: &Loss| loss.since_ms.saturating_add(LOSS_WAIT_MS) <= state.passed_ms();
    // Another version would make a running change start its comparisons again.
    if record.next.is_some() || !record.losses.iter().any(is_over) {
        return None;
    }
    let mut next = ClusterRecord { version: record.version + 1, ..record.clone() };
    next.losses.retain(|loss| !is_over(loss));
    Some(next)
}
