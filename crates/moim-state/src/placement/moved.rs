//! Computes which partitions a node gains and loses between two versions of the cluster record.
//!
//! The comparison works per partition and treats namespaces with the same owners together. It has
//! to be fast, because all nodes run it at the same time while clients wait.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::membership::ClusterRecord;
use moim_protocol::namespace::{Namespace, Namespaces};

use super::owner_table::OwnerTable;
use crate::owners::{OwnerSets, Owners};

/// The data that this node gains and loses with a newer record.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OwnershipChange {
    /// The partitions in which this node now owns data that other nodes held before. A new
    /// namespace does not count, because no node held it.
    pub gained: BTreeSet<Partition>,
    /// The trees that this node no longer owns.
    pub dropped: BTreeSet<Place>,
}

/// The owners in each namespace, according to one version of the record.
pub(super) struct Ownership<'placement> {
    pub(super) namespaces: &'placement Namespaces,
    pub(super) tables: &'placement [OwnerTable],
}

impl<'placement> Ownership<'placement> {
    /// Whether each namespace has owners.
    pub(super) fn is_whole(&self) -> bool {
        self.namespaces.every().all(|namespace| self.table(namespace).is_some())
    }

    fn table(&self, namespace: NamespaceId) -> Option<(usize, &'placement OwnerTable)> {
        let factors = self.namespaces.get(namespace)?.factors();
        self.tables.iter().enumerate().find(|(_, table)| table.factors() == factors)
    }
}

/// The change of a partition's owners between two records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Move {
    None,
    /// Only the next owners or the order of the owners differ.
    Planned,
    InForce,
}

impl Move {
    fn between(before: Option<&(Owners, OwnerSets)>, now: Option<&(Owners, OwnerSets)>) -> Self {
        if before == now {
            return Self::None;
        }
        let in_force = |(owners, sets): &(Owners, OwnerSets)| {
            let mut owners = Owners::from(&owners[..sets.in_force.into()]);
            owners.sort_unstable();
            owners
        };
        if before.map(in_force) == now.map(in_force) { Self::Planned } else { Self::InForce }
    }
}

/// Returns a function that gives a partition's largest change since `before`, in any current
/// namespace.
pub(super) fn moves<'held>(
    own: NodeId,
    before: &ClusterRecord,
    held: &Ownership<'held>,
    now: &Ownership<'held>,
) -> impl Fn(Partition) -> Move + use<'held> {
    let is_placed_otherwise = |policy: &Namespace| {
        let now = now.namespaces.get(policy.id());
        now.is_some_and(|now| now.factors() != policy.factors() || now.slots != policy.slots)
    };
    let all_have = held.namespaces.all().any(is_placed_otherwise);
    // A new namespace may be the first with these replication factors, so there may be no earlier
    // table.
    let pair = |now: &'held OwnerTable| {
        let known = held.tables.iter().find(|known| known.factors() == now.factors());
        let known = known
            .map_or_else(|| Cow::Owned(OwnerTable::new(own, before, now.factors())), Cow::Borrowed);
        (known, now)
    };
    let pairs: Vec<_> = if all_have { Vec::new() } else { now.tables.iter().map(pair).collect() };
    move |partition| {
        let moves = pairs
            .iter()
            .map(|(before, now)| Move::between(before.of(partition), now.of(partition)));
        if all_have { Move::InForce } else { moves.max().unwrap_or(Move::None) }
    }
}

/// Compares a node's ownership of these partitions before and after a change.
pub(super) fn moved(
    own: NodeId,
    before: &Ownership<'_>,
    now: &Ownership<'_>,
    partitions: impl Iterator<Item = Partition>,
) -> OwnershipChange {
    // Most namespaces have the same owners, so handle them together.
    let mut alike: BTreeMap<_, (_, Vec<NamespaceId>)> = BTreeMap::new();
    let made = now.namespaces.every().filter(|&id| before.namespaces.get(id).is_none());
    for namespace in before.namespaces.every().chain(made) {
        let (was, is) = (before.table(namespace), now.table(namespace));
        let places = (was.map(|(at, _)| at), is.map(|(at, _)| at));
        let tables = (was.map(|(_, table)| table), is.map(|(_, table)| table));
        alike.entry(places).or_insert((tables, Vec::new())).1.push(namespace);
    }
    let (mut gained, mut dropped) = (Vec::new(), Vec::new());
    for partition in partitions {
        let has = |table: Option<&OwnerTable>| table.is_some_and(|table| table.has(own, partition));
        for ((was, is), namespaces) in alike.values() {
            match (has(*was), has(*is)) {
                (false, true) if was.is_some() => gained.push(partition),
                (true, false) => {
                    let place = |&namespace: &NamespaceId| Place { partition, namespace };
                    dropped.extend(namespaces.iter().map(place));
                }
                _ => {}
            }
        }
    }
    OwnershipChange { gained: gained.into_iter().collect(), dropped: dropped.into_iter().collect() }
}

#[cfg(test)]
mod tests {
    use moim_core::MachineId;
    use moim_core::ring::{Member, PartitionCount, Ring};
    use moim_protocol::membership::MemberInfo;
    use moim_protocol::namespace::NamespaceEntry;

    use super::*;
    use crate::placement::Placement;

    fn info(node: u64) -> MemberInfo {
        let (zone, dc) = ("zone".to_owned(), "dc".to_owned());
        let member = Member { node: NodeId(node), machine: MachineId(node), zone, dc, weight: 100 };
        MemberInfo {
            member,
            peer_address: String::new(),
            redis_address: String::new(),
            cluster_address: String::new(),
            http_address: String::new(),
        }
    }

    fn held(placement: &Placement) -> BTreeSet<Place> {
        let partitions = placement.ring().into_iter().flat_map(|ring| ring.partitions().all());
        let places = partitions.flat_map(|partition| {
            let namespaces = placement.namespaces().every();
            namespaces.map(move |namespace| Place { partition, namespace })
        });
        places.filter(|place| placement.owns_place(*place)).collect()
    }

    #[test]
    fn majorities_overlap_until_the_owners_in_force_change() {
        let infos: Vec<_> = (1..=4).map(info).collect();
        let members = |count: usize| infos[..count].iter().map(|it| it.member.clone()).collect();
        let ring = Ring::found(PartitionCount::new(256).unwrap(), members(3), 3).unwrap();
        let grown = ring.with_members(2, members(4), 3).unwrap();
        let first = ClusterRecord::new(7, ring, infos);
        let moving =
            |version| ClusterRecord { version, next: Some(grown.clone()), ..first.clone() };
        let overlap = |records: Vec<ClusterRecord>| {
            let mut placement =
                Placement::new(NodeId(1), Some(first.clone()), Namespaces::default());
            for record in records {
                placement.set_record(record);
            }
            grown.partitions().all().all(|at| placement.majorities_overlap_since(1, at))
        };
        let cancelled = ClusterRecord { version: 3, ..first.clone() };
        let ended = ClusterRecord { ring: grown.clone(), ..cancelled.clone() };
        assert!(overlap(vec![moving(2), cancelled, moving(4)]));
        assert!(!overlap(vec![moving(2), ended]));
        assert!(!overlap(vec![moving(6)]), "the skipped records may have had other owners");
    }

    #[test]
    fn moved_data_is_the_difference_in_ownership() {
        let infos: Vec<_> = (1..=5).map(info).collect();
        let members = |count: usize| infos[..count].iter().map(|it| it.member.clone()).collect();
        let ring = Ring::found(PartitionCount::new(256).unwrap(), members(4), 3).unwrap();
        let grown = ring.with_members(2, members(5), 3).unwrap();
        let few = Namespace { n: "2".parse().unwrap(), ..Namespace::new("few") };
        let id = few.id();
        let first = ClusterRecord::new(7, ring.clone(), infos[..4].to_vec());
        let moving = ClusterRecord {
            version: 2,
            next: Some(grown.clone()),
            members: infos,
            ..first.clone()
        };
        let moved = ClusterRecord { version: 3, ring: grown, next: None, ..moving.clone() };
        let made = NamespaceEntry::Defined(few);
        let made = ClusterRecord { version: 4, namespaces: [(id, made)].into(), ..moved.clone() };
        let gone = [(id, NamespaceEntry::Deleted(5))].into();
        let gone = ClusterRecord { version: 5, namespaces: gone, ..made.clone() };
        // Check an existing node and a joining node.
        for (own, takes, brings) in [(1, 2, 0), (5, 0, 1)] {
            let mut placement =
                Placement::new(NodeId(own), Some(first.clone()), Namespaces::default());
            let mut changes = (0, 0);
            for record in [&moving, &moved, &made, &gone] {
                let (before, named) = (held(&placement), placement.namespaces().clone());
                let OwnershipChange { gained, dropped } = placement.set_record(record.clone());
                let after = held(&placement);
                let others_had = |place: &&Place| named.get(place.namespace).is_some();
                let came = after.difference(&before).filter(others_had);
                assert_eq!(gained, came.map(|place| place.partition).collect());
                assert_eq!(dropped, before.difference(&after).copied().collect());
                changes.0 += u32::from(!dropped.is_empty());
                changes.1 += u32::from(!gained.is_empty());
            }
            assert!(changes.0 >= takes && changes.1 >= brings, "node {own}: {changes:?}");
        }
    }
}
