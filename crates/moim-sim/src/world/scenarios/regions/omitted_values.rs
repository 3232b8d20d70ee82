//! A refresh crosses to another region without its value, unless that region lacks the value.

use moim_core::NamespaceId;
use moim_core::object::expiry_of;
use moim_protocol::keyspace;
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::Safeguard;
use moim_storage::Family;

use super::{SECOND_US, TRIP_US, planned, poll, started, wait};
use crate::world::World;
use crate::world::kinds::Kind;

const SESSIONS: u64 = 40;

/// Runs commands in the first region, with each session's number in place of `N`.
fn run(world: &mut World, commands: &[&str]) {
    let client = world.connect(0, NamespaceId(0)).unwrap();
    for number in 0..SESSIONS {
        let lines: Vec<_> =
            commands.iter().map(|it| it.replace('N', &number.to_string())).collect();
        for reply in world.call(&client, &lines) {
            assert!(!reply.is_error(), "{reply:?}");
        }
    }
    wait(world, 5 * TRIP_US);
}

/// Writes each session as a string and as a hash.
fn save(world: &mut World, letter: &str) {
    let fields: Vec<_> = (0..10).map(|it| format!("field{it} {}", letter.repeat(200))).collect();
    run(world, &[&format!("set {{N}}string {}", letter.repeat(2_048))]);
    run(world, &[&format!("hset {{N}}hash {}", fields.join(" "))]);
}

fn refresh_singly(world: &mut World) {
    run(world, &["getex {N}string ex 900"]);
    run(world, &["expire {N}hash 900"]);
}

fn refresh_together(world: &mut World) {
    run(world, &["multi", "expire {N}string 999", "expire {N}hash 999", "exec"]);
}

/// Whether all servers have the same refreshed sessions.
fn are_refreshed(world: &World) -> bool {
    let record = world.latest_record().unwrap();
    let names = |number| ["string", "hash"].map(|kind| format!("{{{number}}}{kind}"));
    (0..SESSIONS).flat_map(names).all(|name| {
        let partition = record.partition_of(NamespaceId(0), name.as_bytes());
        let key = keyspace::data_key(partition, NamespaceId(0), name.as_bytes());
        let copy = |node: usize| world.servers[node].disk.get(Family::Data, &key).unwrap();
        expiry_of(&copy(0)) > 0 && (1..6).all(|node| copy(node) == copy(0))
    })
}

fn restart_region(world: &mut World, region: usize) {
    for node in world.nodes_in(region) {
        world.crash_now(node, false);
        world.start(node);
    }
}

#[test]
fn a_refresh_crosses_without_its_value_even_if_the_relay_has_crashed() {
    let world = &mut started(planned(2, |plan| plan.large_collection_bytes = None));
    save(world, "o");
    for refresh in [refresh_singly, refresh_together] {
        restart_region(world, 1);
        assert!(poll(world, 60, World::is_ready));
        wait(world, 10 * SECOND_US);
        // The first pass reads the values from disk, and the second finds them in memory.
        for _ in 0..2 {
            let cost = world.wan_cost(refresh);
            assert!(cost.bytes <= 2 * SESSIONS * 700 && are_refreshed(world), "{cost:?}");
        }
    }
}

#[test]
fn a_region_with_an_older_value_gets_the_refreshed_one() {
    let converges = |refresh: fn(&mut World), without: Option<Safeguard>| {
        let mut world = planned(2, |plan| plan.large_collection_bytes = None);
        world.common.options.mutation = without.map(Mutation::Unguarded);
        // The queue then drops the writes for an unreachable region, as it does in a cache.
        world.common.options.tasks_bytes_max = 0;
        let world = &mut started(world);
        save(world, "o");
        world.network.filter(world.all_links(), Kind::Exchange);
        world.cut_regions();
        wait(world, SECOND_US);
        save(world, "n");
        world.heal_regions();
        wait(world, 5 * SECOND_US);
        refresh(world);
        are_refreshed(world)
    };
    assert!(converges(refresh_singly, None));
    assert!(converges(refresh_together, None));
    assert!(!converges(refresh_singly, Some(Safeguard::RestoredValues)));
}
