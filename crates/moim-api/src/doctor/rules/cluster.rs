//! Rules about the cluster as a whole: its majority, ring changes and versions.

use moim_core::maps::VecMap;
use moim_core::ring::without_dominance;

use crate::document::{self, RingChange};

use super::list;
use super::servers::{is_halted, is_up_for_peers};
use crate::doctor::survey::{Silence, Survey};
use crate::document::{Check, Finding};

/// From this feature level on, no machine has half of the votes.
const BALANCED_VOTES_LEVEL: u8 = 6;

/// Reports that too few members run for the cluster to agree on a change.
pub(super) fn majority(survey: &Survey) -> Vec<Finding> {
    let status = &survey.best.status;
    let moving = status.ring_change.iter().flat_map(|change| &change.nodes);
    let joiners: Vec<_> =
        moving.filter(|node| node.role == "joins").map(|node| &node.node).collect();
    let mut voters: Vec<_> =
        survey.best.nodes.iter().filter(|node| !joiners.contains(&&node.node)).collect();
    if status.upgrade.as_ref().is_some_and(|it| it.level >= BALANCED_VOTES_LEVEL) {
        voters = without_dominance(voters, |node| node.machine.clone());
    }
    let running = voters.iter().filter(|node| runs(node, survey)).count();
    if status.cluster.is_none() || 2 * running > voters.len() {
        return Vec::new();
    }
    let is_centre_down = |dc: &str| !voters.iter().any(|node| node.dc == dc && runs(node, survey));
    let runbook = if running > 0 && voters.iter().any(|node| is_centre_down(&node.dc)) {
        "docs/runbooks/lost-data-centre.md"
    } else {
        "docs/runbooks/majority-lost.md"
    };
    vec![
        Finding::critical(
            Check::Majority,
            format!(
                "Only {running} of {} members run, which is no majority. The cluster cannot add or \
             remove servers or change namespaces.",
                voters.len()
            ),
            format!(
                "Bring back the servers that are down. Only if they are gone for good, run `moim \
             cluster recover`, which can lose acknowledged writes ({runbook})."
            ),
        )
        .into_consequence(),
    ]
}

/// Whether a member's process runs. A server that is only cut off or has another password does not
/// call for a recovery.
fn runs(member: &document::Node, survey: &Survey) -> bool {
    let mut servers = survey.servers.iter();
    let server = servers.find(|server| server.nodes.iter().any(|node| node.node == member.node));
    let answers = server.is_some_and(|server| match &server.answer {
        Ok(answer) => !is_halted(answer),
        Err(silence) => matches!(silence, Silence::Unauthorized | Silence::PasswordWithheld),
    });
    answers || is_up_for_peers(&member.node, survey)
}

/// Reports a ring change that is running or waiting.
pub(super) fn ring_change(survey: &Survey) -> Vec<Finding> {
    let finding = |change: &RingChange| {
        let state = if change.stage == "moving" {
            format!(
                "A ring change has {} of {} copies left to move",
                change.copies_left, change.copies
            )
        } else {
            format!("A ring change was requested ({}) and has not begun", list(&change.asked))
        };
        if !change.stalled && change.waits_for.is_none() {
            let remedy = "Wait. `moim status` shows its progress.";
            return Finding::note(Check::RingChange, format!("{state}."), remedy);
        }
        let verb = if change.stalled { "is stuck" } else { "waits" };
        let reason = change.waits_for.as_deref().unwrap_or("it makes no progress");
        Finding::warning(
            Check::RingChange,
            format!("{state}. It {verb}: {reason}."),
            "Remove the cause, or cancel the change with `moim node cancel` \
             (docs/runbooks/stuck-change.md).",
        )
    };
    // Only the node that was asked knows of a change that has not begun, and each node sees its own
    // reason to wait.
    let changes = survey.answers().filter(|(_, answer)| !is_halted(answer));
    let changes = changes.filter_map(|(_, answer)| answer.status.ring_change.as_ref());
    let all = survey.best.status.ring_change.iter().chain(changes).map(finding);
    all.min_by_key(|finding| finding.severity).into_iter().collect()
}

/// Reports servers with different versions, and an upgrade that was not finished.
pub(super) fn versions(survey: &Survey) -> Vec<Finding> {
    let mut by_version = VecMap::<String, Vec<&str>>::new();
    for (server, answer) in survey.answers() {
        by_version.entry(answer.status.version_in_words()).or_default().push(&server.address);
    }
    if by_version.len() > 1 {
        let groups =
            by_version.iter().map(|(version, servers)| format!("{version} on {}", list(servers)));
        return vec![Finding::warning(
            Check::Versions,
            format!(
                "The servers run different versions: {}.",
                groups.collect::<Vec<_>>().join("; ")
            ),
            "Upgrade the remaining servers one at a time, and wait for /readyz after each.",
        )];
    }
    let upgrade = survey.best.status.upgrade.as_ref();
    let unfinished = upgrade.filter(|upgrade| upgrade.level < upgrade.latest_level);
    let finding = |upgrade: &document::Upgrade| {
        Finding::note(
            Check::Versions,
            format!(
                "The upgrade is not finished: the cluster is at feature level {}, and this \
                 version supports level {}.",
                upgrade.level, upgrade.latest_level
            ),
            if upgrade.can_finish {
                "When you no longer need to go back to the older version, run `moim upgrade \
                 finish`."
            } else {
                "Run `moim upgrade status` to see which nodes hold it up, and then `moim upgrade \
                 finish`."
            },
        )
    };
    unfinished.map(finding).into_iter().collect()
}
