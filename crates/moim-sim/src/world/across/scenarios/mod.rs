//! Fixed sequences of faults. Each must pass, and must give a client a wrong reply when one of its rules is switched off.
//!
//! The key `HOME` is owned by A, B and C, in this order. The key `SECOND` is led by D, and E owns
//! it too. C is the coordinator, unless a scenario says otherwise. Its steps lock first, except in
//! `parts`.

mod load;
mod losses;
mod parts;

use moim_core::hidden::Hidden;
use moim_core::object::Draft;
use moim_core::object::paged::Shape;
use moim_core::quorum::Level;
use moim_core::ring::Slot;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::membership::Change;
use moim_protocol::message::Message;
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::{Namespace, WhenFull};
use moim_protocol::options::Options;
use moim_protocol::rule::WideRule;
use moim_protocol::{Input, Outcome, keyspace};

use super::{Act, MS, script, texts, transaction};
use crate::groups::Groups;
use crate::plan::{Plan, Settings, Workload};
use crate::profile::Profile;
use crate::random::Random;
use crate::world::World;
use crate::world::kinds::Kind;
use crate::world::network::{Cut, Link};

/// Long enough for all nodes to notice a cut, and to recover a step.
const NOTICE_US: u64 = 1_500 * MS;

/// Long enough for a request to get as far as it can.
const MOMENT_US: u64 = 40 * MS;

const BOTH: &str = "incr HOME;incr SECOND";

/// A write level that keeps a step from committing in parts, because of `locks_at_set_levels`.
const LOCKS_FIRST: Option<Level> = Some(Level::Quorum);

struct Scene<'world> {
    act: Act<'world>,
    nodes: [usize; 5],
    /// The hash tag of `SECOND`.
    second: String,
}

type Verdict = Result<(), String>;
type Scenario = fn(&mut Scene<'_>, [usize; 5]) -> Verdict;

fn play(scenario: Scenario, is_consistent: bool, without: Option<WideRule>) -> Verdict {
    play_with(LOCKS_FIRST, scenario, is_consistent, without)
}

fn play_with(
    w: Option<Level>,
    scenario: Scenario,
    is_consistent: bool,
    without: Option<WideRule>,
) -> Verdict {
    let settings = Settings {
        profile: Some(Profile::Calm),
        workload: Some(Workload::Across),
        ring_changes: Some(false),
        mutation: without.map(Mutation::Unlocked),
        ..Settings::of_seed(1)
    };
    let groups =
        Groups { has_one_slot: false, owners: 3, log_keep_ms: 300_000, log_bytes_max: 1 << 20 };
    let plan = Plan {
        nodes: 5,
        clocks: vec![(0, 0); 5],
        idle_copies: None,
        by_centre: [0, 0, 0],
        latency_us: (200, 500),
        sync_us: (150, 500),
        cache_bytes: 256 << 20,
        large_collection_bytes: None,
        logged: false,
        groups: is_consistent.then_some(groups),
        ..Plan::draw(&settings, &mut Random::new(1))
    };
    let mut world = World::with_plan(&settings, plan);
    world.common.options.tolerate_skew();
    world.common.options.locks_at_set_levels = true;
    world.common.options.large_collection_bytes = 600;
    world.common.options.pages = Shape { paged_bytes: 8_000, width: 8, ..Shape::DEFAULT };
    assert!(world.run_until(20_000 * MS, World::is_ready));
    let mut scene = Scene {
        act: Act::new(&mut world, Random::new(1), true),
        nodes: [0; 5],
        second: String::new(),
    };
    let mut nodes = scene.owners("h");
    let apart = |key: &String| -> Vec<usize> {
        scene.owners(key).into_iter().filter(|it| !nodes.contains(it)).collect()
    };
    let is_apart = |key: &String| apart(key).len() == 2 && apart(key)[0] == scene.owners(key)[0];
    let second = (0..999).map(|it| format!("s{it}")).find(is_apart).unwrap();
    nodes.extend(apart(&second));
    let nodes: [usize; 5] = nodes.try_into().unwrap();
    (scene.nodes, scene.second) = (nodes, second);
    scene.act.w = w;
    scene.wait(NOTICE_US);
    scene.expect(nodes[2], "del HOME SECOND", "0")?;
    scene.wait(2 * MOMENT_US);
    scenario(&mut scene, nodes)
}

#[track_caller]
fn check_available(scenario: Scenario, rules: &[WideRule]) {
    assert_eq!(play(scenario, false, None), Ok(()));
    for &rule in rules {
        assert!(play(scenario, false, Some(rule)).is_err(), "{rule:?} went unnoticed");
    }
}

#[track_caller]
fn check(scenario: Scenario, rules: &[WideRule]) {
    check_available(scenario, rules);
    assert_eq!(play(scenario, true, None), Ok(()), "in a consistent namespace");
}

#[track_caller]
fn ensure(holds: bool) -> Verdict {
    if holds { Ok(()) } else { Err(format!("line {}", std::panic::Location::caller().line())) }
}

impl Scene<'_> {
    fn owners(&self, key: &str) -> Vec<usize> {
        self.act.world.leaders_of(self.act.namespace, key.as_bytes())
    }

    /// The owners of a key, in the order in which they run its merging steps.
    fn holders(&self, key: &str) -> Vec<usize> {
        let (world, namespace) = (&*self.act.world, self.act.namespace);
        let record = world.latest_record().unwrap();
        let owners = record.ring.owners_of(record.partition_of(namespace, key.as_bytes()), 3);
        owners.filter_map(|owner| world.index_of(owner)).collect()
    }

    /// Goes on in a namespace whose steps merge. D runs those of `SECOND`.
    fn let_steps_merge(&mut self) {
        self.define(Namespace { w: Level::Count(1), ..Namespace::new("1") });
        let mut tags = (0..999).map(|it| format!("s{it}"));
        self.second = tags.find(|tag| self.holders(tag)[0] == self.nodes[3]).unwrap();
    }

    fn named(&self, text: &str) -> String {
        text.replace("HOME", "{h}").replace("SECOND", &format!("{{{}}}", self.second))
    }

    fn wait(&mut self, us: u64) {
        self.act.wait(us);
    }

    fn begin(&mut self, node: usize, commands: &str) -> u64 {
        self.act.send_code(node, transaction(&self.named(commands)), None)
    }

    fn plain(&mut self, node: usize, key: &str, action: Action) -> u64 {
        self.act.send(node, self.named(key), action)
    }

    fn reply(&mut self, look: u64) -> String {
        let outcome = self.act.outcome(look);
        outcome.as_ref().and_then(texts).map_or_else(|| format!("{outcome:?}"), |it| it.join(";"))
    }

    fn ends_as(&mut self, look: u64, expected: &str) -> Verdict {
        let reply = self.reply(look);
        if reply == expected { Ok(()) } else { Err(format!("got {reply} instead of {expected}")) }
    }

    fn expect(&mut self, node: usize, commands: &str, expected: &str) -> Verdict {
        let look = self.begin(node, commands);
        self.ends_as(look, expected)
    }

    fn ends_well(&mut self, look: u64) -> Verdict {
        let outcome = self.act.outcome(look);
        outcome.as_ref().and_then(texts).map(drop).ok_or_else(|| format!("{outcome:?}"))
    }

    fn succeed(&mut self, node: usize, commands: &str) -> Verdict {
        let look = self.begin(node, commands);
        self.ends_well(look)
    }

    /// Restarts all nodes with a longer `silence_ms`, so that requests do not go round a node that pauses briefly.
    fn tolerate_pauses(&mut self) {
        let options = &mut self.act.world.common.options;
        (options.silence_ms, options.late_ms) = (10_000, Options::late_ms_for(10_000));
        for node in self.nodes {
            self.act.world.crash_now(node, false);
            self.act.world.start(node);
        }
        assert!(self.act.world.run_until(20_000 * MS, World::is_ready));
        self.wait(4 * NOTICE_US);
    }

    /// Goes on in a new namespace.
    fn define(&mut self, policy: Namespace) {
        self.act.namespace = policy.id();
        self.act.world.hand(self.nodes[0], Input::ChangeRing(Change::Define(Box::new(policy))));
        self.wait(NOTICE_US);
    }

    /// Checks both keys once everything has healed and no lock is left.
    fn ends_with(&mut self, values: &str) -> Verdict {
        self.act.settle(90).map_err(|(_, what)| what)?;
        self.expect(self.nodes[0], "get HOME;get SECOND", values)
    }

    fn lose(&mut self, kind: Kind, links: &[Link]) -> u64 {
        self.act.world.network.filter(links.to_vec(), kind)
    }

    fn restore(&mut self, filter: u64) {
        self.act.world.network.unfilter(filter);
    }

    fn pause(&mut self, node: usize, is_paused: bool) {
        self.act.world.servers[node].paused = is_paused;
        self.act.world.plan_turn(node);
    }

    fn split(&mut self, side: &[usize], manner: Cut) {
        for (from, to) in self.act.world.all_links() {
            if side.contains(&from) != side.contains(&to) {
                self.act.world.network.cut((from, to), manner);
            }
        }
    }

    /// Lets time pass until a node has stored a lock table for the slot of a key.
    fn await_lock(&mut self, node: usize, key: &str) {
        let table = Hidden::Locks.key(Slot::of_key(self.named(key).as_bytes()), &[]);
        let partition = self.act.world.latest_record().unwrap().ring.partition_of(&table);
        let key = keyspace::data_key(partition, self.act.namespace, &table);
        let is_locked = |world: &World| {
            world.servers[node].disk.object(&key).is_some_and(|it| it.created_ms(0).is_some())
        };
        assert!(self.act.world.run_until(NOTICE_US, is_locked));
    }

    /// Starts a step whose next requests to the leader of a key are lost once that key is locked. Returns the client's
    /// request and the filter.
    fn stall(&mut self, commands: &str, leader: usize, key: &str) -> (u64, u64) {
        let look = self.begin(self.nodes[2], commands);
        self.await_lock(leader, key);
        let filter = self.lose(Kind::Submit, &[(self.nodes[2], leader)]);
        self.wait(MOMENT_US);
        (look, filter)
    }

    /// Lets two nodes compete until one delegates to the other. Returns the client's node and the
    /// coordinator.
    fn find_delegation(&mut self, rivals: [usize; 2]) -> Result<(usize, usize), String> {
        for (node, other) in [(rivals[0], rivals[1]), (rivals[1], rivals[0])].repeat(3) {
            let first = self.begin(other, "del HOME SECOND");
            self.wait(2 * MS);
            self.expect(node, "del HOME SECOND", "0")?;
            self.ends_as(first, "0")?;
            if self.act.world.servers[node].node.as_ref().unwrap().stats().wide_delegations > 0 {
                return Ok((node, other));
            }
        }
        Err("no request was delegated".to_owned())
    }
}

#[test]
fn reads_wait_for_a_committed_step() {
    let scenario: Scenario = |it, [a, _, _, d, _]| {
        let (_, filter) = it.stall(BOTH, d, "SECOND");
        it.expect(a, "get HOME", "1")?;
        let reads = [it.plain(a, "SECOND", Action::Get), it.begin(a, "get SECOND")];
        it.wait(MOMENT_US);
        it.restore(filter);
        reads.into_iter().try_for_each(|look| it.ends_as(look, "1"))
    };
    check_available(scenario, &[WideRule::GetWaits, WideRule::StepsWait]);
}

#[test]
fn a_plain_write_of_a_locked_key_comes_after_the_step() {
    let scenario: Scenario = |it, [a, b, ..]| {
        let (_, filter) = it.stall("mset HOME 1 SECOND 1", a, "HOME");
        let put = Action::Put { value: Draft::new(b"7"), expiry: Expiry::Never, context: None };
        it.plain(b, "SECOND", put);
        it.plain(b, "HOME", Action::Delete { context: None });
        it.wait(MOMENT_US);
        ensure(it.act.world.looked.is_empty())?;
        it.restore(filter);
        it.ends_with(";7")
    };
    check_available(scenario, &[WideRule::SetWaits, WideRule::Merge]);
}

#[test]
fn the_owners_finish_a_step_whose_coordinator_has_crashed() {
    let scenario: Scenario = |it, [a, b, c, d, e]| {
        it.stall(BOTH, d, "SECOND");
        it.lose(Kind::Submit, &[(a, d), (b, d)]);
        it.act.world.crash_now(c, true);
        it.expect(e, "get SECOND", "1")?;
        it.ends_with("1;1")
    };
    check_available(scenario, &[WideRule::Record, WideRule::Resolve, WideRule::AskHome]);
}

/// Pauses the coordinator until its step has been recovered. The request must then take effect
/// once.
fn outlive_recovery(it: &mut Scene<'_>, (look, filter): (u64, u64)) -> Verdict {
    it.pause(it.nodes[2], true);
    it.wait(NOTICE_US);
    it.restore(filter);
    it.pause(it.nodes[2], false);
    it.ends_as(look, "1;1")?;
    it.ends_with("1;1")
}

#[test]
fn a_paused_coordinator_does_not_commit_after_its_keys_were_unlocked() {
    let scenario: Scenario = |it, [a, ..]| {
        it.act.timeout_ms = Some(10_000);
        let stalled = it.stall(BOTH, a, "HOME");
        outlive_recovery(it, stalled)
    };
    check(scenario, &[WideRule::Close]);
}

#[test]
fn a_paused_coordinator_does_not_write_twice() {
    let scenario: Scenario = |it, [.., d, _]| {
        it.act.timeout_ms = Some(10_000);
        let stalled = it.stall(BOTH, d, "SECOND");
        outlive_recovery(it, stalled)
    };
    check(scenario, &[WideRule::Grant]);
}

#[test]
fn a_step_that_was_closed_does_not_lock_its_home() {
    let scenario: Scenario = |it, [a, _, c, ..]| {
        it.act.timeout_ms = Some(10_000);
        let (filter, look) = (it.lose(Kind::Submit, &[(c, a)]), it.begin(c, BOTH));
        it.wait(MOMENT_US);
        outlive_recovery(it, (look, filter))
    };
    check(scenario, &[WideRule::ClosedMark]);
}

#[test]
fn a_coordinator_that_misses_the_answer_to_its_commit_unlocks_nothing() {
    let scenario: Scenario = |it, [a, _, c, d, _]| {
        let (filter, look) = (it.lose(Kind::Submit, &[(c, d)]), it.begin(c, BOTH));
        it.wait(MOMENT_US);
        it.lose(Kind::Answer, &[(a, c)]);
        it.restore(filter);
        ensure(it.reply(look).contains("Timeout"))?;
        it.ends_with("1;1")
    };
    check_available(scenario, &[WideRule::Doubt]);
}

#[test]
fn the_record_outlives_a_delivery_that_has_failed() {
    let scenario: Scenario = |it, [.., d, _]| {
        let (look, _) = it.stall(BOTH, d, "SECOND");
        ensure(it.reply(look).contains("Timeout"))?;
        it.ends_with("1;1")
    };
    check_available(scenario, &[WideRule::KeepRecord]);
}

#[test]
fn a_step_sees_the_writes_that_precede_its_locks() {
    let scenario: Scenario = |it, [_, _, c, d, _]| {
        let (filter, look) = (it.lose(Kind::Submit, &[(c, d)]), it.begin(c, BOTH));
        it.wait(MOMENT_US);
        it.expect(d, "incr SECOND", "1")?;
        it.restore(filter);
        it.ends_as(look, "1;2")
    };
    check(scenario, &[WideRule::LockThenRead]);
}

#[test]
fn scripts_discover_their_keys_together() {
    let scenario: Scenario = |it, [_, _, c, ..]| {
        for job in 0..8 {
            it.expect(
                c,
                &format!("lpush wait job{job};mset job{job} data{job} data{job} {job}"),
                &format!("{};OK", job + 1),
            )?;
        }
        let rounds =
            |it: &Scene<'_>| it.act.world.nodes().map(|it| it.stats().wide_rounds).sum::<u64>();
        let (before, take) =
            (rounds(it), script("rpoplpush wait active;get $;get $", ["wait", "active"]));
        let looks: Vec<u64> = (0..8).map(|_| it.act.send_code(c, take.clone(), None)).collect();
        for (job, look) in looks.into_iter().enumerate() {
            it.ends_as(look, &format!("job{job};data{job};{job}"))?;
        }
        ensure(rounds(it) == before + 3)
    };
    check(scenario, &[WideRule::RunAgain]);
    parts::check(scenario, &[WideRule::RunAgain]);
}

#[test]
fn steps_that_hold_each_others_keys_do_not_deadlock() {
    let scenario: Scenario = |it, [a, b, c, d, _]| {
        let filter = it.lose(Kind::Submit, &[(c, d), (b, a)]);
        it.begin(c, BOTH);
        it.begin(b, BOTH);
        it.wait(MOMENT_US);
        it.restore(filter);
        it.wait(700 * MS);
        ensure(it.act.world.looked.len() == 2)?;
        it.ends_with("2;2")
    };
    check(scenario, &[WideRule::WaitDie]);
}

#[test]
fn a_waiting_command_runs_before_its_key_is_locked_again() {
    let scenario: Scenario = |it, [a, _, c, d, e]| {
        it.tolerate_pauses();
        it.expect(c, "del HOME SECOND", "0")?;
        it.wait(2 * MOMENT_US);
        it.expect(e, "del SECOND", "0")?;
        it.pause(a, true);
        it.begin(c, BOTH);
        it.wait(MOMENT_US / 2);
        let waiting = it.begin(e, "incr SECOND");
        it.wait(MOMENT_US / 2);
        it.pause(d, true);
        it.pause(a, false);
        it.wait(3 * MOMENT_US);
        it.begin(e, BOTH);
        it.wait(MOMENT_US / 2);
        it.pause(d, false);
        it.ends_as(waiting, "2")
    };
    check(scenario, &[WideRule::Turns]);
}

#[test]
fn a_delegated_request_runs_once_although_its_coordinator_crashes() {
    let scenario: Scenario = |it, [_, b, _, _, e]| {
        let (node, coordinator) = it.find_delegation([b, e])?;
        it.lose(Kind::Answer, &[(coordinator, node)]);
        let look = it.begin(node, BOTH);
        it.wait(2 * MOMENT_US);
        it.act.world.crash_now(coordinator, true);
        it.ends_as(look, "1;1")?;
        it.ends_with("1;1")?;
        // The receipt is still stored.
        let partition = it.act.world.latest_record().unwrap().ring.partition_of(b"h");
        let looks = [
            Action::Keys(Box::new(moim_protocol::listing::KeyRange::of((partition, 0), 99))),
            Action::Count { from: partition },
        ]
        .map(|action| it.plain(node, "", action));
        ensure(
            matches!(it.act.outcome(looks[0]), Some(Outcome::Keys(page)) if page.keys == ["{h}"]),
        )?;
        let count = |page: &moim_protocol::api::CountsPage| {
            page.partitions[0].slices.iter().map(|it| it.1).sum::<u64>()
        };
        ensure(matches!(it.act.outcome(looks[1]), Some(Outcome::Counts(page)) if count(&page) == 1))
    };
    check(scenario, &[WideRule::Delegate, WideRule::Once]);
    parts::check(scenario, &[WideRule::Delegate, WideRule::Once]);
}

#[test]
fn a_delegated_request_does_not_run_after_its_timeout() {
    let scenario: Scenario = |it, [_, b, _, _, e]| {
        let (node, _) = it.find_delegation([b, e])?;
        it.split(&[node], Cut::Hold);
        let look = it.begin(node, BOTH);
        ensure(it.reply(look).contains("Timeout"))?;
        it.ends_with(";")
    };
    check(scenario, &[WideRule::Deadline]);
    parts::check(scenario, &[WideRule::Deadline]);
}

#[test]
fn a_read_without_locks_does_not_see_a_part_of_a_step() {
    let scenario: Scenario = |it, [_, b, c, ..]| {
        let is_slow = |it: &Message| {
            let is_second = matches!(it, Message::Read { key, .. } if key.starts_with(b"{s"));
            u64::from(is_second || matches!(it, Message::Copies(..))) * 150 * MS
        };
        it.act.world.network.delay_by(is_slow);
        let look = it.begin(b, "get HOME;get SECOND");
        // The joint read is late by then, so each key has an ordinary read.
        it.wait(80 * MS);
        it.pause(b, true);
        it.act.world.network.delay_by(|_| 0);
        it.expect(c, BOTH, "1;1")?;
        it.wait(MOMENT_US);
        it.pause(b, false);
        it.ends_as(look, "1;1")
    };
    check_available(scenario, &[WideRule::ReadTwice]);
}

#[test]
fn each_side_of_a_split_runs_its_steps_in_order() {
    let scenario: Scenario = |it, [a, b, c, d, e]| {
        it.split(&[a, b], Cut::Lose);
        it.wait(NOTICE_US);
        it.expect(a, "incrby HOME 10", "10")?;
        let filter = it.lose(Kind::Submit, &[(c, d)]);
        let step = it.begin(c, BOTH);
        it.wait(MOMENT_US);
        it.restore(filter);
        it.ends_as(step, "1;1")?;
        let looks = [c, d, e].map(|node| it.begin(node, &format!("incr HOME;incr SECOND{node}")));
        let mut replies = looks.map(|look| it.reply(look));
        replies.sort();
        ensure(replies == ["2;1", "3;1", "4;1"])?;
        it.ends_with("14;1")
    };
    check_available(scenario, &[WideRule::Majority]);
}

#[test]
fn a_split_does_not_keep_a_key_locked() {
    let scenario: Scenario = |it, [a, b, c, d, e]| {
        it.stall(
            "incr HOME;incr SECOND;rpush SECONDl x;hincrby SECONDh n 1;hset SECONDh f old",
            d,
            "SECOND",
        );
        it.split(&[a, b, c], Cut::Lose);
        it.act.world.crash_now(c, true);
        it.wait(NOTICE_US);
        it.expect(
            e,
            "incrby SECOND 10;rpush SECONDl y;hincrby SECONDh n 10;hset SECONDh f new",
            "10;1;10;1",
        )?;
        it.ends_with("1;11")?;
        it.expect(a, "llen SECONDl;hmget SECONDh n f", "2;11 new")
    };
    check_available(scenario, &[WideRule::Suspend]);
}

#[test]
fn a_step_that_has_committed_on_one_side_of_a_split_arrives_whole() {
    let scenario: Scenario = |it, [a, b, c, d, _]| {
        it.split(&[a, b], Cut::Lose);
        it.wait(NOTICE_US);
        it.begin(c, "incr HOME;incr SECOND;incr SECONDnew");
        it.await_lock(c, "HOME");
        it.await_lock(d, "SECOND");
        it.lose(Kind::Submit, &[(c, d)]);
        it.wait(MOMENT_US);
        // The other owners of the home return before the record reaches them.
        it.act
            .world
            .network
            .delay_by(|it| u64::from(matches!(it, Message::Write { .. })) * NOTICE_US);
        it.act.world.heal_all();
        it.pause(c, true);
        it.wait(2 * NOTICE_US);
        it.act.world.crash_now(c, true);
        it.act.world.network.delay_by(|_| 0);
        it.ends_with("1;1")?;
        it.expect(a, "get SECONDnew", "1")
    };
    check_available(scenario, &[WideRule::Settle]);
}

#[test]
#[ignore = "slow"]
fn any_node_may_crash_at_any_moment_of_a_step() {
    let scenario: Scenario = |it, [a, b, _, d, e]| {
        for (role, moment) in (0..3).flat_map(|role| (0..7).map(move |moment| (role, moment))) {
            let (node, coordinator) = it.find_delegation([b, e])?;
            let (look, victim) = (it.begin(node, BOTH), [coordinator, a, d][role]);
            it.wait(moment * 1_700);
            it.act.world.crash_now(victim, true);
            it.ends_as(look, "1;1")?;
            it.expect(node, "getdel HOME;getdel SECOND", "1;1")?;
            it.act.world.start(victim);
            it.wait(NOTICE_US);
        }
        it.ends_with(";")
    };
    check(scenario, &[]);
    parts::check(scenario, &[]);
}

#[test]
fn a_job_of_a_long_queue_costs_few_bytes_on_a_node_without_a_copy() {
    let scenario: Scenario = |it, [a, .., e]| {
        let fetched = |it: &Scene<'_>| {
            it.act.world.tally.get("bytes of fetched collections").copied().unwrap_or(0)
        };
        let mut costs = Vec::new();
        for jobs in [100, 3_200] {
            it.expect(
                a,
                &format!("rpush HOME{jobs}{}", " job".repeat(jobs - 1)),
                &(jobs - 1).to_string(),
            )?;
            it.expect(a, &format!("rpush HOME{jobs} last"), &jobs.to_string())?;
            it.wait(NOTICE_US);
            let before = fetched(it);
            it.expect(e, &format!("rpoplpush HOME{jobs} SECOND"), "last")?;
            costs.push(fetched(it) - before);
            it.expect(
                e,
                &format!("ltrim HOME{jobs} 9 -21;lset HOME{jobs} 1 x;del SECOND"),
                "OK;OK;1",
            )?;
            it.expect(
                a,
                &format!("llen HOME{jobs};lrange HOME{jobs} 0 2"),
                &format!("{};job x job", jobs - 30),
            )?;
        }
        ensure(costs[0] > 0 && costs[1] < 3 * costs[0])
    };
    check(scenario, &[]);
    parts::check(scenario, &[]);
}

#[test]
fn a_step_moves_the_deadline_of_a_key_that_expires_while_it_is_locked() {
    let scenario: Scenario = |it, [a, _, _, d, _]| {
        it.expect(a, "sadd SECOND x;pexpire SECOND 100", "1;1")?;
        let (look, filter) = it.stall("incr HOME;sadd SECOND y;persist SECOND", d, "SECOND");
        it.restore(filter);
        it.ends_as(look, "1;1;1")?;
        it.expect(a, "smembers SECOND", "x y")
    };
    check_available(scenario, &[]);
}

#[test]
fn nearly_full_disks_accept_steps_that_only_remove() {
    let scenario: Scenario = |it, nodes @ [a, ..]| {
        it.expect(a, "rpush HOME x y;rpush SECOND x y", "2;2")?;
        for node in nodes {
            it.act.world.servers[node].room.low = true;
            it.act.world.tell_room(node);
        }
        it.wait(MOMENT_US);
        let looks = [it.begin(a, "rpoplpush HOME SECOND"), it.begin(a, "lpop SECOND;llen HOME")];
        ensure(it.reply(looks[0]).contains("DiskFull"))?;
        it.ends_as(looks[1], "x;2")?;
        it.expect(a, "del HOME SECOND", "2")
    };
    check(scenario, &[]);
    parts::check(scenario, &[]);
}

#[test]
fn an_owner_that_lacks_a_lock_does_not_evict_it() {
    let scenario: Scenario = |it, [a, _, _, d, e]| {
        let policy = Namespace { when_full: WhenFull::Evict, sloppy: false, ..Namespace::new("1") };
        it.define(policy);
        it.expect(a, "mset HOME 5 SECOND 5", "OK")?;
        it.wait(MOMENT_US);
        it.split(&[e], Cut::Lose);
        it.wait(NOTICE_US);
        it.stall(BOTH, d, "SECOND");
        let other = it.named("SECONDx").into();
        it.act.world.hand(e, Input::Evict(it.act.namespace, other, 0));
        it.act.world.heal_all();
        // The leader now has to read the owner without the lock.
        let third = it.owners(&it.second).into_iter().find(|&it| it != d && it != e).unwrap();
        it.act.world.crash_now(third, true);
        it.wait(NOTICE_US);
        it.ends_with("6;6")
    };
    check_available(scenario, &[]);
}
