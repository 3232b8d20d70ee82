//! Commands and transactions that are so large that a group gets several parts.

use moim_commands::Reply;
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_protocol::route::Route;

use super::{SECOND_US, founded_in_shards, poll, wait};
use crate::world::World;
use crate::world::routers::Received;

const KEYS: i64 = 1_200;

/// A command that names all keys, each followed by `value`.
fn on_all_keys(name: &str, value: &str) -> String {
    let arguments: Vec<_> = (0..KEYS).map(|at| format!("k{at}{value}")).collect();
    format!("{name} {}", arguments.join(" "))
}

fn locks(world: &World) -> u64 {
    world.nodes().map(|it| it.stats().locked_slots).sum()
}

#[test]
fn only_one_of_two_concurrent_deletions_finds_the_keys_and_neither_locks_each_slot() {
    for (servers, shards) in [(1, 2), (4, 1)] {
        let mut world = founded_in_shards(1, servers, shards);
        let clients = [0, 1].map(|node| world.connect(node, NamespaceId(0)).unwrap());
        assert!(!world.call(&clients[0], &[on_all_keys("mset", " v")])[0].is_error());
        for client in &clients {
            world.send_commands(client, &[on_all_keys("del", "")]);
        }
        world.run_until(30 * SECOND_US, |world| {
            assert!(locks(world) < 100, "{servers} x {shards}");
            clients.iter().all(|it| it.is_readable())
        });
        let counts = clients.map(|client| match client.receive() {
            Some(Received::Reply(Reply::Integer(count))) => count,
            _ => panic!("{servers} x {shards}: a deletion has failed"),
        });
        assert!(counts == [0, KEYS] || counts == [KEYS, 0], "{counts:?}");
    }
}

#[test]
#[ignore = "slow"]
fn concurrent_writes_of_the_same_keys_leave_the_values_of_one_client() {
    for (servers, shards) in [(1, 4), (4, 1)] {
        let mut world = founded_in_shards(4, servers, shards);
        let clients = [0, 1, 2, 3, 0, 1].map(|node| world.connect(node, NamespaceId(0)).unwrap());
        for (number, client) in clients.iter().enumerate() {
            world.send_commands(client, &[on_all_keys("mset", &format!(" {number}"))]);
        }
        world.run_until(30 * SECOND_US, |_| clients.iter().all(|it| it.is_readable()));
        for client in &clients {
            assert!(matches!(client.receive(), Some(Received::Reply(it)) if !it.is_error()));
        }
        let reads: Vec<_> = (0..KEYS).step_by(37).map(|at| format!("get k{at}")).collect();
        let values = world.call(&clients[0], &reads);
        assert!(values.iter().all(|it| *it == values[0]), "{servers} x {shards}: {values:?}");
    }
}

#[test]
fn a_connection_at_quorum_commits_in_parts_and_gets_its_reply_after_the_finish() {
    for keys in [100, 1_000] {
        let mut world = founded_in_shards(1, 4, 1);
        let client = world.connect(0, NamespaceId(0)).unwrap();
        client.set_level(Level::Quorum);
        let pairs: Vec<_> = (0..keys).map(|at| format!("k{at} v")).collect();
        world.send_commands(&client, &[format!("mset {}", pairs.join(" "))]);
        let has_committed = |world: &World| world.nodes().any(|it| it.stats().wide_steps > 0);
        assert!(world.run_until(10 * SECOND_US, has_committed));
        assert!(!world.routers.has_outcomes(0) && !client.is_readable(), "{keys} keys");
        assert!(world.run_until(10 * SECOND_US, |_| client.is_readable()));
        assert!(matches!(client.receive(), Some(Received::Reply(it)) if !it.is_error()));
        let taken: Vec<_> = world.routes().all().filter(|&(_, count)| count > 0).collect();
        assert_eq!(taken, [(Route::Parts, 1)], "{keys} keys");
    }
}

#[test]
fn a_connection_at_quorum_gets_an_error_if_a_part_is_not_finished() {
    let mut world = founded_in_shards(1, 4, 1);
    let client = world.connect(0, NamespaceId(0)).unwrap();
    client.set_level(Level::Quorum);
    let pairs: Vec<_> = (0..100).map(|at| format!("k{at} v")).collect();
    world.send_commands(&client, &[format!("mset {}", pairs.join(" "))]);
    assert!(world.run_until(10 * SECOND_US, |it| it.nodes().any(|it| it.stats().wide_steps > 0)));
    world.crash_now(1, true);
    world.crash_now(2, true);
    assert!(world.run_until(60 * SECOND_US, |_| client.is_readable()));
    assert!(matches!(client.receive(), Some(Received::Reply(it)) if it.is_error()));
}

#[test]
#[ignore = "slow"]
fn a_crash_of_the_coordinator_leaves_all_keys_or_none() {
    // The values give each group more parts than the coordinator sends at once.
    let set = on_all_keys("mset", &format!(" {}", "v".repeat(1_500)));
    for (servers, shards) in [(1, 2), (4, 1)] {
        for is_finishing in [false, true] {
            let mut world = founded_in_shards(2, servers, shards);
            let client = world.connect(0, NamespaceId(0)).unwrap();
            world.send_commands(&client, &[&set]);
            let has_committed = |world: &World| world.nodes().any(|it| it.stats().wide_steps > 0);
            let is_due =
                |world: &World| if is_finishing { has_committed(world) } else { locks(world) > 0 };
            assert!(world.run_until(10 * SECOND_US, is_due));
            world.crash_now(0, true);
            world.start(0);
            wait(&mut world, SECOND_US);
            assert!(poll(&mut world, 30, |it| it.is_ready() && locks(it) == 0));
            let client = world.connect(0, NamespaceId(0)).unwrap();
            let count = if is_finishing { KEYS } else { 0 };
            assert_eq!(world.call(&client, &[on_all_keys("del", "")]), [Reply::Integer(count)]);
        }
    }
}

#[test]
fn a_bulk_command_changes_nothing_while_a_shard_of_its_only_server_is_down() {
    let mut world = founded_in_shards(3, 1, 2);
    world.crash_now(1, true);
    wait(&mut world, SECOND_US);
    let client = world.connect(0, NamespaceId(0)).unwrap();
    assert!(world.call(&client, &[on_all_keys("mset", " v")])[0].is_error());
    world.start(1);
    assert!(poll(&mut world, 30, |it| it.is_ready() && locks(it) == 0));
    assert_eq!(world.call(&client, &[on_all_keys("exists", "")]), [Reply::Integer(0)]);
}

#[test]
#[ignore = "slow"]
fn a_crash_leaves_all_or_none_of_a_transaction_whose_slots_have_several_parts() {
    let keys: Vec<_> = (0..90).map(|at| format!("{{{}}}{at}", at % 2)).collect();
    let appends = keys.iter().map(|key| format!("append {key} {}", "v".repeat(100_000)));
    let commands: Vec<_> =
        ["multi".into()].into_iter().chain(appends).chain(["exec".into()]).collect();
    for is_finishing in [false, true] {
        let mut world = founded_in_shards(2, 4, 1);
        let client = world.connect(0, NamespaceId(0)).unwrap();
        world.send_commands(&client, &commands);
        let has_committed = |world: &World| world.nodes().any(|it| it.stats().wide_steps > 0);
        let is_due =
            |world: &World| if is_finishing { has_committed(world) } else { locks(world) > 0 };
        assert!(world.run_until(30 * SECOND_US, is_due));
        assert!(
            world.routes().all().all(|(it, count)| count == 0 || !matches!(it, Route::Locks(_)))
        );
        world.crash_now(0, true);
        world.start(0);
        wait(&mut world, SECOND_US);
        assert!(poll(&mut world, 30, |it| it.is_ready() && locks(it) == 0));
        let client = world.connect(0, NamespaceId(0)).unwrap();
        let count = world.call(&client, &[format!("del {}", keys.join(" "))]);
        assert_eq!(count, [Reply::Integer(if is_finishing { 90 } else { 0 })]);
    }
}
