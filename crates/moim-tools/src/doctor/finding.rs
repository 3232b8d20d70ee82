//! Prints a finding of `moim doctor`.

use moim_api::document::Finding;
use serde::Serialize;

use crate::print;

/// Formats a finding with its remedy.
pub(super) fn describe(finding: &Finding) -> String {
    // Zones, addresses and reasons come from the servers, and must not control the terminal.
    let visible = |text: &str| print::visible(text.as_bytes());
    let server = finding.server.as_ref().map(|server| format!(" {}", visible(server)));
    format!(
        "{} [{}]{}\n  {}\n  Remedy: {}\n",
        name(finding.severity).to_uppercase(),
        name(finding.check),
        server.unwrap_or_default(),
        visible(&finding.problem),
        visible(&finding.remedy)
    )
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
    fn a_finding_is_printed_with_its_remedy_and_without_control_characters() {
        let finding =
            Finding::warning(Check::NodeDown, "Zone \u{1b}[2J is down.", "Start it.").at("a:1");
        let text = "WARNING [node-down] a:1\n  Zone \\u{1b}[2J is down.\n  Remedy: Start it.\n";
        assert_eq!(describe(&finding), text);
    }
}
