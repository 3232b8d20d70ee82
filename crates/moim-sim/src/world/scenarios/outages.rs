//! Keys expire while a server is absent. Their space must come back, and no refresh may be lost.

use moim_commands::Reply;
use moim_core::object::Object;
use moim_core::quorum::Level;
use moim_protocol::Input;
use moim_protocol::membership::Change;
use moim_protocol::namespace::{Namespace, WhenFull};
use moim_protocol::rule::Safeguard;
use moim_storage::Family;

use super::lifetimes::{calm, founded_plainly, three};
use super::{SECOND_US, founded_from, founded_in_shards, poll, wait};
use crate::check::Property;
use crate::plan::Settings;
use crate::profile::Profile;
use crate::world::outage::{SHARED_US, SHRUNK_US};
use crate::world::{SLOPPY, World};

pub(super) const LONG_US: u64 = 1_000 * SECOND_US;

/// Runs the stories of the act while a node is cut off.
fn play_cut(world: &mut World, away: usize) -> Result<(), (Property, String)> {
    let present = world.shards_of(away).end % world.plan.nodes;
    world.expire_during(|it| it.cut_off(away, LONG_US), present, Some(away), SHRUNK_US)
}

fn assert_reached(world: &World, keys_min: u64) {
    assert!(world.tally["collections shrunk"] >= 10, "{:?}", world.tally);
    assert!(world.tally["keys checked after an outage"] >= keys_min, "{:?}", world.tally);
}

fn call(world: &mut World, name: &str, level: Level, line: &str) -> Reply {
    let client = world.connect(0, world.policy_at(0, name).unwrap().id()).unwrap();
    client.set_level(level);
    let reply = world.call(&client, &[line]).remove(0);
    assert!(!reply.is_error(), "{line:.40}: {reply:?}");
    reply
}

#[test]
fn a_server_that_is_cut_off_loses_no_refresh() {
    for away in 0..3 {
        let world = &mut three(None);
        assert_eq!(play_cut(world, away), Ok(()));
        assert_reached(world, 26);
    }
}

#[test]
fn each_condition_for_shrinking_is_needed() {
    for rule in [Safeguard::AllOrNoWrites, Safeguard::ReplacedWriters, Safeguard::HiddenElements] {
        let failure = (0..3).find_map(|away| play_cut(&mut three(Some(rule)), away).err());
        assert_eq!(failure.map(|it| it.0), Some(Property::ElementsAreKept), "{rule:?}");
    }
}

#[test]
fn a_server_that_was_down_brings_no_element_back() {
    let world = &mut three(None);
    assert_eq!(world.expire_during(|it| it.crash_now(2, false), 0, None, SHRUNK_US), Ok(()));
    assert_reached(world, 26);
    assert!(poll(world, 120, |it| it.shrunk_copies() == 0), "the heads are not forgotten");
}

#[test]
fn restarted_servers_shrink_the_collections_from_before_the_outage() {
    let world = &mut three(None);
    call(world, "0", Level::All, "hset session a 1");
    call(world, "0", Level::All, "expire session 70");
    wait(world, SHARED_US + 10 * SECOND_US);
    world.crash_now(2, false);
    for node in 0..2 {
        wait(world, 3 * SECOND_US);
        world.crash_now(node, false);
        world.start(node);
    }
    assert!(poll(world, 120, |it| it.shrunk_copies() == 2));
}

#[test]
fn a_restart_during_the_outage_loses_no_refresh() {
    let world = &mut three(None);
    let begin = |world: &mut World| {
        world.cut_off(2, LONG_US);
        world.crash_now(1, false);
        world.start(1);
        wait(world, 5 * SECOND_US);
    };
    assert_eq!(world.expire_during(begin, 0, Some(2), SHRUNK_US), Ok(()));
    assert_reached(world, 13);
}

#[test]
fn a_server_with_shards_loses_no_refresh() {
    let world = &mut founded_in_shards(1, 3, 2);
    assert_eq!(play_cut(world, 0), Ok(()));
    assert_reached(world, 24);
}

#[test]
fn a_minority_with_a_fallback_loses_no_refresh() {
    let world = &mut founded_plainly(&calm(1, None), 5, 0);
    let mut links = world.all_links();
    links.retain(|&(from, to)| (from < 3) != (to < 3));
    assert_eq!(world.expire_during(|it| it.cut(links, LONG_US), 0, Some(4), SHRUNK_US), Ok(()));
    assert_reached(world, 13);
}

#[test]
#[ignore = "slow"]
fn two_data_centres_that_are_cut_apart_lose_no_refresh() {
    let world = &mut founded_from(Settings { profile: Some(Profile::Centres), ..calm(1, None) });
    let far = (0..world.plan.nodes).find(|&it| world.plan.centre(it) != world.plan.centre(0));
    assert_eq!(world.expire_during(|it| it.cut_centres_apart(LONG_US), 0, far, SHRUNK_US), Ok(()));
    assert_reached(world, 20);
}

#[test]
fn a_join_during_the_outage_loses_no_refresh() {
    let world = &mut founded_plainly(&calm(1, None), 3, 1);
    let begin = |world: &mut World| {
        world.cut_off(2, LONG_US);
        world.join();
    };
    assert_eq!(world.expire_during(begin, 0, Some(2), SHRUNK_US), Ok(()));
    assert!(world.tally["keys checked after an outage"] >= 13);
}

#[test]
fn a_clock_that_is_a_day_ahead_shrinks_no_live_collection() {
    let world = &mut three(None);
    world.crash_now(2, false);
    wait(world, 3 * SECOND_US);
    call(world, "0", Level::Quorum, "hset session a 1");
    call(world, "0", Level::Quorum, "expire session 3600");
    world.servers[1].clock.error_ms = 86_400_000;
    wait(world, SHRUNK_US);
    assert_eq!(world.shrunk_copies(), 0);
    assert_eq!(call(world, "0", Level::Quorum, "hlen session"), Reply::Integer(1));
}

#[test]
fn a_refresh_that_a_crash_interrupts_keeps_all_elements_or_none() {
    let world = &mut three(None);
    let keys = 0..24;
    for key in keys.clone() {
        let value = "v".repeat(1 + key % 2 * 20_000);
        call(world, "0", Level::All, &format!("hset k{key} a {value} b 1"));
        call(world, "0", Level::All, &format!("expire k{key} 55"));
    }
    wait(world, SHARED_US);
    let namespace = world.policy_at(0, "0").unwrap().id();
    let mut clients = Vec::new();
    for key in keys.clone() {
        wait(world, 1_500);
        clients.push(world.connect(2, namespace).unwrap());
        world.send_commands(&clients[key], &[format!("persist k{key}")]);
    }
    let mut answered = Vec::new();
    for client in &clients {
        answered.push(client.is_readable());
    }
    assert!(answered.contains(&true) && answered.contains(&false));
    world.crash_now(2, false);
    wait(world, 10 * SECOND_US + SHRUNK_US);
    assert!(world.shrunk_copies() > 0);
    world.returned_values(0, &[]).unwrap();
    for key in keys {
        let fields = call(world, "0", Level::All, &format!("hlen k{key}"));
        assert!(fields == Reply::Integer(2) || (fields == Reply::Integer(0) && !answered[key]));
    }
}

/// Writes a key of each type, and lets it expire after this many seconds.
fn write_every_type(world: &mut World, name: &str, seconds: u64) {
    let writes = [
        "hset @ a %",
        "hset @ a % b % c % d % e % f %",
        "sadd @ %",
        "zadd @ 1 %",
        "rpush @ % % % % % %",
        "xadd @ * a %",
        "setbit @ 3000 1",
        "incr @",
        "set @ % ex 9000",
        "append @ %",
    ];
    for (number, write) in writes.iter().enumerate() {
        let key = format!("key-{seconds}-{number}");
        call(
            world,
            name,
            Level::Quorum,
            &write.replace('@', &key).replace('%', &"v".repeat(3_000)),
        );
        call(world, name, Level::Quorum, &format!("expire {key} {seconds}"));
    }
}

#[test]
fn expired_keys_of_every_type_leave_only_headers_while_a_server_is_down() {
    assert_only_headers_stay(|it| it.crash_now(3, false), 0..3, SHRUNK_US);
}

/// Lets keys expire on four servers during a fault, and checks the disks of `nodes` about `after_us` later.
pub(super) fn assert_only_headers_stay(
    begin: impl FnOnce(&mut World),
    nodes: std::ops::Range<usize>,
    after_us: u64,
) {
    let world = &mut founded_plainly(&calm(1, None), 4, 0);
    let limited = |name| Namespace { max_bytes: Some(1 << 30), ..Namespace::new(name) };
    let cache = Namespace { when_full: WhenFull::Evict, sloppy: false, ..limited("cache") };
    for policy in [cache, limited("limited"), Namespace::new("logged").consistent()] {
        let name = policy.name.clone();
        let made = world.latest_record().unwrap().version + 1;
        world.hand(0, Input::ChangeRing(Change::Define(Box::new(Namespace { made, ..policy }))));
        assert!(poll(world, 10, |it| it.policy_at(0, &name).is_some()), "{name}");
    }
    wait(world, 5 * SECOND_US);
    let names = ["0", SLOPPY, "cache", "limited", "logged"];
    for name in names {
        write_every_type(world, name, 60);
    }
    wait(world, SHARED_US);
    begin(world);
    wait(world, 3 * SECOND_US);
    for name in names {
        write_every_type(world, name, 10);
    }
    wait(world, 20 * SECOND_US + after_us);
    assert_eq!(world.hints(), 0);
    for node in nodes {
        let wall_ms = world.wall_ms(node);
        let disk = &mut world.servers[node].disk;
        disk.compact(wall_ms, 5_000);
        for (key, record) in disk.all(Family::Data) {
            let is_stub = Object::decode(record.clone()).is_ok_and(|it| it.large().is_some());
            assert!(!is_stub, "node {node} keeps the stub of {key:?}");
            assert!(record.len() < 300, "node {node} keeps {} bytes at {key:?}", record.len());
        }
    }
}
