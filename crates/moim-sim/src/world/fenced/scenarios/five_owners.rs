//! The rules that a group of three owners rarely needs.
//!
//! With three owners the leader votes last, so it never has the only vote. With five it reads from
//! a majority first, and then votes together with the others.
//!
//! A to E own the slot, in this order. F and G do not.

use moim_core::object::Draft;
use moim_core::quorum::Level;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::{FenceRule, Safeguard};

use super::{
    Act, Call, Cut, Kind, LevelPlan, MOMENT_US, MS, NOTICE_US, PATIENCE_US, Scenario, between,
    check_at, replies,
};
use crate::world::network::Link;

/// A message with this delay arrives after the end of its scenario.
const LOST_US: u64 = 600_000 * MS;

/// A step has repeated its unanswered read after this many microseconds.
const REPEAT_US: u64 = 260 * MS;

#[track_caller]
fn check(scenario: Scenario<7>, rules: &[FenceRule]) {
    let mutations: Vec<_> = rules.iter().copied().map(Mutation::Unfenced).collect();
    check_at(LevelPlan::Latest, scenario, &mutations);
}

/// Leaves a vote on A alone, and cuts A off until the step's deadline has passed. Only C and D have
/// latches of that step, and their requests to settle them are lost. Returns the cut links.
fn leave_vote_on_leader(
    act: &mut Act<'_>,
    nodes @ [a, b, _, _, last, ..]: [usize; 7],
) -> Vec<Link> {
    act.lose(Kind::Entries, act.world.all_links());
    let filters = [
        act.lose(Kind::Plain, between(&[a], &[b, last])),
        act.lose(Kind::Accept, between(&[a], &nodes[1..])),
    ];
    act.begin(a, Call::Write);
    act.wait(NOTICE_US);
    let links = between(&[a], &nodes[1..]);
    act.cut(&links, Cut::Lose);
    act.restart(a);
    for filter in filters {
        act.world.network.unfilter(filter);
    }
    act.wait(PATIENCE_US);
    links
}

#[test]
fn a_step_that_failed_on_an_isolated_leader_never_takes_effect() {
    let scenario: Scenario<7> = |act, nodes @ [a, b, ..]| {
        let links = leave_vote_on_leader(act, nodes);
        act.ask(b, Call::GetCounter);
        // The takeover gets all five promises, because a starting node first meets all its peers.
        act.world.crash_now(a, true);
        act.heal(&links);
        act.wait(NOTICE_US);
        act.world.start(a);
        act.wait(PATIENCE_US);
        act.command(a, "get counter").is_some_and(|it| it == "1")
    };
    check(scenario, &[FenceRule::Unchosen]);
}

#[test]
fn a_failed_step_does_not_take_effect_after_a_step_that_only_read() {
    let scenario: Scenario<7> = |act, nodes @ [a, b, _, _, e, ..]| {
        let links = leave_vote_on_leader(act, nodes);
        let before = act.command(b, "get counter");
        act.world.crash_now(b, true);
        act.world.crash_now(e, true);
        act.heal(&links);
        act.wait(PATIENCE_US);
        before.is_some() && act.command(a, "get counter") == before
    };
    check(scenario, &[FenceRule::Seal]);
}

#[test]
fn a_step_that_failed_before_an_outage_erases_no_merged_increments() {
    let scenario: Scenario<7> = |act, [a, b, c, d, e, ..]| {
        act.create_counter(a);
        let filter = act.lose(Kind::Accept, between(&[a], &[b, c, d, e]));
        act.send_commands(a, 0, &["mset n 0"]);
        act.wait(MOMENT_US);
        for owner in [b, c, d, e] {
            act.world.crash_now(owner, true);
        }
        act.world.network.unfilter(filter);
        act.wait(PATIENCE_US);
        act.command(a, "incrby n 20");
        act.world.start(b);
        act.world.start(c);
        act.wait(PATIENCE_US);
        act.ends_with("20")
    };
    check(scenario, &[FenceRule::Withdraw]);
}

/// A and C answer a step's read of the string before B takes the group over. E answers it
/// afterwards. E has not heard of B's ballot, but a plain read has brought it B's write.
#[test]
fn a_deposed_leader_does_not_read_a_part_of_a_step() {
    let scenario: Scenario<7> = |act, [a, b, c, d, e, f, g]| {
        act.world.network.delay_by(|message| {
            let reads_string =
                Kind::Plain.has(message) && format!("{message:?}").contains("string");
            if reads_string { LOST_US } else { 0 }
        });
        act.lose(Kind::Entries, act.world.all_links());
        let audit = act.transaction(0, &["get counter", "strlen string"]);
        let audit = moim_protocol::Request { timeout_ms: Some(4_000), ..audit };
        let look = act.world.begin_request(a, audit);
        act.wait(MOMENT_US);
        act.world.network.delay_by(|_| 0);
        // A repeats its read. C answers at once, and the link to E holds the question.
        let reads = act.lose(Kind::Plain, vec![(a, b), (a, d)]);
        act.cut(&[(a, e)], Cut::Hold);
        act.wait(REPEAT_US);
        // The cut is so short that A keeps its ballot.
        let links = between(&[a], &[b, c, d, e, f, g]);
        act.cut(&links, Cut::Lose);
        act.world.network.unfilter(reads);
        act.lose(Kind::Consensus, vec![(b, a), (c, a), (d, a), (b, e)]);
        act.lose(Kind::Plain, vec![(b, a), (b, e)]);
        act.ask(b, Call::Write);
        act.ask(e, Call::GetString);
        act.heal(&links);
        let seen = act.outcome(look).map_or_default(|outcome| replies(&outcome));
        let seen: Vec<_> = seen.iter().map(crate::step::text_of).collect();
        seen.windows(2).all(|pair| pair[0] == pair[1])
    };
    check(scenario, &[FenceRule::Confirm]);
}

#[test]
fn a_step_repeats_its_lost_reads() {
    let scenario: Scenario<7> = |act, [a, ..]| {
        let filter = act.lose(Kind::Plain, act.world.all_links());
        let look = act.begin(a, Call::Write);
        act.wait(REPEAT_US / 2);
        act.world.network.unfilter(filter);
        act.wait(REPEAT_US);
        !act.open.contains_key(&look) && act.needless_error.is_none()
    };
    check_at(LevelPlan::Latest, scenario, &[Mutation::Unguarded(Safeguard::RepeatReads)]);
}

#[test]
fn a_step_repeats_its_lost_write_back() {
    let scenario: Scenario<7> = |act, [a, b, ..]| {
        // Only the leader gets this write.
        act.world.network.delay_by(|message| {
            let is_write = Kind::Plain.has(message) && format!("{message:?}").contains("Write {");
            if is_write { LOST_US } else { 0 }
        });
        let put = Action::Put { value: Draft::new(b"5"), expiry: Expiry::Never, context: None };
        let put = act.request(Act::key(0, "n").into(), put);
        act.world.begin_request(a, moim_protocol::Request { w: Some(Level::ONE), ..put });
        act.wait(MOMENT_US);
        let look = act.send_commands(b, 0, &["get n"]);
        act.wait(NOTICE_US / 2);
        act.world.network.delay_by(|_| 0);
        act.wait(NOTICE_US / 2);
        act.world.looked.contains_key(&look) && act.reply(look).is_some_and(|it| it == "5")
    };
    check_at(LevelPlan::Latest, scenario, &[Mutation::Unguarded(Safeguard::RepeatWriteBacks)]);
}
