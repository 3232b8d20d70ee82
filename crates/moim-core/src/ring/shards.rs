//! Divides a machine's partitions when it gets more nodes for the same weight. No data moves between machines.
//!
//! Each node keeps its first partitions, and the new nodes take the others in the order of the ring. Machines that had the
//! same arcs therefore divide them at the same places, and their new nodes form teams.

use super::rebalance::deal;
use super::{Member, Ring};
use crate::sort::CompactSort as _;

/// Returns the owner table for these sorted members, if they only add nodes to the machines of `before`.
pub(super) fn divided(before: &Ring, members: &[Member]) -> Option<Vec<u16>> {
    let index_of = |old: &Member| {
        let at = members.binary_search_by_key(&old.node, |it| it.node).ok()?;
        u16::try_from(at).ok()
    };
    let kept: Vec<u16> = before.members.iter().map(index_of).collect::<Option<_>>()?;
    let place = |it: &Member| (it.machine, it.dc.clone(), it.zone.clone());
    let mut places: Vec<_> =
        members.iter().filter(|it| before.member(it.node) != Some(it)).map(place).collect();
    places.compact_sort();
    places.dedup();
    if members.len() == kept.len() {
        return None;
    }
    let mut owners: Vec<u16> = before.owners.iter().map(|&it| kept[usize::from(it)]).collect();
    for machine in places {
        let weights = |all: &[Member]| -> Vec<u64> {
            all.iter().filter(|it| place(it) == machine).map(|it| it.weight.max(1).into()).collect()
        };
        if weights(&before.members).iter().sum::<u64>() != weights(members).iter().sum::<u64>() {
            return None;
        }
        let nodes = (0..).zip(members).filter(|(_, it)| place(it) == machine);
        let nodes: Vec<u16> = nodes.map(|(at, _)| at).collect();
        divide(&mut owners, &nodes, &weights(members));
    }
    Some(owners)
}

/// Distributes the partitions of `nodes` among them by these weights.
fn divide(owners: &mut [u16], nodes: &[u16], weights: &[u64]) {
    let count = owners.iter().filter(|it| nodes.contains(it)).count() as u64;
    let mut needs = deal(weights, count, count);
    let mut surplus = Vec::new();
    for owner in owners {
        match nodes.iter().position(|it| it == owner) {
            Some(at) if needs[at] > 0 => needs[at] -= 1,
            Some(_) => surplus.push(owner),
            None => {}
        }
    }
    let takers = nodes.iter().zip(needs).flat_map(|(&node, need)| (0..need).map(move |_| node));
    for (owner, taker) in surplus.into_iter().zip(takers) {
        *owner = taker;
    }
}
