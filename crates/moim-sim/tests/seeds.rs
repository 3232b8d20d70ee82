//! Regression tests: the seeds that once found a bug. Each fails again if its fix is reverted, as
//! long as the simulator draws the same random numbers. If the draws change, find new seeds by
//! running `moim-sim sweep` with the fix reverted.
//!
//! The seeds of the nemesis profile no longer reproduce their original runs, because that profile
//! now draws power cuts too. Some of their bugs have dedicated tests: pruned pairs are covered by
//! `check/cart.rs` and by the scenario with many coordinators.

use moim_sim::plan::{Settings, Workload};
use moim_sim::profile::Profile;
use moim_sim::run::run;

const FOUND: &[(u64, Profile, &str)] = &[
    (1, Profile::Calm, "founding members answered each other's announcements without end"),
    (1, Profile::N5W1R5, "a restarted node's stamps were too far ahead for its peers"),
    (8, Profile::Lossy, "a forwarded put that was repeated became two siblings"),
    (
        165,
        Profile::Partitions,
        "a context named a deletion but not what it had deleted, which came back",
    ),
    (97, Profile::LostDisks, "a refilled disk lacked deletions: a deleted value came back"),
    (189, Profile::LostDisks, "a refilled disk lacked what contexts knew of deletions"),
    (
        497,
        Profile::Nemesis,
        "a node that heard that its disk was old dropped what it had taken since",
    ),
    (52, Profile::LostDisks, "a node that skipped batch numbers never asked to be refilled"),
    (
        350,
        Profile::LostDisks,
        "a read overtook the erasure of an old disk: what had been erased came back, uncounted",
    ),
    (21, Profile::Nemesis, "the same, where trees never agreed again"),
    (10_365, Profile::Nemesis, "the context of a put brought back pairs that had been pruned"),
    (10_562, Profile::Nemesis, "the same, where it looked as if owners lacked the put"),
    (33, Profile::LostDisks, "an expired value in memory kept its pair of a clock"),
    (
        1013,
        Profile::Nemesis,
        "a write was called certainly refused that an owner which was not ready had joined",
    ),
    (1045, Profile::Nemesis, "the same"),
    (
        3800,
        Profile::Nemesis,
        "a lost disk was filled without what had expired and was not yet given back",
    ),
    (4710, Profile::Nemesis, "the same"),
    (
        6114,
        Profile::Clocks,
        "a node whose clock was further ahead than is tolerated offered a copy without its value, and the value was lost \
         where clocks were right",
    ),
    (7428, Profile::Nemesis, "the same"),
    (9343, Profile::Clocks, "the same"),
    (
        8696,
        Profile::Nemesis,
        "nobody who remembered could tell an old disk, and it was judged like one that had kept everything",
    ),
    (39, Profile::LostDisks, "the same, where the old copy came after an empty disk"),
    (
        9726,
        Profile::N5W5R1,
        "a conditional write that was decided anew was taken for one that had never been written",
    ),
    (
        16_038,
        Profile::Nemesis,
        "a node that hung took a put when its client had given it up and its deadline had passed, which deleted what was \
         there",
    ),
    (
        16_458,
        Profile::Nemesis,
        "an old disk had been copied while it was being filled, and what it called filled was taken for up to date",
    ),
    (
        1306,
        Profile::Clocks,
        "what a clock that was ahead had left out of a slice was taken out of it after a restart",
    ),
    (
        476,
        Profile::Contention,
        "changes that had waited for a node's start began twice, and the second read counted as the write's end",
    ),
    (
        13855,
        Profile::Hanging,
        "a write was stamped anew that a read had brought to an owner that was away when the write began",
    ),
    (
        36,
        Profile::Crashes,
        "a write for a data centre was coordinated in another, where it counted the owners there",
    ),
    (267, Profile::StandIns, "the same"),
    (
        15254,
        Profile::Weak,
        "where reads at one copy promise nothing, a write to all gave way to one that was acknowledged before it",
    ),
    (
        2143,
        Profile::Nemesis,
        "an owner was taken to know that its disk was an old one because it wrote two batches in a turn",
    ),
];

/// The same where nodes come and go.
const FOUND_IN_CHANGES: &[(u64, Profile, Workload, &str)] = &[
    (
        3,
        Profile::Mixed,
        Workload::Rivals,
        "requests failed, and went in circles, while nodes had different records",
    ),
    (
        24,
        Profile::Clocks,
        Workload::Usual,
        "what came for one namespace was taken for held, because the node had others there",
    ),
    (
        69,
        Profile::Contention,
        Workload::Rivals,
        "a node was added again that had left, by somebody who still remembered its wish",
    ),
    (
        99,
        Profile::Calm,
        Workload::Rivals,
        "an owner that had given a partition away and got it back called what it did not know deleted",
    ),
    (
        145,
        Profile::LostDisks,
        Workload::Rivals,
        "a member that leaves waited for ever to hand over to one that was gone for good",
    ),
    (
        231,
        Profile::Partitions,
        Workload::Usual,
        "what had waited for a read went on with the owners of before",
    ),
    (
        544,
        Profile::StandIns,
        Workload::Usual,
        "what a node kept for absent owners went with the rest of a tree that it lost",
    ),
    (
        1698,
        Profile::Calm,
        Workload::Usual,
        "a put of siblings was refused that had been sent to one that owned the key no more",
    ),
    (
        4585,
        Profile::Weak,
        Workload::Usual,
        "a member that was cut off did not know that it had left, and what it took meanwhile went with it",
    ),
    (
        1415,
        Profile::Nemesis,
        Workload::Usual,
        "a joiner that had lost its disk came into force without a vote, and the next lost disk left too few for ever",
    ),
    (
        16152,
        Profile::Nemesis,
        Workload::Usual,
        "a node that had left was started with an empty disk, joined again, and was ended as one that had left",
    ),
    (
        16777,
        Profile::Calm,
        Workload::Rivals,
        "updates waited for a node that was only about to join to hand over keys",
    ),
    (
        443,
        Profile::Lossy,
        Workload::Usual,
        "a node that had given a partition away and got it back issued a dot again, and the put was lost",
    ),
    (
        1036,
        Profile::OneCopy,
        Workload::Usual,
        "a write that owed its level to a fallback was not counted as sloppy",
    ),
    (1286, Profile::StandIns, Workload::Usual, "the same, where a sibling seemed lost"),
    (
        656,
        Profile::HourOff,
        Workload::Usual,
        "a read of all owners was expected to do without one of them",
    ),
    (
        2924,
        Profile::OneCopy,
        Workload::Usual,
        "a failed write that only a sloppy read had shown was expected to survive a ring change",
    ),
    (
        2456,
        Profile::Centres,
        Workload::Usual,
        "an update that met one from another data centre ended in a timeout before the owners there had answered",
    ),
];

#[test]
fn bugs_found_during_ring_changes_stay_fixed() {
    for &(seed, profile, workload, found) in FOUND_IN_CHANGES {
        let (profile, workload, ring_changes) = (Some(profile), Some(workload), Some(true));
        let report = run(Settings { profile, workload, ring_changes, ..Settings::of_seed(seed) });
        let violations: Vec<String> = report.violations.iter().map(ToString::to_string).collect();
        let violations = violations.join("\n");
        assert!(violations.is_empty(), "{}\n{found}\n{violations}", report.reproduce());
    }
}

#[test]
fn bugs_found_earlier_stay_fixed() {
    for &(seed, profile, found) in FOUND {
        let (profile, workload) = (Some(profile), Some(Workload::Usual));
        let ring_changes = Some(false);
        let settings = Settings { profile, workload, ring_changes, ..Settings::of_seed(seed) };
        let report = run(settings);
        let violations: Vec<String> = report.violations.iter().map(ToString::to_string).collect();
        assert!(
            violations.is_empty(),
            "{}\n{found}\n{}",
            report.reproduce(),
            violations.join("\n")
        );
    }
}

/// In these runs, refused attempts at a forced recovery kept holding the survivors, so that two
/// survivors that took turns as the leader blocked each other forever.
#[test]
fn forced_recoveries_that_once_failed_succeed() {
    for seed in [1, 2, 10, 31] {
        let settings = Settings { operations: 60, recovery: Some(true), ..Settings::of_seed(seed) };
        let report = run(settings);
        assert_eq!(report.violations, [], "{}", report.reproduce());
        assert_eq!(report.faults.get("forced recoveries"), Some(&1), "{}", report.reproduce());
    }
}

/// In these runs, a full node had room for the partitions that a rescue moved to it. It gave up the
/// transfer anyway, because it had no room for a write that it had missed in another partition.
#[test]
fn rescues_of_full_disks_that_once_stalled_finish() {
    let reports = [248, 464].map(|seed| run(Settings::of_seed(seed)));
    for report in &reports {
        assert_eq!(report.violations, [], "{}", report.reproduce());
    }
    // With the fix, seed 248 takes another course and ends in a change that does need room.
    assert_eq!(reports[1].faults.get("rescues of full disks"), Some(&1));
}

/// Runs that once failed, with everything drawn from the seed.
const FOUND_AS_DRAWN: &[(u64, &str)] = &[
    (27, "half of the disks were lost, and the check expected the members to agree on a setting"),
    (438, "the check did not retry a request that an overloaded node had rejected"),
    (300_414, "half of the disks were lost before the disaster, and the check expected a majority"),
    (
        300_509,
        "a full node counted the partitions of loaded scripts, and saw no rescue in a change",
    ),
    (301_066, "a step in a siblings namespace failed because its slot moved while it was reading"),
    (
        301_749,
        "a ring change dropped the only copy of a failed step, of which one key had been read",
    ),
    (301_938, "clocks were expected to shrink in a partition whose only copy may still return"),
    (302_980, "the same"),
    (303_171, "two of three disks were lost before the disaster"),
    (
        303_471,
        "a wiped node got the record from another wiped node, and missed that it had lost its disk",
    ),
    (303_277, "a write at LOCAL_QUORUM was restamped after a read at QUORUM had returned it"),
    (304_736, "a ring change dropped the only copy of a failed step halfway through its repair"),
    (
        312_998,
        "a step's first write evicted its second key, whose old version then stayed in the Merkle tree",
    ),
    (311_042, "a node that was cut off during a switch to one slot was expected to accept writes"),
    (311_562, "the check did not allow for two deletions with the same timestamp"),
    (314_844, "a simulated server that joined early did not dial the other joiner"),
];

#[test]
fn runs_that_once_failed_pass() {
    for &(seed, found) in FOUND_AS_DRAWN {
        let report = run(Settings::of_seed(seed));
        assert_eq!(report.violations, [], "{}\n{found}", report.reproduce());
    }
}

/// A node on an old copy of its disk registered that disk's name after the current one, and lost its vote.
#[test]
fn a_node_on_an_old_disk_gets_its_vote_back() {
    let report = run(Settings { workload: Some(Workload::Collections), ..Settings::of_seed(5) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// The check expected a wake-up for a push that another data centre had made at a local level.
#[test]
fn waiting_clients_are_woken_within_their_data_centre() {
    let report = run(Settings { workload: Some(Workload::Collections), ..Settings::of_seed(440) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// A removed node handed over the stub of a large collection, and the new owner did not ask it for the elements.
#[test]
fn a_removed_node_hands_over_its_large_collections() {
    for seed in [410_318, 410_842, 411_904, 412_215] {
        let workload = Some(Workload::Collections);
        let report = run(Settings { workload, operations: 500, ..Settings::of_seed(seed) });
        assert_eq!(report.violations, [], "{}", report.reproduce());
    }
}

/// A read failed because a write had replaced the large collection that it was writing back.
#[test]
fn a_read_starts_again_if_its_write_back_loses_its_elements() {
    let workload = Some(Workload::Collections);
    let report = run(Settings { workload, operations: 500, ..Settings::of_seed(411_115) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// A read staged the rows of an expired hash. While they waited, each write of the new hash stored all its rows again.
#[test]
fn a_large_hash_that_is_created_again_is_not_rewritten_with_each_write() {
    for seed in [421_243, 421_543] {
        let workload = Some(Workload::Collections);
        let report = run(Settings { workload, operations: 500, ..Settings::of_seed(seed) });
        assert_eq!(report.violations, [], "{}", report.reproduce());
    }
}

/// A write waited for the disk while its namespace was deleted. It was then stored with a hint that no owner would take.
#[test]
fn a_write_to_a_deleted_namespace_leaves_no_hint() {
    let workload = Some(Workload::Collections);
    let report = run(Settings { workload, operations: 500, ..Settings::of_seed(701_786) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

#[test]
fn the_seeds_that_found_bugs_in_fenced_steps_pass() {
    for (seeds, operations, bug) in [
        (&[11, 71, 84, 92][..], 600, "a lost message or a relay without a link let a request fail"),
        (&[110, 158], 700, "a node that had been cut off read its old copy with a fallback"),
        (&[166], 2_000, "a read ended with a fallback while it was fetching a newer copy"),
        (
            &[230, 406, 430],
            2_000,
            "a leader repeated a lost message too late for the waiting requests",
        ),
        (&[206], 700, "a request waited at a relay for an owner that received nothing"),
    ] {
        for &seed in seeds {
            let workload = Some(Workload::Fenced);
            let report = run(Settings { workload, operations, ..Settings::of_seed(seed) });
            assert_eq!(report.violations, [], "{bug}: {}", report.reproduce());
        }
    }
}

/// A leader kept reading from an owner that did not hear it, or asked only twice for a load.
#[test]
fn a_link_that_fails_in_one_direction_fails_no_step() {
    for seed in [1_045, 1_049] {
        let (profile, workload) = (Some(Profile::Calm), Some(Workload::Fenced));
        let report = run(Settings { profile, workload, ..Settings::of_seed(seed) });
        assert_eq!(report.violations, [], "{}", report.reproduce());
    }
}

/// A member missed the start and the cancellation of a join. It began the join again, while the joiner was stopping.
#[test]
fn a_member_that_skips_records_does_not_repeat_a_cancelled_join() {
    let report = run(Settings { workload: Some(Workload::Collections), ..Settings::of_seed(152) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// Seeds of long sweeps, with the profile and the workload that the sweep chose for them.
const SWEPT: &[(u64, Option<Profile>, Option<Workload>, &str)] = &[
    (131, None, None, "the simulated backup reused a value that was written during its read"),
    (
        900_048,
        None,
        Some(Workload::Collections),
        "a lost disk was refilled twice, and the second refill was blocked",
    ),
    (900_157, None, None, "the checker expected deletions to outlive a switch to one slot"),
    (900_190, None, Some(Workload::Fenced), "a read without a vote missed an unfinished step"),
    (910_264, None, Some(Workload::Collections), "a former owner was asked as a fallback too"),
    (
        910_312,
        Some(Profile::SlowLoads),
        Some(Workload::Collections),
        "a long turn looked like a stalled disk",
    ),
    (910_498, None, None, "two refills blocked each other although a third owner had every write"),
    (920_206, None, Some(Workload::Fenced), "a step of an ended ballot held up its slot"),
    (920_750, None, Some(Workload::Fenced), "a step repeated a lost read too late"),
    (
        931_094,
        None,
        Some(Workload::Fenced),
        "reads waited while two owners competed to settle a vote",
    ),
    (931_139, None, Some(Workload::Fenced), "the same"),
    (
        932_164,
        None,
        Some(Workload::Fenced),
        "a node trusted a fallback right after a cut in one direction",
    ),
];

#[test]
fn the_seeds_that_failed_in_long_sweeps_pass() {
    for &(seed, profile, workload, bug) in SWEPT {
        let report = run(Settings { profile, workload, ..Settings::of_seed(seed) });
        assert_eq!(report.violations, [], "{bug}: {}", report.reproduce());
    }
}

fn cache_seed(seed: u64) -> Settings {
    Settings { workload: Some(Workload::Cache), ..Settings::of_seed(seed) }
}

#[test]
fn a_halt_ends_the_shared_reads_that_wait_for_a_lock() {
    let report = run(cache_seed(1_303_153));
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// One owner had evicted the key and another was unreachable. A `SET` that clients had read got a later timestamp.
#[test]
fn an_eviction_does_not_make_a_write_appear_twice() {
    for seed in [1_303_124, 1_304_962, 1_301_097] {
        let report = run(cache_seed(seed));
        assert_eq!(report.violations, [], "{}", report.reproduce());
    }
}

/// A joining node counted the owners that had just restarted as damaged.
#[test]
fn a_restart_during_a_join_does_not_empty_a_cache() {
    let report = run(Settings { pages: true, ..cache_seed(1_304_118) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// A first owner that had returned rejected requests while it fetched a list.
#[test]
fn a_slow_fetch_of_pages_fails_no_request() {
    let workload = Some(Workload::Fenced);
    let report = run(Settings { workload, pages: true, ..Settings::of_seed(935_556) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// The simulated backup read the pages of a collection only after the whole backup had ended.
#[test]
fn a_backup_has_the_elements_of_paged_collections() {
    let report = run(Settings { pages: true, ..Settings::of_seed(1_910_002) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// The repairs of lock tables took all of a node's operations, so every recovery was rejected as overload.
#[test]
fn repairs_leave_room_for_the_recovery_of_a_step() {
    for seed in [1_500_530, 1_502_000] {
        let settings = Settings { workload: Some(Workload::Across), ..Settings::of_seed(seed) };
        let report = run(Settings { leases: true, ..settings });
        assert_eq!(report.violations, [], "{}", report.reproduce());
    }
}

/// A peer learned late, or never, that a node yields. The two then chose different leaders.
#[test]
fn a_late_or_lost_announcement_does_not_leave_a_group_with_two_leaders() {
    for seed in [1_500_011, 1_500_282] {
        let settings = Settings { workload: Some(Workload::Across), ..Settings::of_seed(seed) };
        let report = run(settings);
        assert_eq!(report.violations, [], "{}", report.reproduce());
    }
}

/// A node that resumed took an old pulse for its peer's time. The owners dropped its next write as overdue, and only a
/// fallback stored it.
#[test]
fn a_write_through_a_resumed_node_reaches_the_owners() {
    let settings = Settings { workload: Some(Workload::Across), ..Settings::of_seed(1_502_942) };
    let report = run(settings);
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// A write began on a node that was cut off. Fallbacks acknowledged it when the links returned, and the next read missed it.
#[test]
fn a_write_through_a_reconnected_node_reaches_the_owners() {
    let settings = Settings { workload: Some(Workload::Across), ..Settings::of_seed(1_501_962) };
    let report = run(settings);
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// The clocks had different rates, so an acknowledged version seemed to have arrived after the next write began.
#[test]
fn a_drifting_clock_does_not_order_a_write_before_an_acknowledged_one() {
    for (seed, is_on) in [(1_401_991, true), (1_404_367, false)] {
        let settings = Settings { workload: Some(Workload::Leases), ..Settings::of_seed(seed) };
        let report = run(Settings { leases: is_on, ..settings });
        assert_eq!(report.violations, [], "{}", report.reproduce());
    }
}

fn fenced_seed_with_leases(seed: u64) -> Settings {
    let workload = Some(Workload::Fenced);
    Settings { workload, leases: true, ..Settings::of_seed(seed) }
}

/// Full disks had prevented a vote. They got room during the read, and a step took effect between two of its keys.
#[test]
fn a_read_without_a_vote_sees_no_part_of_a_step() {
    let report = run(fenced_seed_with_leases(1_800_018));
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// A node behind a cut link did not hear that the first owner yields, so two owners kept deposing each other.
#[test]
fn a_yield_reaches_a_node_behind_a_cut_link() {
    for seed in [1_800_123, 1_800_144] {
        let report = run(Settings { pages: true, ..fenced_seed_with_leases(seed) });
        assert_eq!(report.violations, [], "{}", report.reproduce());
    }
}

/// A step waited for a fallback to copy its list, although both owners were reachable again.
#[test]
fn a_step_asks_returned_owners_to_load_its_collection() {
    let workload = Some(Workload::Fenced);
    let report = run(Settings { workload, pages: true, ..Settings::of_seed(1_920_302) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// Two new owners had not heard of the end of a ring change, and left their group out of a count.
#[test]
fn a_count_includes_a_group_that_has_just_moved() {
    let workload = Some(Workload::Consistent);
    let report = run(Settings { workload, pages: true, ..Settings::of_seed(1_950_116) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// The simulator sent its last reads to a node that had left the cluster.
#[test]
fn the_last_reads_go_to_members() {
    let workload = Some(Workload::Consistent);
    let report = run(Settings { workload, pages: true, ..Settings::of_seed(1_950_099) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// A restarted node led in place of an owner whose yield it had missed. It kept its waiters when that owner led again.
#[test]
fn the_end_of_a_missed_yield_wakes_the_waiters() {
    let workload = Some(Workload::Collections);
    let report = run(Settings { workload, pages: true, ..Settings::of_seed(1_900_416) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// Both survivors were copying a group from the lost members, and then asked each other for its keys for ever.
#[test]
fn a_recovery_reopens_a_group_that_no_survivor_has() {
    let workload = Some(Workload::Consistent);
    let report =
        run(Settings { workload, pages: true, leases: true, ..Settings::of_seed(1_950_294) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// A node that was no owner needed more than a second to copy 144 elements in tiny pages.
#[test]
fn the_audit_waits_for_a_copy_in_tiny_pages() {
    let workload = Some(Workload::Collections);
    let report = run(Settings { workload, pages: true, ..Settings::of_seed(1_900_375) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// The simulator audited the pages of a group that an owner had just begun to copy.
#[test]
fn the_audit_of_pages_waits_for_copies_of_groups() {
    let workload = Some(Workload::Across);
    let report = run(Settings { workload, pages: true, ..Settings::of_seed(1_931_364) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}

/// A join merged into a running leave. The group rejected writes while most of its next owners were copying it.
#[test]
fn a_group_serves_while_most_of_its_owners_are_replaced() {
    let workload = Some(Workload::Consistent);
    let report = run(Settings { workload, pages: true, ..Settings::of_seed(1_950_643) });
    assert_eq!(report.violations, [], "{}", report.reproduce());
}
