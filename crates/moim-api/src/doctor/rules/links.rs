//! Rules about running servers that are not connected to each other.

use std::collections::BTreeSet;

use moim_core::sort::CompactSort as _;

use super::list;
use super::servers::{address_remedy, has_hung_disk, is_halted};
use crate::doctor::survey::{Answer, Server, Survey};
use crate::document::{self, Check, Finding};

type Running<'a> = (&'a Server, &'a Answer);

/// Reports a split, and the broken links within each of its sides.
pub(super) fn broken(survey: &Survey) -> Vec<Finding> {
    let is_member = |(server, answer): &Running<'_>| {
        !is_halted(answer)
            && !has_hung_disk(answer)
            && !server.nodes.is_empty()
            && answer.status.cluster.is_some()
    };
    let sides = sides(survey.answers().filter(is_member).collect());
    let mut findings = Vec::new();
    if let [smallest, _, ..] = &sides[..] {
        let servers: Vec<_> =
            sides.iter().map(|side| list(side.iter().map(|it| &it.0.address))).collect();
        let problem = format!(
            "The network is split. These sides run, but have no peer connection to each other: {}.",
            list(servers.iter().map(|side| format!("[{side}]")))
        );
        findings.push(finding(problem, smallest[0].0));
    }
    findings.extend(sides.into_iter().flat_map(within_side));
    findings
}

/// Reports servers that have this cluster's secret, but belong to another cluster.
pub(super) fn other_clusters(survey: &Survey) -> Vec<Finding> {
    let servers = survey.answers().filter_map(|(_, answer)| answer.status.server.as_ref());
    let outsiders = servers.flat_map(|server| &server.outsiders);
    let addresses: BTreeSet<_> =
        outsiders.filter(|it| it.is_of_other_cluster).map(|it| &it.peer_address).collect();
    if addresses.is_empty() {
        return Vec::new();
    }
    vec![Finding::warning(
        Check::Address,
        format!(
            "These servers have this cluster's secret and keep connecting, but belong to another \
             cluster: {}. The two clusters share no data.",
            list(addresses)
        ),
        "Check the data volumes, node.found and node.join on both sides. A server needs an empty \
         data directory to join another cluster.",
    )]
}

fn are_linked(one: Running<'_>, other: Running<'_>) -> bool {
    let misses = |answer: &Answer, other: &Server| {
        let is_other = |seen: &&document::Node| {
            other.nodes.iter().any(|it| it.node == seen.node && !other.has_displaced(it))
        };
        answer.nodes.iter().filter(is_other).any(|seen| seen.state == "unreachable")
    };
    !misses(one.1, other.0) && !misses(other.1, one.0)
}

/// Groups the servers that reach each other, directly or through others. The smallest side comes first.
fn sides(mut left: Vec<Running<'_>>) -> Vec<Vec<Running<'_>>> {
    let mut sides = Vec::new();
    while !left.is_empty() {
        let mut side = vec![left.remove(0)];
        let mut visited = 0;
        while let Some(&one) = side.get(visited) {
            side.extend(left.extract_if(.., |other| are_linked(one, *other)));
            visited += 1;
        }
        sides.push(side);
    }
    sides.compact_sort_by_key(Vec::len);
    sides
}

/// Both ends report a broken link. The server with the most broken links is the likely cause, so it is reported first,
/// and its links are not reported again.
fn within_side(mut running: Vec<Running<'_>>) -> Vec<Finding> {
    let mut findings = Vec::new();
    loop {
        let unlinked = |one| -> Vec<&str> {
            let others = running.iter().filter(|&&other| !are_linked(one, other));
            others.map(|(server, _)| server.address.as_str()).collect()
        };
        let worst =
            running.iter().map(|&one| unlinked(one)).enumerate().max_by_key(|(_, it)| it.len());
        let Some((at, others)) = worst.filter(|(_, others)| !others.is_empty()) else {
            return findings;
        };
        let (server, _) = running.remove(at);
        let problem = format!(
            "The server runs, but has no peer connection to {}. Its advertised peer address is {}.",
            list(others),
            server.nodes[0].addresses.peer
        );
        findings.push(finding(problem, server));
    }
}

fn finding(problem: String, server: &Server) -> Finding {
    let remedy = format!(
        "{} All servers need the same secret. The server's log says why a peer was rejected. If \
         links open and then fall silent, check that the whole path allows the servers' MTU.",
        address_remedy("peer")
    );
    Finding::warning(Check::Address, problem, remedy).at(&server.address)
}
