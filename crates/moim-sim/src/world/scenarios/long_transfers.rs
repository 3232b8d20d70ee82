//! Tests of refills, moves and sweeps that outlast every timeout and horizon.

use moim_protocol::keyspace::META_BOOKMARKS;
use moim_protocol::status::TransferReason;
use moim_storage::Family;

use super::{SECOND_US, founded_with_spare, poll, wait, write_everywhere};
use crate::history::{Call, Key, Use, Value};
use crate::world::World;
use crate::world::disk::Disk;

/// The values fill five pages, and the tombstones lie between them.
const KEYS: u64 = 5_000;

/// The time for one page: just below the timeout of a question. A whole scan outlasts the horizon.
const PAGE_US: u64 = 4 * SECOND_US;

/// The node that loses its disk.
const RECEIVER: usize = 2;

fn put(value: u64, expires_ms: u64) -> Call {
    Call::Put { value: Value(value), expires_ms, covers: None }
}

/// Three nodes with data, and a spare machine.
fn filled(seed: u64) -> World {
    let mut world = founded_with_spare(seed, 3);
    for key in 0..KEYS {
        write_everywhere(&mut world, &key.to_string(), put(key, 0));
    }
    for key in (0..KEYS).step_by(50) {
        write_everywhere(&mut world, &key.to_string(), Call::Delete { covers: None });
    }
    world
}

fn slow_pages(world: &mut World, nodes: &[usize], page_us: u64) {
    for &node in nodes {
        world.servers[node].list_slow_us = page_us;
    }
}

fn lose_disk(world: &mut World) {
    world.crash_now(RECEIVER, false);
    world.servers[RECEIVER].disk.replace(Disk::default());
    world.start(RECEIVER);
}

fn restart(world: &mut World, node: usize) {
    world.crash_now(node, false);
    wait(world, SECOND_US / 2);
    world.start(node);
}

fn is_refilled(world: &World) -> bool {
    world.servers[RECEIVER].node.as_ref().is_some_and(|node| node.readiness().is_ok())
}

/// Asserts that every owner of a live key has its value, and that no deleted key has come back.
fn assert_whole(world: &World) {
    for key in 0..KEYS {
        let name = key.to_string();
        for (node, copy) in world.copies_of(&Key::strict(Use::Register, &name), &name) {
            let is_live =
                copy.is_some_and(|it| it.version_headers().any(|it| it.value().is_some()));
            assert_eq!(is_live, key % 50 != 0, "key {key} on n{node}");
        }
    }
}

fn stalled(world: &World, node: usize) -> Vec<TransferReason> {
    let server = &world.servers[node];
    let (mono_ms, transfers) =
        (server.now(world.now_us()).mono_ms, server.node.as_ref().unwrap().transfers());
    transfers.iter().filter(|it| it.is_stalled(mono_ms)).map(|it| it.reason).collect()
}

#[test]
#[ignore = "slow"]
fn a_slow_refill_ends_without_an_alarm() {
    let mut world = filled(1);
    slow_pages(&mut world, &[0, 1], PAGE_US);
    lose_disk(&mut world);
    let began_us = world.now_us();
    let is_over = |world: &World| is_refilled(world) || !stalled(world, RECEIVER).is_empty();
    assert!(poll(&mut world, 120, is_over) && is_refilled(&world), "{}", world.unready());
    assert!(world.now_us() - began_us > 30 * SECOND_US, "the refill did not outlast the horizon");
    assert_whole(&world);
    wait(&mut world, SECOND_US);
    assert_eq!(world.servers[RECEIVER].disk.get(Family::Meta, META_BOOKMARKS), None);
}

/// No run of a node is long enough for half a scan, so the refill ends only if it resumes.
#[test]
#[ignore = "slow"]
fn a_slow_refill_ends_although_the_sources_or_the_receiver_keep_restarting() {
    for victims in [&[0, 1][..], &[RECEIVER]] {
        let mut world = filled(2);
        slow_pages(&mut world, &[0, 1], PAGE_US);
        lose_disk(&mut world);
        let restarts = (0..40).position(|_| {
            for &victim in victims {
                restart(&mut world, victim);
            }
            poll(&mut world, 11, is_refilled)
        });
        assert!(restarts.is_some_and(|restarts| restarts > 2), "{restarts:?}: {}", world.unready());
        assert_whole(&world);
        assert!(poll(&mut world, 60, |world| world.servers[RECEIVER].is_whole()));
    }
}

#[test]
#[ignore = "slow"]
fn a_slow_join_ends_although_the_new_node_keeps_restarting() {
    let mut world = filled(3);
    slow_pages(&mut world, &[0, 1, 2], PAGE_US);
    world.join();
    let has_joined =
        |world: &World| world.is_ready() && world.latest_record().unwrap().members.len() == 4;
    let restarts = (0..60).position(|_| {
        restart(&mut world, 3);
        poll(&mut world, 11, has_joined)
    });
    assert!(restarts.is_some_and(|restarts| restarts > 2), "{restarts:?}: {}", world.unready());
    assert_whole(&world);
}

/// The value is live during the scan, so the scan skips it. It has expired when the trees are compared.
#[test]
#[ignore = "slow"]
fn a_value_that_expires_during_a_refill_still_supersedes_the_older_one() {
    let mut world = founded_with_spare(4, 3);
    write_everywhere(&mut world, "k", put(1, 0));
    let old = world.servers[RECEIVER].disk.copy();
    for key in 0..4 * KEYS {
        write_everywhere(&mut world, &key.to_string(), put(key, 0));
    }
    let key = Key::strict(Use::Register, "k");
    let expires_ms = world.wall_ms(0) + 72_000;
    write_everywhere(&mut world, "k", put(2, expires_ms));
    let newest = world.copies_of(&key, "k").remove(0).1.unwrap().written();
    wait(&mut world, 3 * SECOND_US);
    world.crash_now(RECEIVER, false);
    world.servers[RECEIVER].disk.replace(old);
    slow_pages(&mut world, &[0, 1], PAGE_US);
    world.start(RECEIVER);
    wait(&mut world, 5 * SECOND_US);
    assert!(poll(&mut world, 600, is_refilled), "{}", world.unready());
    assert!(world.wall_ms(0) > expires_ms, "the refill was too short for this test");
    let (_, copy) = world.copies_of(&key, "k").into_iter().find(|it| it.0 == RECEIVER).unwrap();
    assert_eq!(copy.map(|it| it.written()), Some(newest));
}

#[test]
#[ignore = "slow"]
fn jobs_that_cannot_read_are_reported_until_they_go_on() {
    let mut world = filled(5);
    lose_disk(&mut world);
    for node in [0, 1] {
        world.servers[node].read_errors = 1_000;
    }
    wait(&mut world, 70 * SECOND_US);
    assert_eq!(stalled(&world, RECEIVER), [TransferReason::Refill]);
    assert!(poll(&mut world, 200, |world| stalled(world, 0).contains(&TransferReason::Sweep)));
    for node in [0, 1] {
        world.servers[node].read_errors = 0;
    }
    let is_quiet = |world: &World| (0..3).all(|node| stalled(world, node).is_empty());
    assert!(poll(&mut world, 120, |world| is_refilled(world) && is_quiet(world)));
    assert_whole(&world);
}

#[test]
#[ignore = "slow"]
fn a_slow_sweep_resumes_after_a_restart() {
    let mut world = filled(6);
    slow_pages(&mut world, &[0], PAGE_US);
    let position = |world: &World| world.servers[0].disk.get(Family::Meta, META_BOOKMARKS);
    assert!(poll(&mut world, 60, |world| position(world).is_some()));
    // That pass may have begun while the pages were quick, so the next one is used.
    assert!(poll(&mut world, 120, |world| position(world).is_none()));
    assert!(poll(&mut world, 60, |world| position(world).is_some()));
    // A pass takes 80 s. It removes its bookmark when it ends.
    let restarts = (0..20).position(|_| {
        restart(&mut world, 0);
        poll(&mut world, 25, |world| position(world).is_none())
    });
    assert!(restarts.is_some_and(|restarts| restarts > 1), "{restarts:?}");
}
