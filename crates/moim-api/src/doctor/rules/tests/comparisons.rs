//! Findings about slow, failing and different servers.

use super::*;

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
fn slow_links_stay_a_warning_when_more_servers_have_them() {
    for servers in 2..=7 {
        for slow in 1..=servers {
            let mut survey = healthy(servers);
            set_pings(&mut survey, |from, to| Some(if from.min(to) < slow { 210 } else { 70 }));
            let expected = if 2 * slow < servers {
                vec![(Warning, Check::Slow, "between this server and its peers"); slow]
            } else {
                vec![(Warning, Check::Slow, "210ms between all or most of these servers")]
            };
            assert_findings(&survey, &expected);
        }
    }
    let mut uneven = healthy(3);
    set_pings(&mut uneven, |from, to| Some(if from == 1 || to == 1 { 800 } else { 100 }));
    assert_comparisons(&uneven, &[(Warning, None)]);
}

#[test]
fn the_pings_of_a_busy_cluster_are_slow_only_with_lost_packets() {
    let mut survey = healthy(3);
    local(&mut survey, 2).busy_percent = Some(95);
    set_pings(&mut survey, |_, _| Some(120));
    assert_findings(&survey, &[]);
    set_pings(&mut survey, |from, to| Some(if from == 1 || to == 1 { 210 } else { 120 }));
    assert_comparisons(&survey, &[(Warning, Some("10.0.0.1:7379"))]);
    set_pings(&mut survey, |_, _| Some(210));
    assert_comparisons(&survey, &[(Warning, None)]);
}

#[test]
fn short_pings_and_single_slow_links_name_no_server() {
    let cases: [fn(usize, usize) -> Option<u64>; 4] = [
        |from, _| Some(if from == 1 { 85 } else { 8 }),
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
fn each_slow_disk_is_named_however_many_there_are() {
    let with_commits = |commits_ms: &[u64]| {
        let mut survey = healthy(commits_ms.len());
        for (server, &ms) in commits_ms.iter().enumerate() {
            local(&mut survey, server).commit_ms = (ms > 0).then_some(ms);
        }
        survey
    };
    let text =
        "2:7379\n  The server's disk takes 80ms for a commit. The fastest other server takes 2ms.";
    assert_findings(&with_commits(&[2, 0, 80]), &[(Warning, Check::Slow, text)]);
    for (commits_ms, slow) in [
        (&[1, 1, 24][..], 0),
        (&[30, 30, 99], 0),
        (&[0, 0, 80], 0),
        (&[1, 80, 80], 2),
        (&[1, 200, 200], 2),
        (&[200, 200, 200], 3),
        (&[100], 1),
    ] {
        let expected = vec![(Warning, Check::Slow, "for a commit"); slow];
        assert_findings(&with_commits(commits_ms), &expected);
    }
}

#[test]
fn servers_are_compared_only_within_their_data_centre() {
    let mut survey = healthy(7);
    move_away(&mut survey, 4);
    set_pings(&mut survey, |from, to| match (from >= 4, to >= 4) {
        (true, true) => Some(60),
        (false, false) => Some(1),
        _ => None,
    });
    for server in 0..7 {
        let (commit_ms, durability) = if server >= 4 { (90, "os") } else { (1, "sync") };
        local(&mut survey, server).commit_ms = Some(commit_ms);
        process(&mut survey, server).settings.insert("node.durability".into(), durability.into());
    }
    assert_comparisons(&survey, &[(Note, None)]);
    set_pings(&mut survey, |from, to| (from >= 4 && to >= 4).then_some(150));
    assert_comparisons(&survey, &[(Warning, None), (Note, None)]);
}

#[test]
fn a_reached_limit_on_connections_is_critical() {
    let mut survey = healthy(3);
    local(&mut survey, 1).reached_limits = vec!["node.redis_connections_max".to_owned()];
    assert_findings(&survey, &[(Critical, Check::Failing, "there: node.redis_connections_max.")]);
}

#[test]
fn each_server_that_fails_many_requests_is_named() {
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
    let all = with_rates([(100.0, 20.0), (100.0, 20.0), (0.0, 20.0)]);
    assert_findings(&all, &[(Warning, Check::Failing, "of its requests"); 3]);
    for rare in [(100.0, 4.0), (2.0, 0.5)] {
        assert_findings(&with_rates([(100.0, 0.0), rare, (100.0, 0.0)]), &[]);
    }
    answer(&mut one, 1).status.nodes = 3;
    answer(&mut one, 1).status.nodes_up = 2;
    kill(&mut one, 2);
    let found: Vec<_> = check(&one).iter().map(|it| (it.check, it.consequence)).collect();
    assert_eq!(found, [(Check::NodeDown, false), (Check::Failing, true)]);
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
