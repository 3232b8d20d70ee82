//! The queue for a remote region: its bytes, its pace, and the lag that it leaves.

use moim_core::NamespaceId;
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::Safeguard;

use super::super::put;
use super::repair::replace_disk;
use super::{SECOND_US, SESSION_BYTES, founded, planned, poll, started, wait};
use crate::world::World;
use crate::world::network::Cut;

fn founded_with(queue_bytes: u64, without: Option<Safeguard>) -> World {
    let mut world = planned(2, |_| {});
    world.common.options.tasks_bytes_max = queue_bytes;
    world.common.options.mutation = without.map(Mutation::Unguarded);
    started(world)
}

/// The lowest and the highest lag behind `dc0` that the running nodes of `dc1` report.
fn lags_ms(world: &World) -> (u64, u64) {
    let nodes = world.nodes_in(1).into_iter().filter_map(|it| world.servers[it].node.as_ref());
    let lags = nodes.map(|node| node.replication_lags().first().map_or(u64::MAX, |it| it.lag_ms));
    lags.fold((u64::MAX, 0), |(least, most), lag| (least.min(lag), most.max(lag)))
}

fn is_current(world: &World) -> bool {
    lags_ms(world).1 < 5_000
}

#[test]
fn a_write_crosses_once_after_a_cut() {
    let mut world = founded(2);
    world.cut_regions();
    // The second write of each session replaces the first in the queue.
    for _ in 0..2 {
        world.write_sessions(0, 0..1_500, 250);
    }
    let cost = world.wan_cost(|world| {
        world.heal_regions();
        assert!(poll(world, 10, |it| it.sessions_in(1, 0..1_500) == 1_500 && it.owed() == 0));
    });
    assert!(cost.bytes <= 1_500 * SESSION_BYTES * 13 / 10 && cost.trips <= 30, "{cost:?}");
}

#[test]
fn a_step_with_two_keys_crosses_once_and_arrives_whole() {
    let mut world = founded(2);
    let clients = [0, 1].map(|node| world.connect(node, NamespaceId(0)).unwrap());
    let value = "v".repeat(2_048);
    let cost = world.wan_cost(|world| {
        for n in 0..100 {
            let write = format!("mset {{t}}a{n} {value} {{t}}b{n} {value}");
            assert!(!world.call(&clients[0], &[&write])[0].is_error());
        }
        wait(world, SECOND_US);
    });
    assert!(cost.bytes <= 200 * SESSION_BYTES * 13 / 10, "{cost:?}");
    assert_eq!(world.call(&clients[1], &["dbsize"])[0].integer(), Some(200));
}

#[test]
fn an_owner_that_was_down_gets_its_writes_from_the_relay() {
    let mut world = founded(2);
    world.crash_now(1, false);
    wait(&mut world, SECOND_US);
    world.write_sessions(0, 0..300, 100);
    assert!(poll(&mut world, 3, is_current), "{:?}", lags_ms(&world));
    let cost = world.wan_cost(|world| {
        world.start(1);
        assert!(poll(world, 5, |it| it.sessions_in(1, 0..300) == 300));
    });
    assert!(cost.bytes <= 300 * SESSION_BYTES / 5, "{cost:?}");
}

/// Writes more than the link carries. Returns the percentage of the link that new sessions used.
fn useful_percent(world: &mut World) -> u64 {
    world.set_bandwidth(250_000);
    world.write_sessions(0, 0..1_500, 150);
    let before = world.sessions_in(1, 0..6_000);
    world.write_sessions(0, 1_500..6_000, 150);
    (world.sessions_in(1, 0..6_000) - before) * SESSION_BYTES * 100 / (30 * 250_000)
}

#[test]
#[ignore = "slow"]
fn a_link_that_is_too_slow_stays_useful_and_lets_pings_pass() {
    let mut world = founded(2);
    let mut percent = 0;
    let cost = world.wan_cost(|world| percent = useful_percent(world));
    assert!(percent >= 80 && cost.longest_wait_ms <= 1_000, "{percent} %, {cost:?}");
    assert!((8_000..25_000).contains(&lags_ms(&world).0), "{:?}", lags_ms(&world));
    assert!(poll(&mut world, 40, is_current));
    assert_eq!(world.sessions_in(1, 0..6_000), 6_000);
}

#[test]
#[ignore = "slow"]
fn a_slow_link_needs_pacing_and_a_pause_of_repair() {
    let mut unpaced = founded_with(256 << 20, Some(Safeguard::PacedRegions));
    unpaced.set_bandwidth(250_000);
    let cost = unpaced.wan_cost(|world| world.write_sessions(0, 0..1_500, 150));
    assert!(cost.longest_wait_ms > 1_000, "{cost:?}");
    let percent = useful_percent(&mut founded_with(256 << 20, Some(Safeguard::QueuesFirst)));
    assert!(percent < 80, "{percent} %");
}

#[test]
fn a_healthy_link_reports_little_lag_although_the_clocks_differ() {
    let mut world = founded(2);
    let now_us = world.now_us();
    for (node, server) in world.servers.iter_mut().enumerate() {
        server.clock.set(now_us, [-2_000, 2_000][node % 2]);
    }
    assert!(poll(&mut world, 3, is_current));
    for value in 1..60 {
        put(&mut world, 0, value, None);
        wait(&mut world, SECOND_US / 4);
        assert!(is_current(&world), "{:?}", lags_ms(&world));
    }
    assert_eq!(world.take_low_lag(), None);
    assert!(world.tally["writes checked against the lag"] > 40);
}

/// Loses a queued write during a cut. Returns whether a lag was too low before repair brought it.
fn has_low_lag(mut world: World, lose: fn(&mut World)) -> bool {
    assert!(poll(&mut world, 3, is_current));
    world.cut_regions();
    wait(&mut world, SECOND_US);
    put(&mut world, 0, 1, None);
    lose(&mut world);
    wait(&mut world, 10 * SECOND_US);
    assert!(lags_ms(&world).0 >= 11_000, "{:?}", lags_ms(&world));
    // Repair is slow to read the write.
    world.servers.iter_mut().for_each(|server| server.list_slow_us = 3 * SECOND_US);
    world.heal_regions();
    assert!(poll(&mut world, 60, is_current), "{:?}", lags_ms(&world));
    wait(&mut world, SECOND_US);
    world.take_low_lag().is_some()
}

#[test]
fn the_lag_waits_for_the_repair_of_a_dropped_write() {
    for without in [None, Some(Safeguard::LagAfterDrops)] {
        assert_eq!(has_low_lag(founded_with(100, without), |_| {}), without.is_some());
    }
}

#[test]
fn the_lag_waits_for_repair_after_a_sender_has_restarted() {
    let restart = |world: &mut World| {
        world.crash_now(0, false);
        world.start(0);
    };
    for without in [None, Some(Safeguard::LagAfterRestarts)] {
        assert_eq!(has_low_lag(founded_with(1 << 20, without), restart), without.is_some());
    }
}

#[test]
fn one_dead_sender_does_not_hold_up_the_lag_but_a_dead_majority_does() {
    assert!(!has_low_lag(founded(2), |world| world.crash_now(0, false)));
    let mut world = founded(2);
    assert!(poll(&mut world, 3, is_current));
    world.crash_now(0, false);
    assert!(!poll(&mut world, 40, |it| lags_ms(it).1 > 30_000), "the alert would fire");
    assert!(is_current(&world));
    world.crash_now(2, false);
    wait(&mut world, 40 * SECOND_US);
    assert!(lags_ms(&world).0 >= 40_000, "{:?}", lags_ms(&world));
}

#[test]
fn a_long_refill_in_either_region_does_not_hold_up_the_lag() {
    for refilled in [0, 1] {
        let mut world = planned(2, |_| {});
        let options = &mut world.common.options;
        options.background_bytes_per_second_min = 20_000;
        options.background_bytes_per_second_max = 20_000;
        options.refill_bytes_per_second_min = 20_000;
        let mut world = started(world);
        world.write_sessions(0, 0..2_000, 20_000);
        assert!(poll(&mut world, 10, |it| it.sessions_in(1, 0..2_000) == 2_000));
        replace_disk(&mut world, refilled);
        // After a sender's restart, the lag waits for comparisons.
        world.crash_now(2, false);
        world.start(2);
        wait(&mut world, 10 * SECOND_US);
        assert!(poll(&mut world, 40, is_current), "{:?}", lags_ms(&world));
        assert!(!world.servers[refilled].is_whole());
    }
}

#[test]
fn an_emptied_sender_does_not_vouch_for_the_writes_of_a_dead_one() {
    let mut world = founded(2);
    assert!(poll(&mut world, 3, is_current));
    world.crash_now(2, false);
    replace_disk(&mut world, 0);
    wait(&mut world, 40 * SECOND_US);
    assert!(lags_ms(&world).0 >= 40_000, "{:?}", lags_ms(&world));
}

#[test]
fn the_lag_behind_a_lost_region_survives_restarts() {
    let mut world = founded(2);
    wait(&mut world, 45 * SECOND_US);
    for node in world.nodes_in(0) {
        world.crash_now(node, true);
    }
    for (restarted, range) in [(vec![1], 10_000..15_000), (world.nodes_in(1), 20_000..90_000)] {
        for &node in &restarted {
            world.crash_now(node, false);
            world.start(node);
        }
        wait(&mut world, 10 * SECOND_US);
        let (least, most) = lags_ms(&world);
        assert!(range.contains(&least) && range.contains(&most), "{least} to {most}");
    }
}

#[test]
fn repair_delivers_the_writes_of_a_sender_without_a_long_link() {
    let mut world = founded(2);
    for far in world.nodes_in(1) {
        world.network.cut((0, far), Cut::Lose);
        world.network.cut((far, 0), Cut::Lose);
    }
    world.write_sessions(0, 0..45, 1);
    assert!(lags_ms(&world).1 < 30_000, "{:?}", lags_ms(&world));
    assert_eq!(world.sessions_in(1, 0..25), 25);
}

#[test]
fn a_value_that_takes_over_a_minute_to_cross_does_not_block_the_queue() {
    let mut world = founded(2);
    world.set_bandwidth(18_000);
    let client = world.connect(0, NamespaceId(0)).unwrap();
    let write = format!("set session:0 {}", "v".repeat(1_000_000));
    assert!(!world.call(&client, &[&write])[0].is_error());
    world.write_sessions(0, 1..4, 10);
    assert!(poll(&mut world, 100, |it| it.sessions_in(1, 0..4) == 4));
}
