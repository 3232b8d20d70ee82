//! Rules about servers that are ready, but reject connections or fail requests.

use std::collections::BTreeSet;

use super::machines::locals;
use crate::doctor::survey::{Answer, Server, Survey};
use crate::document::{Check, Finding};

/// A server is failing if at least this percentage of its requests fails.
const FAILED_PERCENT_MIN: f64 = 5.0;

/// Fewer failures than this cause no finding.
const FAILURES_PER_SECOND_MIN: f64 = 1.0;

/// Reports servers that have reached a limit on connections.
pub(super) fn connections(survey: &Survey) -> Vec<Finding> {
    const REMEDY: &str = "Close the connections of the client that leaks them, or raise that \
         setting (docs/runbooks/alerts.md#moimconnectionsrejected).";
    let mut findings = Vec::new();
    for (server, answer) in survey.answers() {
        let settings: BTreeSet<_> =
            locals(answer).into_iter().flat_map(|local| &local.reached_limits).collect();
        for setting in settings {
            let problem = format!(
                "The server is at its limit of connections, or has just rejected a client there: {setting}."
            );
            findings.push(Finding::critical(Check::Failing, problem, REMEDY).at(&server.address));
        }
    }
    findings
}

/// Reports servers that fail many of their requests.
pub(super) fn requests(survey: &Survey) -> Vec<Finding> {
    const REMEDY: &str = "Run `moim advise`, and read the log for the cause (docs/operations/monitoring.md#overload).";
    let check = |(server, answer): (&Server, &Answer)| {
        let (status, locals) = (&answer.status, locals(answer));
        let failures: f64 = locals.iter().map(|it| it.failures_per_second).sum();
        let requests: f64 =
            locals.iter().map(|it| it.reads_per_second + it.writes_per_second).sum();
        // A request that is rejected on arrival may count only as a failure.
        let percent = 100.0 * failures / requests.max(failures);
        // Another rule reports a server that is not ready.
        if !status.ready || failures < FAILURES_PER_SECOND_MIN || percent < FAILED_PERCENT_MIN {
            return None;
        }
        let problem = format!(
            "The server has failed {percent:.0} % of its requests in the last ten seconds."
        );
        let finding = Finding::warning(Check::Failing, problem, REMEDY).at(&server.address);
        Some(Finding { consequence: status.nodes_up < status.nodes, ..finding })
    };
    survey.answers().filter_map(check).collect()
}
