//! Changes of `max_ttl_ms` around an outage. No removed value may return, and a limit must still
//! bound the tombstones once no value outlives it.

use moim_commands::Reply;
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_protocol::Input;
use moim_protocol::membership::{Change, Replace, ReplacementChange, ReplacementStage};
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::Namespace;
use moim_protocol::rule::Safeguard;
use moim_storage::Family;

use super::{SECOND_US, poll, wait};
use crate::plan::{Plan, Settings, Workload};
use crate::profile::Profile;
use crate::random::Random;
use crate::world::lifetimes::{CONFIRMED_US, OUTAGE_US, Written};
use crate::world::{CARTS, SLOPPY, World};

const SHORT: Option<u64> = Some(2_000);
const LONG: Option<u64> = Some(86_400_000);
const AWAY: usize = 2;

/// The settings of a calm run without one rule.
pub(super) fn calm(seed: u64, without: Option<Safeguard>) -> Settings {
    Settings {
        profile: Some(Profile::Calm),
        workload: Some(Workload::Usual),
        ring_changes: Some(false),
        mutation: without.map(Mutation::Unguarded),
        ..Settings::of_seed(seed)
    }
}

/// Founds a cluster of servers with one shard each, right clocks, a fast network and usual limits.
pub(super) fn founded_plainly(settings: &Settings, nodes: usize, spares: usize) -> World {
    let plan = Plan {
        nodes,
        shards: 1,
        spares,
        clocks: vec![(0, 0); nodes + spares],
        idle_copies: None,
        by_centre: [0, 0, 0],
        latency_us: (200, 3_000),
        sync_us: (150, 2_000),
        cache_bytes: 64 << 20,
        logged: false,
        tight: false,
        ..Plan::draw(settings, &mut Random::new(settings.seed))
    };
    let mut world = World::with_plan(settings, plan);
    assert!(poll(&mut world, 60, World::is_ready), "{}", world.unready());
    world
}

pub(super) fn three(without: Option<Safeguard>) -> World {
    founded_plainly(&calm(1, without), 3, 0)
}

fn set(world: &mut World, names: &[&str], limits: &[Option<u64>]) {
    for &limit in limits {
        assert!(world.set_limits(0, names, limit));
    }
    wait(world, SECOND_US);
}

fn create(world: &mut World, name: &str, max_ttl_ms: Option<u64>) {
    let made = world.latest_record().unwrap().version + 1;
    let policy = Namespace { max_ttl_ms, made, ..Namespace::new(name) };
    world.hand(0, Input::ChangeRing(Change::Define(Box::new(policy))));
    assert!(poll(world, 10, |it| it.policy_at(AWAY, name).is_some()));
}

fn id(world: &World, name: &str) -> NamespaceId {
    world.policy_at(0, name).unwrap().id()
}

fn is_confirmed(world: &World, name: &str) -> bool {
    let policy = world.policy_at(0, name).unwrap();
    world.nodes().all(|node| node.record().unwrap().unconfirmed_limit_ms(policy).is_none())
}

fn call(world: &mut World, node: usize, name: &str, line: &str, level: u8) -> Reply {
    let client = world.connect(node, id(world, name)).unwrap();
    client.set_level(Level::Count(level));
    let reply = world.call(&client, &[line]).remove(0);
    assert!(!reply.is_error(), "{line}: {reply:?}");
    reply
}

/// Removes the values while a node is down, and returns those that are back after its start.
fn returned_after_outage(world: &mut World, mut keys: Vec<Written>) -> Vec<String> {
    let count = keys.len();
    world.crash_now(AWAY, false);
    wait(world, 2 * SECOND_US);
    world.remove_values(0, &mut keys);
    assert!(count > 0 && keys.len() == count);
    wait(world, OUTAGE_US);
    world.returned_values(0, &keys).unwrap()
}

/// Whether a node forgets a tombstone while another one is down.
fn bounds_tombstones(world: &mut World, name: &str) -> bool {
    world.crash_now(AWAY, false);
    wait(world, 2 * SECOND_US);
    call(world, 0, name, "set bounded v", 2);
    call(world, 0, name, "del bounded", 2);
    let has_tombstone = |world: &World| {
        world.servers[0].disk.all(Family::Data).any(|(key, _)| key.ends_with(b"bounded"))
    };
    wait(world, SECOND_US);
    assert!(has_tombstone(world));
    poll(world, OUTAGE_US / SECOND_US, |it| !has_tombstone(it))
}

#[test]
fn no_sequence_of_limits_brings_a_removed_value_back() {
    let names = ["0", SLOPPY, CARTS];
    let play = |before: &[_], after: &[_], without| {
        let world = &mut three(without);
        set(world, &names, before);
        let keys = world.write_old_values(0, &names);
        set(world, &names, after);
        returned_after_outage(world, keys)
    };
    for (before, after) in [
        (&[][..], &[SHORT][..]),
        (&[LONG], &[Some(60_000), SHORT]),
        (&[SHORT, LONG], &[SHORT]),
        (&[SHORT, None], &[SHORT]),
        (&[Some(15_000)], &[]),
    ] {
        assert_eq!(play(before, after, None), [""; 0], "{before:?}, then {after:?}");
    }
    assert!(play(&[], &[SHORT], Some(Safeguard::ConfirmedLimit)).len() > 8);
}

#[test]
fn a_new_namespace_bounds_its_tombstones_at_once_until_its_limit_is_raised() {
    let world = &mut three(None);
    create(world, "new", SHORT);
    assert!(bounds_tombstones(world, "new"));
    for raised in [LONG, None] {
        let world = &mut three(None);
        create(world, "new", SHORT);
        set(world, &["new"], &[raised]);
        let keys = world.write_old_values(0, &["new"]);
        set(world, &["new"], &[SHORT]);
        assert_eq!(returned_after_outage(world, keys), [""; 0]);
    }
}

#[test]
fn a_forgotten_collection_does_not_merge_into_its_successor() {
    let world = &mut three(None);
    create(world, "new", Some(8_000));
    let keys = world.write_old_values(0, &["new"]);
    assert_eq!(returned_after_outage(world, keys), [""; 0]);
}

#[test]
fn a_new_life_of_a_forgotten_key_survives_the_return_of_an_owner() {
    let large = format!("rpush large{}", " an-element-of-a-long-list".repeat(400));
    let lives = [
        ("set counter 7 px 5000", "incr counter", "exists counter"),
        ("set text old", "append text n", "strlen text"),
        ("set hash old", "hset hash new 1", "hlen hash"),
        ("sadd set old older", "sadd set new", "scard set"),
        ("incrby sum 5", "incr sum", "incrby sum 0"),
        (&*large, "rpush large new", "llen large"),
    ];
    let play = |later_limits: &[Option<u64>], without| {
        let world = &mut three(without);
        create(world, "new", Some(20_000));
        for (old, ..) in lives {
            call(world, 0, "new", old, 3);
        }
        wait(world, SECOND_US);
        world.crash_now(AWAY, false);
        wait(world, 2 * OUTAGE_US);
        set(world, &["new"], later_limits);
        for (_, new, _) in lives {
            call(world, 0, "new", new, 2);
        }
        world.returned_values(0, &[]).unwrap();
        lives.map(|(.., read)| call(world, 0, "new", read, 3) == Reply::Integer(1))
    };
    for later_limits in [&[][..], &[LONG], &[None]] {
        assert_eq!(play(later_limits, None), [true; 6], "{later_limits:?}");
    }
    assert!(play(&[], Some(Safeguard::FloorOfLimit)).contains(&false));
}

#[test]
fn a_limit_takes_full_effect_once_no_value_outlives_it() {
    let world = &mut three(None);
    call(world, 0, "0", "set long v", 3);
    set(world, &["0"], &[SHORT]);
    wait(world, CONFIRMED_US);
    assert!(!is_confirmed(world, "0"));
    call(world, 0, "0", "del long", 3);
    assert!(poll(world, CONFIRMED_US / SECOND_US, |it| is_confirmed(it, "0")));
    assert!(bounds_tombstones(world, "0"));

    let world = &mut three(Some(Safeguard::CheckedLimit));
    call(world, 0, "0", "set long v", 3);
    set(world, &["0"], &[SHORT]);
    assert!(poll(world, CONFIRMED_US / SECOND_US, |it| is_confirmed(it, "0")));
}

#[test]
fn an_old_disk_from_before_a_confirmed_limit_brings_nothing_back() {
    let play = |without| {
        let world = &mut three(without);
        let mut keys = world.write_old_values(0, &["0"]);
        wait(world, SECOND_US);
        let backup = world.servers[AWAY].disk.copy();
        world.remove_values(0, &mut keys);
        set(world, &["0"], &[SHORT]);
        assert!(poll(world, CONFIRMED_US / SECOND_US, |it| is_confirmed(it, "0")));
        world.crash_now(AWAY, false);
        world.servers[AWAY].disk.replace(backup);
        wait(world, OUTAGE_US);
        world.returned_values(0, &keys).unwrap()
    };
    assert_eq!(play(None), [""; 0]);
    assert!(!play(Some(Safeguard::StableLimit)).is_empty());
}

#[test]
fn a_node_that_has_not_heard_of_a_higher_limit_keeps_its_tombstones() {
    let play = |without| {
        let world = &mut three(without);
        create(world, "new", SHORT);
        wait(world, 3 * SECOND_US);
        world.cut_off(AWAY, 10 * OUTAGE_US);
        wait(world, 3 * SECOND_US);
        set(world, &["new"], &[LONG]);
        call(world, 0, "new", "set k old", 2);
        wait(world, SECOND_US);
        call(world, AWAY, "new", "set k new", 1);
        wait(world, OUTAGE_US);
        world.returned_values(0, &[]).unwrap();
        call(world, 0, "new", "get k", 3)
    };
    assert_eq!(play(None), Reply::Null);
    assert_eq!(play(Some(Safeguard::LatestLimit)), Reply::Bulk("old".into()));
}

#[test]
fn a_node_that_has_not_heard_of_a_lower_limit_delays_it() {
    let world = &mut three(None);
    create(world, "new", Some(50_000));
    world.cut_off(AWAY, 10 * OUTAGE_US);
    wait(world, 3 * SECOND_US);
    set(world, &["new"], &[SHORT]);
    // Any value from before the change has expired by now.
    wait(world, 70 * SECOND_US);
    call(world, AWAY, "new", "set k old", 1);
    wait(world, SECOND_US);
    call(world, 0, "new", "del k", 2);
    wait(world, OUTAGE_US);
    world.returned_values(0, &[]).unwrap();
    assert_eq!(call(world, 0, "new", "get k", 3), Reply::Null);
}

fn replace(world: &mut World, purpose: &Replace) {
    let until_ms = world.wall_ms(0) + 60_000;
    let token = world.now_us();
    for stage in [
        ReplacementStage::Prepare(until_ms),
        ReplacementStage::Commit(until_ms),
        ReplacementStage::End,
    ] {
        let version = world.latest_record().unwrap().version;
        let change = ReplacementChange { token, purpose: purpose.clone(), stage };
        world.hand(0, Input::ChangeRing(Change::Replace(Box::new(change))));
        assert!(poll(world, 10, |it| it.nodes().all(|it| it.record().unwrap().version > version)));
    }
}

#[test]
fn a_swap_moves_a_lifetime_with_its_keys_and_a_flush_begins_a_new_one() {
    let world = &mut three(None);
    create(world, "bounded", SHORT);
    create(world, "older", None);
    let origins = ["bounded", "older"].map(|name| id(world, name));
    call(world, 0, "older", "set k old", 3);
    set(world, &["older"], &[SHORT]);
    replace(world, &Replace::Swap(origins));
    assert!(is_confirmed(world, "older") && !is_confirmed(world, "bounded"));
    world.crash_now(AWAY, false);
    wait(world, 2 * SECOND_US);
    assert_eq!(call(world, 0, "bounded", "del k", 2), Reply::Integer(1));
    wait(world, OUTAGE_US);
    world.returned_values(0, &[]).unwrap();
    assert_eq!(call(world, 0, "bounded", "get k", 3), Reply::Null);
    replace(world, &Replace::Flush(vec![origins[0]]));
    assert_eq!(world.latest_record().unwrap().lifetimes.len(), 2);
    assert!(bounds_tombstones(world, "bounded"));
}

#[test]
#[ignore = "slow"]
fn the_act_passes_and_notices_an_unconfirmed_limit() {
    let play = |seed, without| three(without).play_lifetimes(Random::new(seed));
    for seed in 1..=4 {
        assert_eq!(play(seed, None), Ok(()), "seed {seed}");
    }
    assert!((1..=8).any(|seed| play(seed, Some(Safeguard::ConfirmedLimit)).is_err()));
}
