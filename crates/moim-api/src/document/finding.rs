//! A finding of `moim doctor` and the dashboard: a problem, its severity and its remedy.

use serde::{Deserialize, Serialize};

/// How urgent a finding is. With `critical`, requests fail or one more failure would lose data. With
/// `warning`, the cluster serves but needs attention. A `note` may be intended or will pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "without comments on variants, the schema is a list of names")]
pub enum Severity {
    Critical,
    Warning,
    Note,
}

/// The subject of a finding. Causes are listed before their effects.
// Scripts rely on these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "without comments on variants, the schema is a list of names")]
pub enum Check {
    Password,
    Certificate,
    Halted,
    Crashes,
    Clock,
    Disk,
    Memory,
    Files,
    Cores,
    Slow,
    NodeDown,
    Address,
    Majority,
    NotReady,
    Failing,
    Restore,
    Consensus,
    Copies,
    ReplicationLag,
    RingChange,
    Transfer,
    Deletions,
    Zones,
    Versions,
    Settings,
}

/// A problem of the cluster or of one server, with its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Finding {
    /// How urgent the problem is.
    pub severity: Severity,
    /// The subject of the problem.
    pub check: Check,
    /// The HTTP address of the affected server. It is null if the finding is about the cluster.
    pub server: Option<String>,
    /// The problem, in English.
    pub problem: String,
    /// The steps that solve the problem, in English.
    pub remedy: String,
    /// Whether the problem follows from the findings at the start of the list, and ends with them.
    #[serde(default)]
    pub consequence: bool,
}

impl Finding {
    /// Creates a critical finding about the cluster.
    pub fn critical(check: Check, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { severity: Severity::Critical, ..Self::note(check, problem, remedy) }
    }

    /// Creates a warning about the cluster.
    pub fn warning(check: Check, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { severity: Severity::Warning, ..Self::note(check, problem, remedy) }
    }

    /// Creates a note about the cluster.
    pub fn note(check: Check, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        let (problem, remedy) = (problem.into(), remedy.into());
        Self { severity: Severity::Note, check, server: None, problem, remedy, consequence: false }
    }

    /// Marks a problem that a missing server or link can cause.
    #[must_use]
    pub(crate) fn into_consequence(self) -> Self {
        Self { consequence: true, ..self }
    }

    /// Names the server that the finding is about.
    #[must_use]
    pub fn at(self, address: &str) -> Self {
        Self { server: Some(address.to_owned()), ..self }
    }
}
