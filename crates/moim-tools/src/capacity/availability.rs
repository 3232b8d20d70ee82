//! Calculates how often a quorum of copies is available, if servers and zones fail independently.
//!
//! In the model, each server and each zone alternates between up and down, with known mean times. It is then down for
//! the fraction `down / (up + down)` of the time, whatever the distribution of the durations. The probabilities can
//! therefore be multiplied, and no simulation is needed. A test compares the result with a simulation on a real ring.
//!
//! The model does not cover other correlated failures, such as an operator's mistake.

use serde::Serialize;

/// The mean time to failure and the mean time to repair, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Cycle {
    pub(super) up_ms: u64,
    pub(super) down_ms: u64,
}

/// How often servers and zones fail, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Failures {
    pub(super) server: Cycle,
    pub(super) zone: Cycle,
}

/// The numbers of servers, zones and copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Placement {
    pub(super) servers: u32,
    pub(super) zones: u32,
    pub(super) copies: u32,
}

/// The fractions of time without a quorum, from 0 to 1.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Unavailable {
    /// The fraction of time in which a given key has no quorum. This is also the share of requests that fail.
    pub(super) key: f64,
    /// An upper bound on the fraction of time in which at least one key has no quorum. It assumes that every
    /// combination of servers shares a key.
    pub(super) any_key: f64,
}

/// How often a majority of the copies cannot be reached.
pub(super) fn unavailable(at: Placement, failures: &Failures) -> Unavailable {
    let majority = at.copies / 2 + 1;
    let blocking = at.copies - majority + 1;
    let zones = at.zones.min(at.servers).max(1);
    let part = |of: u32, zone: u32| of / zones + u32::from(zone < of % zones);
    // The zones that hold an extra copy differ from key to key. That does not matter, because all zones have the same
    // failure rate.
    let of_key = |zone| Group { nodes: part(at.copies, zone), counted: at.copies };
    let most = at.copies.div_ceil(zones);
    let of_all = |zone| Group { nodes: part(at.servers, zone), counted: most };
    Unavailable {
        key: at_least(blocking, (0..zones).map(of_key), failures),
        any_key: at_least(blocking, (0..zones).map(of_all), failures),
    }
}

/// The nodes of one zone. At most `counted` of them hold the same key.
struct Group {
    nodes: u32,
    counted: u32,
}

/// Returns the probability that at least `blocking` copies are down in all zones together. It only adds and multiplies
/// probabilities, so that small ones keep their precision.
fn at_least(blocking: u32, groups: impl Iterator<Item = Group>, failures: &Failures) -> f64 {
    let (node, zone) = (failures.server.down(), failures.zone.down());
    let mut away = vec![1.0];
    for Group { nodes, counted } in groups {
        let counted = counted.min(nodes);
        let mut in_zone = vec![1.0];
        for _ in 0..nodes {
            in_zone = added(&in_zone, &[1.0 - node, node], counted);
        }
        for chance in &mut in_zone {
            *chance *= 1.0 - zone;
        }
        if let Some(all) = in_zone.last_mut() {
            *all += zone;
        }
        away = added(&away, &in_zone, blocking);
    }
    away.get(index(blocking)).copied().unwrap_or(0.0)
}

/// Returns the distribution of the sum of two independent counts. A sum above `most` counts as `most`.
fn added(one: &[f64], other: &[f64], most: u32) -> Vec<f64> {
    let length = (one.len() + other.len() - 1).min(index(most) + 1);
    let mut sum = vec![0.0; length];
    for (i, a) in one.iter().enumerate() {
        for (j, b) in other.iter().enumerate() {
            sum[(i + j).min(length - 1)] += a * b;
        }
    }
    sum
}

fn index(count: u32) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

impl Cycle {
    /// Returns the fraction of time in which the server or zone is down.
    #[expect(clippy::cast_precision_loss, reason = "people's lifetimes are below 2^53 ms")]
    fn down(self) -> f64 {
        self.down_ms as f64 / (self.up_ms as f64 + self.down_ms as f64)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use moim_core::ring::{Member, PartitionCount, Ring};
    use moim_core::{MachineId, NodeId};

    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn hours([node_up, node_down, zone_up, zone_down]: [u64; 4]) -> Failures {
        let cycle = |up, down| Cycle { up_ms: up * HOUR_MS, down_ms: down * HOUR_MS };
        Failures { server: cycle(node_up, node_down), zone: cycle(zone_up, zone_down) }
    }

    fn is_near(found: f64, expected: f64, tolerance: f64) {
        assert!((found / expected - 1.0).abs() < tolerance, "{found} and {expected}");
    }

    #[test]
    fn small_cases_are_those_of_the_textbook() {
        let at = |servers, zones, copies| Placement { servers, zones, copies };
        // Nodes are down for a tenth of the time, zones hardly ever.
        let nodes = hours([9, 1, 1_000_000_000, 1]);
        is_near(unavailable(at(1, 1, 1), &nodes).key, 0.1, 1e-6);
        is_near(unavailable(at(3, 1, 3), &nodes).key, 3.0 * 0.01 * 0.9 + 0.001, 1e-6);
        is_near(
            unavailable(at(5, 5, 5), &nodes).key,
            10.0 * 1e-3 * 0.81 + 5.0 * 1e-4 * 0.9 + 1e-5,
            1e-6,
        );
        // One zone is the whole cluster.
        let zones = hours([1_000_000_000, 1, 99, 1]);
        is_near(unavailable(at(6, 1, 3), &zones).key, 0.01, 1e-6);
        is_near(unavailable(at(6, 3, 3), &zones).key, 3.0 * 1e-4 * 0.99 + 1e-6, 1e-6);
        // With two zones, one of them holds two copies.
        is_near(unavailable(at(6, 2, 3), &zones).key, 0.01, 1e-5);
    }

    #[test]
    fn with_as_many_nodes_as_copies_one_key_is_all_keys() {
        let found =
            unavailable(Placement { servers: 3, zones: 3, copies: 3 }, &hours([90, 1, 900, 4]));
        is_near(found.any_key, found.key, 1e-9);
    }

    /// A server or a zone. Its times to failure and to repair are exponentially distributed.
    struct Part {
        is_up: bool,
        next: f64,
        up: f64,
        down: f64,
    }

    impl Part {
        fn flip(&mut self, dice: &mut fastrand::Rng) {
            self.is_up = !self.is_up;
            let mean = if self.is_up { self.up } else { self.down };
            self.next -= mean * (1.0 - dice.f64()).ln();
        }
    }

    /// Simulates failures for `hours`. Returns the fraction of time in which the average partition had no majority, and
    /// the fraction in which at least one partition had none.
    fn simulate(ring: &Ring, zones: usize, failures: [u64; 4], hours: f64) -> (f64, f64) {
        let mut dice = fastrand::Rng::with_seed(7);
        let [node_up, node_down, zone_up, zone_down] =
            failures.map(|hours| f64::from(u32::try_from(hours).unwrap()));
        let new = |up, down| Part { is_up: false, next: 0.0, up, down };
        let nodes = ring.members().len();
        let mut parts: Vec<_> = (0..nodes).map(|_| new(node_up, node_down)).collect();
        parts.extend((0..zones).map(|_| new(zone_up, zone_down)));
        for part in &mut parts {
            part.flip(&mut dice);
        }
        // Many partitions have the same owners.
        let mut owners = BTreeMap::<Vec<usize>, u16>::new();
        for at in ring.partitions().all() {
            let of = ring.owners_of(at, 3).map(|NodeId(id)| usize::try_from(id).unwrap() - 1);
            *owners.entry(of.collect()).or_default() += 1;
        }
        let (mut now, mut one, mut any) = (0.0, 0.0, 0.0);
        while now < hours {
            let next =
                (0..parts.len()).min_by(|&a, &b| parts[a].next.total_cmp(&parts[b].next)).unwrap();
            let passed = parts[next].next - now;
            let is_up = |node: &&usize| parts[**node].is_up && parts[nodes + **node % zones].is_up;
            let is_blocked = |owners: &Vec<usize>| owners.iter().filter(is_up).count() < 2;
            let blocked = owners.iter().filter(|(owners, _)| is_blocked(owners));
            let without: u16 = blocked.map(|(_, partitions)| partitions).sum();
            one += passed * f64::from(without) / f64::from(ring.partitions().get());
            any += if without > 0 { passed } else { 0.0 };
            now = parts[next].next;
            parts[next].flip(&mut dice);
        }
        (one / now, any / now)
    }

    #[test]
    fn a_simulation_on_a_real_ring_agrees() {
        let (servers, zones) = (9, 3);
        let member = |node| Member {
            node: NodeId(node + 1),
            machine: MachineId(node + 1),
            zone: format!("z{}", node % u64::from(zones)),
            dc: String::new(),
            weight: 100,
        };
        let members = (0..u64::from(servers)).map(member).collect();
        let ring = Ring::found(PartitionCount::new(256).unwrap(), members, 3).unwrap();
        let failures = [30, 2, 400, 8];
        let found = unavailable(Placement { servers, zones, copies: 3 }, &hours(failures));
        let (one, any) = simulate(&ring, 3, failures, 60_000.0);
        is_near(found.key, one, 0.1);
        // Some combinations of servers share no partition, so the result is below the upper bound.
        assert!(one < any && any < found.any_key, "{one}, {any}, {found:?}");
    }
}
