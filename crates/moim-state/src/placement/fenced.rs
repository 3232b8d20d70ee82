//! Divides the partitions into fenced groups, and chooses each group's leader.
//!
//! The partitions with the same current and next owners form one group. All nodes calculate the same
//! groups and the same order of leaders from the cluster record.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use moim_core::maps::{VecMap, VecSet};
use moim_core::merkle::Place;
use moim_core::ring::{Partition, PartitionCount, Slot};
use moim_core::sort::CompactSort as _;
use moim_core::{MachineId, NamespaceId, NodeId};
use moim_protocol::api::Request;
use moim_protocol::membership::ClusterRecord;
use moim_protocol::namespace::Namespace;
use moim_protocol::program::Program;
use moim_protocol::route::{Spread, Voting};
use moim_protocol::scope::{GroupId, Scope};
use moim_protocol::target::Target;

use super::Placement;
use crate::owners::{OwnerSets, Owners};

/// The groups of all namespaces with the same replication factors.
#[derive(Clone, Debug)]
pub(super) struct FencedGroups {
    /// Each partition's index into `groups`.
    by_partition: Vec<u16>,
    groups: Vec<Group>,
    /// The owners of each group in the order in which they lead, as indexes into `nodes`. The current owners come first.
    /// A large cluster has thousands of groups, so they share this list.
    leaders: Vec<u16>,
    nodes: Vec<NodeId>,
}

#[derive(Clone, Debug)]
struct Group {
    scope: Scope,
    /// The position of its owners in [`FencedGroups::leaders`].
    start: u32,
    owners: u8,
    in_force: u8,
}

/// A group whose leaders are not yet in order.
struct Draft {
    scope: Scope,
    leaders: Owners,
    in_force: u8,
}

impl FencedGroups {
    pub(super) fn of_record(
        record: &ClusterRecord,
        list_of: &[u16],
        lists: &[(Owners, OwnerSets)],
    ) -> Self {
        let machines =
            record.members.iter().map(|it| (it.member.node, it.member.machine)).collect();
        Self::new(record.ring.partitions(), list_of, lists, &machines)
    }

    /// The namespaces take turns, so that the databases of three nodes have different leaders.
    #[inline]
    pub(super) fn leaders_of(&self, place: Place) -> Option<Owners> {
        let group = self.of(place.partition).filter(|it| it.in_force > 1)?;
        let in_force = usize::from(group.in_force);
        let mut leaders = self.leaders(group);
        leaders[..in_force].rotate_left(place.namespace.0 as usize % in_force);
        Some(leaders)
    }

    #[inline]
    fn leaders(&self, group: &Group) -> Owners {
        let indexes = &self.leaders[group.start as usize..][..group.owners.into()];
        indexes.iter().map(|&at| self.nodes[usize::from(at)]).collect()
    }

    /// `lists` has the distinct lists of owners, and `list_of` has each partition's index into it.
    fn new(
        count: PartitionCount,
        list_of: &[u16],
        lists: &[(Owners, OwnerSets)],
        machines: &VecMap<NodeId, MachineId>,
    ) -> Self {
        let mut known = BTreeMap::new();
        let mut index_of = |(owners, sets): &(Owners, OwnerSets)| {
            let sorted = |has: fn(OwnerSets, usize) -> bool| {
                let members = owners.iter().enumerate().filter(|&(at, _)| has(*sets, at));
                let mut members: Owners = members.map(|(_, &owner)| owner).collect();
                members.sort_unstable();
                members
            };
            let next =
                u16::try_from(known.len()).expect("there are no more groups than partitions");
            *known
                .entry((sorted(OwnerSets::has_in_force), sorted(OwnerSets::has_next)))
                .or_insert(next)
        };
        let group_of_list: Vec<u16> = lists.iter().map(&mut index_of).collect();
        let by_partition: Vec<u16> =
            list_of.iter().map(|&it| group_of_list[usize::from(it)]).collect();
        let mut members = vec![Vec::<Partition>::new(); known.len()];
        for (partition, &group) in count.all().zip(&by_partition) {
            members[usize::from(group)].push(partition);
        }
        let group = |partitions: &Vec<Partition>| {
            let middle = partitions[partitions.len() / 2];
            let (owners, sets) = &lists[usize::from(list_of[usize::from(middle.get())])];
            let (scope, in_force) = (Scope::new(partitions), sets.in_force);
            Draft { scope, leaders: owners.clone(), in_force }
        };
        let mut drafts: Vec<Draft> = members.iter().map(group).collect();
        balance(&mut drafts, machines);
        let all = drafts.iter().flat_map(|it| &it.leaders).copied();
        let nodes: Vec<NodeId> = all.clone().collect::<VecSet<_>>().into_iter().collect();
        let index = |node| u16::try_from(nodes.partition_point(|&it| it < node));
        let mut leaders: Vec<u16> =
            all.map(|it| index(it).expect("two rings have at most twice MEMBERS_MAX")).collect();
        leaders.shrink_to_fit();
        let mut end = 0;
        let group = |Draft { scope, leaders, in_force }: &Draft| {
            let owners = u8::try_from(leaders.len()).expect("owners are at most twice COPIES_MAX");
            end += u32::from(owners);
            Group {
                scope: scope.clone(),
                start: end - u32::from(owners),
                owners,
                in_force: *in_force,
            }
        };
        Self { by_partition, groups: drafts.iter().map(group).collect(), leaders, nodes }
    }

    #[inline]
    fn of(&self, partition: Partition) -> Option<&Group> {
        self.groups.get(usize::from(*self.by_partition.get(usize::from(partition.get()))?))
    }
}

/// Orders the current owners of each group, so that all nodes have about the same number of partitions in each position.
/// Teams share no nodes, so the loads of the machines decide between their members.
fn balance(groups: &mut [Draft], machines: &VecMap<NodeId, MachineId>) {
    let mut largest_first: Vec<&mut Draft> = groups.iter_mut().collect();
    largest_first.compact_sort_by_key(|group| Reverse(group.scope.partitions().len()));
    for position in 0..largest_first.iter().map(|group| group.in_force.into()).max().unwrap_or(0) {
        let mut loads = VecMap::<NodeId, usize>::new();
        let mut machine_loads = VecMap::<Option<MachineId>, usize>::new();
        let machine_of = |node| machines.get(&node).copied();
        for Draft { scope, leaders, in_force } in largest_first.iter_mut().map(|it| &mut **it) {
            let load_of = |&at: &usize| {
                (
                    loads.get(&leaders[at]).copied(),
                    machine_loads.get(&machine_of(leaders[at])).copied(),
                )
            };
            if let Some(least_loaded) = (position..usize::from(*in_force)).min_by_key(load_of) {
                leaders[position..=least_loaded].rotate_right(1);
                *loads.entry(leaders[position]).or_default() += scope.partitions().len();
                *machine_loads.entry(machine_of(leaders[position])).or_default() +=
                    scope.partitions().len();
            }
        }
    }
}

impl Placement {
    /// The groups of a namespace, unless each of its partitions is a group by itself.
    #[inline]
    fn fenced_groups(&self, namespace: NamespaceId, voting: Voting) -> Option<&FencedGroups> {
        let table = self.table(self.policy(namespace).filter(|it| it.only_slot().is_none())?)?;
        Some(if voting == Voting::Regional {
            &self.own_region(table)?.fenced
        } else {
            &table.fenced
        })
    }

    #[inline]
    fn owner_set(&self, place: Place, voting: Voting) -> Option<&Group> {
        self.fenced_groups(place.namespace, voting)?.of(place.partition)
    }

    /// The fenced group of a partition.
    #[inline]
    pub fn group_of(&self, place: Place, voting: Voting) -> GroupId {
        self.owner_set(place, voting)
            .map_or_else(|| GroupId::of_one(place), |it| it.scope.id(place.namespace))
            .with_voting(voting)
    }

    /// Whether the adopted record has this group.
    pub fn is_current(&self, id: GroupId) -> bool {
        self.group_of(id.place(), id.voting()) == id
    }

    /// Whether a group has the voters of its namespace's default write level.
    pub fn is_usual(&self, id: GroupId) -> bool {
        self.usual_voting(id.namespace) == id.voting()
    }

    /// The partitions of a partition's group.
    pub fn scope_of(&self, place: Place, voting: Voting) -> Scope {
        self.owner_set(place, voting)
            .map_or_else(|| Scope::new(&[place.partition]), |it| it.scope.clone())
    }

    /// The voters of a partition in the order in which they lead its group, if that differs from the
    /// ring's order.
    #[inline]
    pub fn leaders_of(&self, place: Place, voting: Voting) -> Option<Owners> {
        if voting == Voting::Merging || self.is_consistent(place.namespace) {
            return None;
        }
        self.fenced_groups(place.namespace, voting)?.leaders_of(place)
    }

    /// The owners of a key, in the order in which they run this node's steps.
    pub fn step_owners(&self, target: &Target) -> Owners {
        self.leaders_of(target.place(), self.usual_voting(target.namespace))
            .unwrap_or_else(|| self.owners_of(target))
    }

    /// The owners of a key in the order in which they examine its deadline. All regions agree on it.
    pub fn examiners(&self, target: &Target) -> Owners {
        let mut order: Owners = self.regional_leaders(target.place()).collect();
        if order.is_empty() {
            return self.step_owners(target);
        }
        for owner in self.owners_of(target) {
            if !order.contains(&owner) {
                order.push(owner);
            }
        }
        order
    }

    /// Whether this node runs a partition's steps while all owners are reachable. Among regional
    /// groups, that holds only for the leader in the first region.
    pub fn is_first_leader(&self, place: Place, voting: Voting) -> bool {
        let Some(policy) = self.policy(place.namespace) else { return false };
        if policy.w.is_local()
            && let Some(first) = self.regional_leaders(place).next()
        {
            return first == self.own && voting == Voting::Regional;
        }
        let leaders = self.leaders_of(place, self.replication(policy).voting(false));
        voting != Voting::Regional
            && leaders.map_or_else(|| self.is_first_of(place.partition), |it| it[0] == self.own)
    }

    /// Whether the programs of a request name keys of several slots of its namespace.
    #[inline]
    pub fn spans_slots(&self, request: &Request) -> bool {
        let programs = request.action.programs();
        let slot_of = |program: &Program| program.keys.first().map(|key| Slot::of_key(key));
        let is_elsewhere = |it: &Program| it.code.may_span && slot_of(it) != slot_of(&programs[0]);
        (programs.iter().skip(1).any(is_elsewhere) || programs.iter().any(Program::spans_slots))
            && self.policy(request.namespace).is_some_and(Namespace::has_wide_steps)
    }

    /// The groups of a request across slots, whose first key is at `place`.
    pub fn spread_of(&self, request: &Request, place: Place, voting: Voting) -> Spread {
        let (Some(group), Some(ring)) = (self.owner_set(place, voting), self.ring()) else {
            return Spread::Groups;
        };
        let mut keys = request.action.programs().iter().flat_map(|program| &program.keys);
        if group.scope.partitions().len() == usize::from(ring.partitions().get()) {
            Spread::OnlyGroup
        } else if keys.all(|key| group.scope.contains(ring.partition_of(key))) {
            Spread::Group
        } else {
            Spread::Groups
        }
    }

    /// Whether all keys that a request names are in this current group.
    pub fn is_within_group(&self, request: &Request, id: GroupId) -> bool {
        self.spread_of(request, id.place(), id.voting()) != Spread::Groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups(lists: &[&[u64]]) -> FencedGroups {
        let count = PartitionCount::new(256).unwrap();
        let list =
            |it: &&[u64]| (it.iter().copied().map(NodeId).collect(), OwnerSets::at_rest(it.len()));
        let list_of: Vec<u16> =
            (0..u16::try_from(lists.len()).unwrap()).cycle().take(256).collect();
        let machines = (1..40).map(|it| (NodeId(it), MachineId(it % 10))).collect();
        FencedGroups::new(count, &list_of, &lists.iter().map(list).collect::<Vec<_>>(), &machines)
    }

    fn first_leaders(all: &FencedGroups) -> Vec<u64> {
        all.groups.iter().map(|it| all.leaders(it)[0].0).collect()
    }

    #[test]
    fn the_order_of_the_owners_does_not_divide_a_group() {
        let all = groups(&[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]]).groups;
        assert_eq!(all.iter().map(|it| it.scope.partitions().len()).collect::<Vec<_>>(), [256]);
    }

    #[test]
    fn the_teams_of_shards_have_their_leaders_on_different_machines() {
        let all = groups(&[&[1, 2, 3], &[11, 12, 13], &[21, 22, 23]]);
        assert_eq!(first_leaders(&all), [1, 12, 23]);
    }

    #[test]
    fn each_node_leads_an_equal_share() {
        let mut leaders = first_leaders(&groups(&[&[1, 2, 3], &[1, 2, 4], &[1, 3, 4], &[4, 3, 2]]));
        leaders.sort_unstable();
        assert_eq!(leaders, [1, 2, 3, 4]);
    }
}
