//! Each test breaks one thing in the survey of a healthy cluster, and checks the complete list of
//! findings.

use crate::document::{
    self, Addresses, Copies, CopyCounts, Local, MovingNode, RingChange, Shard, Status, Transfer,
    Upgrade,
};

use super::{check, list, no_node_answers};
use crate::doctor::survey::{Answer, ClockOffset, ClosedAddress, Server, Silence, Survey};
use crate::document::Severity::{Critical, Note, Warning};
use crate::document::{Check, Finding, Severity};

const GIB: u64 = 1 << 30;

fn member(number: usize, own: bool) -> document::Node {
    let address = |port: u16| format!("10.0.0.{number}:{port}");
    document::Node {
        node: format!("n{number}"),
        own,
        state: "up".to_owned(),
        machine: format!("m{number}"),
        zone: format!("z{number}"),
        addresses: Addresses {
            redis: address(6379),
            cluster: address(6479),
            http: address(7379),
            peer: address(8379),
        },
        ..Default::default()
    }
}

/// The counts of a namespace with three copies. The element at index `i` counts the partitions with
/// `i` live copies.
fn counts(by_copies: [u32; 4]) -> CopyCounts {
    CopyCounts {
        namespaces: vec!["0".to_owned()],
        copies_wanted: 3,
        copies_possible: 3,
        partitions: by_copies.iter().sum(),
        complete: by_copies[3],
        lacking: by_copies[1] + by_copies[2],
        without_copy: by_copies[0],
        by_copies: by_copies.to_vec(),
    }
}

fn healthy_answer(own: usize, servers: usize) -> Answer {
    let local = Local {
        disk_room: "enough".to_owned(),
        disk_available_bytes: 50 * GIB,
        disk_size_bytes: 100 * GIB,
        ..Local::default()
    };
    let status = Status {
        version: "1.0.0".to_owned(),
        cluster: Some("c".to_owned()),
        ready: true,
        machines: servers,
        redundancy: vec![counts([0, 0, 0, 256])],
        upgrade: Some(Upgrade { level: 2, latest_level: 2, ..Upgrade::default() }),
        server: Some(document::Server {
            peer_protocol: "0x0106".to_owned(),
            max_clock_skew_ms: 5_000,
            disk_used_percent_max: 90,
            files_open: 100,
            files_max: Some(20_000),
            ..Default::default()
        }),
        shards: vec![Shard { ready: true, local, ..Shard::default() }],
        ..Status::default()
    };
    let nodes = (0..servers).map(|number| member(number, number == own)).collect();
    Answer { status, nodes, clock: Some(ClockOffset { ahead_ms: 0, error_ms: 2 }) }
}

fn healthy(servers: usize) -> Survey {
    let server = |number| Server {
        address: member(number, false).addresses.http,
        nodes: vec![member(number, number == 0)],
        answer: Ok(healthy_answer(number, servers)),
        closed: Vec::new(),
    };
    let namespace = serde_json::json!({
        "name": "0", "n": 3, "r": "QUORUM", "w": "QUORUM", "conflict": "lww", "mode": "available",
        "sloppy": true, "max_pair_bytes": 1,
    });
    Survey {
        best: healthy_answer(0, servers),
        namespaces: vec![serde_json::from_value(namespace).unwrap()],
        servers: (0..servers).map(server).collect(),
    }
}

fn answer(survey: &mut Survey, server: usize) -> &mut Answer {
    survey.servers[server].answer.as_mut().unwrap()
}

fn local(survey: &mut Survey, server: usize) -> &mut Local {
    &mut answer(survey, server).status.shards[0].local
}

fn process(survey: &mut Survey, server: usize) -> &mut document::Server {
    answer(survey, server).status.server.as_mut().unwrap()
}

/// Breaks the peer connections between one server and all others.
fn disconnect(survey: &mut Survey, server: usize) {
    for (number, other) in survey.servers.iter_mut().enumerate() {
        let Ok(answer) = &mut other.answer else { continue };
        for (at, seen) in answer.nodes.iter_mut().enumerate() {
            if (number == server) != (at == server) {
                "unreachable".clone_into(&mut seen.state);
            }
        }
    }
}

fn kill(survey: &mut Survey, server: usize) {
    disconnect(survey, server);
    survey.servers[server].answer = Err(Silence::Failed("connection refused".to_owned()));
}

/// The server, the problem and the remedy of a finding.
fn words(finding: &Finding) -> String {
    let server = finding.server.as_deref().unwrap_or_default();
    format!("{server}\n  {}\n  {}", finding.problem, finding.remedy)
}

/// Asserts that the survey gives exactly these findings, each with a text that it must contain.
#[track_caller]
fn assert_findings(survey: &Survey, expected: &[(Severity, Check, &str)]) {
    let findings = check(survey);
    let found: Vec<_> = findings.iter().map(|finding| (finding.severity, finding.check)).collect();
    let kinds: Vec<_> = expected.iter().map(|&(severity, check, _)| (severity, check)).collect();
    assert_eq!(found, kinds, "{findings:#?}");
    for (finding, (.., text)) in findings.iter().zip(expected) {
        assert!(words(finding).contains(text), "{finding:?} lacks {text:?}");
        assert_translated(&finding.problem);
        assert_translated(&finding.remedy);
    }
}

/// Asserts that the dashboard has a Korean translation of each sentence.
#[track_caller]
fn assert_translated(text: &str) {
    // Tests run in their crate's directory.
    let path = "../moim-http/src/assets/dashboard/text/messages-ko.js";
    let catalogue = std::fs::read_to_string(path).unwrap();
    let keys = catalogue.split('"').skip(1).step_by(2).filter(|key| key.ends_with('.'));
    for sentence in text.split_inclusive(". ").map(str::trim_end) {
        let matches = |key: &str| {
            let Some((before, last)) = key.rsplit_once("{}") else {
                return (key == sentence).then_some(());
            };
            let mut parts = before.split("{}");
            let mut rest = sentence.strip_prefix(parts.next()?)?;
            for part in parts {
                rest = rest.split_once(part)?.1;
            }
            rest.ends_with(last).then_some(())
        };
        assert!(keys.clone().any(|key| matches(key).is_some()), "{path} lacks {sentence:?}");
    }
}

#[test]
fn a_healthy_cluster_has_no_findings() {
    assert_findings(&healthy(3), &[]);
    assert_findings(&healthy(7), &[]);
}

#[test]
fn a_peer_of_another_cluster_is_reported_once() {
    let mut survey = healthy(3);
    let outsider = |address: &str, is_of_other_cluster| document::Outsider {
        peer_address: address.to_owned(),
        is_of_other_cluster,
        ..Default::default()
    };
    for server in &mut survey.servers {
        let process = server.answer.as_mut().unwrap().status.server.as_mut().unwrap();
        process.outsiders = vec![outsider("joiner:1", false), outsider("lone:1", true)];
    }
    assert_findings(&survey, &[(Warning, Check::Address, "another cluster: lone:1.")]);
}

#[test]
fn a_dead_server_is_reported_with_the_copies_that_it_holds() {
    let mut survey = healthy(3);
    kill(&mut survey, 2);
    survey.best.status.redundancy = vec![counts([0, 0, 256, 0])];
    let expected = [
        (Warning, Check::NodeDown, "`moim node remove n2 --dry-run`"),
        (Warning, Check::Copies, "256 of 256 partitions of namespace 0 lack a copy"),
    ];
    assert_findings(&survey, &expected);
}

#[test]
fn last_and_missing_copies_are_critical() {
    let mut survey = healthy(7);
    survey.best.status.redundancy = vec![counts([0, 30, 100, 126])];
    assert_findings(
        &survey,
        &[(Critical, Check::Copies, "30 of 256 partitions of namespace 0 have only one")],
    );
    survey.best.status.redundancy = vec![counts([7, 30, 100, 119])];
    assert_findings(
        &survey,
        &[(Critical, Check::Copies, "7 of 256 partitions of namespace 0 have no live copy")],
    );
}

#[test]
fn a_namespace_with_one_copy_is_healthy_while_its_owners_are_up() {
    let mut survey = healthy(3);
    let one = CopyCounts {
        copies_wanted: 1,
        copies_possible: 1,
        by_copies: vec![0, 256],
        ..counts([0, 0, 0, 256])
    };
    survey.best.status.redundancy.push(one);
    assert_findings(&survey, &[]);
}

#[test]
fn partitions_that_a_removal_gave_up_are_noted() {
    let mut survey = healthy(3);
    survey.best.status.losses.push(document::Loss {
        namespaces: vec!["one".to_owned()],
        partitions: 64,
        holders: vec!["n9".to_owned()],
        accepted_for_ms: 3_600_000,
    });
    let text = "64 partitions of namespace one lost all copies with the removal of n9";
    assert_findings(&survey, &[(Note, Check::Copies, text)]);
}

#[test]
fn an_unfinished_restore_is_critical_and_its_remedy_has_the_flags() {
    let mut survey = healthy(3);
    let mark = document::Restore { backup: Some("ID/carts@2".to_owned()), position: 0 };
    survey.best.status.restores.insert("copy".to_owned(), mark);
    assert_findings(&survey, &[(Critical, Check::Restore, "Namespace copy is being restored")]);
    assert!(check(&survey)[0].remedy.contains("--into copy --id ID -n carts`"));
}

#[test]
fn too_few_machines_are_a_warning_unless_the_server_is_alone() {
    let mut survey = healthy(2);
    survey.best.status.redundancy =
        vec![CopyCounts { copies_possible: 2, ..counts([0, 0, 256, 0]) }];
    assert_findings(&survey, &[(Warning, Check::Copies, "machines for only 2")]);
    let mut survey = healthy(1);
    survey.best.status.redundancy =
        vec![CopyCounts { copies_possible: 1, ..counts([0, 256, 0, 0]) }];
    assert_findings(&survey, &[(Note, Check::Copies, "machines for only 1")]);
}

#[test]
fn half_of_the_members_are_no_majority() {
    let mut survey = healthy(4);
    kill(&mut survey, 2);
    kill(&mut survey, 3);
    let down = (Warning, Check::NodeDown, "connection refused");
    assert_findings(&survey, &[down, down, (Critical, Check::Majority, "Only 2 of 4 members run")]);
    assert!(check(&survey).iter().all(|finding| !finding.remedy.contains("node remove")));
}

#[test]
fn a_lost_data_centre_has_its_own_runbook() {
    for (centres, runbook) in
        [(["a", "a", "b", "b"], "lost-data-centre.md"), (["a", "b", "a", "b"], "majority-lost.md")]
    {
        let mut survey = healthy(4);
        for (node, centre) in survey.best.nodes.iter_mut().zip(centres) {
            centre.clone_into(&mut node.dc);
        }
        kill(&mut survey, 2);
        kill(&mut survey, 3);
        let findings = super::cluster::majority(&survey);
        assert!(findings[0].remedy.contains(runbook), "{findings:?}");
        assert_translated(&findings[0].remedy);
    }
}

#[test]
fn a_namespace_that_an_interrupted_placement_left_in_one_data_centre_gets_a_note() {
    let mut survey = healthy(3);
    survey.namespaces[0].n = "a:3".parse().unwrap();
    let mut sessions = survey.namespaces[0].clone();
    "sessions".clone_into(&mut sessions.name);
    survey.namespaces.push(sessions);
    assert!(super::data::single_data_centre(&survey).is_empty());
    survey.namespaces[0].n = "a:3,b:3".parse().unwrap();
    let findings = super::data::single_data_centre(&survey);
    assert!(findings[0].problem.ends_with("of namespace sessions."), "{findings:?}");
    assert_translated(&findings[0].problem);
    assert_translated(&findings[0].remedy);
}

#[test]
fn copies_in_a_removed_data_centre_must_be_placed_again() {
    let mut survey = healthy(3);
    for node in &mut survey.best.nodes {
        "a".clone_into(&mut node.dc);
    }
    survey.namespaces[0].n = Copies::Within([("a".to_owned(), 3), ("b".to_owned(), 3)].into());
    survey.best.status.redundancy = vec![CopyCounts { copies_wanted: 6, ..counts([0, 0, 0, 256]) }];
    let findings = super::data::copies(&survey);
    assert!(findings[0].remedy.contains("`moim namespace place`"), "{findings:?}");
    assert_translated(&findings[0].remedy);
}

#[test]
fn a_joining_node_does_not_count_towards_the_majority() {
    let mut survey = healthy(4);
    kill(&mut survey, 2);
    kill(&mut survey, 3);
    let joiner =
        MovingNode { node: "n3".to_owned(), role: "joins".to_owned(), ..MovingNode::default() };
    survey.best.status.ring_change =
        Some(RingChange { nodes: vec![joiner], ..RingChange::default() });
    assert!(check(&survey).iter().all(|finding| finding.check != Check::Majority));
}

#[test]
fn a_server_that_is_cut_off_is_blamed_once_and_needs_no_recovery() {
    let mut survey = healthy(3);
    disconnect(&mut survey, 1);
    let status = &mut answer(&mut survey, 1).status;
    (status.ready, status.reason) = (false, Some("it reaches only 1 of 3".to_owned()));
    let expected = [
        (Warning, Check::Address, "[10.0.0.1:7379], [10.0.0.0:7379, 10.0.0.2:7379]"),
        (Critical, Check::NotReady, "it reaches only 1 of 3"),
    ];
    assert_findings(&survey, &expected);
}

#[test]
fn the_consequences_of_a_split_follow_it_and_blame_no_server() {
    let mut survey = healthy(4);
    survey.best.status.consistent_namespaces = vec!["0".to_owned()];
    survey.best.status.redundancy = vec![counts([0, 0, 192, 64])];
    local(&mut survey, 2).groups.without_majority = 192;
    local(&mut survey, 0).groups.diverged = 1;
    assert!(check(&survey).iter().all(|finding| !finding.consequence));
    disconnect(&mut survey, 2);
    let findings = check(&survey);
    assert!(findings[0].problem.starts_with("The network is split."));
    let folded: Vec<_> = findings.iter().map(|finding| finding.consequence).collect();
    assert_eq!(folded, [false, true, true, true, false]);
    assert!(findings.iter().all(|finding| !finding.remedy.contains("are down")));
}

#[test]
fn an_old_disk_is_critical_only_if_the_server_has_served_with_it() {
    let mut survey = healthy(3);
    local(&mut survey, 1).old_disks = Some(1);
    assert_findings(&survey, &[(Note, Check::Copies, "an old copy of its disk")]);
    local(&mut survey, 1).old_disk_merges = Some(1);
    assert_findings(&survey, &[(Warning, Check::Copies, "different moments")]);
    local(&mut survey, 1).old_disks_served = Some(1);
    let expected =
        [(Critical, Check::Copies, "may be lost"), (Warning, Check::Copies, "different moments")];
    assert_findings(&survey, &expected);
}

#[test]
fn one_broken_link_is_no_split() {
    let mut survey = healthy(3);
    answer(&mut survey, 0).nodes[1].state = "unreachable".to_owned();
    assert_findings(&survey, &[(Warning, Check::Address, "runs, but has no peer connection to")]);
}

#[test]
fn a_server_with_another_password_is_reported_as_such() {
    let mut survey = healthy(3);
    disconnect(&mut survey, 1);
    survey.servers[1].answer = Err(Silence::Unauthorized);
    assert_findings(&survey, &[(Critical, Check::Password, "node.password_file")]);
}

#[test]
fn servers_that_were_not_sent_the_password_count_as_running() {
    let mut survey = healthy(3);
    for server in [1, 2] {
        disconnect(&mut survey, server);
        survey.servers[server].answer = Err(Silence::PasswordWithheld);
    }
    assert_findings(&survey, &[(Warning, Check::Address, "not sent the password"); 2]);
    survey.best.status.redundancy = vec![counts([0, 256, 0, 0])];
    let last = check(&survey).pop().unwrap();
    assert!(last.consequence && last.remedy.starts_with("Repair the network"), "{last:?}");
}

#[test]
fn a_connected_server_without_a_report_is_not_reported_as_down() {
    let mut survey = healthy(3);
    survey.servers[2].answer = Err(Silence::NoReport("the request timed out".to_owned()));
    assert_findings(&survey, &[(Warning, Check::NotReady, "sent no report")]);
}

#[test]
fn weak_secrets_and_a_missing_administrator_are_reported() {
    let mut survey = healthy(3);
    process(&mut survey, 1).access.short_secrets = vec!["node.password_file".to_owned()];
    process(&mut survey, 2).access.recover_access = true;
    let best = &mut survey.best.status.server.as_mut().unwrap().access;
    (best.password_is_secret, best.lacks_administrator) = (true, true);
    assert_findings(
        &survey,
        &[
            (Warning, Check::Password, "node.recover_access"),
            (Note, Check::Password, "fewer than 16 bytes"),
            (Note, Check::Password, "node.peer_secret_file"),
            (Note, Check::Password, "locked-out.md"),
        ],
    );
}

#[test]
fn a_halted_server_is_not_reported_as_a_network_fault() {
    let mut survey = healthy(3);
    disconnect(&mut survey, 1);
    let status = &mut answer(&mut survey, 1).status;
    (status.ready, status.reason, status.shards[0].halted) =
        (false, Some("sync failed".to_owned()), true);
    assert_findings(&survey, &[(Critical, Check::Halted, "sync failed")]);
}

#[test]
fn unusable_advertised_addresses_are_reported() {
    let mut survey = healthy(3);
    survey.servers[1].answer = Err(Silence::Failed("timed out".to_owned()));
    assert_findings(
        &survey,
        &[(Warning, Check::Address, "connected to its peers, but does not answer")],
    );
    survey.servers[1].answer = Err(Silence::Stranger("n9".to_owned()));
    assert_findings(&survey, &[(Warning, Check::Address, "Node n9 answers")]);
    disconnect(&mut survey, 1);
    assert_findings(&survey, &[(Warning, Check::NodeDown, "node n9 has taken its address")]);

    let mut survey = healthy(3);
    let closed = ClosedAddress {
        port: "redis",
        address: "10.0.0.2:6379".to_owned(),
        error: "refused".to_owned(),
    };
    survey.servers[2].closed.push(closed);
    "127.0.0.1:6479".clone_into(&mut survey.servers[2].nodes[0].addresses.cluster);
    let expected = [
        (Warning, Check::Address, "node.listen_redis and node.advertise_client"),
        (Warning, Check::Address, "cannot use the advertised cluster address 127.0.0.1:6479"),
    ];
    assert_findings(&survey, &expected);
}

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
    assert_findings(&all, &[(Note, Check::Clock, "1m ahead of the clock of this machine")]);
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
fn indexes_get_a_warning_at_half_of_the_memory_budget() {
    let mut survey = healthy(3);
    local(&mut survey, 1).memory_budget_bytes = Some(1 << 30);
    local(&mut survey, 1).index_bytes = Some(511 << 20);
    assert_findings(&survey, &[]);
    local(&mut survey, 1).index_bytes = Some(512 << 20);
    assert_findings(&survey, &[(Warning, Check::Disk, "indexes")]);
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
        Some(Upgrade { level: 1, latest_level: 2, can_finish: true, blockers: Vec::new() });
    assert_findings(&survey, &[(Note, Check::Versions, "`moim upgrade finish`")]);
    // Release 2 has the same version number, and describes no server.
    answer(&mut survey, 2).status.server = None;
    assert_findings(
        &survey,
        &[(Warning, Check::Versions, "1.0.0 (older protocol) on 10.0.0.2:7379")],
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

#[test]
fn groups_without_a_majority_or_a_vote_are_reported_by_server() {
    let mut survey = healthy(3);
    local(&mut survey, 1).groups.without_majority = 7;
    local(&mut survey, 2).groups.without_vote = 1;
    let expected = [
        (
            Critical,
            Check::Consensus,
            "10.0.0.1:7379\n  The server reaches no majority of the owners of 7 partitions",
        ),
        (Warning, Check::Consensus, "cannot vote in 1 partition of"),
    ];
    assert_findings(&survey, &expected);
}

#[test]
fn different_histories_of_a_group_are_critical() {
    let mut survey = healthy(3);
    local(&mut survey, 1).groups.diverged = 1;
    assert_findings(
        &survey,
        &[(Critical, Check::Consensus, "1 partition of consistent namespaces had different")],
    );
}

#[test]
fn only_a_large_lag_or_a_copy_is_reported() {
    let mut survey = healthy(3);
    local(&mut survey, 0).groups =
        document::Groups { behind: 2, lag_entries: 1_000, ..Default::default() };
    assert_findings(&survey, &[]);
    local(&mut survey, 0).groups.lag_entries += 1;
    local(&mut survey, 1).groups.copying = 3;
    let expected = [
        (Warning, Check::Consensus, "1001 log entries behind in 2 partitions"),
        (Note, Check::Consensus, "is copying 3 partitions"),
    ];
    assert_findings(&survey, &expected);
}

#[test]
fn a_server_that_is_catching_up_is_only_a_warning() {
    let mut survey = healthy(3);
    local(&mut survey, 1).groups.catching_up = true;
    let status = &mut answer(&mut survey, 1).status;
    (status.ready, status.reason) = (false, Some("catching up".to_owned()));
    assert_findings(&survey, &[(Warning, Check::NotReady, "It serves clients meanwhile")]);
}

#[test]
fn a_consistent_namespace_that_survives_no_failure_is_reported() {
    let mut survey = healthy(3);
    survey.best.status.consistent_namespaces = vec!["0".to_owned()];
    assert_findings(&survey, &[]);
    survey.best.status.redundancy = vec![counts([0, 0, 6, 250])];
    let expected = [
        (Warning, Check::Consensus, "would leave 6 partitions of consistent namespace 0 without"),
        (Warning, Check::Copies, "lack a copy"),
    ];
    assert_findings(&survey, &expected);
    survey.best.status.redundancy =
        vec![CopyCounts { copies_wanted: 1, copies_possible: 1, ..counts([0, 256, 0, 0]) }];
    assert_findings(&survey, &[(Warning, Check::Consensus, "have only 1 owner,")]);
}

#[test]
fn a_data_centre_lags_as_much_as_its_slowest_server() {
    let mut survey = healthy(3);
    for server in 0..3 {
        "b".clone_into(&mut survey.servers[server].nodes[0].dc);
        local(&mut survey, server).replication_lag_ms.insert("a".to_owned(), 30_000);
    }
    assert_findings(&survey, &[]);
    local(&mut survey, 1).replication_lag_ms.insert("a".to_owned(), 45_000);
    local(&mut survey, 2).replication_lag_ms.insert("a".to_owned(), 31_000);
    let text = "b is up to 45s behind data centre a";
    assert_findings(&survey, &[(Warning, Check::ReplicationLag, text)]);
    local(&mut survey, 2).replication_lag_ms.insert("a".to_owned(), 1 << 40);
    assert_findings(&survey, &[(Warning, Check::ReplicationLag, "does not know")]);
}

/// Sets the pings that each server reports for each other one.
fn set_pings(survey: &mut Survey, ping_ms: impl Fn(usize, usize) -> Option<u64>) {
    for from in 0..survey.servers.len() {
        for (to, seen) in answer(survey, from).nodes.iter_mut().enumerate() {
            seen.ping_ms = if from == to { None } else { ping_ms(from, to) };
        }
    }
}

/// Moves the servers from this number on into a second data centre.
fn move_away(survey: &mut Survey, first: usize) {
    for number in 0..survey.servers.len() {
        for seen in &mut answer(survey, number).nodes[first..] {
            "far".clone_into(&mut seen.dc);
        }
    }
    for server in &mut survey.servers[first..] {
        "far".clone_into(&mut server.nodes[0].dc);
    }
}

/// Asserts the findings about slow, failing and different servers, and ignores the others.
#[track_caller]
fn assert_comparisons(survey: &Survey, expected: &[(Severity, Option<&str>)]) {
    let mut findings = check(survey);
    findings.retain(|it| matches!(it.check, Check::Slow | Check::Failing | Check::Settings));
    let found: Vec<_> = findings.iter().map(|it| (it.severity, it.server.as_deref())).collect();
    assert_eq!(found, expected, "{findings:#?}");
}

#[test]
fn a_server_with_slow_links_is_named_and_its_peers_are_not() {
    for servers in [3, 4, 7] {
        let mut survey = healthy(servers);
        set_pings(&mut survey, |from, to| Some(if from == 1 || to == 1 { 210 } else { 2 }));
        assert_findings(&survey, &[(Warning, Check::Slow, "10.0.0.1:7379\n  Pings")]);
        // The slow server is too old to report, and the other links are too busy for pings.
        set_pings(&mut survey, |_, to| (to == 1).then_some(210));
        assert_findings(&survey, &[(Warning, Check::Slow, "10.0.0.1:7379\n  Pings")]);
    }
}

#[test]
fn slow_links_name_no_server_unless_the_other_links_are_faster() {
    let cases: [fn(usize, usize) -> Option<u64>; 5] = [
        |from, _| Some(if from == 1 { 85 } else { 8 }),
        |from, to| Some(if from == 1 || to == 1 { 390 } else { 100 }),
        |from, to| Some(if from == 1 || to == 1 { 74 } else { 1 }),
        |from, to| Some(if from + to == 1 { 500 } else { 1 }),
        |from, _| (from == 1).then_some(500),
    ];
    for ping_ms in cases {
        let mut survey = healthy(3);
        set_pings(&mut survey, ping_ms);
        assert_findings(&survey, &[]);
    }
}

#[test]
fn a_disk_is_slow_only_beside_much_faster_ones() {
    let with_commits = |commits_ms: [Option<u64>; 3]| {
        let mut survey = healthy(3);
        for (server, ms) in commits_ms.into_iter().enumerate() {
            local(&mut survey, server).commit_ms = ms;
        }
        survey
    };
    let slow = with_commits([Some(2), None, Some(80)]);
    assert_findings(&slow, &[(Warning, Check::Slow, "2:7379\n  The server's disk takes 80ms")]);
    for commits_ms in [[1, 1, 24], [30, 30, 110], [1, 80, 80]] {
        assert_findings(&with_commits(commits_ms.map(Some)), &[]);
    }
    assert_findings(&with_commits([None, None, Some(80)]), &[]);
}

#[test]
fn servers_are_compared_only_within_their_data_centre() {
    let mut survey = healthy(7);
    move_away(&mut survey, 4);
    set_pings(&mut survey, |from, to| match (from >= 4, to >= 4) {
        (true, true) => Some(150),
        (false, false) => Some(1),
        _ => None,
    });
    for server in 0..7 {
        let (commit_ms, durability) = if server >= 4 { (90, "os") } else { (1, "sync") };
        local(&mut survey, server).commit_ms = Some(commit_ms);
        process(&mut survey, server).settings.insert("node.durability".into(), durability.into());
    }
    assert_comparisons(&survey, &[(Note, None)]);
}

#[test]
fn a_reached_limit_on_connections_is_critical() {
    let mut survey = healthy(3);
    local(&mut survey, 1).reached_limits = vec!["node.redis_connections_max".to_owned()];
    assert_findings(&survey, &[(Critical, Check::Failing, "there: node.redis_connections_max.")]);
}

#[test]
fn failed_requests_name_a_server_only_if_the_others_succeed() {
    let with_rates = |rates: [(f64, f64); 3]| {
        let mut survey = healthy(3);
        for (server, (reads, failures)) in rates.into_iter().enumerate() {
            local(&mut survey, server).reads_per_second = reads;
            local(&mut survey, server).failures_per_second = failures;
        }
        survey
    };
    let mut one = with_rates([(100.0, 0.5), (100.0, 20.0), (0.0, 0.0)]);
    assert_findings(&one, &[(Warning, Check::Failing, "1:7379\n  The server has failed 20 %")]);
    for others in [(100.0, 8.0), (0.0, 0.0)] {
        let saturated = with_rates([others, (100.0, 20.0), others]);
        assert_findings(&saturated, &[(Note, Check::Failing, "up to 20 %")]);
    }
    for rare in [(100.0, 4.0), (2.0, 0.5)] {
        assert_findings(&with_rates([(100.0, 0.0), rare, (100.0, 0.0)]), &[]);
    }
    answer(&mut one, 1).status.nodes = 3;
    answer(&mut one, 1).status.nodes_up = 2;
    assert_comparisons(&one, &[]);
}

#[test]
fn only_a_difference_in_durability_is_a_warning() {
    let with_values = |name: &str, values: &[&str]| {
        let mut survey = healthy(3);
        for (server, value) in values.iter().enumerate() {
            process(&mut survey, server).settings.insert(name.to_owned(), (*value).to_owned());
        }
        survey
    };
    let text = "1:7379\n  The servers differ in node.durability: os is set on 10.0.0.1:7379; sync";
    let risky = with_values("node.durability", &["sync", "os", "sync"]);
    assert_findings(&risky, &[(Warning, Check::Settings, text)]);
    assert_comparisons(&with_values("node.engine", &["lsm", "memory"]), &[(Warning, None)]);
    let harmless = with_values("node.request_timeout_ms", &["1000", "1000", "2000"]);
    assert_comparisons(&harmless, &[(Note, Some("10.0.0.2:7379"))]);
    assert_findings(&with_values("node.engine", &["lsm", "lsm"]), &[]);
}
