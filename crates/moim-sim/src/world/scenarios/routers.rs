//! Redis commands through the routers of several nodes.

use moim_commands::Reply;
use moim_core::NamespaceId;
use moim_protocol::mutations::Mutation;
use moim_router::PipelineOrder;

use super::{SECOND_US, founded, founded_with, wait};
use crate::check::Property;
use crate::profile::Profile;
use crate::random::Random;
use crate::world::routers::Received;

#[test]
fn a_write_through_another_node_aborts_a_watching_transaction() {
    let mut world = founded(1);
    let [one, other] = [0, 1].map(|node| world.connect(node, NamespaceId(0)).unwrap());
    let transaction = ["multi", "incr k", "exec"];
    assert_eq!(world.call(&one, &["watch k"]), [Reply::OK]);
    assert_eq!(world.call(&other, &["set k 5"]), [Reply::OK]);
    assert_eq!(world.call(&one, &transaction)[2], Reply::Null);
    assert_eq!(world.call(&one, &transaction)[2], Reply::Array(vec![Reply::Integer(6)]));
    assert_eq!(world.call(&other, &["keys *"]), [Reply::Array(vec![Reply::word("k")])]);
}

#[test]
fn pipelined_reads_see_every_acknowledged_or_returned_value() {
    let reads: Vec<_> = (0..8).map(|key| format!("get k{key}")).collect();
    let mut outcomes = [0, 0];
    for seed in 1..=6 {
        let mut world = super::founded_with_spare(seed, 3);
        let mut random = Random::new(seed);
        let [readers, writers] =
            [(); 2].map(|()| [0, 1, 2].map(|node| world.connect(node, NamespaceId(0)).unwrap()));
        let mut floors = [0_i64; 8];
        for number in 1..60 {
            let (key, writer) = (random.index(8), &writers[random.index(3)]);
            let name = ["set", "getset"][random.index(2)];
            world.send_commands(writer, &[format!("{name} k{key} {number}")]);
            let mut is_writing = true;
            while is_writing {
                if let Some(Received::Reply(reply)) = writer.receive() {
                    assert!(!reply.is_error(), "{reply:?}");
                    (floors[key], is_writing) = (number, false);
                }
                let replies = world.call(&readers[random.index(3)], &reads);
                assert_eq!(replies.len(), reads.len());
                for (floor, reply) in floors.iter_mut().zip(replies) {
                    let value = match reply {
                        Reply::Null => 0,
                        Reply::Bulk(text) => moim_commands::number::integer(&text).unwrap(),
                        other => panic!("{other:?}"),
                    };
                    assert!(
                        value == *floor || value == number,
                        "seed {seed}: {value} after {floor}"
                    );
                    *floor = value;
                }
            }
        }
        for (sum, name) in outcomes.iter_mut().zip(["joint reads", "joint reads declined"]) {
            *sum += world.tally.get(name).copied().unwrap_or(0);
        }
    }
    assert!(outcomes.iter().all(|&count| count > 20), "{outcomes:?}");
}

#[test]
fn a_blocking_pop_ends_at_its_timeout_or_with_its_node() {
    let mut world = founded(1);
    let (connection, began_us) = (world.connect(0, NamespaceId(0)).unwrap(), world.now_us);
    assert_eq!(world.call(&connection, &["blpop jobs 2"]), [Reply::Null]);
    assert_eq!((world.now_us - began_us) / SECOND_US, 2);
    world.send_commands(&connection, &["blpop jobs 0"]);
    wait(&mut world, 3 * SECOND_US);
    assert_eq!(connection.receive(), None);
    world.crash_now(0, false);
    assert!(matches!(connection.receive(), Some(Received::Closed { .. })));
    assert!(world.connect(0, NamespaceId(0)).is_none());
}

#[test]
fn a_probe_finds_an_item_whose_wake_up_was_lost() {
    let mut world = founded_with(1, Profile::Calm, Some(Mutation::WakeUpsDropped));
    let [waiter, pusher] = [0, 1].map(|node| world.connect(node, NamespaceId(0)).unwrap());
    world.send_commands(&waiter, &["blpop jobs 0"]);
    wait(&mut world, SECOND_US / 2);
    assert_eq!(world.call(&pusher, &["rpush jobs a"]), [Reply::Integer(1)]);
    assert_eq!(waiter.receive(), None);
    wait(&mut world, 2 * SECOND_US);
    let popped = Reply::Array(vec![Reply::word("jobs"), Reply::word("a")]);
    assert_eq!(waiter.receive(), Some(Received::Reply(popped)));
}

#[test]
fn the_check_of_pipelines_notices_a_transaction_that_is_overtaken() {
    let play = |seed, order| {
        let mut world = founded(seed);
        world.routers.settings.pipeline_order = order;
        let played = world.play_pipelines(Random::new(seed));
        played.map(|()| world.tally).map_err(|(property, _)| property)
    };
    let is_caught =
        |&seed: &u64| play(seed, PipelineOrder::Slot) == Err(Property::ConnectionsKeepOrder);
    let seed = (1..40).find(is_caught).expect("no run has noticed the wrong order");
    let tally = play(seed, PipelineOrder::Full).unwrap();
    assert!(tally["pipelines checked within a slot"] > 5, "{tally:?}");
    assert!(tally["pipelines checked across slots"] > 5, "{tally:?}");
}

#[test]
fn a_slow_read_does_not_expire_a_field_that_a_step_has_extended() {
    let mut world = founded(1);
    let [reader, writer] = [0, 1].map(|node| world.connect(node, NamespaceId(0)).unwrap());
    world.call(&writer, &["hset h f v other w", "hpexpire h 5000 fields 1 f"]);
    wait(&mut world, SECOND_US);
    world.send_commands(&reader, &["hget h f"]);
    // The node has answered, and pauses before its router runs the command.
    assert!(world.run_until(SECOND_US, |world| world.routers.has_outcomes(0)));
    world.servers[0].paused = true;
    world.call(&writer, &["hpersist h fields 1 f"]);
    wait(&mut world, 8 * SECOND_US);
    world.servers[0].paused = false;
    wait(&mut world, SECOND_US);
    assert_eq!(reader.receive(), Some(Received::Reply(Reply::word("v"))));
}
