//! Tests of the simulator itself: a seed always produces the same run, and every kind of fault occurs.

use std::collections::BTreeMap;

use crate::check::Property;
use crate::layout::Layout;
use crate::plan::{LevelPlan, Settings, Workload};
use crate::profile::{PROFILES, Profile};
use crate::run::{Report, run};

fn short(seed: u64, profile: Profile) -> Settings {
    let (profile, workload) = (Some(profile), Some(Workload::Usual));
    let ring_changes = Some(false);
    let layout = Some(Layout::UNSHARDED);
    Settings { operations: 400, profile, workload, ring_changes, layout, ..Settings::of_seed(seed) }
}

#[test]
#[ignore = "slow"]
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

/// These runs have had a step that missed its node's last write, two lost wake-ups, and a repeated id of a stream.
#[test]
#[ignore = "slow"]
fn paged_queues_keep_their_wake_ups_and_ids() {
    for (seed, leases) in
        [(1_001_888, false), (1_001_939, false), (1_002_739, true), (1_002_102, true)]
    {
        let workload = Some(Workload::Collections);
        let report = run(Settings {
            operations: 100,
            workload,
            layout: Some(Layout::UNSHARDED),
            pages: true,
            leases,
            ..Settings::of_seed(seed)
        });
        assert!(report.violations.is_empty(), "{}", report.reproduce());
    }
}

/// A read sees a write that has failed at `ALL`. Both of its copies are then destroyed.
#[test]
#[ignore = "slow"]
fn a_failed_write_may_vanish_with_most_of_its_disks() {
    let report = run(Settings { operations: 1_000, ..Settings::of_seed(7_402_841) });
    assert!(report.violations.is_empty(), "{}", report.reproduce());
    assert!(report.faults.contains_key("disks lost"), "no disk is lost in {}", report.reproduce());
}

/// Only the volumes of a group that its owner is copying may be incomplete.
#[test]
#[ignore = "slow"]
fn pages_are_audited_in_every_batch_except_in_an_unfinished_copy() {
    let report = run(Settings {
        operations: 1_000,
        workload: Some(Workload::Consistent),
        pages: true,
        ..Settings::of_seed(7_202_004)
    });
    assert!(report.violations.is_empty(), "{}", report.reproduce());
    let audited = report.tally.get("volumes of pages audited");
    assert!(audited > Some(&100), "only {audited:?} volumes were audited");
}

/// Checks a run in which further servers join a lone one.
fn check_growth(seed: u64, workload: Workload, layout: &str) {
    let report = run(Settings {
        operations: 600,
        workload: Some(workload),
        layout: layout.parse().ok(),
        ..Settings::of_seed(seed)
    });
    assert!(report.violations.is_empty(), "{}", report.reproduce());
    assert!(report.faults.contains_key("joins"), "no server joins in {}", report.reproduce());
}

/// The founder loses its disk, and has the first record again when a peer reports the loss.
#[test]
fn a_lone_founder_is_refilled_by_a_server_that_joined_later() {
    check_growth(23, Workload::Cache, "1x1");
}

/// A group needs the vote of a joining server, while another server asks to join.
#[test]
#[ignore = "slow"]
fn overlapping_joins_fail_no_request_in_a_consistent_namespace() {
    check_growth(20, Workload::Consistent, "1x4");
}

fn check_slow_loads(seed: u64) {
    let report = run(Settings {
        operations: 600,
        profile: Some(Profile::SlowLoads),
        workload: Some(Workload::Collections),
        ..Settings::of_seed(seed)
    });
    assert!(report.violations.is_empty(), "{}", report.reproduce());
}

/// After a long split, the first takeover of an owner with an overdue step is outranked.
#[test]
fn an_outranked_owner_settles_its_keys_before_the_audit() {
    check_slow_loads(301_160);
}

#[test]
#[ignore = "slow"]
fn a_node_that_was_muted_recognises_the_messages_of_a_takeover() {
    assert_passes(Settings { operations: 600, ..Settings::of_seed(302_274) });
}

#[test]
#[ignore = "slow"]
fn a_joining_node_takes_no_data_from_excluded_members() {
    assert_passes(Settings { operations: 600, leases: true, ..Settings::of_seed(302_305) });
}

#[test]
fn another_shard_of_a_paused_owner_is_no_fallback() {
    assert_passes(Settings { operations: 600, ..Settings::of_seed(302_682) });
}

/// In this run, a listing arrives in the turn that finishes a part.
#[test]
fn a_listing_waits_for_the_batch_that_ends_its_part() {
    let workload = Some(Workload::Across);
    assert_passes(Settings { workload, pages: true, ..Settings::of_seed(300_024) });
}

#[track_caller]
fn assert_passes(settings: Settings) {
    let report = run(settings);
    assert!(report.violations.is_empty(), "{}", report.reproduce());
}

/// In this run, a split suspends the part that holds the receipt of a delegated request.
#[test]
fn a_delegated_request_does_not_run_again_in_a_split() {
    let workload = Some(Workload::Across);
    assert_passes(Settings { workload, pages: true, ..Settings::of_seed(400_092) });
}

/// In this run, only the write-back of a `GET` meets the lock of an `MSET` that has missed the value.
#[test]
#[ignore = "slow"]
fn a_read_waits_for_the_lock_that_its_write_back_meets() {
    let (workload, settings) = (Some(Workload::Across), Settings::of_seed(1_002_441));
    assert_passes(Settings { workload, pages: true, one_fault: true, ..settings });
}

/// In this run, a new owner has queued the fetches of eight other collections when a step needs its vote.
#[test]
#[ignore = "slow"]
fn a_vote_does_not_wait_for_the_fetches_of_a_ring_change() {
    let workload = Some(Workload::Fenced);
    assert_passes(Settings { workload, pages: true, ..Settings::of_seed(500_796) });
}

/// In this run, a node hears of a yield three seconds late, and its link fails before the yield ends.
#[test]
#[ignore = "slow"]
fn the_end_of_a_yield_reaches_a_node_behind_a_failed_link() {
    let workload = Some(Workload::Fenced);
    assert_passes(Settings { workload, ..Settings::of_seed(500_614) });
}

/// In this run, the last owner of a superseded write can send but not receive for two seconds.
#[test]
#[ignore = "slow"]
fn a_superseded_write_is_repeated_until_its_link_heals() {
    let workload = Some(Workload::Fenced);
    assert_passes(Settings { workload, ..Settings::of_seed(1_002_686) });
    assert_passes(Settings { workload, operations: 2_250, ..Settings::of_seed(5_002_864) });
}

/// In this run, both owners of a prepared part have just been cut off from each other.
#[test]
#[ignore = "slow"]
fn a_count_includes_a_part_whose_owners_are_cut_off() {
    let (workload, settings) = (Some(Workload::Across), Settings::of_seed(5_003_801));
    assert_passes(Settings { workload, operations: 2_250, one_fault: true, ..settings });
}

/// In this run, an owner restarts in a split, and a former group of its keys spans both sides.
#[test]
#[ignore = "slow"]
fn a_restarted_owner_serves_reads_beside_a_former_group() {
    let (workload, profile) = (Some(Workload::Collections), Some(Profile::SlowLoads));
    assert_passes(Settings {
        workload,
        profile,
        operations: 2_250,
        ..Settings::of_seed(5_006_024)
    });
}

/// In this run, an owner has served a write to a step, and crashes while it drains.
#[test]
#[ignore = "slow"]
fn a_write_keeps_its_timestamp_if_a_draining_owner_crashes() {
    let workload = Some(Workload::Fenced);
    assert_passes(Settings { workload, ..Settings::of_seed(1_004_242) });
}

/// In this run, a write passes an overdue latch, and is repeated after the step has replaced it.
#[test]
#[ignore = "slow"]
fn a_write_that_a_late_step_has_missed_gets_a_new_timestamp() {
    let workload = Some(Workload::Fenced);
    assert_passes(Settings { workload, pages: true, ..Settings::of_seed(1_005_564) });
}

/// In this run, the only other owner of a sloppy key crashes just after it has acknowledged a step.
#[test]
#[ignore = "slow"]
fn a_backup_does_not_skip_an_overdue_vote() {
    assert_passes(Settings::of_seed(3_004_713));
}

#[test]
#[ignore = "slow"]
fn a_request_in_doubt_survives_two_records_with_the_same_owners() {
    let workload = Some(Workload::Fenced);
    assert_passes(Settings { operations: 600, workload, ..Settings::of_seed(302_750) });
}

/// In this run, a write needs three copies. One owner is down, and its slow leader is replaced.
#[test]
#[ignore = "slow"]
fn a_retry_above_a_majority_may_time_out_without_an_owner() {
    assert_passes(Settings { operations: 1_000, ..Settings::of_seed(7_901_602) });
}

/// In this run, two owners reject the write-back that brings a retry to its level in other regions.
#[test]
#[ignore = "slow"]
fn a_retry_that_has_run_waits_for_room_at_its_owners() {
    let (workload, seed) = (Some(Workload::Collections), Settings::of_seed(1_066_925_280));
    assert_passes(Settings { operations: 2_250, workload, pages: true, ..seed });
}

/// In this run, two owners finish their leave before a server with a new disk has compared with them.
#[test]
#[ignore = "slow"]
fn a_refill_ends_if_the_owner_that_it_awaits_has_left() {
    let (workload, seed) = (Some(Workload::Consistent), Settings::of_seed(1_066_926_308));
    assert_passes(Settings { operations: 2_250, workload, ..seed });
}

/// In this run, one shard of a lone server stalls after it has prepared its part.
#[test]
#[ignore = "slow"]
fn a_stalled_shard_suspends_no_lock_of_a_sloppy_namespace() {
    let (workload, seed) = (Some(Workload::Across), Settings::of_seed(1_066_928_539));
    assert_passes(Settings { operations: 2_250, workload, ..seed });
}

/// In this run, an aborted step has eleven parts, and a node runs few operations at once.
#[test]
#[ignore = "slow"]
fn the_records_of_an_aborted_step_are_deleted_although_the_queues_are_short() {
    let (workload, seed) = (Some(Workload::Across), Settings::of_seed(1_066_928_547));
    assert_passes(Settings { operations: 2_250, workload, pages: true, ..seed });
}

/// The reports of twenty short runs, each of which must pass.
fn reports(profile: Profile) -> impl Iterator<Item = Report> {
    (1..=20).map(move |seed| {
        let report = run(short(seed, profile));
        let violations: Vec<_> = report.violations.iter().map(ToString::to_string).collect();
        assert!(violations.is_empty(), "{}: {}", report.reproduce(), violations.join("\n"));
        report
    })
}

#[test]
#[ignore = "slow"]
fn faults_happen() {
    let wanted = [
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
        (Profile::LostDisks, "outages before a restore"),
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
    ];
    for profile in PROFILES {
        let mut unseen: Vec<_> =
            wanted.iter().filter(|it| it.0 == profile).map(|it| it.1).collect();
        if unseen.is_empty() {
            continue;
        }
        let saw_all = reports(profile).any(|report| {
            let has = |of: &BTreeMap<&str, u64>, what| of.get(what).is_some_and(|&count| count > 0);
            unseen.retain(|&what| !has(&report.faults, what) && !has(&report.tally, what));
            unseen.is_empty()
        });
        assert!(saw_all, "{profile}: never saw {unseen:?}");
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
#[ignore = "slow"]
fn levels_that_promise_nothing_fail_sometimes() {
    for (profile, property) in [
        (Profile::Weak, Property::ReadsSeeWrites),
        (Profile::Weak, Property::ReadsNeverGoBack),
        (Profile::N5W2R4, Property::LaterWritesWin),
        (Profile::N5W1R5, Property::LaterWritesWin),
        (Profile::N5W5R1, Property::ReadsNeverGoBack),
    ] {
        let has_failed = reports(profile).any(|report| report.unpromised.contains_key(&property));
        assert!(has_failed, "{profile}: no exception to: {property}");
    }
}

#[test]
#[ignore = "slow"]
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
#[ignore = "slow"]
fn the_feature_level_is_raised_during_the_faults() {
    for workload in [Workload::Steps, Workload::Fenced, Workload::Across] {
        let (workload, level) = (Some(workload), Some(LevelPlan::Upgrade));
        let is_raised = (1..=20).any(|seed| {
            let report = run(Settings { workload, level, ..short(seed, Profile::Mixed) });
            assert_eq!(report.violations, [], "{}", report.reproduce());
            report.faults.contains_key("levels raised")
        });
        assert!(is_raised, "no run of {workload:?} raised the level before its faults ended");
    }
}

#[test]
#[ignore = "slow"]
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
