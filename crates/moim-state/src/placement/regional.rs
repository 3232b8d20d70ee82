//! The owners and groups within each data centre, or *region*.
//!
//! The partitions with the same owners in a region form a regional group, whatever their other
//! owners are. A region therefore has as few groups as a cluster of its size.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use moim_core::hidden::Region;
use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::membership::ClusterRecord;
use moim_protocol::namespace::Namespace;
use moim_protocol::route::{Replication, Voting};

use super::fenced::FencedGroups;
use super::owner_table::OwnerTable;
use super::{Placement, is_by_centre};
use crate::owners::{OwnerSets, Owners};

/// The regions of one owner table, in the order of their names. Each is computed at its first use.
#[derive(Clone, Debug)]
pub(super) struct Regions {
    all: Vec<(String, OnceCell<RegionTable>)>,
    own: Option<usize>,
}

/// The part of an owner table that lies in one region.
#[derive(Clone, Debug)]
pub(super) struct RegionTable {
    /// The region's part of each list of the owner table.
    lists: Vec<(Owners, OwnerSets)>,
    /// The fewest copies of a partition. It is 0 while a ring change takes all of them away.
    copies: u8,
    pub(super) fenced: FencedGroups,
}

impl Regions {
    pub(super) fn new(own: NodeId, record: &ClusterRecord) -> Self {
        let names: BTreeSet<&String> = record.members.iter().map(|it| &it.member.dc).collect();
        let own =
            record.member(own).and_then(|own| names.iter().position(|&it| *it == own.member.dc));
        Self { all: names.into_iter().map(|name| (name.clone(), OnceCell::new())).collect(), own }
    }
}

impl RegionTable {
    fn new(name: &str, table: &OwnerTable, record: &ClusterRecord) -> Self {
        let mut copies = u8::MAX;
        let within = |(owners, sets): &(Owners, OwnerSets)| {
            let mut local = Owners::new();
            let mut local_sets = OwnerSets::at_rest(0);
            for (at, &owner) in owners.iter().enumerate() {
                if record.member(owner).is_some_and(|it| it.member.dc == name) {
                    local_sets.in_force += u8::from(sets.has_in_force(at));
                    local_sets.next |= u32::from(sets.has_next(at)) << local.len();
                    local.push(owner);
                }
            }
            copies = if local_sets.next == 0 { 0 } else { copies.min(local_sets.in_force) };
            // A move in another region does not concern this one.
            if local_sets.next == local_sets.voters().in_force {
                local_sets.next = 0;
            }
            (local, local_sets)
        };
        let lists: Vec<_> = table.lists.iter().map(within).collect();
        let fenced = FencedGroups::of_record(record, &table.by_partition, &lists);
        Self { lists, copies, fenced }
    }
}

impl Placement {
    fn region_table<'a>(&self, table: &'a OwnerTable, index: usize) -> Option<&'a RegionTable> {
        let record = self.record()?;
        let (name, computed) = table.regions.all.get(index)?;
        Some(computed.get_or_init(|| RegionTable::new(name, table, record)))
    }

    pub(super) fn own_region<'a>(&self, table: &'a OwnerTable) -> Option<&'a RegionTable> {
        self.region_table(table, table.regions.own?)
    }

    /// The replication of a namespace, as the nodes of one region see it.
    #[inline]
    fn replication_in(
        &self,
        policy: &Namespace,
        table: &OwnerTable,
        region: Option<usize>,
        copies: u8,
    ) -> Replication {
        let mut replication = Replication::of(policy, copies);
        if is_by_centre(policy)
            && let Some(region) = region.and_then(|index| self.region_table(table, index))
            && region.copies >= self.region_copies_min
        {
            replication.region_copies = region.copies;
        }
        replication
    }

    /// The replication of a namespace under the adopted record. All partitions have as many copies.
    #[inline]
    pub fn replication(&self, policy: &Namespace) -> Replication {
        let Some(table) = self.table(policy) else { return Replication::of(policy, 0) };
        self.replication_in(policy, table, table.regions.own, table.copies())
    }

    /// The voters of this node's requests at the default write level of a namespace.
    #[inline]
    pub fn usual_voting(&self, namespace: NamespaceId) -> Voting {
        self.policy(namespace).map_or(Voting::Merging, |it| self.replication(it).voting(false))
    }

    /// The owners of a partition that vote, or all of them if the steps merge.
    #[inline]
    pub fn voters_of(
        &self,
        partition: Partition,
        policy: &Namespace,
        voting: Voting,
    ) -> (Owners, OwnerSets) {
        if voting != Voting::Regional {
            return self.owners_for(partition, policy);
        }
        let list = self
            .table(policy)
            .and_then(|table| self.own_region(table)?.lists.get(table.list_of(partition)?));
        list.map_or_else(
            || (Owners::new(), OwnerSets::at_rest(0)),
            |(owners, sets)| (Owners::from(&owners[..]), *sets),
        )
    }

    /// The regions whose groups usually decide the steps of a namespace, in order.
    fn regions_with_groups<'a>(
        &'a self,
        policy: &'a Namespace,
    ) -> impl Iterator<Item = (&'a OwnerTable, &'a RegionTable)> {
        let table = if policy.w.is_local() { self.table(policy) } else { None };
        table.into_iter().flat_map(move |table| {
            let has_groups = move |&index: &usize| {
                self.replication_in(policy, table, Some(index), table.copies()).voting(false)
                    == Voting::Regional
            };
            (0..table.regions.all.len())
                .filter(has_groups)
                .filter_map(move |index| Some((table, self.region_table(table, index)?)))
        })
    }

    /// Whether the steps of a namespace usually run in regional groups, in any region.
    pub fn has_regional_groups(&self, policy: &Namespace) -> bool {
        self.regions_with_groups(policy).next().is_some()
    }

    /// The owners of those regions, each region's in the order in which they lead. All nodes compute
    /// the same order.
    pub(super) fn regional_leaders(&self, place: Place) -> impl Iterator<Item = NodeId> {
        self.policy(place.namespace).into_iter().flat_map(move |policy| {
            self.regions_with_groups(policy).flat_map(move |(table, region)| {
                let leaders = if policy.only_slot().is_none() {
                    region.fenced.leaders_of(place)
                } else {
                    table.list_of(place.partition).map(|it| region.lists[it].0.clone())
                };
                leaders.unwrap_or_default()
            })
        })
    }

    /// Whether a region has a current or next owner of a tree.
    pub fn has_owner_in(&self, region: Region, place: Place) -> bool {
        let owners = self.owner_sets_of(place).map_or(&[][..], |(owners, _)| owners);
        owners
            .iter()
            .filter_map(|&owner| self.record()?.member(owner))
            .any(|it| Region::named(&it.member.dc) == region)
    }

    /// Whether a ring change takes all copies of a partition away from this node's region.
    pub fn is_region_leaving(&self, namespace: NamespaceId) -> bool {
        let table = self.policy(namespace).and_then(|policy| self.table(policy));
        table.and_then(|it| self.own_region(it)).is_some_and(|it| it.copies == 0)
    }
}
