//! Findings about disks, clocks, limits, background work and certificates.

use super::*;

#[test]
fn a_disk_is_a_warning_near_its_limit_and_critical_above_it() {
    let mut survey = healthy(3);
    local(&mut survey, 1).disk_available_bytes = 16 * GIB;
    assert_findings(&survey, &[]);
    local(&mut survey, 1).disk_available_bytes = 15 * GIB;
    assert_findings(&survey, &[(Warning, Check::Disk, "85 % full, with 15.0 GiB left")]);
    process(&mut survey, 1).disk_used_percent_max = 95;
    assert_findings(&survey, &[]);
    process(&mut survey, 1).disk_used_percent_max = 100;
    local(&mut survey, 1).disk_available_bytes = GIB;
    assert_findings(&survey, &[]);
    local(&mut survey, 1).disk_available_bytes = GIB / 2;
    assert_findings(&survey, &[(Warning, Check::Disk, "99 % full")]);
    "low".clone_into(&mut local(&mut survey, 1).disk_room);
    assert_findings(&survey, &[(Critical, Check::Disk, "rejects new values")]);
    "exhausted".clone_into(&mut local(&mut survey, 1).disk_room);
    local(&mut survey, 2).set_aside_s = vec![7, 9];
    let expected =
        [(Critical, Check::Disk, "not even deletions"), (Warning, Check::Disk, "data.corrupt-9")];
    assert_findings(&survey, &expected);
}

#[test]
fn a_server_that_cannot_get_its_data_back_names_the_remedy() {
    let mut survey = healthy(3);
    local(&mut survey, 1).blocked_partitions = 12;
    assert_findings(&survey, &[(Critical, Check::NotReady, "moim cluster recover")]);
    answer(&mut survey, 1).status.ready = false;
    assert_findings(&survey, &[(Critical, Check::NotReady, "moim cluster recover")]);
    local(&mut survey, 1).lost_cluster_record = true;
    assert_findings(&survey, &[(Critical, Check::NotReady, "restore a backup")]);
}

#[test]
fn an_engine_without_a_disk_has_no_disk_findings() {
    let mut survey = healthy(3);
    let local = local(&mut survey, 0);
    (local.disk_available_bytes, local.disk_size_bytes) = (0, 0);
    assert_findings(&survey, &[]);
}

fn with_clocks(offsets: &[(i64, u64)]) -> Survey {
    let mut survey = healthy(offsets.len());
    for (server, &(ahead_ms, error_ms)) in offsets.iter().enumerate() {
        answer(&mut survey, server).clock = Some(ClockOffset { ahead_ms, error_ms });
    }
    survey
}

#[test]
fn the_clock_that_differs_from_most_is_wrong() {
    let ahead = with_clocks(&[(3_600_000, 1), (0, 1), (5, 1)]);
    assert_findings(
        &ahead,
        &[(Critical, Check::Clock, "10.0.0.0:7379\n  The server's clock is 59m 59s ahead of")],
    );
    let drifting = with_clocks(&[(0, 1), (-3_000, 1), (0, 1)]);
    assert_findings(&drifting, &[(Warning, Check::Clock, "3s behind")]);
    let slightly_off = with_clocks(&[(0, 1), (400, 1), (200, 1), (0, 1), (0, 1)]);
    assert_findings(&slightly_off, &[(Note, Check::Clock, "400ms ahead of")]);
    let pair = with_clocks(&[(-60_000, 1), (0, 1)]);
    assert_findings(
        &pair,
        &[(Critical, Check::Clock, "10.0.0.0:7379\n  The server's clock is 1m behind")],
    );
    let all = with_clocks(&[(60_000, 1), (60_000, 1), (60_000, 1)]);
    let most = (Warning, Check::Clock, "1m ahead of the clock of this machine");
    assert_findings(&all, &[most]);
    let two = with_clocks(&[(60_000, 1), (60_000, 1), (0, 1)]);
    assert_findings(&two, &[(Critical, Check::Clock, "1m behind"), most]);
    assert_findings(&with_clocks(&[(-3_000, 1)]), &[(Warning, Check::Clock, "3s behind")]);
}

#[test]
fn a_slow_answer_is_not_a_wrong_clock() {
    assert_findings(&with_clocks(&[(0, 1), (3_400, 3_500), (0, 1)]), &[]);
}

#[test]
fn timestamps_that_stay_ahead_after_a_correction_are_reported() {
    let mut survey = healthy(3);
    local(&mut survey, 2).timestamps_ahead_ms = 120_000;
    assert_findings(&survey, &[(Warning, Check::Clock, "still 2m ahead")]);
}

#[test]
fn a_low_limit_of_open_files_is_reported() {
    let mut survey = healthy(3);
    process(&mut survey, 0).files_open = 16_000;
    let reduced = process(&mut survey, 1);
    (reduced.files_max, reduced.connections_reduced) = (Some(1_024), true);
    process(&mut survey, 2).files_max = None;
    let expected =
        [(Warning, Check::Files, "has 16000 files"), (Warning, Check::Files, "only 1024 files")];
    assert_findings(&survey, &expected);
}

#[test]
fn a_server_that_keeps_crashing_is_reported() {
    let mut survey = healthy(3);
    local(&mut survey, 1).starts_before_crash = 2;
    assert_findings(&survey, &[]);
    local(&mut survey, 1).starts_before_crash = 3;
    assert_findings(&survey, &[(Warning, Check::Crashes, "1:7379\n  The server has restarted 3")]);
}

#[test]
fn compaction_gets_a_warning_when_it_limits_writes() {
    let mut survey = healthy(3);
    local(&mut survey, 1).compaction_wait_percent = Some(10);
    assert_findings(&survey, &[]);
    local(&mut survey, 1).compaction_wait_percent = Some(60);
    assert_findings(&survey, &[(Warning, Check::Disk, "compaction 60 %")]);
}

#[test]
fn a_saturated_node_is_reported_only_beside_unused_cores() {
    let with = |busy, used, limit| {
        let mut survey = healthy(3);
        process(&mut survey, 0).cpu_limit_cores = limit;
        local(&mut survey, 0).busy_percent = Some(busy);
        survey.servers[0].answer.as_mut().unwrap().status.local.cpu_cores = Some(used);
        survey
    };
    assert_findings(&with(97, 1.2, Some(8.0)), &[(Note, Check::Cores, "only 1.2 of its 8 cores")]);
    let mut survey = with(97, 1.2, Some(8.0));
    local(&mut survey, 0).input_wait_us = Some(1_500);
    assert_findings(&survey, &[(Note, Check::Cores, "node.shards = 4")]);
    local(&mut survey, 0).input_wait_us = Some(200);
    assert_findings(&survey, &[]);
    for (busy, used, limit) in
        [(60, 1.2, Some(8.0)), (97, 0.3, Some(8.0)), (97, 1.6, Some(2.0)), (97, 1.2, None)]
    {
        assert_findings(&with(busy, used, limit), &[]);
    }
}

#[test]
fn zones_are_checked_in_each_data_centre() {
    let in_zones = |places: &[(&str, &str)]| {
        let mut survey = healthy(places.len());
        for (node, &(dc, zone)) in survey.best.nodes.iter_mut().zip(places) {
            (node.dc, node.zone) = (dc.to_owned(), zone.to_owned());
        }
        survey
    };
    assert_findings(&in_zones(&[("", "a"); 3]), &[(Note, Check::Zones, "all in one zone")]);
    let two = in_zones(&[("", "a"), ("", "a"), ("", "b")]);
    assert_findings(&two, &[(Warning, Check::Zones, "only two zones (a, b)")]);
    let mut centres =
        in_zones(&[("x", "a"), ("x", "b"), ("x", "c"), ("y", "a"), ("y", "b"), ("y", "b")]);
    centres.namespaces[0].n = Copies::Within([("x".to_owned(), 3), ("y".to_owned(), 3)].into());
    assert_findings(&centres, &[(Warning, Check::Zones, "data centre y")]);
}

#[test]
fn a_host_that_can_hold_two_copies_of_a_key_is_a_warning() {
    let on_hosts = |hosts: &str, zones: &str| {
        let mut survey = healthy(hosts.len());
        for (node, (host, zone)) in
            survey.best.nodes.iter_mut().zip(hosts.chars().zip(zones.chars()))
        {
            (node.addresses.peer, node.zone) = (format!("{host}:8379"), zone.to_string());
        }
        survey
    };
    assert_findings(&on_hosts("aabbcc", "112233"), &[]);
    for (hosts, zones, shared, remedy) in [
        ("aabbcc", "111111", "key: a, b, c.", "moim node leave"),
        ("aabbcc", "112234", "key: c.", "moim node leave"),
        ("aab", "112", "key: a.", "until there are 3 hosts"),
    ] {
        let survey = on_hosts(hosts, zones);
        assert_findings(&survey, &[(Warning, Check::Zones, shared)]);
        assert!(check(&survey)[0].remedy.contains(remedy));
    }
    let mut shards = on_hosts("aabc", "1123");
    shards.best.nodes[1].machine = shards.best.nodes[0].machine.clone();
    assert_findings(&shards, &[]);
}

#[test]
fn a_ring_change_is_a_warning_only_while_it_waits() {
    let mut survey = healthy(3);
    let change = RingChange {
        stage: "moving".to_owned(),
        copies: 90,
        copies_left: 30,
        ..RingChange::default()
    };
    survey.best.status.ring_change = Some(change.clone());
    assert_findings(&survey, &[(Note, Check::RingChange, "30 of 90 copies")]);
    let waits_for = Some("node n1 has no room".to_owned());
    answer(&mut survey, 2).status.ring_change = Some(RingChange { waits_for, ..change });
    assert_findings(&survey, &[(Warning, Check::RingChange, "waits: node n1 has no room")]);
    answer(&mut survey, 2).status.ring_change.as_mut().unwrap().stalled = true;
    assert_findings(&survey, &[(Warning, Check::RingChange, "is stuck: node n1 has no room")]);
}

#[test]
fn copies_on_refilling_servers_are_not_reported_as_lost() {
    let mut survey = healthy(3);
    kill(&mut survey, 2);
    for server in [0, 1] {
        answer(&mut survey, server).status.ready = false;
        let refill = Transfer { reason: "refill".to_owned(), ..Default::default() };
        local(&mut survey, server).transfers.push(refill);
    }
    survey.best.status.redundancy = vec![counts([256, 0, 0, 0])];
    let report: String = check(&survey).iter().map(words).collect();
    assert!(report.contains("waiting for a server that is down"), "{report}");
    assert!(report.contains("keeps the data") && !report.contains("the only copies"), "{report}");
}

#[test]
fn a_stalled_refill_is_reported() {
    let mut survey = healthy(3);
    answer(&mut survey, 1).status.ready = false;
    let refill = Transfer {
        reason: "refill".to_owned(),
        left: 8,
        idle_ms: 61_000,
        stalled: true,
        ..Default::default()
    };
    local(&mut survey, 1).transfers.push(refill);
    let expected = [
        (Warning, Check::NotReady, "until the refill ends"),
        (Warning, Check::Transfer, "no progress for 1m 1s, with 8 partitions left"),
    ];
    assert_findings(&survey, &expected);
}

#[test]
fn stalled_groups_and_collections_are_reported() {
    for (reason, text) in [
        ("group", "copy of consistent groups has made no progress for 1m, with 2 groups left"),
        ("collection", "large collections has made no progress for 1m, with 2 collections left"),
    ] {
        let (mut survey, reason) = (healthy(3), reason.to_owned());
        let transfer =
            Transfer { reason, left: 2, idle_ms: 60_000, stalled: true, ..Default::default() };
        local(&mut survey, 1).transfers.push(transfer);
        assert_findings(&survey, &[(Warning, Check::Transfer, text)]);
    }
}

#[test]
fn old_deletions_are_blamed_only_on_a_node_that_is_away() {
    let mut survey = healthy(3);
    let other = local(&mut survey, 2);
    (other.settled_lag_ms, other.settled_held_back_by) = (3_600_000, Some("n1".to_owned()));
    assert_findings(&survey, &[]);
    "unreachable".clone_into(&mut survey.best.nodes[1].state);
    assert_findings(&survey, &[(Warning, Check::Deletions, "for 1h, because node n1")]);
}

#[test]
fn a_growing_disk_gets_a_forecast_while_a_node_is_away() {
    let mut survey = healthy(3);
    local(&mut survey, 2).disk_growth_bytes_per_hour = Some(10 * GIB);
    assert_findings(&survey, &[]);
    "unreachable".clone_into(&mut survey.best.nodes[1].state);
    assert_findings(&survey, &[(Warning, Check::Disk, "reject new values in 4h")]);
    for slow in [None, Some(0), Some(GIB / 2)] {
        local(&mut survey, 2).disk_growth_bytes_per_hour = slow;
        assert_findings(&survey, &[]);
    }
}

#[test]
fn mixed_versions_and_an_unfinished_upgrade_are_reported() {
    let mut survey = healthy(3);
    survey.best.status.upgrade =
        Some(Upgrade { level: 1, latest_level: 2, can_finish: true, ..Upgrade::default() });
    assert_findings(&survey, &[(Note, Check::Versions, "`moim upgrade finish`")]);
    "0x0107".clone_into(&mut process(&mut survey, 2).peer_protocol);
    assert_findings(
        &survey,
        &[(Warning, Check::Versions, "1.0.0 (protocol 0x0107) on 10.0.0.2:7379")],
    );
}

#[test]
fn a_first_node_that_does_not_answer_gets_a_remedy() {
    let silences = [
        ("a:1".to_owned(), Silence::Failed("timed out".to_owned())),
        ("b:1".to_owned(), Silence::Unauthorized),
    ];
    let text: Vec<_> = no_node_answers(&silences).iter().map(words).collect();
    assert!(text[0].contains("timed out") && text[0].contains("--addr"), "{text:?}");
    assert!(text[1].contains("--password-file"), "{text:?}");
}

#[test]
fn long_lists_are_shortened() {
    assert_eq!(list(["a", "b"]), "a, b");
    assert_eq!(list(["a"; 8]), "a, a, a, a, a and 3 more");
}

#[test]
fn a_certificate_is_reported_before_and_after_it_expires() {
    const DAY_S: i64 = 24 * 60 * 60;
    let with = |age_days: i64, left_days: i64| {
        let mut survey = healthy(3);
        let (valid_from_s, expires_s) = (-age_days * DAY_S, left_days * DAY_S);
        process(&mut survey, 1).tls =
            Some(document::Tls { valid_from_s, expires_s, ..Default::default() });
        survey
    };
    assert_findings(&with(300, 15), &[]);
    assert_findings(&with(300, 13), &[(Warning, Check::Certificate, "expires on 1970-01-14")]);
    assert_findings(&with(4, 2), &[]);
    assert_findings(&with(5, 1), &[(Warning, Check::Certificate, "expires on 1970-01-02")]);
    assert_findings(&with(300, -1), &[(Critical, Check::Certificate, "expired on 1969-12-31")]);
    let mut survey = with(1, 300);
    process(&mut survey, 1).tls.as_mut().unwrap().reload_error =
        Some("the key is empty".to_owned());
    assert_findings(&survey, &[(Warning, Check::Certificate, "the key is empty")]);
    survey.servers[1].answer = Err(Silence::Tls("its certificate expired".to_owned()));
    assert_findings(&survey, &[(Critical, Check::Certificate, "its certificate expired")]);
}
