//! Tests that drive the simulated world through a fixed sequence of faults instead of random ones.

mod away;
mod backups;
mod bulk;
mod collections;
mod commands;
mod competing_pipelines;
mod configurations;
mod damage;
mod excuses;
mod expiries;
mod failed_links;
mod histories;
mod hot_collections;
mod journal;
mod large_cluster;
mod large_groups;
mod lifetimes;
mod listing_races;
mod loads;
mod long_transfers;
mod messages;
mod named;
mod outages;
mod paged;
mod pipelines;
mod refreshes;
mod regions;
mod ring_changes;
mod routers;
mod scans;
mod shard_moves;
mod staged_copies;
mod switches;
mod timers;

use moim_protocol::mutations::Mutation;

use super::World;
use super::clock::Clock;
use crate::history::{Answer, Call, Key, Operation, Use, Value};
use crate::plan::{Plan, Settings, Workload};
use crate::profile::Profile;
use crate::workload::Intention;

const SECOND_US: u64 = 1_000_000;

/// A cluster at rest, all clocks right.
fn founded(seed: u64) -> World {
    founded_as(seed, Profile::Calm)
}

/// The same with the nodes and levels of a profile.
fn founded_as(seed: u64, profile: Profile) -> World {
    founded_with(seed, profile, None)
}

/// The same with a rule of the nodes switched off.
fn founded_with(seed: u64, profile: Profile, mutation: Option<Mutation>) -> World {
    founded_from(Settings { profile: Some(profile), mutation, ..Settings::of_seed(seed) })
}

/// A cluster whose namespaces have W=1. Their steps are not fenced, so a node serves them from the moment that it is cut off.
fn founded_merging(mutation: Option<Mutation>) -> World {
    founded_with(1, Profile::Weak, mutation)
}

fn founded_from(mut settings: Settings) -> World {
    (settings.workload, settings.ring_changes) = (Some(Workload::Usual), Some(false));
    let mut world = World::new(&settings);
    for server in &mut world.servers {
        server.clock = Clock::new(0, 0);
    }
    assert!(world.run_until(20 * SECOND_US, World::is_ready));
    world
}

/// A calm cluster of `nodes` founders and one spare machine, with three copies of each key and a fast network.
fn founded_with_spare(seed: u64, nodes: usize) -> World {
    founded_in_shards(seed, nodes, 1)
}

/// The same with several founders on each of `servers` machines.
fn founded_in_shards(seed: u64, servers: usize, shards: usize) -> World {
    let mut world = planned_in_shards(seed, servers, shards);
    assert!(poll(&mut world, 60, World::is_ready), "{}", world.unready());
    world
}

/// The world of [`founded_in_shards`], before its nodes start.
fn planned_in_shards(seed: u64, servers: usize, shards: usize) -> World {
    let (settings, plan) = plan_in_shards(seed, servers, shards);
    World::with_plan(&settings, plan)
}

fn plan_in_shards(seed: u64, servers: usize, shards: usize) -> (Settings, Plan) {
    let nodes = servers * shards;
    let (profile, workload) = (Some(Profile::Calm), Some(Workload::Usual));
    let settings =
        Settings { profile, workload, ring_changes: Some(false), ..Settings::of_seed(seed) };
    let plan = Plan {
        nodes,
        shards,
        spares: 1,
        clocks: vec![(0, 0); nodes + 1],
        idle_copies: None,
        by_centre: [0, 0, 0],
        latency_us: (200, 3_000),
        sync_us: (150, 2_000),
        logged: false,
        ..Plan::draw(&settings, &mut crate::random::Random::new(seed))
    };
    (settings, plan)
}

/// Runs the world until `done` holds, for at most `seconds`. The condition is checked only four times a second.
fn poll(world: &mut World, seconds: u64, done: impl Fn(&World) -> bool) -> bool {
    (0..4 * seconds).any(|_| {
        wait(world, SECOND_US / 4);
        done(world)
    })
}

/// Writes or deletes the key with this name on all owners.
fn write_everywhere(world: &mut World, name: &str, call: Call) {
    let all = Some(moim_core::quorum::Level::All);
    let intention = Intention::new(Key::strict(Use::Register, name), 0, call);
    let done = world.ask_and_wait(Intention { w: all, ..intention });
    assert!(!done.has_failed(), "{done}");
}

fn put(world: &mut World, node: usize, value: u64, ttl_ms: Option<u64>) -> Operation {
    let expires_ms = ttl_ms.map_or(0, |ttl_ms| world.wall_ms(node) + ttl_ms);
    let call = Call::Put { value: Value(value), expires_ms, covers: None };
    let put = world.ask_and_wait(Intention::new(Key::strict(Use::Register, "k"), node, call));
    assert!(put.is_acknowledged_write(), "{put}");
    put
}

/// Returns the values of a read through `node`.
fn read(world: &mut World, node: usize) -> Vec<Value> {
    let read =
        world.ask_and_wait(Intention::new(Key::strict(Use::Register, "k"), node, Call::Read));
    match read.answer {
        Answer::Read { seen, .. } => seen.iter().filter_map(|seen| seen.value).collect(),
        _ => panic!("{read}"),
    }
}

fn wait(world: &mut World, us: u64) {
    world.run_until(us, |_| false);
}

/// `SET k v PX 1500` replaces a value that never expires. After 1.5 s the key is gone on every
/// node, including one that was down and still holds the old value.
#[test]
fn a_deadline_holds_where_a_node_was_down_meanwhile() {
    for seed in 1..=10 {
        let mut world = founded(seed);
        put(&mut world, 0, 1, None);
        wait(&mut world, SECOND_US);
        let absent = world.servers.len() - 1;
        world.crash_now(absent, true);
        wait(&mut world, SECOND_US);
        put(&mut world, 0, 2, Some(1_500));
        assert_eq!(read(&mut world, 1), [Value(2)]);
        wait(&mut world, SECOND_US);
        assert_eq!(read(&mut world, 1), [Value(2)], "not before its time");
        wait(&mut world, SECOND_US / 2);
        world.start(absent);
        assert!(world.run_until(20 * SECOND_US, World::is_ready));
        for node in 0..world.servers.len() {
            assert_eq!(read(&mut world, node), [], "n{node} of seed {seed}");
        }
    }
}

/// A key is written through a node whose clock is ahead, and then through one whose clock is
/// behind. Every node returns the second value.
#[test]
fn the_later_write_stands_whatever_the_clocks_say() {
    for seed in 1..=10 {
        let mut world = World::new(&lifetimes::calm(seed, None));
        world.common.options.tolerate_skew();
        assert!(world.run_until(20 * SECOND_US, World::is_ready));
        let now_us = world.now_us();
        world.servers[0].clock.set(now_us, 2_000);
        world.servers[1].clock.set(now_us, -2_000);
        let first = put(&mut world, 0, 1, None);
        let second = put(&mut world, 1, 2, None);
        assert!(first.before(&second));
        for node in 0..world.servers.len() {
            assert_eq!(read(&mut world, node), [Value(2)], "n{node} of seed {seed}");
        }
    }
}

/// A node that stands still takes nothing with it: the others serve, and it catches up.
#[test]
fn no_request_waits_for_a_hanging_node() {
    let mut world = founded(3);
    world.servers[2].paused = true;
    wait(&mut world, SECOND_US);
    put(&mut world, 0, 1, None);
    assert_eq!(read(&mut world, 1), [Value(1)]);
    world.servers[2].paused = false;
    world.plan_turn(2);
    wait(&mut world, SECOND_US);
    assert_eq!(read(&mut world, 2), [Value(1)]);
}

/// The act on expiry passes, and fails when any of its rules is switched off.
#[test]
#[ignore = "slow"]
fn expiries_are_announced_once_and_on_time() {
    let play = |seed, mutation| {
        founded_with(seed, Profile::Calm, mutation).play_expiry(crate::random::Random::new(seed))
    };
    for seed in 1..=4 {
        assert_eq!(play(seed, None), Ok(()), "seed {seed}");
    }
    for mutation in [
        Mutation::ExpiryByEveryOwner,
        Mutation::ExpiryUnread,
        Mutation::OverwriteHidesExpiry,
        Mutation::DeadlinesLost,
        Mutation::ExpiredFieldsKept,
    ] {
        let caught = (1..=4).any(|seed| play(seed, Some(mutation)).is_err());
        assert!(caught, "{mutation:?} went unnoticed");
    }
}
