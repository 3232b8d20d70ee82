//! Builds the overview from the answers of all servers.

use moim_api::doctor::{self, Answer, Silence, Survey};
use moim_api::document::{Member, MemberReport, Node, Overview, Totals};

/// Returns the overview without its times and history. `own` is the answer of this server.
pub(super) fn summarize(own: Answer, survey: &Survey) -> Overview {
    let members: Vec<_> = own.nodes.into_iter().map(|seen| member(seen, survey)).collect();
    Overview {
        status: own.status,
        totals: totals(&members),
        members,
        findings: doctor::check(survey),
        ..Overview::default()
    }
}

fn member(seen: Node, survey: &Survey) -> Member {
    let server = survey.servers.iter().find(|server| server.address == seen.addresses.http);
    let (answers, report) = match server.map(|server| &server.answer) {
        Some(Ok(answer)) => {
            let report = report(answer, &seen.node);
            (report.is_some(), report)
        }
        Some(Err(Silence::Unauthorized | Silence::PasswordWithheld)) => (true, None),
        _ => (false, None),
    };
    Member { seen, answers, report }
}

/// Finds a node in its server's status.
fn report(Answer { status, nodes, .. }: &Answer, node: &str) -> Option<MemberReport> {
    let shard = status.shards.iter().find(|shard| shard.node == node)?;
    let missing =
        nodes.iter().filter(|seen| matches!(seen.state.as_str(), "unreachable" | "silent"));
    Some(MemberReport {
        commit: status.commit.clone(),
        unreachable: (status.node == node).then(|| missing.map(|seen| seen.node.clone()).collect()),
        version: status.version.clone(),
        uptime_ms: status.uptime_ms,
        ready: shard.ready,
        reason: shard.reason.clone(),
        readiness_for_ms: shard.readiness_for_ms,
        local: shard.local.clone(),
    })
}

fn totals(members: &[Member]) -> Totals {
    let mut totals = Totals::default();
    for MemberReport { local, .. } in members.iter().filter_map(|member| member.report.as_ref()) {
        totals.nodes += 1;
        totals.reads_per_second += local.reads_per_second;
        totals.writes_per_second += local.writes_per_second;
        totals.failures_per_second += local.failures_per_second;
        totals.hints = totals.hints.saturating_add(local.hints);
        totals.write_retries = totals.write_retries.saturating_add(local.tasks);
    }
    totals
}
