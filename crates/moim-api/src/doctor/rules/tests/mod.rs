//! Each test breaks one thing in the survey of a healthy cluster, and checks the complete list of
//! findings.

mod cluster;
mod comparisons;
mod groups;
mod memory;
mod servers;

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
