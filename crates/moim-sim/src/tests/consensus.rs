//! Tests the simulation of consistent namespaces: a seed repeats its run, and the runs reach the states that matter.

use crate::plan::{Settings, Workload};
use crate::run::run;

fn settings(seed: u64) -> Settings {
    Settings { operations: 500, workload: Some(Workload::Consistent), ..Settings::of_seed(seed) }
}

#[test]
fn a_seed_repeats_its_run() {
    let trace = || run(Settings { trace: true, operations: 200, ..settings(2) }).trace;
    assert!(trace() == trace(), "two runs of one seed differ");
}

#[test]
#[ignore = "slow"]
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
