//! Runs in which several disks are damaged at once. While W-1 disks are damaged, all usual guarantees hold. With more,
//! reads fail until a forced recovery, which keeps every write that some disk still has.

use std::collections::BTreeSet;

use crate::plan::{Settings, Workload};
use crate::profile::Profile;
use crate::run::run;

/// Runs some seeds that end with a forced recovery, and checks that the events in `wanted` have happened.
fn check(workload: Workload, wanted: &[&str]) {
    let mut seen = BTreeSet::new();
    for seed in 1..=4 {
        let report = run(Settings {
            operations: 300,
            profile: Some(Profile::DamagedDisks),
            workload: Some(workload),
            recovery: Some(true),
            ..Settings::of_seed(seed)
        });
        assert_eq!(report.violations, [], "{}", report.reproduce());
        seen.extend(report.faults.into_keys().chain(report.tally.into_keys()));
    }
    assert!(wanted.iter().all(|what| seen.contains(what)), "{seen:?}");
}

#[test]
#[ignore = "slow"]
fn strings_and_siblings_survive_damage_on_several_disks() {
    check(Workload::Usual, &["several disks damaged at once", "reads rejected before a recovery"]);
}

#[test]
#[ignore = "slow"]
fn collections_survive_damage_on_several_disks() {
    check(Workload::Collections, &["several disks damaged at once", "stubs written"]);
}

#[test]
#[ignore = "slow"]
fn consistent_groups_survive_damage() {
    check(Workload::Consistent, &["disks damaged", "forced recoveries"]);
}
