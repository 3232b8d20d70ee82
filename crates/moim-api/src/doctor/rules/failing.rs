//! Rules about servers that are ready, but reject connections or fail requests.

use std::collections::BTreeSet;

use super::machines::locals;
use crate::doctor::survey::{Answer, Server, Survey};
use crate::document::{Check, Finding};

/// A server is failing if at least this percentage of its requests fails.
const FAILED_PERCENT_MIN: f64 = 5.0;

/// The cause is on one server if its share of failures is this many times that of every other.
const FACTOR: f64 = 10.0;

/// A lower rate of requests or failures is too small to compare.
const PER_SECOND_MIN: f64 = 1.0;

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

/// Reports servers that fail many more requests than the others. If no server stands out, the load
/// is the likely cause, and the cluster gets a note.
pub(super) fn requests(survey: &Survey) -> Vec<Finding> {
    const REMEDY: &str = "Run `moim advise`, and read the log for the cause (docs/operations/monitoring.md#overload).";
    // Other rules report a missing server or link, which explains the failures.
    if survey.answers().any(|(_, it)| !it.status.ready || it.status.nodes_up < it.status.nodes) {
        return Vec::new();
    }
    let failing = |(server, answer)| {
        let percent = failed_percent(answer)?;
        let is_failing = percent >= FAILED_PERCENT_MIN && rates(answer).1 >= PER_SECOND_MIN;
        is_failing.then_some((server, percent))
    };
    let all: Vec<(&Server, f64)> = survey.answers().filter_map(failing).collect();
    let mut findings = Vec::new();
    for &(server, percent) in &all {
        let highest = survey.neighbours(server).filter_map(failed_percent).reduce(f64::max);
        if highest.is_some_and(|highest| FACTOR * highest <= percent) {
            let problem = format!(
                "The server has failed {percent:.0} % of its requests in the last ten seconds, \
                 which is far more than the other servers."
            );
            findings.push(Finding::warning(Check::Failing, problem, REMEDY).at(&server.address));
        }
    }
    if findings.is_empty()
        && let Some(percent) = all.iter().map(|it| it.1).reduce(f64::max)
    {
        let problem = format!(
            "The servers have failed up to {percent:.0} % of their requests in the last ten seconds."
        );
        findings.push(Finding::note(Check::Failing, problem, REMEDY));
    }
    findings
}

/// Returns the percentage of a server's requests that fail, if it has enough requests.
fn failed_percent(answer: &Answer) -> Option<f64> {
    let (requests, failures) = rates(answer);
    // A request that is rejected on arrival may count only as a failure.
    let requests = requests.max(failures);
    (requests >= PER_SECOND_MIN).then(|| 100.0 * failures / requests)
}

/// Returns a server's requests and failures per second.
fn rates(answer: &Answer) -> (f64, f64) {
    let locals = locals(answer);
    let requests = locals.iter().map(|it| it.reads_per_second + it.writes_per_second).sum();
    (requests, locals.iter().map(|it| it.failures_per_second).sum())
}
