//! Prints a finding of `moim doctor`.

use moim_api::document::Finding;
use serde::Serialize;

use crate::print;

/// Formats a finding with its remedy.
pub(super) fn describe(finding: &Finding) -> String {
    format!(
        "{}\n  {}\n  Remedy: {}\n",
        heading(finding),
        visible(&finding.problem),
        visible(&finding.remedy)
    )
}

/// Formats the consequences of the findings above them. Neighbours with the same remedy share it.
pub(super) fn fold(consequences: &[Finding]) -> String {
    if consequences.is_empty() {
        return String::new();
    }
    let mut lines = vec!["  Consequences:".to_owned()];
    for group in consequences.chunk_by(|one, next| one.remedy == next.remedy) {
        lines.extend(
            group.iter().map(|it| format!("  - {}: {}", heading(it), visible(&it.problem))),
        );
        lines.push(format!("    Remedy: {}", visible(&group[0].remedy)));
    }
    lines.join("\n") + "\n"
}

fn heading(finding: &Finding) -> String {
    let server = finding.server.as_ref().map(|server| format!(" {}", visible(server)));
    let severity = name(finding.severity).to_uppercase();
    format!("{severity} [{}]{}", name(finding.check), server.unwrap_or_default())
}

/// Zones, addresses and reasons come from the servers, and must not control the terminal.
fn visible(text: &str) -> String {
    print::visible(text.as_bytes())
}

/// The name that a severity or a check has in JSON.
fn name(value: impl Serialize) -> String {
    let json = serde_json::to_value(value).unwrap_or_default();
    json.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use moim_api::document::Check;

    use super::*;

    #[test]
    fn consequences_take_one_line_each() {
        let findings = ["One.", "Two."].map(|it| Finding::warning(Check::Copies, it, "Wait."));
        let text = "  Consequences:\n  - WARNING [copies]: One.\n  - WARNING [copies]: Two.\n    Remedy: Wait.\n";
        assert_eq!(fold(&findings), text);
    }

    #[test]
    fn a_finding_is_printed_with_its_remedy_and_without_control_characters() {
        let finding =
            Finding::warning(Check::NodeDown, "Zone \u{1b}[2J is down.", "Start it.").at("a:1");
        let text = "WARNING [node-down] a:1\n  Zone \\u{1b}[2J is down.\n  Remedy: Start it.\n";
        assert_eq!(describe(&finding), text);
    }
}
