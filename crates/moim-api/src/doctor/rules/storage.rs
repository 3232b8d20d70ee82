//! Rules about the storage engine: the memory of its indexes, and the speed of its compactions.

use super::machines::locals;
use crate::doctor::survey::Survey;
use crate::document::{Check, Finding, Local};
use crate::words;

/// Compaction limits writes if they wait for it more than this percentage of the time.
pub const COMPACTION_WAIT_PERCENT_MAX: u64 = 25;

/// Reports servers with a node whose indexes take half of its memory budget.
pub(super) fn indexes(survey: &Survey) -> Vec<Finding> {
    const REMEDY: &str =
        "Raise node.memory_bytes, or add servers (docs/operations/sizing.md#memory).";
    let check = |local: &Local| {
        let index_bytes = local.index_bytes?;
        let budget_bytes = local.memory_budget_bytes?;
        let problem = format!(
            "A node's indexes and Merkle trees take {} of its memory budget of {}. They grow with \
             the data and with the number of different lifetimes, so the process can exceed its budget.",
            words::bytes(index_bytes),
            words::bytes(budget_bytes)
        );
        (index_bytes >= budget_bytes / 2).then(|| Finding::warning(Check::Disk, problem, REMEDY))
    };
    let mut findings = Vec::new();
    for (server, answer) in survey.answers() {
        let finding = locals(answer).into_iter().find_map(check);
        findings.extend(finding.map(|finding| finding.at(&server.address)));
    }
    findings
}

/// Reports servers that slow writes down because compaction lags.
pub(super) fn compaction(survey: &Survey) -> Vec<Finding> {
    const REMEDY: &str = "This is normal during an import or a refill. If it lasts, use a faster \
         disk, raise node.memory_bytes, or add servers.";
    let mut findings = Vec::new();
    for (server, answer) in survey.answers() {
        let waits = locals(answer).into_iter().filter_map(|local| local.compaction_wait_percent);
        let percent = waits.max().unwrap_or(0);
        if percent > COMPACTION_WAIT_PERCENT_MAX {
            let problem = format!("Writes wait for compaction {percent} % of the time.");
            findings.push(Finding::warning(Check::Disk, problem, REMEDY).at(&server.address));
        }
    }
    findings
}
