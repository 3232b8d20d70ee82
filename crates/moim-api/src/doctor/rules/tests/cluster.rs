//! Findings about members, copies, links and access.

use super::*;
use crate::doctor::rules;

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
fn missing_copies_blame_no_absent_server_while_all_servers_run() {
    let mut survey = healthy(3);
    survey.best.status.redundancy = vec![counts([0, 0, 256, 0])];
    assert_findings(&survey, &[(Warning, Check::Copies, "A server has just started")]);
    kill(&mut survey, 2);
    let findings = check(&survey);
    let copies = findings.iter().find(|it| it.check == Check::Copies).unwrap();
    assert!(words(copies).contains("Bring back the servers that are down"), "{copies:?}");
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
        let findings = rules::cluster::majority(&survey);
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
    assert!(rules::data::single_data_centre(&survey).is_empty());
    survey.namespaces[0].n = "a:3,b:3".parse().unwrap();
    let findings = rules::data::single_data_centre(&survey);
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
    let findings = rules::data::copies(&survey);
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
    assert!(last.severity == Warning && last.problem.contains("could not check"), "{last:?}");

    survey.servers[2].answer = Err(Silence::Failed("connection refused".to_owned()));
    let copies = check(&survey).into_iter().find(|it| it.check == Check::Copies).unwrap();
    assert_eq!(copies.severity, Critical, "a dead server makes the lack of copies real");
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
