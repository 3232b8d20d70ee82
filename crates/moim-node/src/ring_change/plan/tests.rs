//! Tests of the records that changes produce.

use std::slice;

use moim_core::MachineId;
use moim_core::ring::{PartitionCount, Ring};
use moim_protocol::membership::MemberInfo;
use moim_protocol::namespace::Conflict;

use super::*;

fn info(node: u64) -> MemberInfo {
    let (node, machine) = (NodeId(node), MachineId(node));
    let member = Member { node, machine, zone: String::new(), dc: String::new(), weight: 2 };
    MemberInfo {
        member,
        peer_address: node.to_string(),
        redis_address: String::new(),
        cluster_address: String::new(),
        http_address: String::new(),
    }
}

fn record(nodes: std::ops::RangeInclusive<u64>) -> ClusterRecord {
    let members: Vec<_> = nodes.map(info).collect();
    let placed = members.iter().map(|info| info.member.clone()).collect();
    ClusterRecord::new(7, Ring::found(PartitionCount::DEFAULT, placed, 3).unwrap(), members)
}

fn begun(record: &ClusterRecord, changes: &[Change]) -> Option<ClusterRecord> {
    super::begun(record, &Namespaces::default(), changes)
}

fn check(record: &ClusterRecord, change: &Change) -> Result<(), String> {
    super::check(record, &Namespaces::default(), change)
}

fn ids(record: &ClusterRecord) -> Vec<u64> {
    record.members.iter().map(|info| info.member.node.0).collect()
}

#[test]
fn a_node_joins_in_two_versions() {
    let first = record(1..=3);
    let join = Change::Join(Box::new(info(4)));
    let moving = begun(&first, &[join.clone(), Change::Leave(NodeId(9))]).unwrap();
    assert_eq!((moving.version, ids(&moving)), (2, vec![1, 2, 3, 4]));
    assert_eq!(moving.ring, first.ring);
    assert_eq!(begun(&moving, &[join]), None, "it is under way");
    let plan = moves(&first, &moving, &Namespaces::default());
    assert_eq!(plan, MovePlan { moved: 3 * 4096 / 4, copies: 3 * 4096 });
    let moved: BTreeSet<_> = (1..=4).map(NodeId).collect();
    assert_eq!(ended(&moving, &moved.iter().copied().skip(1).collect()), None);
    let last = ended(&moving, &moved).unwrap();
    assert_eq!((last.version, last.next.is_none(), last.ring.members().len()), (3, true, 4));
    assert_eq!(ended(&last, &moved), None);
}

#[test]
fn a_joiner_without_a_zone_gets_that_of_its_host() {
    let mut joiner = MemberInfo { peer_address: "db4:8379".to_owned(), ..info(4) };
    joiner.member.zone = moim_core::ring::UNNAMED_ZONE.to_owned();
    let moving = begun(&record(1..=3), &[Change::Join(Box::new(joiner))]).unwrap();
    assert_eq!(moving.member(NodeId(4)).unwrap().member.zone, "host:db4");
    assert_eq!(moving.next.unwrap().member(NodeId(4)).unwrap().zone, "host:db4");
}

/// All four nodes hold all of one namespace, but the other namespaces still move.
#[test]
fn moves_are_counted_in_each_namespace() {
    let (wide, four) = (Namespace { n: 4.into(), ..Namespace::new("wide") }, record(1..=4));
    let configured = Namespaces::new(&Namespace::new("0"), vec![wide]).unwrap();
    let leaving = super::begun(&four, &configured, &[Change::Leave(NodeId(4))]).unwrap();
    let plan = moves(&four, &leaving, &configured);
    assert_eq!(plan, MovePlan { moved: 3 * 4096 / 4, copies: 3 * 4096 });
}

#[test]
fn a_change_waits_for_leaving_members_but_not_for_removed_ones() {
    let changes = [Change::Remove(NodeId(4)), Change::Leave(NodeId(5))];
    let moving = begun(&record(1..=5), &changes).unwrap();
    assert_eq!(ids(&moving), [1, 2, 3, 4, 5]);
    assert_eq!(awaited(&moving), [1, 2, 3, 5].map(NodeId).into());
    let last = ended(&moving, &awaited(&moving)).unwrap();
    assert_eq!((ids(&last), last.gone.len()), (vec![1, 2, 3], 0));
}

#[test]
fn a_member_removed_while_leaving_is_not_waited_for() {
    let leaving = begun(&record(1..=4), &[Change::Leave(NodeId(4))]).unwrap();
    let lost = [Change::Remove(NodeId(4))];
    assert_eq!(check(&leaving, &lost[0]), Ok(()));
    let without = begun(&leaving, &lost).unwrap();
    assert_eq!((without.version, &without.next), (3, &leaving.next));
    assert_eq!(awaited(&without), [1, 2, 3].map(NodeId).into());
    assert_eq!(begun(&without, &lost), None, "it is under way");
    assert_eq!(check(&without, &lost[0]), Ok(()), "repeating the command follows the change");
}

#[test]
fn a_change_during_another_starts_from_the_current_ring() {
    let moving = begun(&record(1..=3), &[Change::Join(Box::new(info(4)))]).unwrap();
    let taken_back = begun(&moving, &[Change::Remove(NodeId(4))]).unwrap();
    assert_eq!((taken_back.next, taken_back.members.len()), (None, 3));
    let both = begun(&moving, &[Change::Join(Box::new(info(5)))]).unwrap();
    assert_eq!(both.next.unwrap().members().len(), 5);
}

#[test]
fn cancelling_restores_the_current_ring() {
    let first = record(1..=4);
    let wider = Namespace { n: 4.into(), ..Namespace::new("7") };
    for change in [
        Change::Join(Box::new(info(5))),
        Change::Leave(NodeId(4)),
        Change::Weight(NodeId(4), 1),
        Change::Define(Box::new(wider)),
    ] {
        let moving = begun(&first, slice::from_ref(&change)).unwrap();
        assert!(is_cancellable(&moving), "{change:?}");
        let back = begun(&moving, &[Change::Cancel(2)]).unwrap();
        assert_eq!((&back.ring, &back.next, ids(&back)), (&first.ring, &None, ids(&first)));
        assert_eq!(begun(&back, &[Change::Cancel(2)]), None, "it is done");
    }
}

#[test]
fn cancelling_keeps_removals() {
    let both = [Change::Remove(NodeId(4)), Change::Leave(NodeId(5))];
    let moving = begun(&record(1..=5), &both).unwrap();
    let removing = begun(&moving, &[Change::Cancel(2)]).unwrap();
    let staying = removing.next.as_ref().unwrap().members().iter().map(|it| it.node.0);
    assert_eq!(staying.collect::<Vec<_>>(), [1, 2, 3, 5]);
    assert_eq!(begun(&removing, &[Change::Cancel(3)]), None);
}

#[test]
fn cancelling_a_queued_change_uses_up_the_version_it_may_have_votes_for() {
    let first = record(1..=3);
    let settled = begun(&first, &[Change::Cancel(1)]).unwrap();
    assert_eq!(settled, ClusterRecord { version: 2, ..first });
}

#[test]
fn a_namespace_on_every_machine_does_not_stop_weights_from_working() {
    let wide = Namespace { n: 5.into(), ..Namespace::new("wide") };
    let configured = Namespaces::new(&Namespace::new("0"), vec![wide]).unwrap();
    let lighter = [Change::Weight(NodeId(2), 1)];
    let next = super::begun(&record(1..=5), &configured, &lighter).unwrap().next.unwrap();
    let held = next.partitions().all().filter(|&at| next.owns(NodeId(2), at, 3)).count();
    assert!(held.abs_diff(3 * 4096 / 9) < 50, "{held}");
}

fn carts(made: u64) -> Namespace {
    Namespace { made, ..Namespace::new("carts") }
}

#[test]
fn creating_and_deleting_a_namespace_take_one_version_each() {
    let first = record(1..=3);
    let define = Change::Define(Box::new(carts(2)));
    assert_eq!(check(&first, &define), Ok(()));
    let made = begun(&first, slice::from_ref(&define)).unwrap();
    assert_eq!((made.version, made.next.is_none(), made.namespaces.len()), (2, true, 1));
    assert_eq!(begun(&made, slice::from_ref(&define)), None, "it already exists");
    let gone = begun(&made, &[Change::Delete(carts(2).id())]).unwrap();
    assert_eq!(gone.namespaces[&carts(2).id()], NamespaceEntry::Deleted(3));
    assert_eq!(begun(&gone, &[define]), None, "an earlier request cannot recreate it");
    let again = begun(&gone, &[Change::Define(Box::new(carts(4)))]).unwrap();
    assert_ne!(carts(2).id(), carts(4).id());
    assert_eq!(again.namespaces.len(), 2);
}

#[test]
fn a_policy_does_not_undo_an_earlier_change_in_the_same_record() {
    let with_ttl = |ms| Change::Define(Box::new(Namespace { ttl_ms: Some(ms), ..carts(2) }));
    let made = begun(&record(1..=3), &[with_ttl(1)]).unwrap();
    for first in [with_ttl(2), Change::Delete(carts(2).id())] {
        assert_eq!(begun(&made, &[first.clone(), with_ttl(3)]), begun(&made, &[first]));
    }
}

#[test]
fn configuring_a_created_namespace_later_keeps_its_identity() {
    let made = begun(&record(1..=3), &[Change::Define(Box::new(carts(2)))]).unwrap();
    let configured = Namespaces::new(&Namespace::new("0"), vec![carts(0)]).unwrap();
    let all = configured.with(&made.namespaces);
    assert_eq!(all.by_name("carts"), Some(&carts(2)));
    assert_eq!(all.get(carts(0).id()), None);
    let gone = super::begun(&made, &configured, &[Change::Delete(carts(2).id())]).unwrap();
    assert_eq!(configured.with(&gone.namespaces).by_name("carts"), None);
}

#[test]
fn changing_copies_takes_two_versions_and_changing_levels_one() {
    let first = record(1..=5);
    let policy = |n: u8, sloppy| Namespace { n: n.into(), sloppy, ..Namespace::new("7") };
    let moving = begun(&first, &[Change::Define(Box::new(policy(5, false)))]).unwrap();
    assert_eq!(moving.next.as_ref(), Some(&first.ring), "no partition has another first owner");
    let NamespaceEntry::Defined(seven) = &moving.namespaces[&NamespaceId(7)] else { panic!() };
    assert_eq!((&seven.n, &seven.next_n, seven.sloppy), (&3.into(), &Some(5.into()), false));
    let back = begun(&moving, &[Change::Define(Box::new(policy(3, true)))]).unwrap();
    assert_eq!(back.next, None, "nothing is to move any more");
    let last = ended(&moving, &awaited(&moving)).unwrap();
    let NamespaceEntry::Defined(seven) = &last.namespaces[&NamespaceId(7)] else { panic!() };
    assert_eq!((&seven.n, &seven.next_n, last.next), (&5.into(), &None, None));
}

#[test]
fn invalid_namespace_changes_are_rejected_with_a_reason() {
    let first = record(1..=3);
    let refused = |policy| check(&first, &Change::Define(Box::new(policy))).unwrap_err();
    let siblings = Namespace { conflict: Conflict::Siblings, ..Namespace::new("0") };
    assert!(refused(siblings).contains("fixed"));
    let n = "seoul:3".parse().unwrap();
    assert_eq!(
        refused(Namespace { n, ..carts(2) }),
        "no member is in data centre 'seoul'; the members are in ''"
    );
    assert!(
        check(&first, &Change::Delete(NamespaceId(3))).unwrap_err().contains("cannot be deleted")
    );
}
