//! The round trips and the bytes of repairs, refills and moves between regions.

use moim_commands::Reply;
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_core::ring::{Copies, PartitionCount};
use moim_protocol::Input;
use moim_protocol::membership::Change;
use moim_protocol::namespace::{Namespace, Namespaces};

use super::{
    SECOND_US, SESSION_BYTES, WanCost, founded, planned, poll, session_key, started, wait,
};
use crate::world::SLOPPY;
use crate::world::World;
use crate::world::disk::Disk;

/// The bytes with which a write of a session crosses a link.
const WIRE_BYTES: u64 = 2_320;

const NARROW_BYTES_PER_SECOND: u64 = 250_000;

/// Returns two regions that are cut apart. Only repair can bring the sessions to the second one,
/// because their senders have restarted.
fn behind_by(sessions: u64, partitions: Option<PartitionCount>) -> World {
    let mut world = planned(2, |_| {});
    world.common.partitions = partitions;
    let mut world = started(world);
    world.cut_regions();
    world.write_sessions(0, 0..sessions, 20_000);
    wait(&mut world, SECOND_US / 2);
    for node in world.nodes_in(0) {
        world.crash_now(node, false);
        world.start(node);
    }
    wait(&mut world, 2 * SECOND_US);
    assert_eq!(world.sessions_in(1, 0..sessions), 0);
    world
}

fn catch_up(world: &mut World, sessions: u64) -> WanCost {
    let failures = |world: &World| world.nodes().map(|it| it.stats().exchanges_failed).sum::<u64>();
    let before = failures(world);
    let cost = world.wan_cost(|world| {
        world.heal_regions();
        let has_all = |world: &World| (0..sessions).all(|it| world.sessions_in(1, it..it + 1) == 1);
        assert!(poll(world, 60, has_all), "{} have arrived", world.sessions_in(1, 0..sessions));
    });
    assert_eq!(failures(world), before);
    cost
}

#[test]
#[ignore = "slow"]
fn a_repair_of_many_small_partitions_takes_few_trips_and_copies() {
    let mut world = behind_by(8_000, Some(PartitionCount::DEFAULT));
    let cost = catch_up(&mut world, 8_000);
    assert!(cost.trips <= 150 && cost.bytes <= 2 * 8_000 * SESSION_BYTES, "{cost:?}");
}

#[test]
#[ignore = "slow"]
fn a_repair_uses_a_narrow_link_well_and_lets_pings_pass() {
    let mut world = behind_by(3_000, None);
    world.set_bandwidth(NARROW_BYTES_PER_SECOND);
    let cost = catch_up(&mut world, 3_000);
    let room_bytes = NARROW_BYTES_PER_SECOND * cost.trips / 10;
    assert!(3_000 * WIRE_BYTES >= room_bytes * 8 / 10, "{cost:?}");
    assert!(cost.longest_wait_ms < 1_000, "{cost:?}");
}

/// Writes sessions that have copies only in the first region, and then adds the second one.
fn add_region(sessions: u64, partitions: Option<PartitionCount>, bytes_per_second: u64) -> WanCost {
    let mut world = planned(2, |_| {});
    let n = Copies::within([("dc0".to_owned(), 3)]).unwrap();
    let local =
        Namespace { n, r: Level::LocalQuorum, w: Level::LocalQuorum, ..Namespace::new("0") };
    world.common.namespaces = Namespaces::new(&local, Vec::new()).unwrap();
    world.common.partitions = partitions;
    let mut world = started(world);
    world.write_sessions(0, 0..sessions, 20_000);
    world.set_bandwidth(bytes_per_second);
    let n = world.plan.copies();
    let change = Change::Define(Box::new(Namespace { n: n.clone(), ..local }));
    let has_ended = |node: &moim_node::Node| node.namespaces().get(NamespaceId(0)).unwrap().n == n;
    let cost = world.wan_cost(|world| {
        world.hand(0, Input::ChangeRing(change));
        assert!(poll(world, 60, |world| world.nodes().all(has_ended)), "{}", world.unready());
    });
    assert_eq!(world.sessions_in(1, 0..sessions), sessions);
    cost
}

#[test]
#[ignore = "slow"]
fn adding_a_region_takes_few_trips() {
    let cost = add_region(10_000, Some(PartitionCount::DEFAULT), 100_000_000);
    assert!(cost.trips <= 400, "{cost:?}");
}

#[test]
fn adding_a_region_fills_a_narrow_link_without_a_backlog() {
    let cost = add_region(600, None, NARROW_BYTES_PER_SECOND);
    // Each new owner may fetch its own copy.
    assert!(cost.bytes < 4 * 600 * SESSION_BYTES, "{cost:?}");
    assert!(cost.trips < 250 && cost.longest_wait_ms < 1_000, "{cost:?}");
}

pub(super) fn replace_disk(world: &mut World, node: usize) {
    world.crash_now(node, false);
    world.servers[node].disk.replace(Disk::default());
    world.start(node);
}

#[test]
fn a_refill_takes_its_values_from_its_own_region() {
    let mut world = founded(2);
    world.write_sessions(0, 0..1_000, 20_000);
    assert!(poll(&mut world, 10, |world| world.sessions_in(1, 0..1_000) == 1_000));
    let cost = world.wan_cost(|world| {
        replace_disk(world, 0);
        assert!(poll(world, 30, World::is_ready));
    });
    assert_eq!(world.sessions_in(0, 0..1_000), 1_000);
    assert!(cost.bytes <= 1_000 * SESSION_BYTES / 5, "{cost:?}");
}

/// Whether a command succeeds through a node.
fn succeeds(world: &mut World, node: usize, level: Level, command: &str) -> bool {
    let client = world.connect(node, NamespaceId(0)).unwrap();
    client.set_level(level);
    !world.call(&client, &[command])[0].is_error()
}

#[test]
fn a_copy_that_has_refilled_in_its_region_serves_only_local_levels() {
    let mut world = founded(2);
    world.cut_regions();
    world.write_sessions(0, 0..20, 1_000);
    replace_disk(&mut world, 0);
    wait(&mut world, 6 * SECOND_US);
    world.crash_now(2, false);
    wait(&mut world, SECOND_US);
    for node in [0, 4] {
        let client = world.connect(node, NamespaceId(0)).unwrap();
        let sloppy = world.connect(node, Namespace::new(SLOPPY).id()).unwrap();
        for key in (0..20).map(session_key) {
            let commands = [format!("get {key}"), format!("set n{key} 1"), format!("incr n{key}")];
            let replies = world.call(&client, &commands);
            assert!(matches!(replies[0], Reply::Bulk(_)), "{replies:?}");
            assert!(!replies[1].is_error(), "{replies:?}");
            // Only one local owner has a vote, so a strict namespace rejects the update, and a sloppy one merges it.
            assert!(
                matches!(&replies[2], Reply::Error(it) if it.starts_with(b"UNAVAILABLE")),
                "{replies:?}"
            );
            let replies = world.call(&sloppy, &commands[1..]);
            assert_eq!(replies[1].integer(), Some(2), "{replies:?}");
        }
        for command in ["get session:1", "set k v"] {
            assert!(!succeeds(&mut world, node, Level::TWO, command), "{command} on n{node}");
        }
    }
    assert!(!world.servers[0].is_whole());
    world.start(2);
    world.heal_regions();
    assert!(poll(&mut world, 30, |world| world.servers[0].is_whole()));
}

#[test]
fn a_copy_that_has_compared_with_too_few_local_owners_serves_no_level() {
    let mut world = founded(2);
    world.cut_regions();
    world.write_sessions(0, 0..2, 1_000);
    world.crash_now(2, false);
    replace_disk(&mut world, 0);
    wait(&mut world, 6 * SECOND_US);
    for command in ["get session:1", "set k v"] {
        assert!(!succeeds(&mut world, 4, Level::LocalQuorum, command), "{command}");
    }
}
