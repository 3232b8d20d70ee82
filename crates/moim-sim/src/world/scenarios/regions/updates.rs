//! The costs of an update at local levels, compared with those in a cluster of one region.

use moim_core::NamespaceId;
use moim_protocol::namespace::{Namespace, Namespaces};

use super::{SECOND_US, planned, started, wait};
use crate::world::World;

/// The time that each message or each sync takes in a measurement. Everything else is much quicker.
const UNIT_US: u64 = 10_000;

/// The budget for the bytes that a transaction of two increments sends between two regions.
const TRANSACTION_BYTES_MAX: u64 = 1_000;

/// Founds regions of this many servers. A single region has the default levels.
fn cluster(regions: u8, servers: usize) -> World {
    let mut world = planned(regions, |plan| {
        plan.nodes = servers * usize::from(regions);
        plan.latency_us = (20, 20);
        plan.sync_us = (20, 20);
    });
    if regions == 1 {
        world.common.namespaces = Namespaces::new(&Namespace::new("0"), Vec::new()).unwrap();
    }
    started(world)
}

/// Returns a key outside the slot of `k`. It is in another group if the region has several.
fn other_key(world: &World) -> String {
    if world.nodes_in(0).len() > 3 { world.key_of_another_group() } else { "other".to_owned() }
}

/// Runs commands that are separated by semicolons, and returns their duration.
fn duration_us(world: &mut World, node: usize, commands: &str) -> u64 {
    let client = world.connect(node, NamespaceId(0)).unwrap();
    let lines: Vec<_> = commands.split(';').collect();
    let began_us = world.now_us;
    let replies = world.call(&client, &lines);
    assert!(!replies[lines.len() - 1].is_error(), "{commands}: {replies:?}");
    world.now_us - began_us
}

/// Returns the units that each kind of update takes, at the leader and at another owner.
fn units(world: &mut World) -> Vec<u64> {
    let across = format!("multi;incr k;incr {};exec", other_key(world));
    let mut units = Vec::new();
    for commands in ["incr k", "rpush {k}list item", "mset {k}a 1 {k}b 2", &across] {
        for &node in &world.leaders_in(0, "k")[..2] {
            // The median omits the first run, which elects a leader and reads from the disk.
            let mut runs = [(); 5].map(|()| {
                wait(world, 25 * UNIT_US);
                duration_us(world, node, commands) / UNIT_US
            });
            runs.sort_unstable();
            units.push(runs[2]);
        }
    }
    units
}

/// A round trip between the regions would add ten units.
fn assert_as_quick_as_one_region(slow_down: fn(&mut World)) {
    for servers in [3, 6] {
        let [one, two] = [1, 2].map(|regions| {
            let mut world = cluster(regions, servers);
            slow_down(&mut world);
            units(&mut world)
        });
        let fits = one.iter().zip(&two).all(|(&one, two)| (1..=one).contains(two));
        assert!(fits, "{servers} servers: {one:?} in one region, {two:?} in two");
    }
}

#[test]
fn a_local_update_takes_no_more_round_trips_than_in_one_region() {
    assert_as_quick_as_one_region(|world| world.network.delay_by(|_| UNIT_US));
}

#[test]
fn a_local_update_waits_for_no_more_syncs_than_in_one_region() {
    assert_as_quick_as_one_region(|world| {
        for server in &mut world.servers {
            server.disk_slow_us = UNIT_US;
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_transaction_of_two_increments_stays_within_its_bytes() {
    const COUNT: u64 = 1_000;
    for servers in [3, 6] {
        let mut world = cluster(2, servers);
        wait(&mut world, 10 * SECOND_US);
        for second in ["k".to_owned(), other_key(&world)] {
            let cost = world.wan_cost(|world| {
                // Each transaction has new keys, so that the queue cannot join their writes.
                for n in 0..COUNT {
                    duration_us(
                        world,
                        0,
                        &format!("multi;incr {{k}}a{n};incr {{{second}}}b{n};exec"),
                    );
                }
                wait(world, SECOND_US / 2);
            });
            let remote = world.connect(1, NamespaceId(0)).unwrap();
            let replies = world.call(&remote, &[format!("get {{{second}}}b{}", COUNT - 1)]);
            assert_eq!(replies, [moim_commands::Reply::word("1")]);
            let bytes = cost.bytes / COUNT;
            assert!(bytes <= TRANSACTION_BYTES_MAX, "{servers} servers, {second}: {bytes} bytes");
        }
    }
}
