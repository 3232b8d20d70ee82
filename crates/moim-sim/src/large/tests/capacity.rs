//! The budgets of a busy node: its syncs, and the peers that it talks to.

use std::cell::RefCell;
use std::rc::Rc;

use moim_core::ring::PartitionCount;
use moim_protocol::message::Message;

use super::{costs, layout};
use crate::large::clients::Clients;
use crate::large::cluster::Cluster;
use crate::large::{Layout, Load, MS, Scenario};

const LOAD: Load =
    Load { rate: 0, mix: [10, 1, 1], keys_per_node: 500, value_bytes: 16, is_plain: false };

#[test]
#[ignore = "slow"]
fn a_refresh_of_a_busy_group_waits_less_than_three_syncs() {
    let mut costs = costs();
    costs.set_sync_us(2_000);
    let run =
        Scenario { layout: layout(3, 1), load: LOAD, costs, failure_ms: 0, seed: 1 }.steady(8_333);
    let [_, save_ms, refresh_ms] = run.medians_ms;
    assert!(refresh_ms <= 2.9 * 2.0 && save_ms <= 3.0 * 2.0 && run.syncs <= 280.0, "{run:?}");
    assert!(run.p99_ms <= 8.0 && run.p999_ms <= 10.0, "{run:?}");
}

#[test]
#[ignore = "slow"]
fn a_shard_exchanges_plain_requests_with_few_peers() {
    let layout = Layout { partitions: PartitionCount::DEFAULT, ..layout(9, 4) };
    let mut cluster = Cluster::found(layout, costs(), 1);
    let load = Load { rate: 100_000, mix: [5, 1, 0], keys_per_node: 100, is_plain: true, ..LOAD };
    let mut clients = Clients::fill(&mut cluster, load, 1);
    let sent = Rc::new(RefCell::new(vec![vec![0; layout.nodes()]; layout.nodes()]));
    let counts = Rc::clone(&sent);
    cluster.filter = Some(Box::new(move |from, to, message| {
        counts.borrow_mut()[from][to] +=
            usize::from(!matches!(message, Message::Ping | Message::Pong));
        true
    }));
    clients.run_for(&mut cluster, 200 * MS);
    for mut by_peer in sent.take() {
        by_peer.sort_unstable();
        let (all, busiest): (usize, usize) =
            (by_peer.iter().sum(), by_peer.iter().rev().take(14).sum());
        assert!(all > 500 && 100 * busiest >= 95 * all, "{by_peer:?}");
    }
}
