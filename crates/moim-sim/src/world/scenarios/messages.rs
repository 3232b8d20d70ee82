//! Tests of the order of published messages, and of pub/sub on paused and cut-off nodes.

use moim_protocol::pubsub::{ChannelEvent, ChannelRequest, Publication};
use moim_protocol::{Input, RequestId};

use super::{SECOND_US, founded_with_spare, wait};
use crate::history::{Key, Use};
use crate::random::Random;
use crate::world::World;
use crate::world::clients::namespace;
use crate::world::message_order::{COUNTER, DELIVERY_US, subscriber_on};

/// A cluster with a subscriber on each node.
fn subscribed(seed: u64, nodes: usize) -> World {
    let mut world = founded_with_spare(seed, nodes);
    world.heal_all();
    wait(&mut world, 2 * SECOND_US);
    world.subscribe_to_counter(&world.members());
    wait(&mut world, SECOND_US);
    world
}

#[test]
fn messages_have_the_order_of_their_writes_within_a_group_and_across_groups() {
    for (seed, nodes) in [(1, 3), (2, 6), (3, 6), (4, 6)] {
        let mut world = subscribed(seed, nodes);
        world.publish_counts(&world.members(), &["", "a", "b", "c"], &mut Random::new(seed));
        wait(&mut world, DELIVERY_US);
        for node in 0..nodes {
            assert_eq!(world.counts_heard_on(node), Ok(40), "seed {seed}");
        }
    }
}

#[test]
fn messages_keep_their_order_when_a_leader_pauses_and_returns() {
    for seed in 1..=8 {
        let mut world = subscribed(seed, 3);
        let mut random = Random::new(seed);
        let key = world.key_now(&Key::strict(Use::Register, COUNTER));
        let leaders = world.leaders_of(namespace(&key), COUNTER.as_bytes());
        for is_paused in [true, false, false] {
            world.publish_counts(&leaders[1..], &[""], &mut random);
            world.servers[leaders[0]].paused = is_paused;
            world.plan_turn(leaders[0]);
        }
        wait(&mut world, DELIVERY_US);
        for node in 0..3 {
            assert_eq!(world.counts_heard_on(node), Ok(120), "seed {seed}");
        }
    }
}

#[test]
fn publish_counts_the_subscribers_of_a_paused_node_without_waiting_for_it() {
    // One of these nodes is the sequencer.
    (0..3).for_each(publish_during_pause);
}

fn publish_during_pause(paused: usize) {
    let mut world = subscribed(1, 3);
    world.servers[paused].paused = true;
    for (number, node, limit_ms) in [(1, 0, 70), (2, 1, 70), (3, 0, 10), (4, 1, 10)] {
        let publication = Publication {
            is_sharded: false,
            channel: COUNTER.into(),
            payload: format!("{number}").into(),
        };
        let request = ChannelRequest::Publish { id: Some(RequestId(number)), publication };
        world.hand((paused + 1 + node) % 3, Input::Channels(Box::new(request)));
        let reply = ChannelEvent::Published(RequestId(number), 3);
        assert!(
            world.run_until(limit_ms * 1_000, |it| it.channel_events.contains(&reply)),
            "{number}"
        );
    }
    world.servers[paused].paused = false;
    world.plan_turn(paused);
    wait(&mut world, SECOND_US);
    assert_eq!(world.counts_heard_on(paused), Ok(4));
}

#[test]
fn only_the_node_that_is_cut_off_disconnects_its_subscribers() {
    let mut world = subscribed(1, 3);
    world.cut_off(2, 60 * SECOND_US);
    wait(&mut world, 3 * SECOND_US);
    let subscribers =
        |node: usize| world.servers[node].node.as_ref().unwrap().subscriptions().subscribers();
    assert_eq!([0, 1, 2].map(subscribers), [1, 1, 0]);
}

/// Publishes overlapping messages through these nodes. Their subscribers must receive all messages in one order.
fn check_common_order(world: &mut World, nodes: &[usize], random: &mut Random) {
    world.channel_events.clear();
    for number in 0..100 {
        let payload = format!("{number}").into();
        let publication = Publication { is_sharded: false, channel: COUNTER.into(), payload };
        let request = ChannelRequest::Publish { id: Some(RequestId(number)), publication };
        world.hand(*random.pick(nodes), Input::Channels(Box::new(request)));
        wait(world, random.between(0, 200));
    }
    wait(world, SECOND_US);
    let heard_on = |node| -> Vec<_> {
        let messages = world.channel_events.iter().filter_map(|event| match event {
            ChannelEvent::Deliver(message, to) if to[0].subscribers == [subscriber_on(node)] => {
                Some(message.payload.clone())
            }
            _ => None,
        });
        messages.collect()
    };
    assert_eq!(heard_on(nodes[0]).len(), 100);
    for &node in nodes {
        assert_eq!(heard_on(node), heard_on(nodes[0]), "n{node} of {nodes:?}");
    }
}

#[test]
fn concurrent_messages_have_one_order_before_and_after_the_loss_of_any_node() {
    for (seed, lost) in (1..).zip(0..4) {
        let mut world = subscribed(seed, 4);
        let mut random = Random::new(seed);
        let mut nodes = world.members();
        check_common_order(&mut world, &nodes, &mut random);
        world.cut_off(nodes.remove(lost), 60 * SECOND_US);
        wait(&mut world, 2 * SECOND_US);
        check_common_order(&mut world, &nodes, &mut random);
    }
}
