//! Lets a ring change finish although owners that keep their partitions have full disks.
//!
//! Normally every next owner of a moving partition compares with the current owners, even if it is one of them. A full
//! owner cannot accept the writes that it has missed, so comparisons with it never finish. Adding servers is the remedy
//! for full disks, and must not wait for them.
//!
//! The comparison of a staying owner is not needed for safety if every owner that leaves is replaced by a new one. An
//! acknowledged write is on W current owners. Each new owner receives it before the change ends, so it is on at least W
//! next owners as well, plus one for each owner by which the set grows. The comparisons of the new owners also ensure
//! that too few owners still answer a coordinator that uses the old ring. Anti-entropy repairs the full owner once it
//! has room.
//!
//! If the set shrinks, staying owners must compare. The exception is the removal of dead members where one copy of a
//! write is enough afterwards, as in a cluster of two, whose quorums ask both members. No live copy is dropped then.

use moim_core::NodeId;
use moim_core::ring::Partition;
use moim_protocol::namespace::Namespace;

use super::Completeness;
use crate::placement::Placement;

impl Completeness {
    /// Stops waiting for comparisons that a full disk may block and that the ring change does not need.
    pub fn skip_blocked_comparisons(
        &mut self,
        placement: &Placement,
        is_full: impl Fn(NodeId) -> bool,
    ) {
        let Some(moving) = &mut self.moving else { return };
        moving.skip_held(|partition| {
            placement.owners_in_any(partition).into_iter().any(&is_full)
                && policies(placement).all(|it| new_owners_suffice(placement, partition, it))
        });
    }
}

fn policies(placement: &Placement) -> impl Iterator<Item = &Namespace> {
    let namespaces = placement.namespaces();
    namespaces.every().filter_map(|id| namespaces.get(id))
}

/// Whether a partition keeps its guarantees in a namespace if only its new owners compare.
fn new_owners_suffice(placement: &Placement, partition: Partition, policy: &Namespace) -> bool {
    let (owners, sets) = placement.owners_for(partition, policy);
    if !sets.is_moving() {
        return true;
    }
    let voters = sets.voters();
    let (leaving, coming) = (voters.in_force & !voters.next, voters.next & !voters.in_force);
    let gone = owners.iter().enumerate().filter(|(_, owner)| placement.is_gone(**owner));
    let gone: u32 = gone.map(|(at, _)| 1 << at).sum();
    let centres = placement.centres(&owners, policy);
    let is_replaced =
        |leaving: u32, group: u32| (leaving & group).count_ones() <= (coming & group).count_ones();
    if !centres.is_empty() {
        return centres.iter().all(|&centre| is_replaced(leaving, centre));
    }
    let left = voters.count_next();
    let (r, w) = (policy.r.resolve(left), policy.w.resolve(left));
    // A level needs no second copy if it asks every owner, or if it promises no overlap with writes.
    let needs_one_copy = |level: u8| level >= left || level + w <= left;
    let all_have_it = policy.w.resolve(voters.count()) >= voters.count();
    let ignores_gone = all_have_it || (needs_one_copy(r) && needs_one_copy(w));
    is_replaced(if ignores_gone { leaving & !gone } else { leaving }, u32::MAX)
}

/// Whether the ring change takes more partitions away from this node than it brings, or brings none.
///
/// Only the users' namespaces count. Loaded scripts may be placed differently, and take almost no space.
pub(super) fn is_shedding(placement: &Placement) -> bool {
    let (mut gained, mut lost) = (0_u32, 0_u32);
    for partition in placement.owned().filter(|&partition| placement.is_moving(partition)) {
        let (mut gains, mut holds, mut will_hold) = (false, false, false);
        for policy in placement.namespaces().all() {
            let before = placement.is_in_force(partition, policy);
            let after = placement.is_owner_after_change(partition, policy);
            (gains, holds, will_hold) =
                (gains || (after && !before), holds || before, will_hold || after);
        }
        gained += u32::from(gains);
        lost += u32::from(holds && !will_hold);
    }
    gained == 0 || lost > gained
}
