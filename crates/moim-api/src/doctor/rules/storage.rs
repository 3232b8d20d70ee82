//! The rule about the speed of the storage engine's compactions.

use super::machines::locals;
use crate::doctor::survey::Survey;
use crate::document::{Check, Finding};

/// Compaction limits writes if they wait for it more than this percentage of the time.
pub const COMPACTION_WAIT_PERCENT_MAX: u64 = 25;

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
