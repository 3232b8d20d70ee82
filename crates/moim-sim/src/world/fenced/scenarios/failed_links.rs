//! A failed link or a silent owner neither brings a replaced value back nor moves a leader.

use moim_core::object::Draft;
use moim_core::quorum::Level;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::Safeguard;
use moim_protocol::{Input, Outcome, Request};

use super::{
    Act, Cut, Kind, MOMENT_US, MS, NOTICE_US, PATIENCE_US, Scenario, between, check,
    check_mutations,
};
use crate::check::serial::Call;
use crate::plan::{LevelPlan, Plan, Settings, Workload};
use crate::profile::{Profile, Shape};
use crate::random::Random;
use crate::world::World;

impl Act<'_> {
    fn begin_put(&mut self, node: usize, name: &str, value: &str) -> u64 {
        let value = Draft::new(value.as_bytes());
        self.send(
            node,
            Self::key(0, name),
            Action::Put { value, expiry: Expiry::Never, context: None },
        )
    }

    fn is_written(&mut self, look: u64) -> bool {
        matches!(self.outcome(look), Some(Outcome::Written { .. }))
    }

    fn is_old(&mut self, node: usize, name: &str) -> bool {
        let look = self.send(node, Self::key(0, name), Action::Get);
        let Some(Outcome::Found(found)) = self.outcome(look) else { panic!("the read has failed") };
        found.versions.iter().any(|it| it.value().is_some_and(|it| it == "old"))
    }

    /// Lets A and C store a write of D, which a client reads. The rival then replaces the value, or A deletes it. D does not hear
    /// C, and its write has not reached B yet. Returns that write.
    fn replace_unfinished_write(&mut self, [a, b, c, d, rival]: [usize; 5], name: &str) -> u64 {
        self.cut(&[(c, d), (d, b)], Cut::Hold);
        let look = self.begin_put(d, name, "old");
        self.wait(MS);
        if name.starts_with("deleted") {
            self.wait(MOMENT_US);
            assert!(self.is_old(a, name));
            assert_eq!(self.command(a, &format!("del {name}")).as_deref(), Some("1"));
            return look;
        }
        // B gets the new value so early that it could have been acknowledged before D's write began.
        let links = [(rival, a), (rival, c), (b, a), (b, c)];
        self.cut(&links, Cut::Hold);
        let new = self.begin_put(rival, name, "new");
        assert!(self.is_old(a, name));
        self.heal(&links);
        assert!(self.is_written(new) && !self.is_old(a, name));
        look
    }
}

/// Whether `play` returns true for each order of the owners, and for each way to replace a value.
fn in_all_orders(
    [a, b, c, d, rival]: [usize; 5],
    mut play: impl FnMut([usize; 5], &str) -> bool,
) -> bool {
    let orders = [[a, b, c], [a, c, b], [b, a, c], [b, c, a], [c, a, b], [c, b, a]];
    orders.into_iter().all(|[a, b, c]| {
        ["deleted", "replaced"].iter().all(|how| play([a, b, c, d, rival], &format!("{how}{a}{b}")))
    })
}

#[test]
fn a_write_that_was_read_and_replaced_succeeds_and_does_not_return() {
    let scenario: Scenario = |act, nodes| {
        in_all_orders(nodes, |nodes @ [a, b, c, d, _], name| {
            let look = act.replace_unfinished_write(nodes, name);
            act.heal(&[(d, b)]);
            let is_written = act.is_written(look);
            act.heal(&[(c, d)]);
            act.wait(NOTICE_US);
            is_written && !act.is_old(a, name)
        })
    };
    let safeguards = [Safeguard::SilentOwners, Safeguard::Detours];
    check_mutations(scenario, &safeguards.map(Mutation::Unguarded));
}

#[test]
fn a_replaced_write_does_not_return_if_an_owner_that_has_served_it_restarts() {
    let scenario: Scenario = |act, nodes| {
        let mut down_us = [MOMENT_US, MOMENT_US, PATIENCE_US, PATIENCE_US].into_iter().cycle();
        in_all_orders(nodes, |nodes @ [a, b, c, d, _], name| {
            let look = act.replace_unfinished_write(nodes, name);
            act.wait(MOMENT_US);
            act.world.crash_now(c, true);
            act.heal(&[(d, b), (c, d)]);
            act.wait(down_us.next().unwrap());
            act.world.start(c);
            act.outcome(look);
            act.wait(3 * NOTICE_US);
            !act.is_old(a, name)
        })
    };
    check_mutations(scenario, &[Mutation::Unguarded(Safeguard::SilentOwners)]);
}

/// C has served D's write, and replaces it only after a restart.
#[test]
fn a_replaced_write_does_not_return_if_an_owner_replaces_it_after_a_restart() {
    let scenario: Scenario = |act, nodes| {
        in_all_orders(nodes, |[a, b, c, d, rival], name| {
            act.cut(&[(c, d), (d, b)], Cut::Hold);
            let look = act.begin_put(d, name, "old");
            act.wait(MS);
            let links = [(rival, a), (rival, c), (b, a), (b, c)];
            act.cut(&links, Cut::Hold);
            let new = act.begin_put(rival, name, "new");
            assert!(act.is_old(a, name));
            act.world.crash_now(c, true);
            act.heal(&links);
            act.heal(&[(d, b)]);
            assert!(act.is_written(new));
            act.cut(&between(&[c], &[d]), Cut::Hold);
            act.world.start(c);
            act.wait(NOTICE_US);
            assert!(!act.is_old(c, name));
            act.heal(&between(&[c], &[d]));
            act.outcome(look);
            act.wait(3 * NOTICE_US);
            !act.is_old(a, name)
        })
    };
    check_mutations(scenario, &[Mutation::DisplacedForgotten]);
}

/// D has last heard that C is draining, although C serves again.
#[test]
fn a_replaced_write_does_not_return_if_an_owner_has_restarted_behind_a_failed_link() {
    let scenario: Scenario = |act, nodes @ [a, b, c, d, _]| {
        act.world.hand(c, Input::Stop);
        act.wait(MOMENT_US);
        act.cut(&between(&[c], &[d]), Cut::Lose);
        act.restart(c);
        act.wait(PATIENCE_US);
        let look = act.replace_unfinished_write(nodes, "replaced");
        act.heal(&[(d, b)]);
        act.is_written(look) && !act.is_old(a, "replaced")
    };
    check_mutations(scenario, &[Mutation::Unguarded(Safeguard::SilentOwners)]);
}

/// Lets all these nodes begin a write of one key at once, ten times.
fn begin_race(act: &mut Act<'_>, nodes: &[usize]) -> Vec<u64> {
    let mut looks = Vec::new();
    for _ in 0..10 {
        looks.extend(nodes.iter().map(|&node| act.begin_put(node, "raced", "value")));
        act.wait(10 * MS);
    }
    looks
}

/// Whether all writes of such a race succeed.
fn race(act: &mut Act<'_>, nodes: &[usize]) -> bool {
    begin_race(act, nodes).into_iter().all(|look| act.is_written(look))
}

/// E hears of C's stop later than the others, so they cannot rule out that it reads from C.
#[test]
fn racing_writes_succeed_while_an_owner_stops() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        act.cut(&[(c, e)], Cut::Hold);
        act.world.hand(c, Input::Stop);
        let looks = begin_race(act, &[a, b, d]);
        act.heal(&[(c, e)]);
        act.wait(MOMENT_US);
        act.world.crash_now(c, true);
        looks.into_iter().all(|look| act.is_written(look))
    };
    check_mutations(scenario, &[Mutation::Unguarded(Safeguard::Detours)]);
}

#[test]
fn racing_writes_succeed_while_an_owner_is_down_or_behind_a_failed_link() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        // The first writes of each race begin before any node has noticed the fault.
        act.cut(&between(&[c], &[d]), Cut::Lose);
        let round_link = race(act, &[a, b, d, e]) && race(act, &[a, b, d, e]);
        act.heal(&between(&[c], &[d]));
        act.wait(NOTICE_US);
        act.world.servers[c].paused = true;
        act.wait(2 * MS);
        let beside_pause = race(act, &[a, b, d, e]) && race(act, &[a, b, d, e]);
        act.world.crash_now(c, true);
        round_link && beside_pause && race(act, &[a, b, d, e])
    };
    check(scenario, &[]);
}

/// C misses the step, and D misses its reply. Only A and B can then remember the request.
#[test]
fn a_retry_at_level_all_succeeds_if_one_owner_has_missed_its_step() {
    let scenario: Scenario = |act, [a, b, c, d, _]| {
        let filters =
            [act.lose(Kind::Consensus, vec![(a, c)]), act.lose(Kind::Answer, vec![(a, d)])];
        let request = Request { w: Some(Level::All), ..act.transaction(0, &["incr n"]) };
        let look = act.world.begin_request(d, request);
        act.wait(MOMENT_US);
        // A takeover would bring the group's last step to C.
        act.ask(a, Call::Write);
        act.wait(MOMENT_US);
        act.world.servers[a].paused = true;
        act.wait(5 * MOMENT_US);
        act.world.servers[a].paused = false;
        act.world.plan_turn(a);
        for filter in filters {
            act.world.network.unfilter(filter);
        }
        let key = Act::key(0, "n");
        act.reply(look).is_some_and(|it| it == "1")
            && [a, b, c].into_iter().all(|owner| act.has_copy(owner, &key))
    };
    check_mutations(scenario, &[Mutation::Unguarded(Safeguard::CompletedRetries)]);
}

/// Cuts each link of three servers in turn, while all nodes update six slots. Returns whether no
/// update has failed, and no leader has been bypassed.
fn keeps_leaders(shards: usize, mutation: Option<Mutation>) -> bool {
    let settings = Settings {
        profile: Some(Profile::Calm),
        workload: Some(Workload::Fenced),
        ring_changes: Some(false),
        level: Some(LevelPlan::Latest),
        layout: format!("Nx{shards}").parse().ok(),
        mutation,
        ..Settings::of_seed(1)
    };
    let drawn = Plan::draw(&settings, &mut Random::new(1));
    let plan = Plan {
        nodes: 3 * shards,
        shards,
        shape: Shape { n: 3, r: 2, w: 2, ..Profile::Calm.shape() },
        clocks: vec![(0, 0); 3 * shards],
        idle_copies: None,
        by_centre: [0; 3],
        latency_us: (200, 500),
        sync_us: (150, 500),
        ..drawn
    };
    let mut world = World::with_plan(&settings, plan);
    assert!(world.run_until(20_000 * MS, World::is_ready));
    let mut act = Act::new(&mut world, Random::new(1), true);
    act.slots.resize(6, Vec::new());
    for (one, other) in [(0, 1), (1, 2), (2, 0)] {
        act.wait(2 * NOTICE_US);
        let links = act.world.between_servers(between(&[one * shards], &[other * shards]));
        act.cut(&links, Cut::Hold);
        for turn in 0..72 {
            act.begin_at(turn % (3 * shards), turn / 12, Call::Write);
            act.wait(4 * MS);
        }
        act.wait(2 * NOTICE_US);
        act.heal(&links);
    }
    act.wait(NOTICE_US);
    act.open.is_empty()
        && act.needless_error.is_none()
        && act.world.nodes().all(|node| node.stats().leaders_bypassed == 0)
}

#[test]
fn a_failed_link_between_servers_with_shards_moves_no_leader() {
    for shards in 2..=4 {
        assert!(keeps_leaders(shards, None), "{shards} shards");
        let mutation = Mutation::Unguarded(Safeguard::OtherMachine);
        assert!(!keeps_leaders(shards, Some(mutation)), "{shards} shards");
    }
}
