//! Tests of clusters that have many more members than a node has co-owners.

use std::collections::BTreeSet;

use moim_core::NodeId;
use moim_storage::Family;

use super::{SECOND_US, founded_with_spare, poll, wait, write_everywhere};
use crate::history::{Call, Value};
use crate::world::World;
use crate::world::server::Part;

/// Returns the pairs of nodes that own a partition together.
fn co_owners(world: &World) -> BTreeSet<(NodeId, NodeId)> {
    let (ring, copies) = (&world.latest_record().unwrap().ring, world.plan.copies());
    let mut pairs = BTreeSet::new();
    for partition in ring.partitions().all() {
        let owners: Vec<_> = ring.holders_of(partition, &copies).collect();
        for &a in &owners {
            pairs.extend(owners.iter().filter(|&&b| a < b).map(|&b| (a, b)));
        }
    }
    pairs
}

/// Returns the pairs whose data was equal within the last two exchange intervals.
fn compared(world: &World) -> BTreeSet<(NodeId, NodeId)> {
    let of = |node: &moim_node::Node| {
        let own = node.info().member.node;
        let recent = node.comparisons().into_iter().filter(|it| it.age_ms < 20_000);
        recent.map(move |it| (own.min(it.peer), own.max(it.peer)))
    };
    world.nodes().flat_map(of).collect()
}

fn stored_keys(world: &World) -> usize {
    world.servers.iter().map(|server| server.disk.all(Family::Data).count()).sum()
}

fn repairs_forgets_and_changes_its_ring(nodes: usize) {
    let mut world = founded_with_spare(1, nodes);
    for key in 0..2 * nodes {
        let put = Call::Put { value: Value(1), expires_ms: 0, covers: None };
        write_everywhere(&mut world, &key.to_string(), put);
        write_everywhere(&mut world, &key.to_string(), Call::Delete { covers: None });
    }
    assert_eq!(stored_keys(&world), 6 * nodes, "every owner has a tombstone");
    wait(&mut world, 25 * SECOND_US);
    assert_eq!(compared(&world), co_owners(&world));
    let is_swept = poll(&mut world, 150, |world| stored_keys(world) == 0);
    assert!(is_swept, "{} tombstones are left", stored_keys(&world));

    let has_members = |count: usize| {
        move |world: &World| {
            world.is_ready() && world.latest_record().unwrap().members.len() == count
        }
    };
    world.join();
    assert!(poll(&mut world, 60, has_members(nodes + 1)), "the join: {}", world.unready());
    world.crash_now(nodes, false);
    world.servers[nodes].part = Part::Lost;
    world.ask_to_remove(nodes);
    assert!(poll(&mut world, 60, has_members(nodes)), "the removal: {}", world.unready());
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_108_nodes_repairs_forgets_and_changes_its_ring() {
    repairs_forgets_and_changes_its_ring(108);
}

#[test]
#[ignore = "long"]
fn a_cluster_of_192_nodes_repairs_forgets_and_changes_its_ring() {
    repairs_forgets_and_changes_its_ring(192);
}
