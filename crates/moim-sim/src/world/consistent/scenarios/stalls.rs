//! Requests go round a leader that has stalled or has a slow disk.

use moim_protocol::mutations::Mutation;
use moim_protocol::rule::Safeguard;

use super::{MS, Stage, play};

/// Plays a scenario with and without the rule.
#[track_caller]
fn check(scenario: fn(&mut Stage<'_>)) {
    for mutation in [None, Some(Mutation::Unguarded(Safeguard::BypassInGroups))] {
        assert_eq!(play(scenario, mutation), [None, None, None]);
    }
}

impl Stage<'_> {
    fn may_bypass(&self) -> bool {
        self.act.world.options().keeps(Safeguard::BypassInGroups)
    }

    fn takeovers(&self) -> [u64; 5] {
        self.nodes.map(|it| self.act.world.servers[it].node.as_ref().unwrap().stats().takeovers)
    }

    /// Increments at the nodes from this position on, in turn. No request may fail.
    fn increment_in_turn(&mut self, first: usize, rounds: usize) {
        for node in self.nodes[first..].repeat(rounds) {
            assert!(self.increment(node));
            self.wait(50 * MS);
        }
    }
}

/// Pauses the leader of a busy group, and sends a request to the node at this position.
fn pause_leader<const CLIENT: usize>(stage: &mut Stage<'_>) {
    let (leader, client) = (stage.nodes[0], stage.nodes[CLIENT]);
    assert!(stage.increment(client));
    stage.act.world.servers[leader].paused = true;
    let paused_us = stage.act.world.now_us;
    assert!(stage.increment(client));
    let waited_ms = (stage.act.world.now_us - paused_us) / MS;
    assert_eq!(waited_ms < 150, stage.may_bypass(), "{waited_ms} ms");

    // The old leader yields when it runs again, so its own clients do not take the group back.
    stage.act.world.servers[leader].paused = false;
    stage.act.world.plan_turn(leader);
    stage.wait(200 * MS);
    let takeovers = stage.takeovers();
    stage.increment_in_turn(0, 2);
    assert!(stage.takeovers() == takeovers || !stage.may_bypass());
}

#[test]
fn a_request_does_not_wait_until_a_paused_leader_counts_as_silent() {
    check(pause_leader::<1>);
    check(pause_leader::<2>);
    check(pause_leader::<3>);
}

#[test]
fn the_next_owner_leads_while_the_first_has_a_slow_disk() {
    check(|stage| {
        let leader = stage.nodes[0];
        stage.act.world.servers[leader].disk_slow_us = 300 * MS;
        stage.increment_in_turn(1, 5);
        let takeovers = stage.takeovers();
        assert_eq!(takeovers[1] > 0, stage.may_bypass());
        stage.increment_in_turn(0, 2);
        assert_eq!(stage.takeovers(), takeovers);

        stage.act.world.servers[leader].disk_slow_us = 0;
        stage.wait(7_000 * MS);
        stage.increment_in_turn(0, 1);
        assert_eq!(stage.takeovers()[0] > takeovers[0], stage.may_bypass());
    });
}
