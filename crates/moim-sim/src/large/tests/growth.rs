//! Servers that join together get their data at the rate that `moim plan` expects.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use moim_core::ring::PartitionCount;
use moim_protocol::Boot;
use moim_protocol::message::{MembershipMessage, Message};

use super::{costs, founded, layout};
use crate::large::clients::{Clients, Latencies};
use crate::large::cluster::Cluster;
use crate::large::{Layout, Load, SECOND};

#[test]
#[ignore = "slow"]
fn growth_from_five_servers_to_ten_takes_about_the_planned_time() {
    let limit = |boot: &mut Boot| boot.options.background_bytes_per_second_max = 1 << 20;
    let layout = Layout { partitions: PartitionCount::DEFAULT, ..layout(5, 1) };
    let mut cluster = Cluster::found_with(layout, costs(), 1, limit);
    let load =
        Load { rate: 20, mix: [1, 1, 0], keys_per_node: 400, value_bytes: 50_000, is_plain: false };
    let mut clients = Clients::fill(&mut cluster, load, 1);
    cluster.layout.servers = 10;
    cluster.start_nodes(limit);
    let seconds = (1..100).find(|_| {
        clients.run_for(&mut cluster, SECOND);
        cluster.shards[0].node.record().unwrap().ring.members().len() == 10
    });
    clients.finish(&mut cluster);
    assert_eq!(Latencies::of(clients.calls.iter()).failed, 0);
    // The plan for these 300 MB is 55 seconds.
    assert!(matches!(seconds, Some(38..=72)), "{seconds:?}");
}

/// If every member proposed the join, their attempts would keep cancelling each other.
#[test]
fn a_join_of_a_large_cluster_takes_one_ballot() {
    let mut cluster = founded(6, 4);
    let ballots = Rc::new(RefCell::new(BTreeSet::new()));
    let seen = Rc::clone(&ballots);
    cluster.filter = Some(Box::new(move |_, _, message| {
        if let Message::Membership(MembershipMessage::Vote { version: 2, ballot, .. }) = message {
            seen.borrow_mut().insert(*ballot);
        }
        true
    }));
    cluster.shards.iter_mut().for_each(|shard| shard.extra_sync_us = SECOND / 2);
    cluster.layout.servers = 7;
    cluster.start_nodes(|_| {});
    cluster.run_for(10 * SECOND);
    assert_eq!(cluster.shards[0].node.record().unwrap().members.len(), 28);
    assert_eq!(ballots.borrow().len(), 1);
}
