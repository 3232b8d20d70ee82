use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;

pub(super) fn members(count: u64, zones: u64, weight: impl Fn(u64) -> u32) -> Vec<Member> {
    (0..count)
        .map(|index| Member {
            node: NodeId(index + 1),
            machine: MachineId(index + 1),
            zone: format!("z{}", index % zones),
            dc: "dc".to_owned(),
            weight: weight(index),
        })
        .collect()
}

/// Returns the copies per node, and the number of partitions that have two copies in one zone.
pub(super) fn load(ring: &Ring, n: u8) -> (BTreeMap<NodeId, u32>, usize) {
    let mut copies = BTreeMap::new();
    let mut shared_zones = 0;
    for partition in ring.partitions().all() {
        let owners: Vec<_> = ring.owners_of(partition, n).collect();
        let machines: BTreeSet<_> =
            owners.iter().map(|&o| ring.member(o).unwrap().machine).collect();
        assert_eq!(machines.len(), owners.len(), "two copies on one machine");
        let zones: BTreeSet<_> = owners.iter().map(|&o| &ring.member(o).unwrap().zone).collect();
        shared_zones += usize::from(zones.len() < owners.len());
        for owner in owners {
            *copies.entry(owner).or_default() += 1;
        }
    }
    (copies, shared_zones)
}

pub(super) fn hottest_over_mean(ring: &Ring, n: u8) -> f64 {
    let (copies, _) = load(ring, n);
    let weight_total: u32 = ring.members().iter().map(|member| member.weight).sum();
    let copies_total: u32 = copies.values().sum();
    let share = |(node, copies): (&NodeId, &u32)| {
        let weight = ring.member(*node).unwrap().weight;
        f64::from(*copies) / f64::from(copies_total) * f64::from(weight_total) / f64::from(weight)
    };
    copies.iter().map(share).fold(0.0, f64::max)
}

/// New servers are the remedy for full disks, so a join must fit into the margin of the old ones.
#[test]
fn a_join_moves_almost_nothing_to_the_old_nodes() {
    check_joins(Layout::Spread);
    check_joins(Layout::Teams);
}

fn check_joins(layout: Layout) {
    let servers = |count: u64, shards: u64| {
        let mut nodes = members(count * shards, 1, |_| 100);
        for (index, node) in (0..).zip(&mut nodes) {
            node.machine = MachineId(index / shards + 1);
        }
        nodes
    };
    let mut failures = Vec::new();
    for (old, shards) in [3, 4, 5, 6].into_iter().flat_map(|old| [1, 2, 4].map(|it| (old, it))) {
        let before =
            Ring::found_in(layout, PartitionCount::DEFAULT, servers(old, shards), 3).unwrap();
        let (held, _) = load(&before, 3);
        for new in 1..=3 {
            let after = before.with_members_in(layout, 2, servers(old + new, shards), 3).unwrap();
            let mut gained = BTreeMap::<NodeId, u32>::new();
            for at in after.partitions().all() {
                for node in after.owners_of(at, 3).filter(|&node| !before.owns(node, at, 3)) {
                    *gained.entry(node).or_default() += 1;
                }
            }
            let percent =
                |(node, held): (&NodeId, &u32)| gained.get(node).unwrap_or(&0) * 100 / held;
            let (percent, hottest) = (held.iter().map(percent).max(), hottest_over_mean(&after, 3));
            if percent > Some(2) || hottest > 1.05 {
                failures
                    .push(format!("{old}+{new} x{shards}: gains {percent:?} %, load {hottest:.2}"));
            }
        }
    }
    assert!(failures.is_empty(), "{layout:?}: {failures:#?}");
}

#[test]
fn three_nodes_hold_everything() {
    let ring = Ring::found(PartitionCount::DEFAULT, members(3, 1, |_| 1), 3).unwrap();
    for partition in ring.partitions().all() {
        assert_eq!(ring.owners_of(partition, 3).len(), 3);
    }
    assert_eq!(ring.copies(3), 3);
    assert_eq!(ring.copies(5), 3, "no more copies than machines");
}

#[test]
fn copies_are_balanced_from_3_to_100_nodes() {
    for count in (3..=20).chain([30, 50, 64, 99, 100]) {
        let ring = Ring::found(PartitionCount::DEFAULT, members(count, count, |_| 1), 3).unwrap();
        let hottest = hottest_over_mean(&ring, 3);
        assert!(hottest <= 1.05, "{count} nodes: hottest {hottest:.3} x mean");
    }
}

/// A server with several nodes is one machine. It never holds two copies of a key and is never its own fallback.
#[test]
fn nodes_of_a_machine_never_share_a_key_while_there_are_enough_machines() {
    for (machines, shards) in [(3, 2), (3, 4), (4, 8), (5, 3), (20, 2)] {
        let on = |index| MachineId(index / shards + 1);
        let mut members = members(machines * shards, 1, |_| 100);
        members.iter_mut().zip(0..).for_each(|(member, index)| member.machine = on(index));
        let ring = Ring::found(PartitionCount::DEFAULT, members, 3).unwrap();
        assert_eq!(ring.machines(), usize::try_from(machines).unwrap());
        for partition in ring.partitions().all() {
            let machine = |node| ring.member(node).unwrap().machine;
            let owners: BTreeSet<_> = ring.owners_of(partition, 3).map(machine).collect();
            assert_eq!(owners.len(), 3, "{machines} machines of {shards}: {partition:?}");
            let fallbacks: Vec<_> = ring.fallbacks_of(partition, 3).map(machine).collect();
            assert!(fallbacks.iter().all(|machine| !owners.contains(machine)));
            assert_eq!(fallbacks.len(), usize::try_from(machines).unwrap().min(32) - 3);
        }
        let hottest = hottest_over_mean(&ring, 3);
        assert!(hottest <= 1.05, "{machines} machines of {shards}: {hottest}");
    }
}

#[test]
fn copies_keep_to_distinct_zones_where_there_are_three() {
    for count in [3, 6, 9, 30, 99] {
        let ring = Ring::found(PartitionCount::DEFAULT, members(count, 3, |_| 1), 3).unwrap();
        let (_, shared_zones) = load(&ring, 3);
        let hottest = hottest_over_mean(&ring, 3);
        assert_eq!(shared_zones, 0, "{count} nodes: partitions with two copies in one zone");
        assert!(hottest <= 1.05, "{count} nodes: hottest {hottest:.3} x mean");
    }
}

#[test]
fn copies_follow_weight() {
    for count in [10, 30, 100] {
        let heavy_half = |index| if index % 2 == 0 { 2 } else { 1 };
        let ring =
            Ring::found(PartitionCount::DEFAULT, members(count, count, heavy_half), 3).unwrap();
        let hottest = hottest_over_mean(&ring, 3);
        assert!(hottest <= 1.05, "{count} nodes: hottest {hottest:.3} x mean");
    }
}

#[test]
fn the_same_members_in_any_order_give_the_same_ring() {
    let mut reversed = members(7, 3, |index| u32::try_from(index).unwrap() + 1);
    let ring = Ring::found(PartitionCount::DEFAULT, reversed.clone(), 3).unwrap();
    reversed.reverse();
    assert_eq!(Ring::found(PartitionCount::DEFAULT, reversed, 3).unwrap(), ring);
}

#[test]
fn invalid_ring_parts_are_rejected() {
    let partitions = PartitionCount::new(256).unwrap();
    assert_eq!(Ring::found(partitions, Vec::new(), 3), Err(RingError::Members(0)));
    let twice = [members(2, 1, |_| 1), members(1, 1, |_| 1)].concat();
    assert_eq!(Ring::found(partitions, twice, 3), Err(RingError::Duplicate(NodeId(1))));
    let unknown_owner = Ring::from_parts(1, partitions, members(1, 1, |_| 1), vec![1; 256]);
    assert_eq!(unknown_owner, Err(RingError::Owners));
}

#[test]
fn light_members_hold_copies_if_the_others_are_too_few() {
    let weight = |index: u64| [1, 48, 39, 7, 49][usize::try_from(index).unwrap()];
    let ring = Ring::found(PartitionCount::new(256).unwrap(), members(5, 4, weight), 3).unwrap();
    for partition in ring.partitions().all() {
        assert_eq!(ring.owners_of(partition, 5).len(), 5);
        assert_eq!(ring.fallbacks_of(partition, 3).len(), 2);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]
    #[test]
    fn every_partition_has_n_distinct_owners(
        count in 1_u64..40, zones in 1_u64..6, weights: [u8; 8], n in 1_u8..=7,
    ) {
        let weight = |index| u32::from(weights[usize::try_from(index % 8).unwrap()]).max(1);
        let ring = Ring::found(PartitionCount::new(256).unwrap(), members(count, zones, weight), n).unwrap();
        load(&ring, n);
        for partition in ring.partitions().all() {
            let expected = usize::from(n).min(usize::try_from(count).unwrap());
            prop_assert_eq!(ring.owners_of(partition, n).len(), expected);
            let first = ring.owners()[usize::from(partition.get())];
            let fallbacks: Vec<_> = ring.fallbacks_of(partition, n).collect();
            prop_assert!(fallbacks.iter().all(|&node| !ring.owns(node, partition, n)));
            let mut apart: Vec<_> = ring.owners_of(partition, n).chain(fallbacks).collect();
            let nodes = apart.len();
            apart.sort_unstable();
            apart.dedup();
            prop_assert_eq!(apart.len(), nodes, "nobody is there twice");
            prop_assert!(nodes >= usize::try_from(count).unwrap().min(usize::from(COPIES_MAX)));
            prop_assert_eq!(ring.owners_of(partition, 1).next(), Some(ring.members()[usize::from(first)].node));
        }
    }
}

/// Returns the number of copies that a change moves, and the minimum for any ring with the same copies per node.
pub(super) fn moved(before: &Ring, after: &Ring, n: u8) -> (u32, u32) {
    let (old, new) = (load(before, n).0, load(after, n).0);
    let gained = |(node, &copies): (&NodeId, &u32)| {
        copies.saturating_sub(old.get(node).copied().unwrap_or(0))
    };
    let came = |partition: Partition| {
        after.owners_of(partition, n).filter(|&owner| !before.owns(owner, partition, n)).count()
    };
    let moved: usize = before.partitions().all().map(came).sum();
    (u32::try_from(moved).unwrap(), new.iter().map(gained).sum())
}

#[test]
#[expect(clippy::cast_precision_loss, reason = "a few nodes")]
fn a_ring_that_grows_and_shrinks_stays_balanced_and_moves_little() {
    for zones in [1, 3] {
        let mut ring = Ring::found(PartitionCount::DEFAULT, members(3, zones, |_| 1), 3).unwrap();
        for count in (4..=12).chain((3..=11).rev()).chain([6, 12, 24, 23]) {
            let next = ring.with_members(ring.version() + 1, members(count, zones, |_| 1), 3);
            let next = next.unwrap();
            let (moved, least) = moved(&ring, &next, 3);
            let hottest = hottest_over_mean(&next, 3);
            assert!(moved <= least + least / 100, "{count}: {moved} copies moved, not {least}");
            // A zone holds one copy of everything if there are as many zones as copies, however few nodes it has.
            let (count, zone) = (count as f64, (count / 3) as f64);
            let even = if zones == 3 { count / (3.0 * zone) } else { 1.0 };
            assert!(hottest <= 1.01 * even, "{count}: hottest {hottest:.3} x mean, not {even:.3}");
            ring = next;
        }
    }
}

#[test]
fn a_members_share_follows_changes_of_its_weight() {
    let mut ring = Ring::found(PartitionCount::DEFAULT, members(8, 1, |_| 10), 3).unwrap();
    for weight in [15, 20, 5, 10] {
        let changed = members(8, 1, |index| if index == 3 { weight } else { 10 });
        let next = ring.with_members(ring.version() + 1, changed, 3).unwrap();
        let (moved, least) = moved(&ring, &next, 3);
        // In a newly founded ring, each member has the same neighbours everywhere. Virtual nodes
        // that it cannot take from a neighbour have to move through other members.
        assert!(moved < 2 * least, "{moved} copies moved, not {least}");
        let hottest = hottest_over_mean(&next, 3);
        assert!(hottest <= 1.02, "weight {weight}: hottest {hottest:.3} x mean");
        ring = next;
    }
}

/// Returns the fraction of all copies that each machine holds, in the order of machine ids.
fn machine_shares(ring: &Ring) -> Vec<f64> {
    let (copies, mut shares) = (load(ring, 3).0, BTreeMap::new());
    let total: u32 = copies.values().sum();
    for member in ring.members() {
        let held = copies.get(&member.node).copied().unwrap_or(0);
        *shares.entry(member.machine).or_default() += f64::from(held) / f64::from(total);
    }
    shares.into_values().collect()
}

#[test]
fn shares_follow_weight_changes_in_small_rings() {
    // The number of machines, of nodes on each, and of zones.
    for (machines, shards, zones) in
        [(4, 1, 1), (4, 1, 4), (5, 1, 1), (5, 1, 5), (4, 2, 1), (6, 1, 1)]
    {
        let weighted = |heavy: u64, weight: u32| {
            let mut all = members(machines * shards, zones, |_| 100);
            for (member, index) in all.iter_mut().zip(0..) {
                member.machine = MachineId(index / shards);
                member.weight = if index / shards == heavy { weight } else { 100 };
            }
            all
        };
        let mut ring = Ring::found(PartitionCount::DEFAULT, weighted(0, 100), 3).unwrap();
        for (heavy, weight) in [(1, 50), (1, 100), (1, 200), (2, 1), (3, 110), (0, 900), (0, 100)] {
            ring = ring.with_members(ring.version() + 1, weighted(heavy, weight), 3).unwrap();
            let others = f64::from(u32::try_from(machines).unwrap() - 1);
            let own = (f64::from(weight) / (f64::from(weight) + 100.0 * others)).min(1.0 / 3.0);
            for (share, machine) in machine_shares(&ring).into_iter().zip(0..) {
                let expected = if machine == heavy { own } else { (1.0 - own) / others };
                assert!(
                    (share - expected).abs() < 0.008,
                    "{machines}×{shards} in {zones} zones, {heavy} weighs {weight}: {machine} has {share}, not {expected}"
                );
            }
        }
    }
}

#[test]
fn a_lower_weight_in_a_small_ring_moves_only_part_of_it() {
    for (count, times_max) in [(4, 1.2), (5, 2.5)] {
        let ring = Ring::found(PartitionCount::DEFAULT, members(count, 1, |_| 100), 3).unwrap();
        let lighter = members(count, 1, |index| if index == 1 { 50 } else { 100 });
        let (moved, least) = moved(&ring, &ring.with_members(2, lighter, 3).unwrap(), 3);
        assert!(least > 0 && f64::from(moved) <= f64::from(least) * times_max, "{moved}, {least}");
    }
}

/// Returns the members of two data centres, with `of_second` members in the second.
fn two_centres(of_second: u64) -> Vec<Member> {
    let second = |member: Member| Member {
        node: NodeId(member.node.0 + 100),
        machine: MachineId(member.machine.0 + 100),
        dc: "oregon".to_owned(),
        ..member
    };
    let first = members(3, 3, |_| 1);
    first.into_iter().chain(members(of_second, 3, |_| 1).into_iter().map(second)).collect()
}

#[test]
fn each_data_centre_holds_its_copies_and_changes_alone() {
    let ring = Ring::found(PartitionCount::DEFAULT, two_centres(5), 5).unwrap();
    let copies: Copies = "dc:3,oregon:2".parse().unwrap();
    let held = |ring: &Ring| {
        let of = |partition| ring.holders_of(partition, &copies).collect::<Vec<_>>();
        ring.partitions().all().map(of).collect::<Vec<_>>()
    };
    let before = held(&ring);
    for owners in &before {
        let (first, second) = owners.split_at(3);
        assert!(first.iter().all(|node| node.0 < 100) && second.iter().all(|node| node.0 > 100));
        assert_eq!(second.len(), 2);
    }
    let grown = ring.with_members(2, two_centres(6), 5).unwrap();
    let moved = |range: std::ops::Range<usize>| {
        let pairs = before.iter().zip(held(&grown));
        pairs.filter(|(old, new)| old[range.clone()] != new[range.clone()]).count()
    };
    assert_eq!(moved(0..3), 0, "nothing moves in the other one");
    assert!(moved(3..5) > 0);
    let hottest = hottest_over_mean(grown.within("oregon").unwrap(), 2);
    assert!(hottest < 1.05, "{hottest}");
}

#[test]
fn a_data_centre_without_members_holds_nothing() {
    let one = Ring::found(PartitionCount::DEFAULT, members(3, 1, |_| 1), 3).unwrap();
    let partition = one.partitions().partition(7).unwrap();
    let holders = |copies: &str| one.holders_of(partition, &copies.parse().unwrap()).count();
    assert_eq!(holders("dc:2,oregon:2"), 2);
    assert_eq!(holders("seoul:1,oregon:1"), 2, "they are somewhere");
    assert!(one.centres().is_empty());
}

#[test]
fn a_second_data_centre_moves_nothing_in_the_first() {
    let copies: Copies = "dc:3".parse().unwrap();
    let alone = Ring::found(PartitionCount::DEFAULT, members(5, 1, |_| 1), 3).unwrap();
    let joined = two_centres(3).into_iter().filter(|member| member.dc != "dc");
    let all = members(5, 1, |_| 1).into_iter().chain(joined).collect();
    let both = alone.with_members(2, all, 3).unwrap();
    for partition in alone.partitions().all() {
        let plain: Vec<_> = alone.owners_of(partition, 3).collect();
        assert!(alone.holders_of(partition, &copies).eq(plain.iter().copied()));
        assert!(both.holders_of(partition, &copies).eq(plain), "{partition:?} has moved");
    }
}

/// A simple reference implementation of the preference list, which walks clockwise from a partition.
fn walked(ring: &Ring, start: usize) -> Vec<NodeId> {
    let enough = ring.machines().min(2 * usize::from(COPIES_MAX));
    let place = |member: &Member| (member.dc.clone(), member.zone.clone());
    let members = ring.members();
    let mut found: Vec<&Member> = Vec::new();
    for &owner in ring.owners().iter().cycle().skip(start).take(ring.owners().len()) {
        let member = &members[usize::from(owner)];
        if found.len() < enough && found.iter().all(|known| known.machine != member.machine) {
            found.push(member);
        }
    }
    let mut zones = BTreeSet::new();
    let (mut order, others): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|member| zones.insert(place(member)));
    order.extend(others);
    for member in members {
        if order.len() < enough && order.iter().all(|known| known.machine != member.machine) {
            order.push(member);
        }
    }
    order.into_iter().map(|member| member.node).collect()
}

proptest! {
    #[test]
    fn preference_lists_match_a_walk_around_the_ring(
        kinds in prop::collection::vec((0_u64..20, 0_u64..4, 0_u64..2), 1..24),
        seed in any::<u64>(),
    ) {
        let member = |(at, &(machine, zone, dc)): (usize, &(u64, u64, u64))| Member {
            node: NodeId(at as u64 + 1),
            machine: MachineId(machine),
            zone: format!("z{zone}"),
            dc: format!("dc{dc}"),
            weight: 1,
        };
        let members: Vec<_> = kinds.iter().enumerate().map(member).collect();
        let partitions = PartitionCount::new(256).unwrap();
        // Runs of one owner, and members that own nothing.
        let owner = |at: u64| (seed >> (at / 3 % 60)).wrapping_mul(at / 7 + 1) % members.len() as u64;
        let owners = (0..256).map(|at| u16::try_from(owner(at)).unwrap()).collect();
        let ring = Ring::from_parts(1, partitions, members, owners).unwrap();
        for partition in partitions.all() {
            let owners: Vec<_> = ring.owners_of(partition, u8::MAX).collect();
            prop_assert_eq!(owners, walked(&ring, usize::from(partition.get())));
        }
    }
}
