//! Tests of the simulator itself: a seed always produces the same run, every kind of fault occurs,
//! and the checkers catch each deliberate bug.

use std::collections::BTreeMap;

use moim_node::mutations::{MUTATIONS, Mutation};
use moim_sim::check::Property;
use moim_sim::plan::{Settings, Workload};
use moim_sim::profile::{PROFILES, Profile};
use moim_sim::run::{Report, run};

fn short(seed: u64, profile: Profile) -> Settings {
    let (profile, workload) = (Some(profile), Some(Workload::Usual));
    let ring_changes = Some(false);
    Settings { operations: 400, profile, workload, ring_changes, ..Settings::of_seed(seed) }
}

#[test]
fn a_seed_tells_the_same_story_every_time() {
    for profile in PROFILES {
        let settings = Settings { trace: true, ..short(7, profile) };
        let (first, second) = (run(settings).trace, run(settings).trace);
        assert!(first.lines().count() > 1_000, "{profile}: hardly anything happened");
        assert!(first == second, "{profile}: two runs of one seed differ");
    }
    let other = |seed| run(Settings { trace: true, ..short(seed, Profile::Calm) }).trace;
    assert_ne!(other(7), other(8));
}

#[test]
fn keeping_the_trace_changes_nothing() {
    let told = run(Settings { trace: true, ..short(3, Profile::Mixed) });
    let untold = run(short(3, Profile::Mixed));
    assert_eq!((told.acknowledged, told.simulated_us), (untold.acknowledged, untold.simulated_us));
    assert_eq!((told.tally, told.faults), (untold.tally, untold.faults));
}

/// Runs seeds until a report satisfies `enough`. Fails if none does.
fn run_until(profile: Profile, what: &str, enough: impl Fn(&Report) -> bool) {
    let found = (1..=20).any(|seed| {
        let report = run(short(seed, profile));
        let violations: Vec<_> = report.violations.iter().map(ToString::to_string).collect();
        assert!(violations.is_empty(), "{}: {}", report.reproduce(), violations.join("\n"));
        enough(&report)
    });
    assert!(found, "{profile}: never saw {what}");
}

#[test]
fn faults_happen() {
    for (profile, what) in [
        (Profile::Partitions, "splits"),
        (Profile::Partitions, "one-way cuts"),
        (Profile::Partitions, "connections timed out"),
        (Profile::Crashes, "batches lost"),
        (Profile::Crashes, "disk failures"),
        (Profile::Restarts, "restarts"),
        (Profile::Crashes, "restarts"),
        (Profile::Blackouts, "blackouts"),
        (Profile::Blackouts, "power cuts"),
        (Profile::Hanging, "pauses"),
        (Profile::Hanging, "slow links"),
        (Profile::Clocks, "clocks set"),
        (Profile::Clocks, "clocks set far off"),
        (Profile::LostDisks, "disks lost"),
        (Profile::LostDisks, "old disks restored"),
        (Profile::Mixed, "reads failed"),
        (Profile::Nemesis, "bridges"),
        (Profile::Nemesis, "noise"),
        (Profile::Nemesis, "full disks"),
        (Profile::Nemesis, "disks low on room"),
        (Profile::Nemesis, "writes refused for want of room"),
        (Profile::Nemesis, "disks with read errors"),
        (Profile::Nemesis, "clocks drifting"),
        (Profile::Mixed, "values given back"),
        (Profile::Calm, "subscribers disconnected"),
        (Profile::TwoAway, "two nodes away"),
        (Profile::Centres, "data centres cut apart"),
        (Profile::OneCopy, "disks lost"),
        (Profile::LostMembers, "repairs asked for"),
        (Profile::Namespaces, "namespaces deleted"),
        (Profile::HourOff, "clocks an hour off"),
    ] {
        let happened = |of: &BTreeMap<&str, u64>| of.get(what).is_some_and(|&count| count > 0);
        run_until(profile, what, |report| happened(&report.faults) || happened(&report.tally));
    }
}

#[test]
fn full_disks_meet_ring_changes_and_are_rescued() {
    let has_all = (1..=20).any(|seed| {
        let report = run(Settings { ring_changes: None, ..short(seed, Profile::FullDisks) });
        assert_eq!(report.violations, [], "{}", report.reproduce());
        let wanted = ["joins", "disks low during a ring change", "rescues of full disks"];
        wanted.iter().all(|what| report.faults.contains_key(what))
    });
    assert!(has_all, "no run rescued full disks");
}

#[test]
fn levels_that_promise_nothing_fail_sometimes() {
    for (profile, property) in [
        (Profile::Weak, Property::ReadsSeeWrites),
        (Profile::Weak, Property::ReadsNeverGoBack),
        (Profile::N5W2R4, Property::LaterWritesWin),
        (Profile::N5W1R5, Property::LaterWritesWin),
        (Profile::N5W5R1, Property::ReadsNeverGoBack),
    ] {
        run_until(profile, property.name(), |report| report.unpromised.contains_key(&property));
    }
}

#[test]
fn every_rule_that_is_switched_off_is_noticed() {
    // Each row has the first seed to try, which shortens the search for rare violations.
    for (mutation, profile, first) in [
        (Mutation::AckBeforeSync, Profile::Blackouts, 1),
        (Mutation::ReuseEpoch, Profile::LostDisks, 1),
        (Mutation::WriteQuorumShort, Profile::Mixed, 1),
        (Mutation::DropConcurrentSibling, Profile::Mixed, 1),
        (Mutation::HideSuperseded, Profile::Mixed, 1),
        (Mutation::DropHints, Profile::StandIns, 1),
        (Mutation::RetireTombstonesByAge, Profile::Crashes, 92),
        (Mutation::RepairResurrects, Profile::Partitions, 1),
        (Mutation::OneReporter, Profile::Nemesis, 65),
        (Mutation::ExpiryStaysInTrees, Profile::N5W2R4, 1),
        (Mutation::FsyncSkippedOnOneNode, Profile::Blackouts, 1),
        (Mutation::GapsIgnored, Profile::Calm, 1),
        (Mutation::SerialiseAtOnce, Profile::Restarts, 1),
        (Mutation::LateReadersJoin, Profile::Contention, 1),
        (Mutation::UpdatesAnywhere, Profile::Restarts, 1),
    ] {
        let caught = (first..first + 200).any(|seed| {
            let settings = Settings { operations: 1_000, ..short(seed, profile) };
            let report = run(Settings { mutation: Some(mutation), ..settings });
            let told = |property| property != Property::AcknowledgedIsHeld;
            report.violations.iter().any(|violation| told(violation.property))
        });
        assert!(caught, "{mutation:?} went unnoticed");
    }
    let elsewhere = REVISIONS.len() + RING_CHANGES.len() + SELDOM.len() + COLLECTIONS.len();
    // The scenario `expiries_are_announced_once_and_on_time` catches five more.
    let elsewhere = elsewhere + 5 + PAGES.len();
    assert_eq!(MUTATIONS.len(), 16 + elsewhere + IN_SCENARIOS.len(), "a mutation without a test");
}

#[test]
fn a_step_whose_keys_travel_one_by_one_is_noticed() {
    let caught = (1..=40).any(|seed| {
        let (workload, mutation) = (Some(Workload::Steps), Some(Mutation::StepsKeyByKey));
        let report = run(Settings { workload, mutation, ..short(seed, Profile::Blackouts) });
        report.violations.iter().any(|violation| violation.property == Property::StepsAreWhole)
    });
    assert!(caught, "a step that was stored in part went unnoticed");
}

#[test]
fn updates_travel_in_every_form_and_steps_in_groups() {
    for (workload, forms) in [
        (Workload::Rivals, ["typed updates", "programs", "pipelines"]),
        (Workload::Steps, ["pipelines", "groups sent to owners", "groups sent to fallbacks"]),
    ] {
        let has_all = (1..=20).any(|seed| {
            let settings = Settings { workload: Some(workload), ..short(seed, Profile::StandIns) };
            let report = run(settings);
            assert_eq!(report.violations, [], "{}", report.reproduce());
            forms.iter().all(|form| report.tally.contains_key(form))
        });
        assert!(has_all, "no run of {workload} had all of {forms:?}");
    }
}

/// Rules of revisions, and a seed of contention from which to look for a run that misses each. A change to the nodes' timing
/// can move that run by some hundred seeds. `moim-sim sweep --profile contention --ring fixed --mutation NAME` finds it again.
const REVISIONS: [(Mutation, u64); 5] = [
    (Mutation::RevisionsAsWrites, 1),
    (Mutation::WatchedIgnored, 1),
    (Mutation::RestampAtOnce, 72),
    (Mutation::DisplacedForgotten, 17),
    (Mutation::ReadsContent, 486),
];

/// Rules of collections, and a profile and seed from which to look for a run that misses each.
const COLLECTIONS: [(Mutation, Profile, u64); 8] = [
    (Mutation::DeltaOnAnyState, Profile::StandIns, 3),
    (Mutation::ChunksUnaccounted, Profile::StandIns, 3),
    (Mutation::RowsLeftBehind, Profile::StandIns, 3),
    (Mutation::WakeUpsDropped, Profile::Calm, 1),
    (Mutation::ElementsRankedByTime, Profile::StandIns, 2),
    (Mutation::CollectionsOutrank, Profile::StandIns, 4),
    (Mutation::EmptiedIsDeleted, Profile::StandIns, 4),
    (Mutation::HistoryUnrecorded, Profile::StandIns, 1),
];

/// Rules whose absence the scenarios in `src/world/scenarios` notice.
const IN_SCENARIOS: [Mutation; 20] = [
    Mutation::BackupSkipsHints,
    Mutation::BackupReadsHintsLast,
    Mutation::BackupHoldsNoWatermark,
    Mutation::BackupTrustsOneOwner,
    Mutation::BackupIgnoresDeletions,
    Mutation::BackupToleratesSilence,
    Mutation::BackupKeepsForgottenHints,
    Mutation::CompleteUnrecorded,
    Mutation::EpochAlwaysContinued,
    Mutation::SharesUndated,
    Mutation::SharesAlwaysContinued,
    Mutation::OwnCopyAssumed,
    Mutation::ExpiredElementsRemoved,
    Mutation::RestartStampedLate,
    Mutation::FallbacksKnowAbsence,
    Mutation::CompleteNotInherited,
    Mutation::ForgottenByElement,
    Mutation::ExpiredForgottenEarly,
    Mutation::IdsShareLane,
    Mutation::OwnersLoadLate,
];

#[test]
fn collections_need_their_rules() {
    let merging = (Mutation::DropConcurrentSibling, Profile::StandIns, 2);
    for (mutation, profile, first) in COLLECTIONS.into_iter().chain([merging]) {
        let (workload, recovery) = (Some(Workload::Collections), Some(false));
        let settings =
            |seed| Settings { operations: 600, workload, recovery, ..short(seed, profile) };
        let is_caught = |&seed: &u64| {
            !run(Settings { mutation: Some(mutation), ..settings(seed) }).violations.is_empty()
        };
        let seed = (first..first + 100)
            .find(is_caught)
            .unwrap_or_else(|| panic!("{mutation:?} went unnoticed"));
        assert_eq!(
            run(settings(seed)).violations,
            [],
            "seed {seed} fails without {mutation:?} too"
        );
    }
}

/// Rules of paged collections, and a seed and a number of operations at which each is missed.
const PAGES: [(Mutation, u64, usize); 4] = [
    (Mutation::PagesAfterAnyVersion, 3, 400),
    (Mutation::StagedPagesKept, 102, 1_000),
    (Mutation::StagedGarbageCollected, 8, 400),
    (Mutation::GarbageKept, 2, 400),
];

#[test]
fn paged_collections_need_their_rules() {
    for (mutation, first, operations) in PAGES {
        let profile = (mutation == Mutation::StagedGarbageCollected).then_some(Profile::SlowLoads);
        let settings = |seed| Settings {
            operations,
            profile,
            workload: Some(Workload::Collections),
            pages: true,
            ..Settings::of_seed(seed)
        };
        let is_caught = |&seed: &u64| {
            !run(Settings { mutation: Some(mutation), ..settings(seed) }).violations.is_empty()
        };
        let seed = (first..first + 100)
            .find(is_caught)
            .unwrap_or_else(|| panic!("{mutation:?} went unnoticed"));
        assert_eq!(
            run(settings(seed)).violations,
            [],
            "seed {seed} fails without {mutation:?} too"
        );
    }
}

#[test]
fn paged_collections_keep_the_promises_of_each_workload() {
    for workload in [Workload::Collections, Workload::Fenced, Workload::Consistent] {
        for seed in 1..=4 {
            let settings = Settings {
                operations: 400,
                workload: Some(workload),
                pages: true,
                ..Settings::of_seed(seed)
            };
            assert_eq!(run(settings).violations, [], "{settings:?}");
        }
    }
}

#[test]
fn nodes_that_fetch_pages_from_each_other_both_get_answers() {
    let settings = Settings {
        operations: 2_000,
        workload: Some(Workload::Collections),
        pages: true,
        ..Settings::of_seed(1028)
    };
    assert_eq!(run(settings).violations, []);
}

/// The mutations that seeds catch too rarely for a test.
const SELDOM: [Mutation; 6] = [
    Mutation::RevisionsOfNothingFirst,
    Mutation::LaterUndated,
    Mutation::RevisionsTold,
    Mutation::WriteBackFew,
    Mutation::OwnCopySkipped,
    Mutation::OldRingsAnswered,
];

/// The mutations of ring changes, each with a seed that catches it.
const RING_CHANGES: [(Mutation, Profile, Workload, u64); 2] = [
    (Mutation::NextOwnersIgnored, Profile::LostDisks, Workload::Rivals, 2),
    (Mutation::MovedAtOnce, Profile::Crashes, Workload::Usual, 97),
];

#[test]
fn cancelled_changes_keep_every_promise() {
    let mut unseen = vec!["running changes cancelled", "queued changes cancelled"];
    let saw_all = (1..=20).any(|seed| {
        let report =
            run(Settings { profile: Some(Profile::Cancellations), ..Settings::of_seed(seed) });
        let violations: Vec<_> = report.violations.iter().map(ToString::to_string).collect();
        assert!(violations.is_empty(), "{}: {}", report.reproduce(), violations.join("\n"));
        unseen.retain(|fault| !report.faults.contains_key(fault));
        unseen.is_empty()
    });
    assert!(saw_all, "never saw {unseen:?}");
}

#[test]
fn a_ring_that_changes_needs_its_rules() {
    for (mutation, profile, workload, seed) in RING_CHANGES {
        let (profile, workload, ring_changes) = (Some(profile), Some(workload), Some(true));
        let settings = Settings { profile, workload, ring_changes, ..Settings::of_seed(seed) };
        let report = run(Settings { mutation: Some(mutation), ..settings });
        assert!(!report.violations.is_empty(), "{mutation:?} went unnoticed");
    }
}

#[test]
fn commands_that_depend_on_reads_need_revisions() {
    for (mutation, first) in REVISIONS {
        let (profile, ring_changes) = (Some(Profile::Contention), Some(false));
        let caught = (first..first + 500).any(|seed| {
            let settings = Settings { profile, ring_changes, ..Settings::of_seed(seed) };
            !run(Settings { mutation: Some(mutation), ..settings }).violations.is_empty()
        });
        assert!(caught, "{mutation:?} went unnoticed");
    }
}

#[test]
fn the_promises_hold_with_slow_loads_and_long_turns() {
    for workload in [Workload::Collections, Workload::Consistent, Workload::Steps] {
        let mut wanted = vec!["slow loads", "long turns"];
        for seed in 1..=6 {
            let report =
                run(Settings { workload: Some(workload), ..short(seed, Profile::SlowLoads) });
            assert_eq!(report.violations, [], "{}", report.reproduce());
            wanted.retain(|fault| !report.faults.contains_key(fault));
        }
        assert!(wanted.is_empty(), "no run of {workload} had {wanted:?}");
    }
}
