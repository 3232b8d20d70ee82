//! Places members in *teams*, so that most partitions share their owners with many others.
//!
//! A team has one member for each copy. Its members take turns on an arc of the ring: `ABCABC…DEFDEF…`. All partitions of
//! the arc have the same owners, except the last two.
//!
//! The teams follow each other once for each copy, and each of these *laps* starts with another member. Otherwise one node
//! would be the fallback for a whole team, and would hold all fourth copies of its keys.

use std::collections::{BTreeMap, BTreeSet};

use super::rebalance::{machines, shares};
use super::{Member, Ring};
use crate::sort::CompactSort as _;

/// The number of copies for which teams are formed. Larger teams would not help the namespaces with three copies.
const COPIES: u8 = 3;
const SIZE: usize = COPIES as usize;

/// Shares are calculated in this many parts of a partition, so that rounding ends the arcs of a team's members together.
const PARTS: usize = 120;

/// The copies that a member may gain through rounding, and where the ring wraps around.
const ROUNDING_COPIES: u64 = 3;

/// Whether these members can form several teams, now or when their zones have grown to equal sizes.
pub(super) fn are_possible(members: &[Member], copies: u8) -> bool {
    let members_min = if has_zone_for_each_copy(members) { SIZE + 1 } else { 2 * SIZE };
    copies == COPIES && machines(members) >= SIZE && members.len() >= members_min
}

fn has_zone_for_each_copy(members: &[Member]) -> bool {
    let zones: BTreeSet<_> = members.iter().map(|member| (&member.dc, &member.zone)).collect();
    zones.len() == SIZE
}

/// The number of partitions in a lap. It is no multiple of a team's size, so the next lap starts with another member.
fn lap_length(count: usize) -> usize {
    let length = count.div_ceil(SIZE);
    length + usize::from(length.is_multiple_of(SIZE))
}

/// Assigns all `count` partitions.
///
/// Every third partition belongs to the same *lane*. The members fill one lane after the other, in the order of their zones
/// and machines. No zone or machine with at most a third of the ring can then meet itself in another lane.
pub(super) fn claim(count: usize, members: &[Member]) -> Vec<u16> {
    // Three machines have neither fallbacks nor fourth copies.
    let has_laps = machines(members) > SIZE;
    let length = lap_length(count);
    let shares = shares(members, SIZE * length * PARTS, COPIES);
    let mut order: Vec<(u16, &Member)> = (0..).zip(members).collect();
    // Machine ids are random. Ordering by node ids gives every cluster of `moim dev` the same teams.
    let first_node = |machine| members.iter().position(|other| other.machine == machine);
    // The shards of a server can differ in weight, and only equal ones form a team.
    order.sort_by_cached_key(|(_, member)| {
        (&member.dc, &member.zone, first_node(member.machine), member.weight)
    });
    let mut ends = Vec::with_capacity(order.len());
    for &(member, _) in &order {
        ends.push(ends.last().unwrap_or(&0) + shares[usize::from(member)].unsigned_abs());
    }
    let owner = |at: usize| {
        let offset = if has_laps { at % length } else { at / SIZE };
        let point = (at % SIZE * length + offset) * PARTS + PARTS / 2;
        order[ends.partition_point(|&end| end <= point as u64)].0
    };
    (0..count).map(owner).collect()
}

/// Returns all positions in the order in which they change hands. That order advances through all laps together.
///
/// The first partitions of an arc come last, because their owners are the fallbacks of the whole arc before them. A new
/// member that took them would become the fallback of every team.
pub(super) fn positions(before: &[Option<u16>]) -> Vec<usize> {
    let count = before.len();
    let length = lap_length(count);
    let starts_arc =
        |at: usize| before[at].is_some() && before[at] != before[(at + count - SIZE) % count];
    let mut positions: Vec<usize> = (0..count).collect();
    positions.compact_sort_by_key(|&at| (starts_arc(at), at % length));
    positions
}

/// Whether the ring with `teams` should be used instead of the `spread` one. It must be as balanced, and must move no
/// more data from the ring `before`. Weights and zones can prevent that.
pub(super) fn is_preferred(teams: &Ring, spread: &Ring, before: Option<&Ring>) -> bool {
    let is_close = |ours: u64, theirs: u64| ours <= theirs + theirs / 200 + ROUNDING_COPIES;
    let moves_no_more =
        |before: &Ring| is_close(moved_copies(before, teams), moved_copies(before, spread));
    // Arcs are useful before they gain anything, if later joins can complete their teams.
    let gains_later = has_zone_for_each_copy(&teams.members)
        || (before.is_some() && teams.members.len() > 2 * SIZE);
    let percent_min = if gains_later { 95 } else { 110 };
    pairs_with_same_owners(teams) * 100 >= pairs_with_same_owners(spread) * percent_min
        && (1..=COPIES).all(|n| is_as_balanced(teams, spread, n))
        && before.is_none_or(moves_no_more)
}

/// Whether no member exceeds its share of `n` copies by more than the fullest member of the `other` ring.
fn is_as_balanced(ring: &Ring, other: &Ring, n: u8) -> bool {
    let shares = shares(&ring.members, ring.owners.len() * PARTS, COPIES);
    let fullest = |ring: &Ring, ignored: u64| {
        let mut loads = vec![0_u64; shares.len()];
        for partition in ring.partitions.all() {
            for &owner in &ring.preference_list(partition)[..n.into()] {
                loads[usize::from(owner)] += 1;
            }
        }
        let fullness = |(load, share): (&u64, &i64)| {
            (load.saturating_sub(ignored) << 32) / share.unsigned_abs().max(1)
        };
        loads.iter().zip(&shares).map(fullness).max()
    };
    fullest(ring, ROUNDING_COPIES) <= fullest(other, 0)
}

fn moved_copies(before: &Ring, after: &Ring) -> u64 {
    let moved = |at| after.owners_of(at, COPIES).filter(move |&it| !before.owns(it, at, COPIES));
    after.partitions.all().flat_map(moved).count() as u64
}

/// The number of partitions in each owner set.
fn set_sizes(ring: &Ring) -> impl Iterator<Item = usize> {
    let mut sizes = BTreeMap::<[u16; SIZE], usize>::new();
    for partition in ring.partitions.all() {
        let mut owners = std::array::from_fn(|at| ring.preference_list(partition)[at]);
        owners.sort_unstable();
        *sizes.entry(owners).or_default() += 1;
    }
    sizes.into_values()
}

fn pairs_with_same_owners(ring: &Ring) -> usize {
    set_sizes(ring).map(|size| size * size).sum()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::tests::{hottest_over_mean, load, members, moved};
    use super::super::{Layout, PartitionCount};
    use super::*;
    use crate::MachineId;

    fn founded(members: Vec<Member>) -> Ring {
        Ring::found_in(Layout::Teams, PartitionCount::DEFAULT, members, 3).unwrap()
    }

    fn changed(ring: &Ring, members: Vec<Member>) -> Ring {
        ring.with_members_in(Layout::Teams, ring.version + 1, members, 3).unwrap()
    }

    /// The fewest owner sets that have 95 % of the partitions.
    fn main_sets(ring: &Ring) -> u64 {
        let mut sizes: Vec<usize> = set_sizes(ring).collect();
        sizes.sort_unstable();
        let mut sets = 0;
        while sizes.iter().sum::<usize>() > ring.owners.len() / 20 {
            sizes.pop();
            sets += 1;
        }
        sets
    }

    #[test]
    fn founders_form_teams_that_are_balanced_for_up_to_five_copies() {
        for zones in [1, 3] {
            for count in [6, 12, 30] {
                let ring = founded(members(count, zones, |_| 100));
                assert_eq!(main_sets(&ring), count / 3, "{count} nodes in {zones} zones");
                assert!(zones < 3 || load(&ring, 3).1 == 0, "two copies share a zone");
                for n in 1..=5 {
                    let hottest = hottest_over_mean(&ring, n);
                    assert!(hottest <= 1.02, "{count} in {zones} zones, n = {n}: {hottest}");
                }
            }
        }
    }

    /// A team's only member in one zone would hold one of the two copies of all its keys.
    #[test]
    fn two_zones_stay_balanced_for_two_copies() {
        assert!(hottest_over_mean(&founded(members(6, 2, |_| 100)), 2) <= 1.01);
    }

    #[test]
    fn machine_ids_do_not_change_the_teams() {
        let mut nodes = members(6, 3, |_| 100);
        let expected = founded(nodes.clone()).owners;
        nodes[0].machine = MachineId(99);
        assert_eq!(founded(nodes).owners, expected);
    }

    #[test]
    fn the_shards_of_three_servers_form_teams() {
        for shards in [2, 4, 16] {
            let mut nodes = members(3 * shards, 1, |_| 100);
            for (index, node) in (0..).zip(&mut nodes) {
                node.machine = MachineId(index / shards);
            }
            assert_eq!(main_sets(&founded(nodes)), shards);
        }
    }

    #[test]
    fn shards_of_unequal_weights_form_teams_in_any_order_of_their_ids() {
        let weight = |index: u64| if (index % 8 + index / 8 * 2) % 8 < 4 { 13 } else { 12 };
        let mut nodes = members(24, 1, weight);
        for (index, node) in (0..).zip(&mut nodes) {
            node.machine = MachineId(index / 8);
        }
        assert_eq!(main_sets(&founded(nodes)), 8);
    }

    #[test]
    fn added_shards_form_teams_and_take_data_only_from_their_own_machines() {
        let machines_of = |ring: &Ring| -> Vec<MachineId> {
            let owners = ring.partitions.all().flat_map(|it| ring.owners_of(it, 3));
            owners.map(|it| ring.member(it).unwrap().machine).collect()
        };
        for servers in [3, 6] {
            let first = founded(members(servers, 3, |_| 100));
            let mut ring = first.clone();
            for (shards, server) in
                [2, 4].iter().flat_map(|&it| first.members.iter().map(move |server| (it, server)))
            {
                let mut nodes = ring.members.clone();
                nodes.retain(|it| it.machine != server.machine);
                let node = |shard| crate::NodeId(server.node.0 + 1_000 * u64::from(shard));
                nodes.extend((0..shards).map(|it| Member {
                    node: node(it),
                    weight: 100 / shards,
                    ..server.clone()
                }));
                ring = changed(&ring, nodes);
                assert_eq!(machines_of(&ring), machines_of(&first));
            }
            assert_eq!(main_sets(&ring), 4 * servers / 3);
            assert!(hottest_over_mean(&ring, 3) <= 1.02);
        }
    }

    #[test]
    fn a_leave_in_one_data_centre_moves_nothing_in_another() {
        let mut nodes = members(12, 1, |_| 100);
        nodes[6..].iter_mut().for_each(|it| it.dc = "far".to_owned());
        let before = founded(nodes.clone());
        let after = changed(&before, nodes.split_off(1));
        assert_eq!(after.within("far").unwrap().owners, before.within("far").unwrap().owners);
    }

    #[test]
    fn joins_form_teams_and_move_only_the_shares_of_the_new_nodes() {
        for (zones, step) in [(3, 1), (3, 3), (1, 3)] {
            let mut ring = founded(members(3, zones, |_| 100));
            for count in (3..=12).step_by(step).skip(1) {
                let next = changed(&ring, members(count, zones, |_| 100));
                let (moved, least) = moved(&ring, &next, 3);
                assert!(moved <= least + least / 100, "{count}: {moved} copies moved, not {least}");
                if count % 3 == 0 {
                    assert_eq!(main_sets(&next), count / 3, "{zones} zones, {step} at a time");
                    assert!(hottest_over_mean(&next, 3) <= 1.01);
                }
                ring = next;
            }
        }
    }

    #[test]
    fn a_new_team_does_not_get_the_fourth_copies_of_all_others() {
        let ring = changed(&founded(members(30, 3, |_| 100)), members(33, 3, |_| 100));
        assert!(hottest_over_mean(&ring, 4) <= 1.1);
    }

    /// In one zone, the two partners of the leaving node cannot take its partitions, and take others instead.
    #[test]
    fn a_leave_from_a_team_keeps_the_ring_balanced() {
        for count in [6_u32, 12, 24] {
            let ring = founded(members(count.into(), 1, |_| 100));
            let next = changed(&ring, members(u64::from(count) - 1, 1, |_| 100));
            let (moved, least) = moved(&ring, &next, 3);
            assert!(moved <= least + 2 * least / (count - 1) + least / 50, "{moved}, {least}");
            assert!(hottest_over_mean(&next, 3) <= 1.01);
        }
    }

    #[test]
    fn no_data_moves_only_to_form_teams() {
        for machines in [3, 6] {
            let mut nodes = members(6, 3, |_| 100);
            for node in &mut nodes {
                node.machine = MachineId(node.node.0 % machines);
            }
            let ring = Ring::found(PartitionCount::DEFAULT, nodes.clone(), 3).unwrap();
            assert!(moved_copies(&ring, &changed(&ring, nodes)) <= 2 * ROUNDING_COPIES);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]
        #[test]
        fn teams_keep_machines_and_zones_apart(counts in [4_u64..30, 4_u64..30], zones in 1_u64..6, weights: [u8; 4]) {
            let weight = |index| u32::from(weights[usize::try_from(index % 4).unwrap()]) + 100;
            let [first, second] = counts.map(|count| members(count, zones, weight));
            let ring = Ring::found_in(Layout::Teams, PartitionCount::new(256).unwrap(), first, 3).unwrap();
            for ring in [changed(&ring, second), ring] {
                prop_assert!(load(&ring, 3).1 == 0 || zones < 3);
            }
        }
    }
}
