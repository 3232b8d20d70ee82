//! A finding of `moim doctor`: a problem, its severity and its remedy.

use std::fmt;

use serde::Serialize;

use crate::print;

/// How urgent a finding is. Findings are printed in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Severity {
    /// Requests fail, or one more failure would lose data.
    Critical,
    /// The cluster serves, but needs attention.
    Warning,
    /// The state may be intended or will pass.
    Note,
}

/// The subject of a finding. Scripts rely on these names. Causes come before their effects, and
/// findings of one severity are printed in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Check {
    Password,
    Certificate,
    Halted,
    Clock,
    Disk,
    Files,
    NodeDown,
    Address,
    Majority,
    NotReady,
    Copies,
    RingChange,
    Transfer,
    Deletions,
    Zones,
    Versions,
}

/// See the module's documentation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    pub(super) check: Check,
    /// The HTTP address of the server that the finding is about, or `None` if it is about the
    /// cluster.
    pub(super) server: Option<String>,
    pub(super) problem: String,
    pub(super) remedy: String,
}

impl Finding {
    pub(super) fn critical(
        check: Check,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { severity: Severity::Critical, ..Self::note(check, problem, remedy) }
    }

    pub(super) fn warning(
        check: Check,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { severity: Severity::Warning, ..Self::note(check, problem, remedy) }
    }

    pub(super) fn note(
        check: Check,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        let (problem, remedy) = (problem.into(), remedy.into());
        Self { severity: Severity::Note, check, server: None, problem, remedy }
    }

    /// Names the server that the finding is about.
    pub(super) fn at(self, address: &str) -> Self {
        Self { server: Some(address.to_owned()), ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Zones, addresses and reasons come from the servers, and must not control the terminal.
        let visible = |text: &str| print::visible(text.as_bytes());
        write!(f, "{} [{}]", name(self.severity).to_uppercase(), name(self.check))?;
        if let Some(server) = &self.server {
            write!(f, " {}", visible(server))?;
        }
        writeln!(f, "\n  {}\n  Remedy: {}", visible(&self.problem), visible(&self.remedy))
    }
}

/// The name that a severity or a check has in JSON.
fn name(value: impl Serialize) -> String {
    let json = serde_json::to_value(value).unwrap_or_default();
    json.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_is_printed_with_its_remedy_and_without_control_characters() {
        let finding =
            Finding::warning(Check::NodeDown, "Zone \u{1b}[2J is down.", "Start it.").at("a:1");
        let text = "WARNING [node-down] a:1\n  Zone \\u{1b}[2J is down.\n  Remedy: Start it.\n";
        assert_eq!(finding.to_string(), text);
    }
}
