//! `moim doctor`: checks a node and its cluster, and prints each finding with its remedy.
//!
//! | module | job |
//! |---|---|
//! | `survey` | asks all servers, in parallel and with a timeout; the only module that does IO |
//! | `finding` | prints a finding |
//!
//! The rules are in `moim_api::doctor`, because the dashboard shows the same findings.
//!
//! The command only reads. It uses the public HTTP API, and it opens and closes one TCP connection
//! to each advertised client port (INV-10).

mod finding;
mod survey;

use std::time::Duration;

use clap::Args;
use moim_api::doctor::{self, Silence, Survey};
use moim_api::document::{Finding, Severity};
use moim_api::duration::parse_ms;
use serde::Serialize;

use crate::Ended;
use crate::client::node::Node;
use crate::ending::{Ending, Trouble};
use crate::options::Connection;
use crate::print;

/// The longest `--timeout`, in milliseconds.
const TIMEOUT_MS_MAX: u64 = 600_000;

/// `moim doctor`.
#[derive(Debug, Args)]
#[command(after_help = "\
--addr may list several addresses, separated by commas. The first node that answers \
supplies the list of members.
Exit codes: 0 no problems (notes do not count), 1 warnings or critical findings, 2 usage, \
5 no node answered.")]
pub struct Doctor {
    /// How long to wait for each answer, such as 2s or 500ms.
    // A server waits five seconds for a shard that hangs, so the default is longer than that.
    #[arg(long, value_name = "DURATION", default_value = "7s", value_parser = timeout)]
    timeout: Duration,
    #[command(flatten)]
    connection: Connection,
}

/// The output of `doctor --json`.
#[derive(Serialize)]
struct Report<'a> {
    /// Whether there are no warnings and no critical findings.
    healthy: bool,
    servers: usize,
    servers_answered: usize,
    findings: &'a [Finding],
}

impl Doctor {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let survey = match survey::take(&Node::listed(&self.connection)?, self.timeout) {
            Ok(survey) => survey,
            Err(silences) => {
                let findings = doctor::no_node_answers(&silences);
                self.print(&findings, (silences.len(), 0))?;
                let is_rejected = silences
                    .iter()
                    .any(|(_, why)| matches!(why, Silence::Unauthorized | Silence::Tls(_)));
                return Ok(if is_rejected { Ending::Failed } else { Ending::Unavailable });
            }
        };
        let findings = doctor::check(&survey);
        self.print(&findings, counts(&survey))?;
        Ok(if is_healthy(&findings) { Ending::Done } else { Ending::Failed })
    }

    fn print(&self, findings: &[Finding], counts: (usize, usize)) -> Result<(), Trouble> {
        let (servers, servers_answered) = counts;
        if self.connection.output.json {
            let healthy = is_healthy(findings);
            print::json(&Report { healthy, servers, servers_answered, findings })?;
        } else {
            for group in findings.chunk_by(|_, next| next.consequence) {
                print::line(&(finding::describe(&group[0]) + &finding::fold(&group[1..])))?;
            }
            print::line(&summary(findings, servers, servers_answered))?;
        }
        Ok(())
    }
}

/// The number of servers, and the number of those that answered.
fn counts(survey: &Survey) -> (usize, usize) {
    (survey.servers.len(), survey.answers().count())
}

fn is_healthy(findings: &[Finding]) -> bool {
    findings.iter().all(|finding| finding.severity == Severity::Note)
}

/// Counts only the causes, so one dead server is one warning however many namespaces it affects.
fn summary(findings: &[Finding], servers: usize, answered: usize) -> String {
    let count = |severity, consequence| {
        findings
            .iter()
            .filter(|it| it.severity == severity && it.consequence == consequence)
            .count()
    };
    let causes = [(Severity::Critical, "critical problem"), (Severity::Warning, "warning")]
        .map(|(severity, noun)| (count(severity, false), noun));
    let found: Vec<_> = causes
        .iter()
        .filter(|it| it.0 > 0)
        .map(|(count, noun)| print::counted(count, noun))
        .collect();
    let result = if is_healthy(findings) {
        "No problems found.".to_owned()
    } else if count(Severity::Critical, true) > 0 {
        format!("Found {}, with critical consequences.", found.join(" and "))
    } else {
        format!("Found {}.", found.join(" and "))
    };
    format!("{answered} of {} answered. {result}", print::counted(servers, "server"))
}

fn timeout(text: &str) -> Result<Duration, String> {
    match parse_ms(text)? {
        ms @ 1..=TIMEOUT_MS_MAX => Ok(Duration::from_millis(ms)),
        _ => Err("the timeout must be between 1ms and 10m".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use moim_api::document::Check;

    use super::*;

    #[test]
    fn notes_do_not_count_as_problems() {
        let mut findings = vec![Finding::note(Check::Zones, "one zone", "use three")];
        assert_eq!(summary(&findings, 1, 1), "1 of 1 server answered. No problems found.");
        findings.push(Finding::warning(Check::Disk, "almost full", "free space"));
        assert!(!is_healthy(&findings));
        let text = summary(&findings, 3, 2);
        assert_eq!(text, "2 of 3 servers answered. Found 1 warning.");
    }

    #[test]
    fn consequences_are_not_counted_but_critical_ones_are_mentioned() {
        let follows = |finding| Finding { consequence: true, ..finding };
        let mut findings = vec![Finding::warning(Check::NodeDown, "down", "start it")];
        findings.extend(vec![follows(Finding::warning(Check::Copies, "lacking", "wait")); 4]);
        assert!(summary(&findings, 3, 2).ends_with("Found 1 warning."));
        findings.push(follows(Finding::critical(Check::Copies, "no copy", "wait")));
        findings.push(Finding::critical(Check::Disk, "full", "free space"));
        let end = "Found 1 critical problem and 1 warning, with critical consequences.";
        assert!(summary(&findings, 3, 2).ends_with(end));
    }

    #[test]
    fn the_timeout_has_limits() {
        assert_eq!(timeout("1500ms"), Ok(Duration::from_millis(1_500)));
        for wrong in ["0s", "11m", "5", "-1s"] {
            assert!(timeout(wrong).is_err(), "{wrong}");
        }
    }
}
