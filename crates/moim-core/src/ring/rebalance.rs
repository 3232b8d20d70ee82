//! Reassigns partitions when members join, leave or change weight, while moving as little data as
//! possible.
//!
//! Members with more virtual nodes than their share give some to members with fewer, and the
//! virtual nodes of departing members are distributed among the rest. The rules of the initial
//! assignment ([`super::claim`]) still apply: virtual nodes are proportional to weight, and any N
//! consecutive ones are on different machines (and different zones, if there are enough). Copies
//! therefore move only where balance requires it. If those rules leave no partition that can change
//! hands, as in rings of four or five machines, [`super::redeal`] completes a change of weight.

use std::collections::{BTreeMap, BTreeSet};

use super::{Layout, Member, PartitionCount, claim, teams};

/// The stride with which positions are visited, in thousandths of the ring. The golden ratio leaves
/// no large gaps, so the partitions that a member takes are spread around the ring.
const STRIDE: usize = 618;

/// The number of extra rounds that even out the imbalance left by the first pass.
const ROUNDS: usize = 16;

/// Returns the owner of each partition in a ring of `members`. `before` holds each partition's
/// current owner as an index into `members`, or `None` if that owner is leaving.
pub(super) fn rebalance(
    layout: Layout,
    partitions: PartitionCount,
    members: &[Member],
    before: &[Option<u16>],
    copies: u8,
) -> Vec<u16> {
    assert_eq!(before.len(), usize::from(partitions.get()), "each partition has an owner");
    let machines = machines(members);
    let kept: Vec<Member> =
        before.iter().flatten().map(|&at| members[usize::from(at)].clone()).collect();
    // If every machine holds all data before or after the change, every assignment moves the same
    // amount to other machines. Nodes that share a machine must still keep their partitions, or its
    // disk would have to hold them twice while they move between the nodes.
    let kept_nodes = kept.iter().map(|member| member.node).collect::<BTreeSet<_>>().len();
    let is_kept_apart =
        self::machines(&kept) >= usize::from(copies) && kept_nodes > usize::from(copies);
    if machines <= usize::from(copies) || !is_kept_apart {
        return match layout {
            Layout::Spread => claim(partitions, members, copies),
            Layout::Teams => teams::claim(before.len(), members),
        };
    }
    let mut table = Table::new(members, before, copies);
    if layout == Layout::Teams {
        let positions = teams::positions(before);
        for rule in [Table::is_apart_by_zone, Table::is_apart_by_machine] {
            table.take_arcs(&positions, rule);
        }
    }
    let anywhere: Rule<'_> = |_, _, _| true;
    for rule in [Table::is_apart_by_zone, Table::is_apart_by_machine, anywhere] {
        table.fill_vacant(rule);
    }
    for rule in [Table::is_apart_by_zone, Table::is_apart_by_machine] {
        table.level(rule, |_, has| has < 0);
    }
    // All members with a surplus may be adjacent to the one with a deficit. Other members then give
    // it virtual nodes, and take replacements from those with a surplus.
    for _ in 0..ROUNDS {
        for rule in [Table::is_apart_by_zone, Table::is_apart_by_machine] {
            table.level(rule, |wants, has| wants - has >= 2);
        }
    }
    let short: i64 = table.short.iter().sum();
    debug_assert_eq!(short, 0, "surpluses and deficits must cancel");
    table.owners.into_iter().map(|owner| owner.expect("all vacant places were filled")).collect()
}

pub(super) fn machines(members: &[Member]) -> usize {
    let machines = members.iter().map(|member| member.machine);
    machines.collect::<BTreeSet<_>>().len()
}

/// The assignment in progress, and how far each member is from its share.
struct Table<'ring> {
    members: &'ring [Member],
    owners: Vec<Option<u16>>,
    /// The number of virtual nodes that each member still needs. It is negative if the member has
    /// too many.
    short: Vec<i64>,
    reach: usize,
    order: Vec<usize>,
}

/// Decides whether a member may own the partition at a position, given the owners of its
/// neighbours.
type Rule<'ring> = fn(&Table<'ring>, u16, usize) -> bool;

impl<'ring> Table<'ring> {
    fn new(members: &'ring [Member], before: &[Option<u16>], copies: u8) -> Self {
        let mut short = shares(members, before.len(), copies);
        for owner in before.iter().flatten() {
            short[usize::from(*owner)] -= 1;
        }
        let reach = usize::from(copies.max(1)) - 1;
        Self { members, owners: before.to_vec(), short, reach, order: scattered(before.len()) }
    }

    /// Returns the owners of the `reach` partitions on each side of a position.
    fn neighbours(&self, at: usize) -> impl Iterator<Item = &'ring Member> {
        let count = self.owners.len();
        let places =
            (1..=self.reach).flat_map(move |by| [(at + by) % count, (at + count - by) % count]);
        let owners: Vec<_> = places.filter_map(|place| self.owners[place]).collect();
        owners.into_iter().map(|owner| &self.members[usize::from(owner)])
    }

    fn is_apart_by_zone(&self, owner: u16, at: usize) -> bool {
        let new = &self.members[usize::from(owner)];
        self.neighbours(at).all(|known| (&known.dc, &known.zone) != (&new.dc, &new.zone))
    }

    fn is_apart_by_machine(&self, owner: u16, at: usize) -> bool {
        let new = &self.members[usize::from(owner)];
        self.neighbours(at).all(|known| known.machine != new.machine)
    }

    fn own(&mut self, at: usize, owner: u16) {
        if let Some(before) = self.owners[at].replace(owner) {
            self.short[usize::from(before)] += 1;
        }
        self.short[usize::from(owner)] -= 1;
    }

    /// Returns the members, starting with the one that needs the most virtual nodes.
    fn by_need(&self) -> Vec<u16> {
        let mut all: Vec<_> = (0_u16..).take(self.members.len()).collect();
        all.sort_by_key(|&member| std::cmp::Reverse(self.short[usize::from(member)]));
        all
    }

    /// Gives the vacant and surplus partitions away in this order, each to the first member that needs and may own it.
    /// A member thus takes whole arcs, and members that join together take the same arcs.
    fn take_arcs(&mut self, positions: &[usize], rule: Rule<'ring>) {
        let mut takers = self.by_need();
        for &at in positions {
            takers.retain(|&member| self.short[usize::from(member)] > 0);
            if self.owners[at].is_none_or(|owner| self.short[usize::from(owner)] < 0)
                && let Some(&taker) = takers.iter().find(|&&taker| rule(self, taker, at))
            {
                self.own(at, taker);
            }
        }
    }

    /// Assigns the partitions that have no owner.
    fn fill_vacant(&mut self, rule: Rule<'ring>) {
        for at in 0..self.owners.len() {
            if self.owners[at].is_some() {
                continue;
            }
            if let Some(owner) = self.by_need().into_iter().find(|&owner| rule(self, owner, at)) {
                self.own(at, owner);
            }
        }
    }

    /// Moves partitions to members that need more. `helps` decides on each move, given the
    /// shortfalls of the receiver and the current owner.
    fn level(&mut self, rule: Rule<'ring>, helps: fn(i64, i64) -> bool) {
        for owner in self.by_need() {
            for turn in 0..self.order.len() {
                let wants = self.short[usize::from(owner)];
                if wants <= 0 {
                    break;
                }
                let at = self.order[turn];
                let gives = |other: u16| helps(wants, self.short[usize::from(other)]);
                if self.owners[at].is_some_and(gives) && rule(self, owner, at) {
                    self.own(at, owner);
                }
            }
        }
    }
}

/// Returns each member's share of `count` virtual nodes. Shares are proportional to weight, but
/// capped at the number that can be kept apart. With enough zones, a zone gets at most one of any
/// `copies` consecutive virtual nodes, so a small zone may hold as much as a large one.
pub(super) fn shares(members: &[Member], count: usize, copies: u8) -> Vec<i64> {
    let mut zones: BTreeMap<(&str, &str), Vec<usize>> = BTreeMap::new();
    for (at, member) in members.iter().enumerate() {
        zones.entry((&member.dc, &member.zone)).or_default().push(at);
    }
    let weight = |&at: &usize| u64::from(members[at].weight.max(1));
    let most = (count as u64).div_ceil(u64::from(copies.max(1)));
    let cap = if zones.len() >= usize::from(copies) { most } else { count as u64 };
    let weights: Vec<u64> = zones.values().map(|zone| zone.iter().map(weight).sum()).collect();
    let mut shares = vec![0; members.len()];
    for (zone, share) in zones.values().zip(deal(&weights, count as u64, cap)) {
        for (group, share) in capped_groups(members, zone, share, most) {
            let weights: Vec<u64> = group.iter().map(weight).collect();
            for (&at, share) in group.iter().zip(deal(&weights, share, most)) {
                shares[at] = i64::try_from(share).expect("a few thousand");
            }
        }
    }
    shares
}

/// Divides a zone's `share` among its machines if that would give one of them more than `most`,
/// because the cap applies to all nodes of a machine together. Otherwise returns the zone as a
/// single group.
fn capped_groups(
    members: &[Member],
    zone: &[usize],
    share: u64,
    most: u64,
) -> Vec<(Vec<usize>, u64)> {
    let mut machines = BTreeMap::<_, Vec<usize>>::new();
    for &at in zone {
        machines.entry(members[at].machine).or_default().push(at);
    }
    let weight =
        |nodes: &[usize]| nodes.iter().map(|&at| u64::from(members[at].weight.max(1))).sum();
    let total: u64 = weight(zone);
    let exceeds = |nodes: &Vec<usize>| nodes.len() > 1 && share * weight(nodes) > most * total;
    if !machines.values().any(exceeds) {
        return vec![(zone.to_vec(), share)];
    }
    let weights: Vec<u64> = machines.values().map(|nodes| weight(nodes)).collect();
    machines.into_values().zip(deal(&weights, share, most)).collect()
}

/// Divides `total` in proportion to `weights`. Each share is capped at `most`, as long as others
/// can take the rest.
pub(super) fn deal(weights: &[u64], total: u64, most: u64) -> Vec<u64> {
    let mut shares = vec![0; weights.len()];
    let mut left = total;
    let mut open: Vec<usize> = (0..weights.len()).collect();
    loop {
        let weight: u64 = open.iter().map(|&at| weights[at]).sum();
        let full = open.iter().position(|&at| left * weights[at] > most * weight);
        let Some(full) = full.filter(|_| open.len() > 1) else { break };
        let at = open.remove(full);
        shares[at] = most;
        left -= most;
    }
    let weight: u64 = open.iter().map(|&at| weights[at]).sum();
    let dealt = left;
    for &at in &open {
        shares[at] = dealt * weights[at] / weight;
        left -= shares[at];
    }
    for &at in open.iter().cycle().take(usize::try_from(left).expect("fewer than members")) {
        shares[at] += 1;
    }
    assert_eq!(shares.iter().sum::<u64>(), total, "all virtual nodes are dealt out, each once");
    shares
}

/// Returns every position once, in an order that spreads any consecutive part of it around the
/// ring.
fn scattered(count: usize) -> Vec<usize> {
    assert!(count.is_power_of_two(), "every odd stride is prime to the number of places");
    let stride = (count * STRIDE / 1_000) | 1;
    (0..count).map(|turn| turn * stride % count).collect()
}
