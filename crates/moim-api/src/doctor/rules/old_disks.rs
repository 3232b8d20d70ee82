//! Rules about servers that have started on an old copy of their disk.

use super::machines::locals;
use crate::doctor::survey::{Answer, Survey};
use crate::document::{Check, Finding, Local};

const CHECK_WRITES: &str = "Check the latest writes of your applications, and then restart the server. \
                            See docs/runbooks/old-disk.md.";

/// Reports the old disks that the servers have noticed since they started.
pub(super) fn noticed(survey: &Survey) -> Vec<Finding> {
    let of_servers = survey
        .answers()
        .flat_map(|(server, answer)| findings(answer).into_iter().map(|it| it.at(&server.address)));
    of_servers.collect()
}

fn findings(answer: &Answer) -> Vec<Finding> {
    let has_any = |count: fn(&Local) -> Option<u64>| {
        locals(answer).into_iter().any(|local| count(local).unwrap_or(0) > 0)
    };
    let mut findings = Vec::new();
    if has_any(|it| it.old_disks_served) {
        findings.push(Finding::critical(
            Check::Copies,
            "The server has served with an old copy of its disk before a peer could tell it so. \
             Acknowledged writes may be lost.",
            CHECK_WRITES,
        ));
    }
    if has_any(|it| it.old_disk_merges) {
        findings.push(Finding::warning(
            Check::Copies,
            "The servers have merged disks from different moments. \
             Writes that no copy had are lost.",
            CHECK_WRITES,
        ));
    }
    if findings.is_empty() && has_any(|it| it.old_disks) {
        findings.push(Finding::note(
            Check::Copies,
            "The server has started on an old copy of its disk, and has noticed that in time.",
            "Keep all other servers running until it is refilled. See docs/runbooks/old-disk.md.",
        ));
    }
    findings
}
