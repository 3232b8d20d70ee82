//! Findings about consistent groups and the lag of data centres.

use super::*;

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
