//! The background work of a node does not grow with the cluster.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use moim_core::ring::Copies;
use moim_protocol::membership::Change;
use moim_protocol::message::{MembershipMessage, Message};
use moim_protocol::pubsub::{ChannelEvent, ChannelRequest, Kind, Publication, SubscriberId};
use moim_protocol::{Input, RequestId};

use super::{costs, founded, layout};
use crate::large::clients::Clients;
use crate::large::cluster::{Cluster, id_of};
use crate::large::{Failure, Load, MS, SECOND, idle_messages_per_second};
use crate::random::Random;

/// Counts some of the messages from now on.
fn count(cluster: &mut Cluster, is_counted: fn(&Message) -> bool) -> Rc<Cell<u64>> {
    let count = Rc::new(Cell::new(0));
    let counter = Rc::clone(&count);
    cluster.filter = Some(Box::new(move |_, _, message| {
        counter.set(counter.get() + u64::from(is_counted(message)));
        true
    }));
    count
}

#[test]
fn an_idle_node_sends_no_more_with_four_times_the_shards() {
    let [small, large] = [2, 8].map(|it| idle_messages_per_second(layout(6, it), &costs()));
    assert!(large.0 <= small.0 * 5 / 4 && large.1 <= 100, "{small:?} and {large:?}");
}

#[test]
fn reports_of_sizes_cause_no_pings() {
    let mut cluster = founded(6, 4);
    let load =
        Load { rate: 200, mix: [1, 0, 0], keys_per_node: 5, value_bytes: 16, is_plain: false };
    let pings = count(&mut cluster, |message| matches!(message, Message::Ping));
    cluster.run_for(2 * SECOND);
    let (idle, mut clients) = (pings.take(), Clients::fill(&mut cluster, load, 1));
    clients.run_for(&mut cluster, 2 * SECOND);
    assert!(pings.get() <= idle * 5 / 4, "{idle} and {}", pings.get());
}

#[test]
fn every_node_notices_a_pause_within_two_seconds() {
    let mut cluster = founded(6, 3);
    Failure::Pause.begin(&mut cluster);
    cluster.run_for(2 * SECOND);
    for shard in &cluster.shards[3..] {
        assert_eq!(shard.node.peers()[0].state, moim_protocol::status::PeerState::Silent);
    }
}

#[test]
fn a_node_with_few_co_owners_corrects_a_clock_that_is_ahead() {
    let mut cluster = founded(6, 2);
    cluster.shards[0].ahead_ms = 60_000;
    cluster.run_for(15 * SECOND);
    let offset_ms = |at: usize| cluster.shards[at].node.correction().offset_ms;
    assert!(offset_ms(0).abs_diff(-60_000) < 100, "{}", offset_ms(0));
    assert!((1..cluster.shards.len()).all(|at| offset_ms(at) == 0));
    assert!(cluster.shards.iter().all(|shard| shard.node.outage().is_none()));
}

#[test]
fn each_node_gets_one_copy_of_each_record_even_if_its_disk_is_slow() {
    let mut cluster = founded(6, 3);
    cluster.shards[7].extra_sync_us = 700 * MS;
    let records = count(&mut cluster, |message| {
        matches!(message, Message::Membership(MembershipMessage::Record(_)))
    });
    cluster.deliver(0, cluster.now_us, Input::ChangeRing(Change::Weight(id_of(1), 2)));
    cluster.run_for(30 * SECOND);
    assert!(cluster.shards.iter().all(|shard| shard.node.record().unwrap().version == 3));
    assert!(records.get() <= 2 * 17, "{} records were sent", records.get());
}

#[test]
fn a_node_that_misses_the_announcements_still_gets_the_record() {
    let mut cluster = founded(5, 2);
    cluster.filter = Some(Box::new(|_, to, it| {
        to != 7 || !matches!(it, Message::Membership(MembershipMessage::Adopted { .. }))
    }));
    cluster.deliver(0, cluster.now_us, Input::ChangeRing(Change::Weight(id_of(1), 2)));
    cluster.run_for(8 * SECOND);
    assert!(cluster.shards[7].node.record().unwrap().version > 1);
}

#[test]
fn the_partitions_of_a_node_have_two_successors() {
    let cluster = founded(6, 2);
    let (record, copies) = (cluster.shards[0].node.record().unwrap(), Copies::Anywhere(3));
    let mut successors = Vec::new();
    for partition in record.ring.partitions().all() {
        let mut owners: Vec<_> = record.ring.holders_of(partition, &copies).collect();
        record.order_successors(partition, &copies, &mut owners);
        successors.extend((owners[0] == id_of(0)).then_some(owners[1]));
    }
    for node in successors.iter().collect::<BTreeSet<_>>() {
        let share = successors.iter().filter(|it| *it == node).count();
        assert!(4 * share <= 3 * successors.len(), "{successors:?}");
    }
}

fn request(cluster: &mut Cluster, node: usize, request: ChannelRequest) {
    cluster.deliver(node, cluster.now_us, Input::Channels(Box::new(request)));
}

fn publish(cluster: &mut Cluster, node: usize, number: u64) {
    let payload = number.to_string().into();
    let publication = Publication { is_sharded: false, channel: "news".into(), payload };
    request(cluster, node, ChannelRequest::Publish { id: Some(RequestId(number)), publication });
}

fn subscribe(cluster: &mut Cluster, node: usize) {
    let subscriptions = cluster.shards[node].node.subscriptions_mut();
    subscriptions.subscribe(SubscriberId(node as u64), Kind::Channel, b"news");
}

#[test]
fn messages_go_only_to_the_nodes_with_subscribers() {
    let mut cluster = founded(6, 2);
    subscribe(&mut cluster, 5);
    // The node sends its census once.
    cluster.run_for(SECOND);
    publish(&mut cluster, 0, 0);
    cluster.run_for(10 * MS);
    let messages = count(&mut cluster, |message| matches!(message, Message::Channels(_)));
    for number in 1..=10 {
        publish(&mut cluster, 0, number);
        cluster.run_for(200 * MS);
        assert!(cluster.channel_events.contains(&ChannelEvent::Published(RequestId(number), 1)));
    }
    assert_eq!(messages.get(), 20, "one message and one count for each");
}

#[test]
fn a_new_subscriber_misses_nothing_even_if_a_publisher_is_paused() {
    for seed in 1..=3 {
        let (mut cluster, mut random) = (founded(5, 2), Random::new(seed));
        let (mut waiting, mut subscribed, mut due) = (Vec::new(), Vec::new(), BTreeSet::new());
        for number in 0..800_usize {
            if number % 100 == 50 {
                let node = 2 + number / 100;
                let pause_us = *random.pick(&[0, 0, 300 * MS, 3_500 * MS]);
                let publisher = &mut cluster.shards[0];
                publisher.busy_until_us = publisher.busy_until_us.max(cluster.now_us + pause_us);
                request(&mut cluster, node, ChannelRequest::Listen(RequestId(0)));
                waiting.push(node);
            }
            let is_ready =
                |node: &mut usize| !cluster.shards[*node].node.subscriptions().is_muted();
            for node in waiting.extract_if(.., is_ready).collect::<Vec<_>>() {
                subscribe(&mut cluster, node);
                subscribed.push(SubscriberId(node as u64));
            }
            publish(&mut cluster, number % 2, number as u64);
            due.extend(subscribed.iter().map(|&id| (id, number.to_string().into())));
            cluster.run_for(random.between(0, 20 * MS));
        }
        cluster.run_for(4 * SECOND);
        assert!(subscribed.len() >= 5, "{waiting:?}");
        for event in cluster.channel_events {
            assert!(!matches!(event, ChannelEvent::Lost(_)), "seed {seed}");
            if let ChannelEvent::Deliver(publication, audiences) = event {
                due.remove(&(audiences[0].subscribers[0], publication.payload));
            }
        }
        assert_eq!(due, BTreeSet::new(), "seed {seed}");
    }
}

/// Checks that one subscriber has received this many messages in order, and was never disconnected.
fn assert_delivered(cluster: &Cluster, messages: u64) {
    let payloads = cluster.channel_events.iter().filter_map(|event| match event {
        ChannelEvent::Deliver(publication, _) => Some(publication.payload.clone()),
        ChannelEvent::Lost(_) => panic!("the subscriber was disconnected"),
        _ => None,
    });
    let expected: Vec<_> = (0..messages).map(|number| number.to_string()).collect();
    assert_eq!(payloads.collect::<Vec<_>>(), expected);
}

#[test]
fn messages_and_their_counts_pass_round_a_failed_link() {
    for servers in [3, 10] {
        for cut in [[(0, 1), (1, 0)], [(0, 1); 2], [(1, 0); 2]] {
            let mut cluster = founded(servers, 1);
            subscribe(&mut cluster, 1);
            for number in 0..60 {
                if number == 5 {
                    cluster.filter = Some(Box::new(move |from, to, _| !cut.contains(&(from, to))));
                }
                publish(&mut cluster, 0, number);
                cluster.run_for(50 * MS);
            }
            assert_delivered(&cluster, 60);
            for number in 0..60 {
                let counted = ChannelEvent::Published(RequestId(number), 1);
                assert!(cluster.channel_events.contains(&counted), "{servers} {cut:?} {number}");
            }
        }
    }
}

#[test]
fn publishers_skip_a_silent_node_and_its_subscriber_misses_nothing() {
    let mut cluster = founded(3, 1);
    subscribe(&mut cluster, 1);
    cluster.shards[1].busy_until_us = cluster.now_us + 900 * MS;
    for number in 0..100 {
        publish(&mut cluster, 0, number);
        cluster.run_for(if number == 0 { 600 * MS } else { 10 * MS });
        let is_reply = |it: &_| matches!(it, ChannelEvent::Published(id, _) if id.0 == number);
        assert!(cluster.channel_events.iter().any(is_reply), "{number}");
    }
    assert_delivered(&cluster, 100);
}

#[test]
fn subscribers_get_one_order_from_a_sequencer_that_had_muted_the_publishers() {
    let mut cluster = founded(6, 2);
    subscribe(&mut cluster, 5);
    publish(&mut cluster, 5, 100);
    publish(&mut cluster, 8, 101);
    cluster.run_for(10 * MS);
    request(&mut cluster, 8, ChannelRequest::Listen(RequestId(0)));
    cluster.run_for(10 * MS);
    subscribe(&mut cluster, 8);
    request(&mut cluster, 8, ChannelRequest::SubscriptionsChanged);
    cluster.run_for(10 * MS);
    cluster.channel_events.clear();
    for number in 0..10 {
        publish(&mut cluster, 5, 2 * number);
        publish(&mut cluster, 8, 2 * number + 1);
        cluster.run_for(10 * MS);
    }
    let mut heard = [Vec::new(), Vec::new()];
    for event in cluster.channel_events {
        if let ChannelEvent::Deliver(message, to) = event {
            heard[usize::from(to[0].subscribers == [SubscriberId(5)])].push(message.payload);
        }
    }
    assert_eq!(heard[0].len(), 20);
    assert_eq!(heard[0], heard[1]);
}
