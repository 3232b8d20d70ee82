//! Balances a small ring by assigning one arc of it from scratch.
//!
//! [`super::rebalance`] changes the owner of one partition at a time, and the new owner must differ
//! from the owners of the neighbouring partitions. With three copies, a partition has four such
//! neighbours. In a ring of four or five machines they rule out every other machine, so no single
//! partition can change hands. This module reassigns a run of consecutive partitions instead. It
//! picks the shortest run that can absorb the imbalance, to limit the data moved.

use std::collections::BTreeMap;

use super::Member;
use super::claim::richest;

/// The number of evenly spaced positions at which an arc may start.
const STARTS: usize = 16;

/// The number of evenly spaced arc lengths that are tried. The last is the whole ring.
const LENGTHS: usize = 64;

/// A member is balanced if it misses its share by no more than this fraction (one fiftieth), plus
/// [`ROUNDING`].
const TOLERANCE_DIVISOR: i64 = 50;

/// The number of virtual nodes by which rounding and the ends of an arc can make a member miss its
/// share.
const ROUNDING: i64 = 3;

/// Returns an owner table in which each member has about its `shares` of the virtual nodes. Returns
/// `owners` unchanged if they are balanced already, or if reassigning an arc would not remove at
/// least half of the imbalance.
pub(super) fn redeal(members: &[Member], owners: Vec<u16>, shares: &[i64], copies: u8) -> Vec<u16> {
    let short = shortfalls(&owners, shares);
    let is_close =
        |(short, share): (&i64, &i64)| short.abs() <= share / TOLERANCE_DIVISOR + ROUNDING;
    if short.iter().zip(shares).all(is_close) {
        return owners;
    }
    let arc = shortest_arc(members, &owners, &short, copies);
    let dealt = arc.deal(members, &owners, copies);
    let imbalance = |short: &[i64]| short.iter().map(|short| short.abs()).sum::<i64>();
    if imbalance(&shortfalls(&dealt, shares)) * 2 <= imbalance(&short) { dealt } else { owners }
}

/// Returns the number of virtual nodes that each member lacks. It is negative for a member that has
/// too many.
fn shortfalls(owners: &[u16], shares: &[i64]) -> Vec<i64> {
    let mut short = shares.to_vec();
    for &owner in owners {
        short[usize::from(owner)] -= 1;
    }
    short
}

/// A run of consecutive partitions, which may wrap around the end of the ring.
struct Arc {
    start: usize,
    length: usize,
    /// The number of the arc's partitions that each member must own for the whole ring to be
    /// balanced.
    quotas: Vec<i64>,
}

/// Returns the shortest arc whose quotas can be met, or the whole ring.
fn shortest_arc(members: &[Member], owners: &[u16], short: &[i64], copies: u8) -> Arc {
    let count = owners.len();
    let arc = |start: usize, length: usize| {
        let mut quotas = short.to_vec();
        for at in start..start + length {
            quotas[usize::from(owners[at % count])] += 1;
        }
        Arc { start, length, quotas }
    };
    let domains = failure_domains(members, copies);
    let lengths = (1..LENGTHS).map(|step| step * count / LENGTHS);
    let mut arcs =
        lengths.flat_map(|length| (0..STARTS).map(move |at| (at * count / STARTS, length)));
    let is_feasible =
        |&(start, length): &(usize, usize)| arc(start, length).is_feasible(&domains, copies);
    let (start, length) = arcs.find(is_feasible).unwrap_or((0, count));
    arc(start, length)
}

/// Groups the members that must not hold two copies of a partition: by zone if there are enough
/// zones, and otherwise by machine.
fn failure_domains(members: &[Member], copies: u8) -> Vec<Vec<usize>> {
    let (mut zones, mut machines) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
    for (at, member) in members.iter().enumerate() {
        zones.entry((&member.dc, &member.zone)).or_default().push(at);
        machines.entry(member.machine).or_default().push(at);
    }
    if zones.len() >= usize::from(copies) {
        zones.into_values().collect()
    } else {
        machines.into_values().collect()
    }
}

impl Arc {
    /// Whether no quota is negative, and no failure domain needs more than one of every `copies`
    /// partitions.
    fn is_feasible(&self, domains: &[Vec<usize>], copies: u8) -> bool {
        let most = self.length.div_ceil(usize::from(copies.max(1)));
        let fits = |domain: &Vec<usize>| {
            let quota: i64 = domain.iter().map(|&member| self.quotas[member]).sum();
            usize::try_from(quota).is_ok_and(|quota| quota <= most)
        };
        self.quotas.iter().all(|&quota| quota >= 0) && domains.iter().all(fits)
    }

    /// Assigns the arc by the round robin of [`super::claim`], with the quotas as weights.
    fn deal(&self, members: &[Member], before: &[u16], copies: u8) -> Vec<u16> {
        let (count, reach) = (before.len(), usize::from(copies.max(1)) - 1);
        let positions = (self.start..self.start + self.length).map(|at| at % count);
        let mut owners: Vec<_> = before.iter().copied().map(Some).collect();
        for at in positions.clone() {
            owners[at] = None;
        }
        let total: i64 = self.quotas.iter().sum();
        let mut credit = vec![0; members.len()];
        for at in positions {
            for (credit, quota) in credit.iter_mut().zip(&self.quotas) {
                *credit += quota;
            }
            let beside = (1..=reach).flat_map(|by| [(at + by) % count, (at + count - by) % count]);
            let near: Vec<_> = beside.filter_map(|at| owners[at]).map(usize::from).collect();
            let chosen = richest(members, &credit, &near);
            credit[chosen] -= total;
            owners[at] = u16::try_from(chosen).ok();
        }
        owners.into_iter().map(|owner| owner.expect("the whole arc was assigned")).collect()
    }
}
