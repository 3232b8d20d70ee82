//! Fixed sequences of faults for the rules that random runs rarely put to the test. Each must pass, and must give a client a
//! wrong reply when its rule is switched off.
//!
//! A, B and C own the slot, in this order. D and E do not. A leads the slot's group when a scenario begins.

mod failed_links;
mod fetches;
mod five_owners;
mod omitted_values;
mod plain_writes;
mod shared_syncs;
mod single_voter;
mod slow_disks;

use moim_core::object::Draft;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::membership::Change;
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::{FenceRule, Safeguard};
use moim_protocol::{Input, Outcome};

use super::{Act, MS, PATIENCE_US, replies};
use crate::check::Property;
use crate::check::serial::Call;
use crate::plan::{LevelPlan, Plan, Settings, Workload};
use crate::profile::{Profile, Shape};
use crate::random::Random;
use crate::step::text_of;
use crate::world::World;
use crate::world::kinds::Kind;
use crate::world::network::{Cut, Link};

/// Long enough for all nodes to notice a cut.
const NOTICE_US: u64 = 700 * MS;

/// Long enough for a request to get as far as it can.
const MOMENT_US: u64 = 30 * MS;

/// Returns whether the replies that the scenario judges itself are right.
type Scenario<const NODES: usize = 5> = fn(&mut Act<'_>, [usize; NODES]) -> bool;

fn play<const NODES: usize>(
    scenario: Scenario<NODES>,
    level: LevelPlan,
    seed: u64,
    mutation: Option<Mutation>,
) -> Result<(), String> {
    play_on(|_| {}, scenario, level, seed, mutation)
}

/// Plays a scenario on a cluster that `prepare` has changed before its founding. All nodes but
/// two own each key.
fn play_on<const NODES: usize>(
    prepare: fn(&mut World),
    scenario: Scenario<NODES>,
    level: LevelPlan,
    seed: u64,
    mutation: Option<Mutation>,
) -> Result<(), String> {
    let settings = Settings {
        profile: Some(Profile::Calm),
        workload: Some(Workload::Fenced),
        ring_changes: Some(false),
        level: Some(level),
        mutation,
        ..Settings::of_seed(seed)
    };
    let n = u8::try_from(NODES - 2).unwrap();
    let plan = Plan {
        nodes: NODES,
        shape: Shape { n, r: n / 2 + 1, w: n / 2 + 1, ..Profile::Calm.shape() },
        clocks: vec![(0, 0); NODES],
        idle_copies: None,
        by_centre: [0, 0, 0],
        latency_us: (200, 500),
        sync_us: (150, 500),
        large_collection_bytes: None,
        ..Plan::draw(&settings, &mut Random::new(seed))
    };
    let mut world = World::with_plan(&settings, plan);
    prepare(&mut world);
    assert!(world.run_until(20_000 * MS, World::is_ready));
    let mut act = Act::new(&mut world, Random::new(seed), true);
    act.slots.push(Vec::new());
    let mut nodes = act.owners();
    nodes.extend((0..NODES).filter(|it| !act.owners().contains(it)));
    act.wait(2_000 * MS);
    act.ask(nodes[0], Call::Write);
    act.wait(NOTICE_US);
    let is_right = scenario(&mut act, nodes.try_into().unwrap());
    match act.audit() {
        Err((
            Property::AnswersHaveAnOrder | Property::CopiesConverge | Property::NodesRun,
            what,
        )) => Err(what),
        // A scenario has several faults, so errors and merging steps are allowed.
        _ => is_right.then_some(()).ok_or_else(|| "a reply is wrong".to_owned()),
    }
}

#[track_caller]
fn check(scenario: Scenario, rules: &[FenceRule]) {
    check_mutations(scenario, &rules.iter().copied().map(Mutation::Unfenced).collect::<Vec<_>>());
}

#[track_caller]
fn check_safeguard(scenario: Scenario, safeguard: Safeguard) {
    check_mutations(scenario, &[Mutation::Unguarded(safeguard)]);
}

#[track_caller]
fn check_mutations(scenario: Scenario, mutations: &[Mutation]) {
    check_at(LevelPlan::Latest, scenario, mutations);
}

#[track_caller]
fn check_at<const NODES: usize>(
    level: LevelPlan,
    scenario: Scenario<NODES>,
    mutations: &[Mutation],
) {
    for seed in 1..=2 {
        assert_eq!(play(scenario, level, seed, None), Ok(()), "seed {seed}");
        for &mutation in mutations {
            assert!(
                play(scenario, level, seed, Some(mutation)).is_err(),
                "{mutation:?} went unnoticed with seed {seed}"
            );
        }
    }
}

/// The links in both directions between two sets of nodes.
fn between(one: &[usize], other: &[usize]) -> Vec<Link> {
    one.iter().flat_map(|&a| other.iter().flat_map(move |&b| [(a, b), (b, a)])).collect()
}

impl Act<'_> {
    fn ask(&mut self, node: usize, call: Call) {
        let look = self.begin(node, call);
        self.await_end(look);
    }

    fn await_end(&mut self, look: u64) {
        let until_us = self.world.now_us + PATIENCE_US;
        while self.open.contains_key(&look) && self.world.now_us < until_us {
            self.wait(MS);
        }
        self.wait(MS);
    }

    /// The text of the reply to a command, if it has one.
    fn reply(&mut self, look: u64) -> Option<String> {
        let reply = replies(&self.outcome(look)?).pop()?;
        Some(String::from_utf8_lossy(&text_of(&reply)?).into_owned())
    }

    fn command(&mut self, node: usize, line: &str) -> Option<String> {
        let look = self.send_commands(node, 0, &[line]);
        self.reply(look)
    }

    /// Starts a plain `SET` of the key `n` to 0.
    fn begin_reset(&mut self, node: usize) -> u64 {
        let put = Action::Put { value: Draft::new(b"0"), expiry: Expiry::Never, context: None };
        self.send(node, Self::key(0, "n"), put)
    }

    /// Creates the key `n`. An increment that creates it in a split would outrank all earlier writes.
    fn create_counter(&mut self, node: usize) {
        self.command(node, "mset n 0");
        self.wait(NOTICE_US);
    }

    fn restart(&mut self, node: usize) {
        self.world.crash_now(node, true);
        self.world.start(node);
    }

    fn cut(&mut self, links: &[Link], manner: Cut) {
        for &link in links {
            self.world.network.cut(link, manner);
        }
    }

    fn heal(&mut self, links: &[Link]) {
        for &link in links {
            self.world.heal(link);
        }
    }

    fn lose(&mut self, kind: Kind, links: Vec<Link>) -> u64 {
        self.world.network.filter(links, kind)
    }

    /// Whether the key `n` has this value once everything has healed and been repaired.
    fn ends_with(&mut self, value: &str) -> bool {
        self.world.heal_all();
        self.wait(30_000 * MS);
        self.command(0, "get n").is_some_and(|it| it == value)
    }
}

#[test]
fn a_read_does_not_see_a_part_of_a_step() {
    let scenario: Scenario = |act, [a, b, c, ..]| {
        let filter = act.lose(Kind::Chosen, between(&[a], &[b, c]));
        act.begin(a, Call::Write);
        act.wait(MOMENT_US);
        act.begin(a, Call::GetCounter);
        act.wait(MOMENT_US);
        act.world.crash_now(a, true);
        act.world.network.unfilter(filter);
        let filter = act.lose(Kind::Prepare, between(&[b], &[c]));
        act.begin(b, Call::GetString);
        act.wait(8 * MOMENT_US);
        act.world.network.unfilter(filter);
        true
    };
    check(scenario, &[]);
}

#[test]
fn a_step_that_only_its_leader_has_stored_is_finished_by_the_next() {
    let scenario: Scenario = |act, [a, b, c, d, _]| {
        act.lose(Kind::Chosen, between(&[a], &[b, c]));
        let look = act.begin(d, Call::Write);
        act.wait(MOMENT_US);
        act.world.crash_now(a, true);
        act.await_end(look);
        act.needless_error.is_none()
    };
    check(scenario, &[]);
}

#[test]
fn a_retry_does_not_repeat_a_step_whose_reply_was_lost_with_its_leader() {
    let scenario: Scenario = |act, [a, _, _, d, _]| {
        act.lose(Kind::Answer, vec![(a, d)]);
        let look = act.begin(d, Call::Write);
        act.wait(MOMENT_US);
        act.world.crash_now(a, true);
        act.await_end(look);
        act.needless_error.is_none()
    };
    check(scenario, &[FenceRule::Recall]);
}

#[test]
fn a_step_that_is_acknowledged_before_the_other_owners_store_it_survives_its_leader() {
    let scenario: Scenario = |act, [a, b, c, d, _]| {
        act.lose(Kind::Consensus, between(&[a], &[c]));
        act.lose(Kind::Write, between(&[a], &[c]));
        act.lose(Kind::Chosen, between(&[a], &[b]));
        act.ask(a, Call::Write);
        act.world.crash_now(a, true);
        act.wait(PATIENCE_US);
        // No request has arrived, so B itself has had its vote settled.
        let is_settled = act.world.nodes().all(|node| node.stats().open_votes == 0);
        act.ask(d, Call::Write);
        is_settled
    };
    check(scenario, &[FenceRule::Recover, FenceRule::Settle]);
}

#[test]
fn a_deposed_leader_does_not_replace_the_vote_for_an_acknowledged_step() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        // B acknowledges a step for which C has only voted. A has not heard of B's ballot.
        let links = between(&[a], &[b, c, d, e]);
        act.cut(&links, Cut::Lose);
        act.wait(NOTICE_US);
        act.lose(Kind::Chosen, between(&[b], &[c]));
        act.ask(b, Call::Write);
        act.world.crash_now(b, true);
        act.lose(Kind::Prepare, vec![(c, a)]);
        act.lose(Kind::Entries, vec![(c, a)]);
        act.heal(&links);
        act.wait(NOTICE_US);
        act.ask(a, Call::Write);
        true
    };
    check(scenario, &[FenceRule::Promise]);
}

#[test]
fn a_step_of_level_6_that_only_its_leader_has_stored_is_finished_at_the_latest_level() {
    let scenario: Scenario = |act, [a, b, c, d, _]| {
        let filter = act.lose(Kind::Chosen, between(&[a], &[b, c]));
        let look = act.begin(d, Call::Write);
        act.wait(MOMENT_US);
        assert!(act.world.raise_level());
        act.world.crash_now(a, true);
        act.world.network.unfilter(filter);
        act.await_end(look);
        act.ask(b, Call::Write);
        act.command(c, "get counter").is_some_and(|it| it == "3")
    };
    check_at(LevelPlan::Upgrade, scenario, &[]);
}

/// Leaves a vote on A alone. Its client gets a timeout, and another client then sees that the step has not run.
fn leave_vote_on_leader(act: &mut Act<'_>, [a, b, c, d, other]: [usize; 5]) -> bool {
    act.lose(Kind::Accept, between(&[a], &[b, c]));
    act.begin(d, Call::Write);
    act.wait(MOMENT_US);
    act.cut(&between(&[a, d], &[b, c, other]), Cut::Lose);
    act.restart(a);
    act.wait(PATIENCE_US);
    act.ask(b, Call::GetCounter);
    true
}

#[test]
fn the_vote_of_a_restarted_leader_is_settled_without_a_request() {
    check(leave_vote_on_leader, &[]);
}

#[test]
fn a_step_that_failed_on_an_isolated_leader_never_takes_effect() {
    let scenario: Scenario = |act, nodes @ [a, b, c, ..]| {
        leave_vote_on_leader(act, nodes);
        act.world.heal_all();
        // Only A can take the group over, so its own vote is among the promises.
        act.lose(Kind::Prepare, vec![(b, a), (b, c), (c, a), (c, b)]);
        act.wait(NOTICE_US);
        act.ask(a, Call::Audit);
        true
    };
    check(scenario, &[]);
}

#[test]
fn a_failed_step_does_not_take_effect_after_a_step_that_only_read() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        let (filter, links) =
            (act.lose(Kind::Accept, between(&[a], &[b, c])), between(&[a, d], &[b, c, e]));
        act.begin(d, Call::Write);
        act.wait(MOMENT_US);
        act.cut(&links, Cut::Lose);
        act.restart(a);
        act.wait(PATIENCE_US);
        act.ask(b, Call::Audit);
        act.world.crash_now(b, true);
        act.world.network.unfilter(filter);
        act.heal(&links);
        act.wait(PATIENCE_US);
        true
    };
    check(scenario, &[]);
}

#[test]
fn a_deposed_leader_does_not_read_a_part_of_a_step() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        // Only B stores a step, and a read brings one of its keys to C. A has not heard of B's ballot.
        let links = between(&[a], &[b, c, d, e]);
        act.cut(&links, Cut::Lose);
        act.wait(NOTICE_US);
        act.lose(Kind::Chosen, between(&[b], &[c]));
        act.lose(Kind::Entries, act.world.all_links());
        act.begin(b, Call::Write);
        act.wait(2_200 * MS);
        act.ask(b, Call::GetCounter);
        act.world.crash_now(b, true);
        act.lose(Kind::Prepare, vec![(c, a)]);
        act.heal(&links);
        act.wait(NOTICE_US);
        act.ask(a, Call::Audit);
        true
    };
    check(scenario, &[]);
}

#[test]
fn a_request_that_may_have_run_waits_for_room_at_the_next_leader() {
    let scenario: Scenario = |act, [a, b, _, d, _]| {
        let limit = std::mem::replace(&mut act.world.common.options.operations_max, 1);
        act.restart(b);
        act.world.common.options.operations_max = limit;
        act.wait(PATIENCE_US);
        act.create_counter(d);
        act.lose(Kind::Answer, vec![(a, d)]);
        let looks = [d; 2].map(|node| {
            let look = act.send_commands(node, 0, &["incr n"]);
            act.wait(MOMENT_US);
            look
        });
        act.world.crash_now(a, true);
        looks.into_iter().all(|look| act.reply(look).is_some()) && act.ends_with("2")
    };
    check_safeguard(scenario, Safeguard::RetryInDoubt);
}

#[test]
fn an_attempt_that_a_retry_has_overtaken_does_not_run() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        act.cut(&between(&[a], &[b, c, d, e]), Cut::Hold);
        act.ask(d, Call::Write);
        act.heal(&between(&[a], &[b, c, e]));
        act.wait(MOMENT_US);
        act.ask(a, Call::Write);
        act.needless_error.is_none()
    };
    check(scenario, &[FenceRule::FreshAttempts]);
}

#[test]
fn a_late_retry_does_not_take_a_job_after_a_later_one_found_none() {
    let scenario: Scenario = |act, [a, _, _, d, _]| {
        // The first attempt's answer is lost, so the second is a retry. It waits in the link, and the third goes round it.
        let filter = act.lose(Kind::Answer, vec![(a, d)]);
        let look = act.send_commands(d, 0, &["lpop jobs"]);
        act.wait(MOMENT_US);
        act.world.network.unfilter(filter);
        act.cut(&[(a, d)], Cut::Hold);
        act.wait(200 * MS);
        act.cut(&[(d, a)], Cut::Hold);
        act.heal(&[(a, d)]);
        let popped = act.reply(look);
        act.command(a, "rpush jobs job");
        act.heal(&[(d, a)]);
        act.wait(MOMENT_US);
        popped.is_none() && act.command(a, "llen jobs").is_some_and(|it| it == "1")
    };
    check(scenario, &[FenceRule::KeepRetries]);
}

#[test]
fn owners_that_have_restarted_do_not_deny_that_a_request_has_run() {
    let scenario: Scenario = |act, [a, b, c, d, _]| {
        let put_off =
            moim_protocol::Request { timeout_ms: Some(20_000), ..act.transaction(0, &["incr n"]) };
        act.lose(Kind::Answer, vec![(a, d)]);
        act.world.begin_request(d, put_off);
        act.wait(NOTICE_US);
        act.world.servers[d].paused = true;
        for owner in [a, b, c] {
            act.restart(owner);
        }
        act.wait(PATIENCE_US);
        act.ends_with("1")
    };
    check(scenario, &[FenceRule::Reach]);
}

#[test]
fn a_request_does_not_run_on_both_sides_of_a_split() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        act.cut(&between(&[a, b], &[c]), Cut::Lose);
        act.lose(Kind::Answer, vec![(a, d)]);
        act.send_commands(d, 0, &["incr n"]);
        act.wait(4 * MOMENT_US);
        act.cut(&between(&[a, b], &[d, e]), Cut::Lose);
        act.wait(PATIENCE_US);
        // Both sides go on serving.
        act.command(a, "incrby n 10").is_some()
            && act.command(d, "incrby n 100").is_some()
            && act.ends_with("111")
    };
    check(scenario, &[FenceRule::NoRerun]);
}

#[test]
fn a_plain_write_that_failed_on_an_isolated_node_erases_no_increments() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        act.create_counter(a);
        act.cut(&between(&[a], &[b, c, d, e]), Cut::Hold);
        let look = act.begin_reset(a);
        let has_failed = matches!(act.outcome(look), Some(Outcome::Failed(_)));
        act.wait(NOTICE_US);
        act.command(b, "incrby n 20");
        has_failed && act.ends_with("20")
    };
    check(scenario, &[FenceRule::OwnLast, FenceRule::Deadline]);
}

#[test]
fn a_plain_write_that_has_reached_one_owner_erases_no_later_increments() {
    let scenario: Scenario = |act, [a, b, c, d, _]| {
        act.create_counter(a);
        act.cut(&between(&[d], &[a, b]), Cut::Lose);
        act.begin_reset(d);
        act.wait(MOMENT_US);
        act.world.crash_now(d, true);
        act.wait(NOTICE_US);
        act.world.servers[c].paused = true;
        act.command(a, "incrby n 20");
        act.ends_with("20")
    };
    check(scenario, &[FenceRule::Orphans]);
}

#[test]
fn a_request_waits_while_the_owners_have_only_just_stopped_hearing_its_node() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        // The other nodes report D as silent after 300 ms, as they do when it is paused.
        let links = [a, b, c, e].map(|to| (d, to));
        act.cut(&links, Cut::Hold);
        act.wait(550 * MS);
        let look = act.send_commands(d, 0, &["incr n"]);
        act.wait(MOMENT_US);
        act.heal(&links);
        act.reply(look).is_some() && act.ends_with("1")
    };
    check(scenario, &[]);
}

#[test]
fn one_failed_link_causes_no_change_of_leader() {
    let scenario: Scenario = |act, [a, b, ..]| {
        act.cut(&between(&[a], &[b]), Cut::Lose);
        for node in [b, a].repeat(10) {
            act.ask(node, Call::Write);
        }
        act.needless_error.is_none()
            && act.world.nodes().map(|it| it.stats().fence_takeovers).sum::<u64>() == 1
    };
    check(scenario, &[FenceRule::Relay, FenceRule::Fence]);
}

#[test]
fn a_ring_change_waits_for_an_open_vote() {
    let scenario: Scenario = |act, [a, b, c, ..]| {
        act.lose(Kind::Chosen, act.world.all_links());
        act.lose(Kind::Prepare, act.world.all_links());
        act.begin(a, Call::Write);
        act.wait(MOMENT_US);
        let leaving = act.world.servers[c].id();
        act.world.hand(b, Input::ChangeRing(Change::Leave(leaving)));
        act.wait(30_000 * MS);
        act.world.latest_record().is_some_and(|record| record.next.is_some())
    };
    check(scenario, &[FenceRule::MoveWaits]);
}

#[test]
fn a_node_that_returns_does_not_read_its_old_copy_with_a_fallback() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        act.cut(&between(&[c], &[a, b, d, e]), Cut::Lose);
        act.wait(NOTICE_US);
        act.ask(a, Call::Write);
        act.heal(&between(&[c], &[d, e]));
        act.wait(NOTICE_US);
        act.ask(c, Call::GetCounter);
        true
    };
    check(scenario, &[FenceRule::Consent]);
}

#[test]
fn a_node_that_returns_does_not_count_itself_as_a_fallback_beside_an_old_copy() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        act.cut(&between(&[d], &[a, b, c, e]), Cut::Lose);
        act.wait(NOTICE_US);
        act.heal(&between(&[d], &[c]));
        act.wait(NOTICE_US);
        act.lose(Kind::Consensus, between(&[a], &[c]));
        act.ask(a, Call::Write);
        act.ask(d, Call::GetCounter);
        true
    };
    check(scenario, &[FenceRule::Consent]);
}

#[test]
fn a_node_that_the_other_owners_do_not_hear_does_not_read_its_old_copy() {
    let scenario: Scenario = |act, [a, b, c, ..]| {
        act.wait(3_000 * MS);
        act.cut(&[(c, a), (c, b)], Cut::Lose);
        act.wait(NOTICE_US);
        act.ask(a, Call::Write);
        act.ask(c, Call::GetCounter);
        true
    };
    check(scenario, &[FenceRule::Consent]);
}

#[test]
fn a_node_that_could_not_send_does_not_read_its_old_copy_with_a_fallback() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        act.wait(3_000 * MS);
        act.cut(&[(c, a), (c, b), (c, d), (c, e)], Cut::Lose);
        act.wait(5 * NOTICE_US);
        act.lose(Kind::Consensus, vec![(a, c), (b, c)]);
        act.ask(a, Call::Write);
        act.heal(&[(c, d), (c, e)]);
        act.wait(NOTICE_US / 2);
        act.ask(c, Call::GetCounter);
        true
    };
    check_safeguard(scenario, Safeguard::ReportedCuts);
}

/// Fails the link from the leader to an owner that has an open vote, while the group stays busy.
fn cut_off_voter(act: &mut Act<'_>, leader: usize, voter: usize) -> bool {
    act.lose(Kind::Chosen, vec![(leader, voter)]);
    act.ask(leader, Call::Write);
    act.cut(&between(&[leader], &[voter]), Cut::Lose);
    for _ in 0..40 {
        act.ask(leader, Call::Write);
        act.begin(voter, Call::GetCounter);
        act.wait(MOMENT_US);
    }
    act.wait(NOTICE_US);
    act.needless_error.is_none()
        && act.world.nodes().map(|it| it.stats().fence_takeovers).sum::<u64>() == 1
}

#[test]
fn an_owner_behind_a_failed_link_settles_its_vote_without_a_takeover() {
    check(|act, [a, b, ..]| cut_off_voter(act, a, b), &[]);
    check_safeguard(|act, [a, _, c, ..]| cut_off_voter(act, a, c), Safeguard::QuietSettling);
}

#[test]
fn a_step_that_failed_before_an_outage_erases_no_merged_increments() {
    let scenario: Scenario = |act, [a, b, c, ..]| {
        let filter = act.lose(Kind::Accept, between(&[a], &[b, c]));
        act.send_commands(a, 0, &["mset n 0"]);
        act.wait(MOMENT_US);
        act.world.crash_now(b, true);
        act.world.crash_now(c, true);
        act.world.network.unfilter(filter);
        act.wait(PATIENCE_US);
        act.command(a, "incrby n 20");
        act.world.start(b);
        act.wait(PATIENCE_US);
        act.ends_with("20")
    };
    check(scenario, &[]);
}

#[test]
fn a_large_reply_survives_its_leader() {
    let scenario: Scenario = |act, [a, _, _, d, _]| {
        let push = format!("rpush jobs {}", "j".repeat(600_000));
        act.command(a, &push);
        act.command(a, &push);
        act.lose(Kind::Answer, vec![(a, d)]);
        let look = act.send_commands(d, 0, &["lpop jobs", "lpop jobs"]);
        act.wait(3 * MOMENT_US);
        act.world.crash_now(a, true);
        act.reply(look).is_some_and(|job| job.len() == 600_000)
    };
    check(scenario, &[]);
}

#[test]
fn a_first_owner_with_a_stalled_disk_leaves_the_group_to_the_next() {
    let scenario: Scenario = |act, [a, _, _, d, e]| {
        act.world.servers[a].disk_slow_us = 10_000 * MS;
        for node in [d, e].repeat(200) {
            act.begin(node, Call::Write);
            act.wait(10 * MS);
        }
        act.wait(NOTICE_US);
        assert_eq!(act.needless_error, None);
        act.world.nodes().map(|it| it.stats().fence_takeovers).sum::<u64>() <= 5
    };
    check(scenario, &[]);
}

#[test]
fn a_step_that_began_in_time_gets_its_reply_after_the_deadline() {
    let scenario: Scenario = |act, [a, b, c, d, _]| {
        let filters =
            [Kind::Accept, Kind::Chosen].map(|kind| act.lose(kind, between(&[a], &[b, c])));
        let look = act.send_commands(d, 0, &["incr n"]);
        for filter in filters {
            act.wait(1_200 * MS);
            act.world.network.unfilter(filter);
        }
        act.reply(look).is_some_and(|it| it == "1")
    };
    check(scenario, &[]);
}

#[test]
fn a_step_waits_for_a_majority_that_is_briefly_silent() {
    let scenario: Scenario = |act, [a, b, c, d, e]| {
        let links = between(&[a], &[b, c, d, e]);
        act.cut(&links, Cut::Hold);
        let look = act.begin(a, Call::Write);
        act.wait(NOTICE_US);
        act.heal(&links);
        act.await_end(look);
        act.needless_error.is_none()
    };
    check(scenario, &[]);
}
