//! The order of pipelined commands, and their effect on blocked clients.

use moim_commands::Reply;
use moim_core::NamespaceId;
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::Safeguard;

use super::{SECOND_US, founded_in_shards, founded_with, founded_with_spare, poll, wait};
use crate::check::Property;
use crate::profile::Profile;
use crate::random::Random;
use crate::world::World;
use crate::world::routers::Received;

fn without(rule: Safeguard, seed: u64) -> World {
    founded_with(seed, Profile::Calm, Some(Mutation::Unguarded(rule)))
}

#[test]
fn the_act_notices_an_overtaken_command_and_a_pop_of_the_wrong_key() {
    for (rule, words) in [
        (Safeguard::OrderedCommands, "only the second change"),
        (Safeguard::OrderedCommands, "is no prefix"),
        (Safeguard::OrderedCommands, "neither client"),
        (Safeguard::KeyPriority, "blocked pop"),
    ] {
        let play = |seed| without(rule, seed).play_pipelines(Random::new(seed)).err();
        // Unordered pushes can also make a pop take the wrong key.
        let noticed = (1..40).filter_map(play).find(|(_, what)| what.contains(words));
        let (property, what) = noticed.expect("no run has noticed the mutation");
        assert_eq!(property, Property::ConnectionsKeepOrder, "{what}");
    }
}

#[test]
fn pipelines_keep_their_order_in_one_group_and_across_groups() {
    for nodes in [3, 6] {
        let mut world = founded_with_spare(1, nodes);
        world.play_pipelines(Random::new(1)).unwrap();
        assert!(world.tally["pipelines checked across slots"] > 5, "{:?}", world.tally);
        for name in ["priorities of pops checked", "prefixes checked", "pairs of flags checked"] {
            assert!(world.tally[name] > 1, "{:?}", world.tally);
        }
    }
}

#[test]
fn the_stored_commands_of_a_crashed_server_are_a_prefix() {
    for nodes in [3, 6] {
        let mut world = founded_with_spare(1, nodes);
        for round in 0..8 {
            world.crash_during_pipeline(round, Random::new(round as u64)).unwrap();
            world.start(0);
            assert!(poll(&mut world, 30, World::is_ready), "{}", world.unready());
        }
        assert!(world.tally["prefixes checked"] >= 8, "{:?}", world.tally);
    }
}

#[test]
fn a_short_pipeline_locks_no_slot_beside_dead_servers_or_a_popular_key() {
    let mut world = founded_with_spare(1, 6);
    let connections = [0, 1, 2].map(|node| world.connect(node, NamespaceId(0)).unwrap());
    let run = |world: &mut World| {
        for (client, connection) in connections.iter().enumerate() {
            let sets = (0..15).map(|key| format!("set {client}:{key} v"));
            let lines: Vec<_> = std::iter::once("get popular".to_owned()).chain(sets).collect();
            world.send_commands(connection, &lines);
        }
        wait(world, SECOND_US);
        let replies = connections.iter().flat_map(|it| std::iter::from_fn(|| it.receive()));
        let errors: Vec<_> =
            replies.map(|it| matches!(it, Received::Reply(it) if it.is_error())).collect();
        assert_eq!(errors.len(), 48);
        errors.into_iter().filter(|&it| it).count()
    };
    assert_eq!(run(&mut world), 0);
    (3..6).for_each(|node| world.crash_now(node, false));
    wait(&mut world, 10 * SECOND_US);
    assert!((1..48).contains(&run(&mut world)));
    for stats in world.nodes().map(moim_protocol::NodeApi::stats) {
        assert_eq!((stats.wide_delegations, stats.locked_slots), (0, 0));
    }
}

#[test]
fn pipelines_keep_their_order_on_the_shards_of_one_server() {
    for seed in 1..=3 {
        let mut world = founded_in_shards(seed, 1, 4);
        world.play_pipelines(Random::new(seed)).unwrap();
        assert!(world.tally["pipelines checked across slots"] > 5, "{:?}", world.tally);
    }
}

/// Whether a client that waits at one node gets an element from a pipeline at another. `@` stands for a new key.
fn is_served(world: &mut World, nodes: [usize; 2], pop: &str, pipeline: &str) -> bool {
    let key = format!("key{}", world.now_us);
    let [waiter, pusher] = nodes.map(|node| world.connect(node, NamespaceId(0)).unwrap());
    world.send_commands(&waiter, &[pop.replace('@', &key)]);
    wait(world, SECOND_US / 5);
    let lines: Vec<_> = pipeline.split(';').map(|line| line.replace('@', &key)).collect();
    let replies = world.call(&pusher, &lines);
    assert!(replies.len() == lines.len() && !replies.iter().any(Reply::is_error), "{replies:?}");
    wait(world, SECOND_US / 20);
    matches!(waiter.receive(), Some(Received::Reply(Reply::Array(_))))
}

#[test]
fn a_push_serves_a_blocked_client_before_its_pipeline_removes_the_element() {
    for nodes in [3, 6] {
        let mut world = founded_with_spare(1, nodes);
        let cases = [
            ("blpop @ 0", "rpush @ x; del @"),
            ("blpop @ 0", "rpush @ x; lpop @"),
            ("blpop @ 0", "rpush @ x y; rename @ {@}new"),
            ("blpop @ 0", "rpush {@}old x; rename {@}old @; unlink @"),
            ("blpop @ 0", "multi; rpush @ x; exec; del @"),
            ("blpop @ 0", "incr a; incr b; incr c; incr d; rpush @ x; del @; incr e; incr f"),
            ("bzpopmin @ 0", "zadd @ 1 x; zpopmax @"),
            ("xread block 0 streams @ 0", "xadd @ * f v; del @"),
        ];
        for (at, (pop, pipeline)) in cases.into_iter().enumerate() {
            assert!(is_served(&mut world, [at % 3, at / 3], pop, pipeline), "{nodes}: {pipeline}");
        }
        assert!(!is_served(&mut world, [0, 1], "blpop @ 0", "multi; rpush @ x; del @; exec"));
    }
    let mut world = without(Safeguard::WaitersFirst, 1);
    assert!(!is_served(&mut world, [0, 1], "blpop @ 0", "rpush @ x; del @"));
}

#[test]
fn a_pipeline_needs_no_timer_if_no_client_is_blocked() {
    let mut world = founded_with_spare(1, 6);
    world.routers.has_timers = false;
    let connection = world.connect(0, NamespaceId(0)).unwrap();
    for pipeline in [
        "zadd new 1 a; rename new board",
        "incr a; incr b; incr c; incr d; rpush q x; lpop q; incr e",
    ] {
        let lines: Vec<_> = pipeline.split(';').collect();
        assert_eq!(world.call(&connection, &lines).len(), lines.len(), "{pipeline}");
    }
}
