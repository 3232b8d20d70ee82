//! Groups with one voter, and ring changes that begin or end with one.

use moim_core::quorum::Level;
use moim_protocol::Input;
use moim_protocol::membership::Change;
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::Namespace;
use moim_protocol::rule::FenceRule;

use super::{Act, MS, NOTICE_US, Scenario, play};
use crate::check::serial::Call;
use crate::plan::LevelPlan;

/// Changes the namespace's copies and levels while all nodes write. Returns whether the change has
/// ended without an error.
fn change_under_load(act: &mut Act<'_>, nodes: &[usize], (n, r, w): (u8, Level, Level)) -> bool {
    let known = act.world.nodes().find_map(|node| node.namespaces().get(act.namespace));
    let policy = Namespace { n: n.into(), r, w, ..known.unwrap().wanted() };
    act.world.hand(nodes[0], Input::ChangeRing(Change::Define(Box::new(policy))));
    let has_ended = |act: &Act<'_>| {
        act.owners().len() == usize::from(n)
            && act.world.latest_record().is_some_and(|record| record.next.is_none())
    };
    let mut last_writes = 0..50;
    for &node in nodes.iter().cycle().take(10_000) {
        act.begin(node, Call::Write);
        act.wait(MS);
        if has_ended(act) && last_writes.next().is_none() {
            break;
        }
    }
    act.wait(NOTICE_US);
    has_ended(act) && act.needless_error.is_none()
}

#[track_caller]
fn check_seeds<const NODES: usize>(scenario: Scenario<NODES>) {
    for seed in 1..=4 {
        assert_eq!(play(scenario, LevelPlan::Latest, seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn retries_stay_isolated_when_their_key_is_left_with_one_copy() {
    check_seeds::<5>(|act, nodes| {
        change_under_load(act, &nodes, (1, Level::Quorum, Level::Quorum))
    });
}

#[test]
#[ignore = "slow"]
fn steps_stay_isolated_when_a_single_voter_gets_two_more() {
    check_seeds::<3>(|act, nodes| {
        change_under_load(act, &nodes, (3, Level::Quorum, Level::Quorum))
    });
}

#[test]
#[ignore = "slow"]
fn retries_stay_isolated_when_further_copies_make_their_steps_merge() {
    let scenario: Scenario<3> =
        |act, nodes| change_under_load(act, &nodes, (3, Level::All, Level::Count(1)));
    check_seeds(scenario);
    let mutation = Some(Mutation::Unfenced(FenceRule::ReturnRetries));
    assert!((1..=24).any(|seed| play(scenario, LevelPlan::Latest, seed, mutation).is_err()));
}
