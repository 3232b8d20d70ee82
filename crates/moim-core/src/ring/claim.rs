//! The initial assignment of partitions to members.
//!
//! Each member gets partitions in proportion to its weight, and any N consecutive partitions go to different machines
//! (and different zones, if there are enough). The copies of a partition are stored by its owner and the owners of the
//! following partitions, so balancing the partitions also balances the copies.

use super::{Member, PartitionCount};

/// Assigns all partitions to the founding `members`, for N = `copies`. The result is deterministic: it uses no floating
/// point, hashing or randomness.
///
/// The algorithm is a smooth weighted round robin. In each step, every member gains credit equal to its weight, and the
/// member with the most credit takes the partition and pays the total weight. A member is skipped if its machine or
/// zone received one of the last `copies - 1` partitions.
pub fn claim(partitions: PartitionCount, members: &[Member], copies: u8) -> Vec<u16> {
    assert!(!members.is_empty(), "a ring needs at least one member");
    let reach = usize::from(copies.max(1)) - 1;
    let count = usize::from(partitions.get());
    let total: i64 = members.iter().map(|member| i64::from(member.weight.max(1))).sum();
    let mut credit = vec![0_i64; members.len()];
    let mut owners: Vec<u16> = Vec::with_capacity(count);
    for at in 0..count {
        for (credit, member) in credit.iter_mut().zip(members) {
            *credit += i64::from(member.weight.max(1));
        }
        let near = neighbours(&owners, at, count, reach);
        let chosen = richest(members, &credit, &near);
        credit[chosen] -= total;
        owners.push(u16::try_from(chosen).expect("a ring holds at most MEMBERS_MAX members"));
    }
    debug_assert_eq!(credit.iter().sum::<i64>(), 0, "the credits must add up to zero");
    owners
}

/// Returns the owners of the `reach` partitions before `at`, and of those after it where the ring wraps around.
fn neighbours(owners: &[u16], at: usize, count: usize, reach: usize) -> Vec<usize> {
    let before = owners[at.saturating_sub(reach)..].iter();
    let wrapped = (at + reach + 1).saturating_sub(count).min(owners.len());
    before.chain(&owners[..wrapped]).map(|&owner| usize::from(owner)).collect()
}

/// Returns the member with the most credit whose zone differs from those of the `near` members. If there is none, it
/// requires only a different machine, and then only a different node.
pub(super) fn richest(members: &[Member], credit: &[i64], near: &[usize]) -> usize {
    let apart = |rule: fn(&Member, &Member) -> bool| {
        let allowed =
            |&index: &usize| near.iter().all(|&other| rule(&members[index], &members[other]));
        // `max_by_key` returns the last of equals; reversing the index makes it the first.
        (0..members.len())
            .filter(allowed)
            .max_by_key(|&index| (credit[index], std::cmp::Reverse(index)))
    };
    let zones = |a: &Member, b: &Member| (&a.dc, &a.zone) != (&b.dc, &b.zone);
    let machines = |a: &Member, b: &Member| a.machine != b.machine;
    let nodes = |a: &Member, b: &Member| a.node != b.node;
    apart(zones)
        .or_else(|| apart(machines))
        .or_else(|| apart(nodes))
        .or_else(|| apart(|_, _| true))
        .expect("there is at least one member")
}
