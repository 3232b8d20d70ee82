//! Fixed sequences of faults for the rules that random runs rarely put to the test. Each must pass the usual checks, and must
//! give a client a wrong reply when its rule is switched off.
//!
//! A, B and C are the owners of the group, in order of preference. A leads it when a scenario begins.

mod stalls;
mod transfers;

use moim_core::ring::Copies;
use moim_protocol::Input;
use moim_protocol::membership::Change;
use moim_protocol::message::Message;
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::Namespace;
use moim_protocol::rule::Rule;

use super::{Act, namespace};
use crate::check::Property;
use crate::check::consistent::Call;
use crate::plan::{Settings, Workload};
use crate::profile::Profile;
use crate::random::Random;
use crate::world::World;
use crate::world::clock::Clock;
use crate::world::disk::Disk;
use crate::world::kinds::Kind;
use crate::world::network::{Cut, Link};

const MS: u64 = 1_000;

/// Long enough for nodes to notice a cut, and for an owner to forget the leader that it has served.
const NOTICE_US: u64 = 700 * MS;

/// A cluster of five nodes with one group, which has three owners.
struct Stage<'world> {
    act: Act<'world>,
    /// The owners, followed by the other nodes.
    nodes: [usize; 5],
    increments: u32,
}

/// Plays a scenario on three clusters. Returns the property that each of them violates.
fn play(
    scenario: fn(&mut Stage<'_>),
    mutation: Option<Mutation>,
) -> Vec<Option<(Property, String)>> {
    let worlds = (1..).map(|seed| {
        World::new(&Settings {
            profile: Some(Profile::StandIns),
            workload: Some(Workload::Consistent),
            ring_changes: Some(false),
            mutation,
            ..Settings::of_seed(seed)
        })
    });
    let is_plain = |world: &World| {
        let plan = &world.plan;
        let is_quick = plan.latency_us.1 <= 10 * MS && plan.sync_us.1 <= 10 * MS && !plan.tight;
        is_quick
            && plan.nodes == 5
            && plan.groups.is_some_and(|it| it.has_one_slot && it.owners == 3)
    };
    let verdict = |mut world: World| {
        world.servers.iter_mut().for_each(|server| server.clock = Clock::new(0, 0));
        let options = &mut world.common.options;
        (options.log_keep_ms, options.log_bytes_max) = (1_000, Some(1 << 20));
        options.exchange_interval_ms = 500;
        assert!(world.run_until(20_000 * MS, World::is_ready));
        let mut act = Act::new(&mut world, Random::new(1));
        act.begin_round();
        let owners = act.owners(0);
        let nodes: Vec<_> =
            owners.iter().copied().chain((0..5).filter(|it| !owners.contains(it))).collect();
        let mut stage = Stage { act, nodes: nodes.try_into().unwrap(), increments: 0 };
        stage.wait(2_000 * MS);
        assert!(stage.increment(stage.nodes[0]));
        stage.wait(NOTICE_US);
        scenario(&mut stage);
        stage.act.world.heal_all();
        stage.act.audit().err()
    };
    worlds.filter(is_plain).take(3).map(verdict).collect()
}

#[track_caller]
fn check(scenario: fn(&mut Stage<'_>), rules: &[Rule]) {
    assert_eq!(play(scenario, None), [None, None, None]);
    for &rule in rules {
        for violation in play(scenario, Some(Mutation::Without(rule))) {
            let property = violation.as_ref().map(|(property, _)| *property);
            assert_eq!(property, Some(Property::AnswersHaveAnOrder), "{rule:?}: {violation:?}");
        }
    }
}

/// The links in both directions between two sets of nodes.
fn between(one: &[usize], other: &[usize]) -> Vec<Link> {
    one.iter().flat_map(|&a| other.iter().flat_map(move |&b| [(a, b), (b, a)])).collect()
}

impl Stage<'_> {
    fn wait(&mut self, us: u64) {
        self.act.world.run_until(us, |_| false);
    }

    /// Cuts the links between two sets of nodes, and waits until they have noticed it.
    fn sever(&mut self, one: &[usize], other: &[usize]) {
        for link in between(one, other) {
            self.act.world.network.cut(link, Cut::Lose);
        }
        self.wait(NOTICE_US);
    }

    fn reconnect(&mut self, one: &[usize], other: &[usize]) {
        for link in between(one, other) {
            self.act.world.network.heal(self.act.world.now_us, link);
        }
    }

    fn lose(&mut self, kind: Kind, links: Vec<Link>) -> u64 {
        self.act.world.network.filter(links, kind)
    }

    fn lose_everywhere(&mut self, kind: Kind) -> u64 {
        self.lose(kind, self.act.world.all_links())
    }

    fn deliver_again(&mut self, filter: u64) {
        self.act.world.network.unfilter(filter);
    }

    /// Sends a request, and returns whether it got a reply.
    fn ask(&mut self, node: usize, call: Call) -> bool {
        let (sent, entry) = self.act.begin(node, 0, call, None, None);
        let ended = self.act.await_end(sent);
        self.act.record(entry, &ended).reply().is_some()
    }

    fn increment(&mut self, node: usize) -> bool {
        self.increments += 1;
        self.ask(node, Call::Increment(self.increments))
    }

    fn read(&mut self, node: usize) {
        self.ask(node, Call::ReadAll);
    }

    fn version(&self, node: usize) -> u64 {
        self.act.world.servers[node].record_version
    }

    /// Restarts a node with this disk, and waits until it has met the others.
    fn replace_disk(&mut self, node: usize, disk: Disk) {
        self.act.world.crash_now(node, false);
        self.act.world.servers[node].disk.replace(disk);
        self.act.world.start(node);
        assert!(self.act.world.run_until(5_000 * MS, |world| world.servers[node].serves()));
    }

    /// Starts to give the group all five nodes as owners.
    fn begin_move(&mut self) {
        self.begin_move_at(self.nodes[2]);
    }

    fn begin_move_at(&mut self, asked: usize) {
        self.set_owners(asked, 5);
        self.wait(8_000 * MS);
    }

    fn set_owners(&mut self, asked: usize, count: u8) {
        let node = self.act.world.servers[asked].node.as_ref().unwrap();
        let policy = Namespace {
            n: Copies::from(count),
            ..node.namespaces().get(namespace()).unwrap().wanted()
        };
        self.act.world.hand(asked, Input::ChangeRing(Change::Define(Box::new(policy))));
    }

    /// Leaves the group with A as its only owner.
    fn keep_only_a(&mut self) {
        self.set_owners(self.nodes[0], 1);
        self.wait(20_000 * MS);
        assert_eq!(self.act.owners(0), self.nodes[..1]);
    }

    /// Lets C fall behind the logs of the others. It then drops its keys, and gets no page.
    fn stall_copy_of_c(&mut self) {
        let [a, b, c, ..] = self.nodes;
        let messages = self.lose(Kind::Consensus, between(&[a, b], &[c]));
        assert!((0..4).all(|_| self.increment(a)));
        self.wait(3_000 * MS);
        self.lose_everywhere(Kind::Page);
        self.deliver_again(messages);
        self.wait(2_000 * MS);
    }

    /// Lets B and C choose an increment. A does not learn of it, and still thinks that it leads.
    fn depose_a(&mut self) {
        let [a, b, c, ..] = self.nodes;
        self.lose(Kind::Chosen, vec![(c, a)]);
        self.sever(&[a], &[b]);
        assert!(self.increment(b));
    }

    /// The same, and C then loses its disk. Only A can tell it about the group.
    fn depose_a_and_empty_c(&mut self) {
        let [_, b, c, ..] = self.nodes;
        self.depose_a();
        self.lose(Kind::Consensus, between(&[b], &[c]));
        self.replace_disk(c, Disk::default());
    }
}

#[test]
fn a_deposed_leader_cannot_have_an_entry_accepted() {
    let scenario = |stage: &mut Stage<'_>| {
        let [a, b, c, ..] = stage.nodes;
        stage.lose(Kind::Chosen, vec![(b, c)]);
        stage.depose_a();
        stage.increment(a);
    };
    check(scenario, &[Rule::Promise]);
}

#[test]
fn a_deposed_leader_does_not_answer_reads() {
    let scenario = |stage: &mut Stage<'_>| {
        stage.depose_a();
        stage.read(stage.nodes[0]);
    };
    check(scenario, &[Rule::ConfirmedReads]);
}

#[test]
fn a_read_does_not_rely_on_votes_that_were_given_before_it() {
    let scenario = |stage: &mut Stage<'_>| {
        let [a, b, c, ..] = stage.nodes;
        stage.sever(&[a], &[b]);
        let delay = |message: &Message| if Kind::Accepted.has(message) { 700 * MS } else { 0 };
        stage.act.world.network.delay_by(delay);
        stage.act.begin(a, 0, Call::ReadAll, None, None);
        stage.wait(50 * MS);
        stage.act.world.network.delay_by(|_| 0);
        stage.lose(Kind::Accept, vec![(a, c)]);
        stage.lose(Kind::Chosen, vec![(c, a)]);
        stage.wait(350 * MS);
        assert!(stage.increment(b));
        stage.read(a);
    };
    check(scenario, &[Rule::FreshConfirmations]);
}

#[test]
fn an_owner_does_not_apply_its_own_entry_when_another_is_chosen() {
    let scenario = |stage: &mut Stage<'_>| {
        let [a, b, c, ..] = stage.nodes;
        stage.sever(&[a], &[c]);
        let lost = [Kind::Prepare, Kind::Accept].map(|kind| stage.lose(kind, between(&[a], &[b])));
        // A write with the default timeout would go on trying.
        stage.act.timeout_ms = Some(1_000);
        stage.lose(Kind::Submit, vec![(a, b)]);
        assert!(!stage.increment(a));
        assert!(stage.increment(c));
        stage.wait(NOTICE_US);
        for filter in lost {
            stage.deliver_again(filter);
        }
        stage.read(a);
    };
    check(scenario, &[Rule::SameBallot]);
}

#[test]
fn a_late_copy_of_a_request_whose_condition_failed_does_not_write() {
    let scenario = |stage: &mut Stage<'_>| {
        let [a, _, c, ..] = stage.nodes;
        assert!(stage.ask(a, Call::Put(0, 101)));
        // The first attempt arrives after the second one, and after the deletion.
        let delay = |message: &Message| if Kind::Submit.has(message) { 700 * MS } else { 0 };
        stage.act.world.network.delay_by(delay);
        let (sent, entry) = stage.act.begin(c, 0, Call::PutIfMissing(0, 102), None, None);
        stage.wait(50 * MS);
        stage.act.world.network.delay_by(|_| 0);
        let ended = stage.act.await_end(sent);
        assert!(stage.act.record(entry, &ended).reply().is_some());
        assert!(stage.ask(a, Call::Delete(0)));
        stage.wait(NOTICE_US);
    };
    check(scenario, &[Rule::AllOutcomesLogged]);
}

#[test]
fn a_new_leader_prefers_the_entry_with_the_highest_ballot() {
    let scenario = |stage: &mut Stage<'_>| {
        let [a, b, c, ..] = stage.nodes;
        // Only A accepts its entry. B and C then choose another, and only B learns that.
        let of_a = stage.lose(Kind::Consensus, between(&[a], &[b, c]));
        assert!(!stage.increment(a));
        stage.sever(&[a], &[b, c]);
        stage.lose(Kind::Chosen, vec![(b, c)]);
        assert!(stage.increment(b));
        stage.deliver_again(of_a);
        stage.reconnect(&[a], &[c]);
        stage.sever(&[b], &[c]);
        stage.read(a);
    };
    check(scenario, &[Rule::HighestBallot]);
}

#[test]
fn an_owner_with_a_new_disk_does_not_vote_before_a_record_names_it() {
    let scenario = |stage: &mut Stage<'_>| {
        stage.lose_everywhere(Kind::RecordVote);
        stage.depose_a_and_empty_c();
        stage.wait(NOTICE_US);
        stage.read(stage.nodes[0]);
    };
    check(scenario, &[Rule::NamedDisk]);
}

#[test]
fn an_owner_with_a_new_disk_does_not_vote_for_a_leader_with_an_older_record() {
    let scenario = |stage: &mut Stage<'_>| {
        let [a, b, c, fourth, fifth] = stage.nodes;
        for kind in [Kind::RecordVote, Kind::Record] {
            stage.lose(kind, between(&[a], &[b, c, fourth, fifth]));
        }
        stage.depose_a_and_empty_c();
        let before = stage.version(a);
        assert!(stage.act.world.run_until(9_000 * MS, |it| it.servers[c].record_version > before));
        stage.wait(50 * MS);
        stage.read(a);
    };
    check(scenario, &[Rule::SameRecord]);
}

#[test]
fn the_promise_of_an_owner_with_a_new_disk_does_not_count() {
    let scenario = |stage: &mut Stage<'_>| {
        stage.depose_a_and_empty_c();
        stage.wait(5_000 * MS);
        stage.read(stage.nodes[0]);
    };
    check(scenario, &[Rule::LostVotes]);
}

#[test]
fn an_owner_keeps_its_promise_while_it_takes_a_copy() {
    let scenario = |stage: &mut Stage<'_>| {
        let [a, b, c, ..] = stage.nodes;
        // C falls behind the logs of the others.
        let of_a = stage.lose(Kind::Consensus, between(&[a], &[c]));
        let of_b = stage.lose(Kind::Chosen, vec![(b, c)]);
        assert!((0..4).all(|_| stage.increment(a)));
        stage.wait(NOTICE_US);
        stage.sever(&[a], &[b]);
        // B takes over with C's promise, and proposes an entry. C then takes its copy.
        let accepts = stage.lose(Kind::Accept, vec![(b, c)]);
        stage.act.begin(b, 0, Call::Increment(20), None, None);
        stage.wait(100 * MS);
        stage.deliver_again(of_b);
        stage.wait(1_200 * MS);
        assert_eq!(stage.act.world.servers[c].node.as_ref().unwrap().stats().groups_copied, 1);
        stage.deliver_again(of_a);
        for kind in [Kind::Chosen, Kind::Entries] {
            stage.lose(kind, vec![(a, c)]);
        }
        stage.increment(a);
        stage.lose(Kind::Consensus, between(&[a], &[c]));
        stage.deliver_again(accepts);
        stage.wait(3_000 * MS);
        stage.read(b);
    };
    check(scenario, &[Rule::CopyKeepsVotes]);
}

#[test]
fn an_owner_that_restarts_during_a_copy_does_not_read_its_dropped_keys() {
    let scenario = |stage: &mut Stage<'_>| {
        let [a, b, c, ..] = stage.nodes;
        stage.stall_copy_of_c();
        stage.lose(Kind::Consensus, between(&[a, b], &[c]));
        stage.act.world.crash_now(c, false);
        stage.act.world.start(c);
        stage.wait(3_000 * MS);
        let (sent, entry) = stage.act.begin(c, 0, Call::ReadAll, Some(0), None);
        let ended = stage.act.await_end(sent);
        stage.act.record(entry, &ended);
    };
    check(scenario, &[Rule::MarkedCopy]);
}

#[test]
#[ignore = "slow"]
fn the_next_owners_do_not_go_on_without_the_current_ones() {
    let scenario = |stage: &mut Stage<'_>| {
        let [a, b, c, fourth, fifth] = stage.nodes;
        stage.lose(Kind::Consensus, between(&[a, b], &[c, fourth, fifth]));
        assert!(stage.increment(a));
        stage.begin_move();
        stage.sever(&[a, b], &[c]);
        stage.read(c);
    };
    check(scenario, &[Rule::CurrentOwnersVote, Rule::MoveWaits]);
}

#[test]
fn the_current_owners_do_not_go_on_without_the_next_ones() {
    let scenario = |stage: &mut Stage<'_>| {
        let [a, b, c, fourth, fifth] = stage.nodes;
        let reports = stage.lose_everywhere(Kind::Moving);
        stage.begin_move();
        stage.lose(Kind::Consensus, between(&[a, b], &[c, fourth, fifth]));
        stage.increment(a);
        stage.deliver_again(reports);
        assert!(stage.act.world.run_until(20_000 * MS, World::is_ready));
        stage.sever(&[a, b], &[c]);
        stage.read(c);
    };
    check(scenario, &[Rule::NextOwnersVote]);
}

#[test]
fn a_group_accepts_writes_while_its_new_owners_lack_the_keys() {
    let scenario = |stage: &mut Stage<'_>| {
        let [a, b, c, fourth, fifth] = stage.nodes;
        let entries = stage.lose_everywhere(Kind::Entries);
        stage.sever(&[c], &[a, b, fourth, fifth]);
        stage.begin_move_at(a);
        assert!(stage.increment(a) && stage.increment(b));
        let moving = stage.version(a);
        stage.deliver_again(entries);
        stage.reconnect(&[c], &[a, b, fourth, fifth]);
        let has_ended = |world: &World| world.servers[c].record_version > moving;
        assert!(stage.act.world.run_until(30_000 * MS, has_ended));
        stage.sever(&[a, b], &[c, fourth, fifth]);
        assert!(stage.increment(c));
    };
    check(scenario, &[]);
}

#[test]
fn an_owner_that_is_told_that_its_disk_is_an_old_copy_has_lost_its_votes() {
    let scenario = |stage: &mut Stage<'_>| {
        let [a, b, c, ..] = stage.nodes;
        let old = stage.act.world.servers[c].disk.copy();
        stage.depose_a();
        // The others learn how far C's disk has come.
        stage.wait(3_000 * MS);
        stage.lose(Kind::Consensus, between(&[b], &[c]));
        stage.replace_disk(c, old);
        stage.wait(5_000 * MS);
        stage.read(a);
        stage.reconnect(&[a], &[b]);
    };
    check(scenario, &[Rule::LostVotes]);
}
