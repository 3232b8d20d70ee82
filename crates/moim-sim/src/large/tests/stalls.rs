//! Requests go round a server that fails, and a healthy cluster keeps its leaders.

use moim_protocol::namespace::{Namespace, Namespaces};

use super::{costs, founded, layout};
use crate::large::clients::{Call, Clients, Command, Latencies};
use crate::large::cluster::Cluster;
use crate::large::{Costs, Failure, Layout, Load, MS, SECOND, Scenario, table};
use crate::random::Random;

const LOAD: Load =
    Load { rate: 1_000, mix: [4, 1, 2], keys_per_node: 200, value_bytes: 16, is_plain: true };

#[test]
#[ignore = "slow"]
fn the_clients_of_other_servers_hardly_notice_a_failure() {
    for (servers, shards) in [(3, 1), (6, 2)] {
        let layout = layout(servers, shards);
        let load = Load { rate: 1_000 * layout.nodes() as u64, ..LOAD };
        let scenario = Scenario { layout, load, costs: costs(), failure_ms: 500, seed: 1 };
        for failure in Failure::ALL {
            let run = scenario.run(failure, |_| {});
            let is_within = |command, per_mille, extra_ms: f64| {
                let limit_ms = run.healthy(command).ms(per_mille).unwrap() + extra_ms;
                run.during(command, false).ms(per_mille).unwrap() <= limit_ms
            };
            // A slow server answers between its stalls, so it may be bypassed only in the second one.
            // The steps that a leader has begun when its disk becomes slow wait for up to four of its commits.
            let refresh_ms = match failure {
                Failure::Slow => 50.0,
                Failure::SlowDisk => 125.0,
                Failure::Kill | Failure::Pause => 30.0,
            };
            let is_fast = is_within(Command::Get, 995, 5.0)
                && is_within(Command::Set, 995, 5.0)
                && is_within(Command::Refresh, 995, refresh_ms)
                && (failure != Failure::SlowDisk || is_within(Command::Refresh, 750, 5.0));
            let retries_failed = run.during(Command::Refresh, true).failed;
            let is_correct = (run.errors(), run.unfenced, retries_failed) == (0, 0, 0);
            assert!(is_fast && is_correct, "{servers} servers:\n{}", table(&[run]));
        }
    }
}

/// Runs the load for a second, calling `disturb` every 10 ms. Returns the number of bypasses.
fn bypasses(cluster: &mut Cluster, mut disturb: impl FnMut(&mut Cluster)) -> u64 {
    let mut clients = Clients::fill(cluster, LOAD, 1);
    for _ in 0..100 {
        disturb(cluster);
        clients.run_for(cluster, 10 * MS);
    }
    clients.finish(cluster);
    assert_eq!(Latencies::of(clients.calls.iter()).failed, 0);
    assert_eq!(cluster.total(|stats| stats.unfenced_requests), 0);
    cluster.total(|stats| stats.leaders_bypassed)
}

#[test]
fn slow_disks_and_a_distant_network_move_no_leader() {
    let slow_disks = Costs { sync_waits_us: [30 * MS; 5], ..costs() };
    assert_eq!(bypasses(&mut Cluster::found(layout(3, 1), slow_disks, 1), |_| {}), 0);
    let distant = Layout { hop_us: 25 * MS, ..layout(3, 1) };
    assert_eq!(bypasses(&mut Cluster::found(distant, costs(), 1), |_| {}), 0);
}

#[test]
fn one_failed_link_moves_no_leader() {
    for (servers, shards) in [(3, 1), (5, 2)] {
        let cut = |cluster: &mut Cluster| {
            cluster.filter = Some(Box::new(|from, to, _| (from.min(to), from.max(to)) != (0, 2)));
        };
        assert_eq!(bypasses(&mut founded(servers, shards), cut), 0);
    }
}

#[test]
fn nodes_that_all_stall_now_and_then_become_patient() {
    let (mut cluster, mut random) = (founded(3, 1), Random::new(1));
    let mut starve = |cluster: &mut Cluster| {
        let shard = &mut cluster.shards[random.index(3)];
        if shard.busy_until_us + 5 * MS < cluster.now_us || random.chance(200) {
            shard.busy_until_us =
                shard.busy_until_us.max(cluster.now_us + random.between(0, 40 * MS));
        }
    };
    let at_first = bypasses(&mut cluster, &mut starve);
    assert!(at_first <= 2, "{at_first}");
    assert_eq!(bypasses(&mut cluster, &mut starve), at_first);
}

#[test]
fn a_slow_server_gives_up_each_group_once_and_leads_again_when_it_has_recovered() {
    let mut cluster = founded(3, 1);
    let takeovers = |cluster: &Cluster| cluster.shards[0].node.stats().fence_takeovers;
    assert!(bypasses(&mut cluster, |it| it.shards[0].period_us = 40 * MS) > 0);
    let yielded = takeovers(&cluster);
    bypasses(&mut cluster, |_| {});
    assert_eq!(takeovers(&cluster), yielded, "its own clients must use the other leaders too");
    assert!(cluster.total(|stats| stats.fence_takeovers) <= 256 + 2 * yielded);
    cluster.shards[0].period_us = 1;
    cluster.run_for(5 * SECOND);
    bypasses(&mut cluster, |_| {});
    assert!(takeovers(&cluster) > yielded);
}

#[test]
fn an_isolated_server_of_a_large_cluster_merges_no_step() {
    let mut cluster = founded(6, 2);
    let mut clients = Clients::fill(&mut cluster, Load { is_plain: false, ..LOAD }, 1);
    cluster.filter = Some(Box::new(|from, to, _| (from < 2) == (to < 2)));
    clients.run_for(&mut cluster, 1_500 * MS);
    assert_eq!(cluster.shards[0].node.peers().iter().filter(|it| is_up(it)).count(), 1);
    cluster.filter = None;
    clients.run_for(&mut cluster, 500 * MS);
    clients.finish(&mut cluster);
    assert_eq!(Latencies::of(clients.calls.iter().filter(|it| !it.is_to_victim)).failed, 0);
    assert_eq!(cluster.total(|stats| stats.unfenced_requests), 0);
}

fn is_up(peer: &moim_protocol::status::PeerView) -> bool {
    peer.state == moim_protocol::status::PeerState::Up
}

#[test]
fn with_read_leases_a_pause_delays_requests_by_one_lease_at_most() {
    let policy = Namespace { read_leases: true, ..Namespace::new("0") };
    let mut cluster = Cluster::found_with(layout(5, 2), costs(), 1, |boot| {
        boot.namespaces = Namespaces::new(&policy, Vec::new()).unwrap();
    });
    let load = Load { rate: 3_000, keys_per_node: 20, is_plain: false, ..LOAD };
    let mut clients = Clients::fill(&mut cluster, load, 1);
    clients.run_for(&mut cluster, 300 * MS);
    assert!(cluster.total(|stats| stats.leased_reads) > 0);
    Failure::Pause.begin(&mut cluster);
    clients.retry = true;
    clients.run_for(&mut cluster, 600 * MS);
    clients.finish(&mut cluster);
    let is_served = |it: &&Call| !it.is_to_victim || it.command != Command::Set;
    let latencies = Latencies::of(clients.calls.iter().filter(is_served));
    assert_eq!((latencies.failed, cluster.total(|stats| stats.unfenced_requests)), (0, 0));
    assert!(latencies.ms(1_000).unwrap() < 300.0, "{:?}", latencies.ms(1_000));
}
