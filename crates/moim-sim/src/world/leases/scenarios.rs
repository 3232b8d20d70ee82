//! Fixed sequences of faults for the rules of read leases. Each must pass, and must return an old value without its rule.
//!
//! The nodes are listed in the order of their ids, so each holds promises from the next. When a scenario begins, the first
//! register has the value 1, and the holder reads it alone.

use moim_commands::OwnedArguments;
use moim_commands::program::Code;
use moim_core::quorum::Level;
use moim_protocol::Input;
use moim_protocol::api::Action;
use moim_protocol::lease::{Ask, GRANT_MS, LEASE_MS, LeaseMessage};
use moim_protocol::message::Message;
use moim_protocol::message::fence::{FenceMessage, GroupMessage};
use moim_protocol::mutations::Mutation;
use moim_protocol::program::Program;
use moim_protocol::rule::{LeaseRule, Safeguard};
use moim_protocol::status::NodeStats;

use super::{Act, Call, MS, Open};
use crate::layout::Layout;
use crate::plan::{Plan, Settings, Workload};
use crate::profile::Profile;
use crate::random::Random;
use crate::run::{LEASED_READS, run};
use crate::world::World;
use crate::world::kinds::Kind;
use crate::world::network::Cut;

/// Long enough for a request to get as far as it can.
const MOMENT_US: u64 = 25 * MS;

type Scenario<const N: usize> = fn(&mut Act<'_>, [usize; N]);

/// Founds a cluster without faults, and returns it with its nodes in the order of their ids.
pub(super) fn founded<const N: usize>(
    seed: u64,
    mutation: Option<Mutation>,
    leases: bool,
) -> (World, [usize; N]) {
    let settings = Settings {
        profile: Some(if N == 5 { Profile::N5W3R3 } else { Profile::Calm }),
        workload: Some(Workload::Leases),
        ring_changes: Some(false),
        mutation,
        ..Settings::of_seed(seed)
    };
    let plan = Plan {
        nodes: N,
        clocks: vec![(0, 0); N],
        by_centre: [0, 0, 0],
        latency_us: (200, 500),
        sync_us: (150, 500),
        cache_bytes: 1 << 20,
        tight: false,
        leases,
        ..Plan::draw(&settings, &mut Random::new(seed))
    };
    let mut world = World::with_plan(&settings, plan);
    world.common.options.tolerate_skew();
    assert!(world.run_until(20_000 * MS, World::is_ready));
    let mut nodes = std::array::from_fn(|node| node);
    nodes.sort_by_key(|&node| world.servers[node].id());
    (world, nodes)
}

/// Returns the first wrong read.
fn play<const N: usize>(
    scenario: Scenario<N>,
    seed: u64,
    mutation: Option<Mutation>,
) -> Option<String> {
    let (mut world, mut nodes) = founded(seed, mutation, true);
    let mut act = Act::new(&mut world);
    act.wait(1_500 * MS);
    act.ask(nodes[0], Call::SetInStep);
    // The last node leads the steps.
    while act.stats(nodes[N - 1]).fence_takeovers == 0 {
        nodes.rotate_left(1);
    }
    if !act.world.leaders_of(super::NAMESPACE, Act::key(0).as_bytes()).contains(&nodes[0]) {
        nodes.swap(0, 1);
    }
    assert!(act.reads_alone(nodes[0]));
    scenario(&mut act, nodes);
    act.wait(MOMENT_US);
    act.first_wrong
}

#[track_caller]
fn check<const N: usize>(rules: &[LeaseRule], scenario: Scenario<N>) {
    for seed in 1..=3 {
        assert_eq!(play(scenario, seed, None), None, "seed {seed}");
    }
    for &rule in rules {
        assert!(
            (1..=3).any(|seed| play(scenario, seed, Some(Mutation::Lease(rule))).is_some()),
            "{rule:?} went unnoticed"
        );
    }
}

impl Act<'_> {
    pub(super) fn stats(&self, node: usize) -> NodeStats {
        self.world.servers[node].node.as_ref().unwrap().stats()
    }

    /// Returns the milliseconds that a request took.
    pub(super) fn await_end(&mut self, look: u64) -> u64 {
        let has_ended = |_: &u64| {
            self.wait(MS);
            !self.open.contains_key(&look)
        };
        (1..5_000).find(has_ended).expect("the request ends")
    }

    pub(super) fn ask(&mut self, node: usize, call: Call) -> u64 {
        let look = self.begin(node, 0, call);
        self.await_end(look)
    }

    /// Starts a request, and lets it get as far as it can.
    pub(super) fn start(&mut self, node: usize, call: Call) {
        self.begin(node, 0, call);
        self.wait(MOMENT_US);
    }

    /// Reads a few times. Returns whether the last read used a lease.
    fn reads_alone(&mut self, node: usize) -> bool {
        self.start(node, Call::Get);
        self.start(node, Call::Get);
        let before = self.stats(node).leased_reads;
        self.begin(node, 0, Call::Get);
        self.stats(node).leased_reads > before
    }

    /// Lets a node ask for a promise, but loses the quorum read that would repair its copy. The first read only expects the
    /// promise with its reply.
    fn ask_for_promise(&mut self, node: usize) {
        self.begin(node, 0, Call::Get);
        self.begin(node, 0, Call::Get);
        self.world.servers[node].inbox.retain(|input| !matches!(input, Input::Request(..)));
        self.wait(MOMENT_US);
    }

    /// Keeps all writes and recalls from a holder. Its renewals still reach the grantor.
    fn deafen(&mut self, holder: usize) -> [u64; 4] {
        [Kind::Grant, Kind::Write, Kind::Consensus, Kind::Revoke]
            .map(|kind| self.lose(kind, holder))
    }

    fn write_then_read(&mut self, writer: usize, reader: usize) {
        self.ask(writer, Call::Set);
        assert!(self.registers[0].takes_write(), "the write has failed");
        self.start(reader, Call::Get);
    }

    fn restart(&mut self, node: usize) {
        self.world.crash_now(node, true);
        self.world.start(node);
        for peer in (0..self.world.servers.len()).filter(|&peer| peer != node) {
            self.world.dial((node.min(peer), node.max(peer)));
        }
        self.wait(MOMENT_US);
    }

    /// Keeps a holder reading until a node has adopted the next record.
    fn await_record(&mut self, node: usize, holder: usize) {
        let version = self.world.servers[node].record_version;
        let has_adopted = |_| {
            self.begin(holder, 0, Call::Get);
            self.wait(5 * MS);
            self.world.servers[node].record_version > version
        };
        assert!((0..1_000).any(has_adopted));
    }

    /// Keeps the wall clock from ending a lease.
    fn stop_wall_clock(&mut self, node: usize) {
        self.world.servers[node].clock.drift(self.world.now_us, -1_000_000);
    }
}

#[test]
fn a_write_waits_for_a_holder_that_misses_it() {
    check(
        &[LeaseRule::WritesWait, LeaseRule::Applied, LeaseRule::Expiry],
        |act, [holder, _, other]| {
            act.deafen(holder);
            act.stop_wall_clock(holder);
            act.write_then_read(other, holder);
        },
    );
}

#[test]
fn a_step_waits_for_a_holder_that_misses_it() {
    check(&[LeaseRule::StepsWait], |act, [holder, _, other]| {
        act.deafen(holder);
        act.ask(other, Call::SetInStep);
        act.start(holder, Call::Get);
    });
}

#[test]
fn no_other_node_returns_a_write_before_the_holder() {
    check(&[LeaseRule::ReadsWait, LeaseRule::PromisesWait], |act, [holder, grantor, _]| {
        act.deafen(holder);
        act.world.network.cut((holder, grantor), Cut::Lose);
        act.start(grantor, Call::Set);
        for node in [grantor, grantor, grantor, holder] {
            act.start(node, Call::Get);
        }
    });
}

#[test]
fn a_holder_with_an_old_copy_asks_the_other_owners() {
    check(&[LeaseRule::SameCopy], |act, [holder, _, other]| {
        act.lose(Kind::Write, holder);
        act.ask(other, Call::Set);
        act.ask_for_promise(holder);
        act.start(holder, Call::Get);
    });
}

#[test]
fn one_promise_is_not_enough_among_five_owners() {
    check(&[LeaseRule::Quorum], |act, [holder, grantor, _, _, other]| {
        act.lose(Kind::Write, holder);
        act.lose(Kind::Write, grantor);
        act.write_then_read(other, holder);
    });
}

#[test]
fn a_read_returns_no_write_that_a_crash_can_undo() {
    check(&[LeaseRule::Durable], |act, nodes @ [holder, grantor, other]| {
        for _ in 0..4 {
            for node in nodes {
                act.world.servers[node].disk_slow_us = if node == other { 0 } else { 800 * MS };
            }
            act.start(other, Call::Set);
            act.reads_alone(holder);
            for node in [holder, grantor] {
                act.world.crash_now(node, true);
            }
            act.world.heal_all();
            act.world.crash_now(other, true);
            act.wait(1_500 * MS);
            act.ask(holder, Call::Get);
            act.restart(other);
            act.wait(500 * MS);
            act.ask(other, Call::Set);
        }
    });
}

#[test]
fn a_holder_does_not_see_a_part_of_a_step() {
    check(&[LeaseRule::Votes, LeaseRule::OpenVotes], |act, [holder, grantor, leader]| {
        // Only the leader stores the step. A read brings one of its keys to the holder, which has not voted.
        act.lose(Kind::Consensus, holder);
        act.lose(Kind::Chosen, grantor);
        act.start(leader, Call::SetInStep);
        act.world.network.cut((leader, grantor), Cut::Lose);
        act.ask_for_promise(holder);
        let open = Open { node: leader, register: 0, call: Call::Get, floor: 1 };
        let look = act.send(open, Act::key(0) + "twin", Action::Get);
        act.await_end(look);
        act.start(holder, Call::Get);
    });
}

/// Delays the entries that write the first register.
fn delay_of_entry_us(message: &Message) -> u64 {
    if let Message::Fence(message) = message
        && let FenceMessage::Group(_, _, GroupMessage::Accept(accept)) = &**message
        && accept.entry.iter().flat_map(|entry| &entry.writes).any(|write| write.key == Act::key(0))
    {
        400 * MS
    } else {
        0
    }
}

fn read_during_steps_across_slots(act: &mut Act<'_>, holder: usize, other: usize) {
    act.world.network.delay_by(delay_of_entry_us);
    // The keys decide which slot is written first.
    for (value, key) in (2..).zip(["a", "b", "c", "d"]) {
        assert!(act.reads_alone(holder));
        let filter = act.lose(Kind::Chosen, holder);
        act.registers[0].written = value;
        let line = format!("mset {key} {value} {} {value}", Act::key(0));
        let command = OwnedArguments::gather(line.split(' ').map(str::as_bytes));
        let program = Program::of(Code { may_span: true, ..Code::transaction(vec![command]) }, []);
        let open = |call| Open { node: other, register: 0, call, floor: 0 };
        act.send(open(Call::SetInStep), key.to_owned(), Action::Run(Box::new(program)));
        act.wait(4 * MOMENT_US);
        act.send(open(Call::Get), key.to_owned(), Action::Get);
        act.ask_for_promise(holder);
        act.start(holder, Call::Get);
        act.world.network.unfilter(filter);
        act.wait(2_000 * MS);
    }
}

#[test]
fn a_holder_does_not_see_a_part_of_a_step_across_slots() {
    // Three nodes would form one group and take no locks.
    check(&[LeaseRule::Locks], |act, [holder, _, _, other]| {
        read_during_steps_across_slots(act, holder, other);
    });
}

#[test]
fn a_renewal_does_not_hide_a_lost_recall() {
    check(&[LeaseRule::NoGaps], |act, [holder, _, other]| {
        let [grants, ..] = act.deafen(holder);
        let look = act.begin(other, 0, Call::Set);
        act.wait(MOMENT_US);
        act.world.network.unfilter(grants);
        act.await_end(look);
        act.start(holder, Call::Get);
    });
}

#[test]
fn a_late_copy_of_a_grant_does_not_revive_a_released_lease() {
    check(&[LeaseRule::SameLease], |act, [other, holder, _]| {
        act.begin(holder, 0, Call::Get);
        let grant = |world: &World| {
            world.servers[holder].inbox.iter().find_map(|input| match input {
                Input::Peer(from, message) if Kind::Grant.has(message) => {
                    Some((*from, message.clone()))
                }
                _ => None,
            })
        };
        assert!(act.world.run_until(MOMENT_US, |world| grant(world).is_some()));
        let (from, message) = grant(act.world).unwrap();
        // The first duplicate makes the holder release the lease.
        act.world.hand(holder, Input::Peer(from, message.clone()));
        act.deafen(holder);
        act.ask(other, Call::Set);
        act.ask_for_promise(holder);
        act.world.hand(holder, Input::Peer(from, message));
        act.wait(MOMENT_US);
        act.start(holder, Call::Get);
    });
}

#[test]
fn a_lease_ends_in_a_suspended_machine() {
    check(&[LeaseRule::WallClock], |act, [holder, _, other]| {
        act.deafen(holder);
        act.world.servers[holder].set_mono_speed(act.world.now_us, 1);
        act.write_then_read(other, holder);
    });
}

/// The node's time ignores the jump, because no peer confirms it.
#[test]
fn a_lease_ends_in_a_machine_that_was_suspended_for_long() {
    let scenario: Scenario<3> = |act, [holder, _, other]| {
        let now_us = act.world.now_us;
        act.stop_wall_clock(holder);
        act.world.servers[holder].set_mono_speed(now_us, 1);
        act.world.servers[holder].clock.set(now_us, 3_600_000);
        for peer in (0..3).filter(|&peer| peer != holder) {
            act.world.network.cut((peer, holder), Cut::Hold);
        }
        act.write_then_read(other, holder);
    };
    check(&[], scenario);
    let mutation = Some(Mutation::Unguarded(Safeguard::JumpEndsLeases));
    assert!((1..=3).any(|seed| play(scenario, seed, mutation).is_some()));
}

#[test]
fn a_late_renewal_does_not_extend_a_lease() {
    check(&[LeaseRule::FromAsking], |act, [holder, grantor, other]| {
        act.world.network.cut((grantor, holder), Cut::Hold);
        act.wait(3 * MOMENT_US);
        act.deafen(holder);
        act.ask(other, Call::Set);
        act.world.heal((grantor, holder));
        act.wait(MOMENT_US);
        act.start(holder, Call::Get);
    });
}

#[test]
fn a_slow_holder_does_not_outlast_a_fast_grantor() {
    check(&[LeaseRule::Margin], |act, [holder, grantor, other]| {
        act.stop_wall_clock(holder);
        act.world.servers[holder].set_mono_speed(act.world.now_us, 90);
        act.world.servers[grantor].set_mono_speed(act.world.now_us, 110);
        act.wait(3 * MOMENT_US);
        act.world.cut_off(holder, 1_000 * MS);
        act.write_then_read(other, holder);
    });
}

#[test]
fn a_restarted_grantor_honours_the_leases_that_it_has_forgotten() {
    check(&[LeaseRule::Restart], |act, [holder, grantor, other]| {
        act.deafen(holder);
        act.restart(grantor);
        act.write_then_read(other, holder);
    });
}

#[test]
fn switching_leases_off_waits_for_a_holder_that_has_not_heard_of_it() {
    check(&[LeaseRule::RecordWaits], |act, [holder, grantor, other]| {
        for kind in [Kind::Record, Kind::Revoke, Kind::Write] {
            act.lose(kind, holder);
        }
        act.change_policy(other, |policy| policy.read_leases = false);
        act.await_record(grantor, holder);
        act.write_then_read(other, holder);
    });
}

#[test]
fn a_holder_with_an_old_record_gets_no_lease() {
    let scenario: Scenario<3> = |act, [holder, grantor, other]| {
        act.lose(Kind::Record, holder);
        act.change_policy(other, |policy| policy.r = Level::All);
        act.await_record(grantor, holder);
        act.wait(LEASE_MS * MS);
        act.reads_alone(holder);
        if act.reads_alone(holder) {
            act.first_wrong = Some("the holder has read alone at the old level".to_owned());
        }
    };
    check(&[LeaseRule::SameRecord], scenario);
}

#[test]
fn a_fallback_does_not_replace_a_grantor_that_waits_for_its_holder() {
    let first_wrong = |writer, levels, without: Option<LeaseRule>| {
        let (mut world, mut nodes) = founded::<4>(1, without.map(Mutation::Lease), true);
        nodes.rotate_left(writer);
        world.common.options.stand_in_after_ms = 20;
        let mut act = Act::new(&mut world);
        act.restart(nodes[0]);
        act.wait(1_500 * MS);
        act.change_policy(nodes[0], |policy| {
            policy.sloppy = true;
            (policy.r, policy.w) = levels;
        });
        act.wait(1_500 * MS);
        act.ask(nodes[0], Call::Set);
        let holder = *nodes[1..].iter().find(|&&node| act.reads_alone(node)).unwrap();
        act.deafen(holder);
        act.write_then_read(nodes[0], holder);
        act.first_wrong
    };
    // A write to a majority also waits because of `FenceRule::OwnersFirst`.
    let (majorities, one_copy) = ((Level::Quorum, Level::Quorum), (Level::All, Level::Count(1)));
    for levels in [majorities, one_copy] {
        assert_eq!((0..4).find_map(|writer| first_wrong(writer, levels, None)), None);
    }
    assert!(
        (0..4).any(|writer| first_wrong(writer, one_copy, Some(LeaseRule::Fallbacks)).is_some())
    );
}

#[test]
fn a_read_that_misses_its_lease_is_batched_and_brings_the_promise() {
    check(&[], |act, [holder, grantor, other]| {
        for _ in 0..3 {
            act.start(other, Call::Set);
            act.begin(holder, 0, Call::Get);
            let has_asked = |world: &World| {
                world.servers[grantor].inbox.iter().any(|input| match input {
                    Input::Peer(_, Message::Lease(_, it)) if let LeaseMessage::Ask(ask) = &**it => {
                        !ask.keys.is_empty()
                    }
                    _ => false,
                })
            };
            assert!(!act.world.run_until(MOMENT_US, has_asked), "the holder has asked for the key");
        }
        assert!(act.stats(grantor).lease_recalls >= 3);
    });
}

#[test]
fn a_promise_from_the_first_turn_of_a_lease_is_recalled() {
    check(&[], |act, [other, holder, grantor]| {
        act.lose(Kind::Write, holder);
        // The grantor gets the request for the lease, the read and the write in one turn.
        act.world.servers[grantor].paused = true;
        for key in [Act::key(0) + "twin", Act::key(0)] {
            act.send(
                Open { node: holder, register: 0, call: Call::Get, floor: 1 },
                key,
                Action::Get,
            );
            act.wait(2 * MS);
        }
        let look = act.begin(other, 0, Call::Set);
        act.wait(2 * MS);
        act.world.servers[grantor].paused = false;
        act.world.plan_turn(grantor);
        act.await_end(look);
        assert_eq!(act.stats(grantor).lease_recalls, 1);
        act.start(holder, Call::Get);
    });
}

#[test]
fn a_holder_that_hears_no_recall_loses_its_lease() {
    check(&[], |act, [holder, _, other]| {
        for register in [1, 2, 1, 2] {
            act.begin(holder, register, Call::Get);
            act.wait(MOMENT_US);
        }
        act.deafen(holder);
        let took_ms = [0, 1, 2].map(|register| {
            let look = act.begin(other, register, Call::Set);
            act.await_end(look)
        });
        assert!(took_ms[0] > 100 && took_ms[2] < 30, "{took_ms:?}");
    });
}

#[test]
fn the_first_request_for_a_lease_needs_the_current_time() {
    let (world, [grantor, holder, _]) = founded(1, None, true);
    let ask = Ask { record: 1, applied: None, renewal: None, keys: Vec::new() };
    let needs_time = |message| {
        let inputs = [Input::Peer(world.servers[holder].id(), message)];
        world.servers[grantor].node.as_ref().unwrap().needs_current_time(&inputs)
    };
    assert!(needs_time(Message::Lease(1, Box::new(LeaseMessage::Ask(ask)))));
    assert!(!needs_time(Message::Ping));
}

#[test]
fn a_failed_holder_delays_one_write_and_only_of_a_promised_key() {
    check(&[], |act, [holder, grantor, other]| {
        assert!(act.ask(other, Call::Set) < 30);
        assert!(act.reads_alone(holder));
        act.world.servers[holder].paused = true;
        let (promised, unread) = (act.begin(other, 0, Call::Set), act.begin(other, 1, Call::Set));
        assert!(act.await_end(unread) < 30);
        assert!((100..GRANT_MS + 30).contains(&act.await_end(promised)));
        assert!(act.ask(other, Call::Set) < 30);
        assert_eq!((act.registers[0].acknowledged, act.stats(grantor).lease_timeouts), (4, 1));
        act.wait(1_000 * MS);
        assert!(act.reads_alone(other), "the remaining owner replaces a failed grantor");
    });
}

#[test]
fn a_holder_that_stops_or_is_idle_delays_no_write() {
    check(&[], |act, [holder, _, other]| {
        act.world.hand(holder, Input::Stop);
        act.wait(MOMENT_US);
        act.world.crash_now(holder, false);
        assert!(act.ask(other, Call::Set) < 30);
    });
    check(&[], |act, [holder, _, other]| {
        act.wait(1_500 * MS);
        act.world.servers[holder].paused = true;
        assert!(act.ask(other, Call::Set) < 30);
    });
}

#[test]
fn without_leases_a_failed_owner_delays_no_write() {
    check(&[], |act, [holder, grantor, other]| {
        act.change_policy(other, |policy| policy.read_leases = false);
        act.await_record(grantor, holder);
        assert!(!act.reads_alone(holder));
        act.world.servers[holder].paused = true;
        assert!(act.ask(other, Call::Set) < 30);
    });
}

#[test]
#[ignore = "slow"]
fn random_runs_answer_many_reads_alone_and_none_wrongly() {
    let leased_reads = |seed| {
        let (workload, layout) = (Some(Workload::Leases), Some(Layout::UNSHARDED));
        let report = run(Settings { workload, layout, ..Settings::of_seed(seed) });
        assert!(report.violations.is_empty(), "{}: {}", report.reproduce(), report.violations[0]);
        assert!(report.tally.contains_key(super::LEASED_PAIRS), "seed {seed}");
        report.tally.get(LEASED_READS).copied().unwrap_or(0)
    };
    let total: u64 = (1..=8).map(leased_reads).sum();
    assert!(total > 2_000, "{total} of 16,000 requests");
}
