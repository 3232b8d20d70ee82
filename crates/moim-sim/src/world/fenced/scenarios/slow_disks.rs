//! A leader with a slow disk hands its groups over, and takes them back when the disk has recovered.

use moim_commands::events::Classes;
use moim_protocol::Input;
use moim_protocol::membership::Change;
use moim_protocol::mutations::Mutation;
use moim_protocol::pubsub::{ChannelEvent, Kind, SubscriberId};
use moim_protocol::rule::Safeguard;

use super::{
    Act, Call, LevelPlan, MS, NOTICE_US, PATIENCE_US, Scenario, World, check, check_mutations,
    check_safeguard, play_on,
};

/// A step of healthy owners takes less than this many microseconds.
const FAST_US: u64 = 25 * MS;

impl Act<'_> {
    /// Sends 20 writes a second to these nodes in turn. Returns the longest wait, in microseconds.
    fn write_for(&mut self, nodes: &[usize], seconds: usize) -> u64 {
        let first = self.slots[0].len();
        for &node in nodes.iter().cycle().take(20 * seconds) {
            self.begin(node, Call::Write);
            self.wait(50 * MS);
        }
        let waits = self.slots[0][first..].iter();
        waits.map(|it| it.end_us.min(self.world.now_us) - it.start_us).max().unwrap_or(0)
    }

    fn set_disk(&mut self, node: usize, extra_ms: u64) {
        self.world.servers[node].disk_slow_us = extra_ms * MS;
    }

    fn takeovers_by(&self, node: usize) -> u64 {
        self.world.servers[node].node.as_ref().unwrap().stats().fence_takeovers
    }

    fn bypasses_by(&self, node: usize) -> u64 {
        self.world.servers[node].node.as_ref().unwrap().stats().leaders_bypassed
    }
}

/// Whether the other nodes serve without errors, are fast again after a second, and keep one leader from then on.
fn hands_over<const EXTRA_MS: u64>(act: &mut Act<'_>, nodes @ [a, b, ..]: [usize; 5]) -> bool {
    act.set_disk(a, EXTRA_MS);
    act.write_for(&nodes[1..], 1);
    let takeovers = nodes.map(|it| act.takeovers_by(it));
    let is_fast = act.write_for(&nodes[1..], 7) < FAST_US;
    is_fast
        && act.needless_error.is_none()
        && act.takeovers_by(b) > 0
        && nodes.map(|it| act.takeovers_by(it)) == takeovers
}

#[test]
#[ignore = "slow"]
fn the_clients_of_healthy_nodes_get_the_speed_of_the_healthy_owners() {
    check_safeguard(hands_over::<100>, Safeguard::SlowDiskYields);
    check(hands_over::<300>, &[]);
    check(hands_over::<700>, &[]);
}

#[test]
fn a_group_across_data_centres_leaves_a_slow_disk_too() {
    let spread = |world: &mut World| {
        for (at, server) in world.servers.iter_mut().enumerate() {
            server.info.member.dc = format!("dc{at}");
        }
    };
    assert_eq!(play_on(spread, hands_over::<300>, LevelPlan::Latest, 1, None), Ok(()));
}

#[test]
fn a_namespace_that_announces_expiry_leaves_a_slow_disk_and_announces_each_key_once() {
    let scenario: Scenario = |act, nodes @ [_, b, _, d, _]| {
        let events = Change::Events(act.namespace, Classes::parse("Ex").unwrap());
        act.world.hand(b, Input::ChangeRing(events));
        act.wait(PATIENCE_US);
        assert!(act.world.await_listening(d));
        let subscriptions = act.world.servers[d].node.as_mut().unwrap().subscriptions_mut();
        subscriptions.subscribe(SubscriberId(1), Kind::Pattern, b"__keyevent@*expired");
        // The keys expire before, during and after the hand-over.
        for key in 0..30 {
            act.command(d, &format!("psetex k{key} {} v", 500 + 97 * key));
        }
        let has_handed_over = hands_over::<300>(act, nodes);
        let mut keys: Vec<_> = (act.world.channel_events.iter())
            .filter_map(|event| match event {
                ChannelEvent::Deliver(message, _) => Some(message.payload.clone()),
                _ => None,
            })
            .collect();
        let events = keys.len();
        keys.sort();
        keys.dedup();
        assert_eq!((events, keys.len()), (30, 30));
        has_handed_over
    };
    check(scenario, &[]);
}

#[test]
fn an_idle_node_finds_out_whether_its_disk_has_recovered() {
    let scenario: Scenario = |act, [a, b, ..]| {
        act.set_disk(a, 100);
        act.write_for(&[b], 1);
        let takeovers = act.takeovers_by(a);
        act.wait(12_000 * MS);
        act.ask(b, Call::Write);
        let has_stayed_away = act.takeovers_by(a) == takeovers;
        act.wait(2_000 * MS);
        act.set_disk(a, 0);
        act.wait(6_500 * MS);
        act.ask(b, Call::Write);
        has_stayed_away && act.takeovers_by(a) > takeovers
    };
    check(scenario, &[]);
}

fn nobody_yields<const SLOW_NODES: usize>(act: &mut Act<'_>, nodes: [usize; 5]) -> bool {
    for &node in &nodes[..SLOW_NODES] {
        act.set_disk(node, 60);
    }
    act.write_for(&nodes, 8);
    act.needless_error.is_none() && nodes.iter().all(|&it| act.bypasses_by(it) == 0)
}

#[test]
#[ignore = "slow"]
fn no_node_yields_if_all_or_most_disks_are_slow() {
    let mutations = [Mutation::Unguarded(Safeguard::CompareDisks)];
    check_mutations(nobody_yields::<5>, &mutations);
    check_mutations(nobody_yields::<3>, &mutations);
}

#[test]
fn a_disk_that_is_slow_again_and_again_does_not_move_the_leader_each_time() {
    let scenario: Scenario = |act, [a, b, ..]| {
        for _ in 0..4 {
            act.set_disk(a, 100);
            act.write_for(&[b], 1);
            act.set_disk(a, 0);
            act.wait(7_000 * MS);
        }
        act.bypasses_by(b) == 2
    };
    check_safeguard(scenario, Safeguard::LongerRecovery);
}

#[test]
fn a_write_runs_at_the_next_owner_if_the_leader_cannot_read_its_key_in_time() {
    let scenario: Scenario = |act, [a, _, _, d, _]| {
        act.command(d, "incr n");
        act.wait(NOTICE_US);
        // The restart empties the leader's cache, and makes it too tolerant to yield.
        act.world.common.options.late_ms = 10_000;
        act.restart(a);
        act.wait(PATIENCE_US);
        act.ask(d, Call::Write);
        act.wait(NOTICE_US);
        act.set_disk(a, 1_500);
        act.command(d, "incr n").is_some_and(|it| it == "2")
    };
    check_safeguard(scenario, Safeguard::NextOwner);
}
