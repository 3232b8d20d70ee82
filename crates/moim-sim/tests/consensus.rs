//! Tests the simulation of consistent namespaces: each rule of the protocol is missed when it is switched off, and the
//! seeds that once found a bug pass.

use moim_node::mutations::Mutation;
use moim_node::rule::Rule;
use moim_sim::plan::{Settings, Workload};
use moim_sim::run::run;

/// The rules that random runs catch, each with a seed from which the search starts.
const IN_SEEDS: [(Rule, u64); 16] = [
    (Rule::DurableVotes, 5),
    (Rule::CurrentLeader, 5),
    (Rule::Recovery, 3),
    (Rule::InOrder, 30),
    (Rule::OneBatch, 2),
    (Rule::RunOnce, 2),
    (Rule::HistoryReaches, 3),
    (Rule::EntryAfterStamps, 27),
    (Rule::Doubt, 2),
    (Rule::IncreasingVersions, 1),
    (Rule::ExpiryIsWritten, 1),
    (Rule::WatchByLogTime, 1),
    (Rule::WatchSeesDeletions, 1),
    (Rule::Replay, 3),
    (Rule::TokenReached, 1),
    (Rule::ReportedGaps, 1),
];

/// The rules that the scenarios in `src/world/consistent/scenarios` catch.
const IN_SCENARIOS: [Rule; 14] = [
    Rule::Promise,
    Rule::HighestBallot,
    Rule::SameBallot,
    Rule::ConfirmedReads,
    Rule::FreshConfirmations,
    Rule::AllOutcomesLogged,
    Rule::CurrentOwnersVote,
    Rule::NextOwnersVote,
    Rule::SameRecord,
    Rule::MoveWaits,
    Rule::NamedDisk,
    Rule::LostVotes,
    Rule::MarkedCopy,
    Rule::CopyKeepsVotes,
];

/// The seeds that have found a bug, in runs of 200 requests and a forced recovery.
const FOUND: &[(u64, &str)] = &[(
    800_236,
    "a node that noticed its lost disk twice in one run lost its votes again at its next start",
)];

fn settings(seed: u64) -> Settings {
    Settings { operations: 500, workload: Some(Workload::Consistent), ..Settings::of_seed(seed) }
}

#[test]
fn a_client_gets_a_wrong_reply_when_a_rule_is_switched_off() {
    use moim_sim::check::Property::{AnswersHaveAnOrder, WatchersSeeEveryWrite};
    for (rule, first) in IN_SEEDS {
        let is_caught = |&seed: &u64| {
            let report =
                run(Settings { mutation: Some(Mutation::Without(rule)), ..settings(seed) });
            let mut violated = report.violations.iter().map(|violation| violation.property);
            violated.any(|property| matches!(property, AnswersHaveAnOrder | WatchersSeeEveryWrite))
        };
        let seed = (first..first + 300).find(is_caught);
        let seed = seed.unwrap_or_else(|| panic!("{rule:?} went unnoticed"));
        assert_eq!(run(settings(seed)).violations, [], "seed {seed} fails with {rule:?} too");
    }
}

#[test]
fn every_rule_has_a_test() {
    for rule in Rule::ALL {
        assert!(IN_SCENARIOS.contains(rule) || IN_SEEDS.iter().any(|it| it.0 == *rule), "{rule:?}");
    }
}

#[test]
fn the_seeds_that_found_a_bug_pass() {
    for &(seed, bug) in FOUND {
        let report = run(Settings { operations: 200, recovery: Some(true), ..settings(seed) });
        assert_eq!(report.violations, [], "seed {seed}: {bug}");
    }
}

/// The group has nine owners during a ring change, and no log reaches back to the copy's last page.
#[test]
fn a_copy_starts_again_after_it_has_asked_many_owners_for_entries() {
    assert_eq!(run(Settings { operations: 600, ..settings(24) }).violations, []);
}

#[test]
fn a_seed_repeats_its_run() {
    let trace = || run(Settings { trace: true, operations: 200, ..settings(2) }).trace;
    assert!(trace() == trace(), "two runs of one seed differ");
}

#[test]
fn runs_reach_the_states_that_the_checks_are_about() {
    let mut wanted = vec![
        "locks taken",
        "watched transactions run",
        "requests in groups refused",
        "requests in groups without a reply",
        "answers to watchers",
        "gaps reported to watchers",
        "picky links",
        "pairs cut apart",
        "disks lost",
        "joins",
        "leaves",
        "copies",
    ];
    let has_all = (1..=100).any(|seed| {
        let report = run(settings(seed));
        wanted.retain(|it| !report.tally.contains_key(it) && !report.faults.contains_key(it));
        wanted.is_empty()
    });
    assert!(has_all, "no run had {wanted:?}");
}
