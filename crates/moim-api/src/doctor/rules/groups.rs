//! Rules about consistent namespaces. Each of their partitions is a group that needs a majority of its owners.

use super::machines::locals;
use crate::doctor::survey::{Answer, Survey};
use crate::document::{Check, CopyCounts, Finding, Groups};
use crate::words::{counted, namespaces_of};

/// A server that lacks more log entries than this is reported. Every follower lacks a few while clients write.
const LAG_ENTRIES_MAX: u64 = 1_000;

/// Reports servers whose groups have diverged or have no majority, and servers that cannot vote or are behind.
pub(super) fn owners(survey: &Survey) -> Vec<Finding> {
    let of_servers = survey.answers().flat_map(|(server, answer)| {
        [diverged(answer), without_majority(answer).map(Finding::into_consequence), behind(answer)]
            .into_iter()
            .flatten()
            .map(|it| it.at(&server.address))
    });
    of_servers.collect()
}

fn total(answer: &Answer, field: fn(&Groups) -> u64) -> u64 {
    locals(answer).into_iter().map(|local| field(&local.groups)).sum()
}

fn diverged(answer: &Answer) -> Option<Finding> {
    let groups = Some(total(answer, |it| it.diverged)).filter(|groups| *groups > 0)?;
    Some(Finding::critical(
        Check::Consensus,
        format!(
            "The server has found that the owners of {} of consistent namespaces had different histories. Acknowledged \
             writes were lost.",
            counted(groups, "partition")
        ),
        "Check the writes that are saved in the directory `diverged` of its data directory, and then restart the server. \
         See docs/runbooks/alerts.md#moimgroupsdiverged.",
    ))
}

fn without_majority(answer: &Answer) -> Option<Finding> {
    let groups = Some(total(answer, |it| it.without_majority)).filter(|groups| *groups > 0)?;
    Some(Finding::critical(
        Check::Consensus,
        format!(
            "The server reaches no majority of the owners of {} of consistent namespaces, so it rejects requests for \
             their keys.",
            counted(groups, "partition")
        ),
        "Bring back the servers that are down, or repair the network. Only if they are gone for good, see \
         docs/runbooks/majority-lost.md.",
    ))
}

fn behind(answer: &Answer) -> Option<Finding> {
    let remedy =
        "Keep all other servers running until it has caught up. `moim status` shows the progress.";
    let partitions = |field| counted(total(answer, field), "partition");
    let lag_entries = total(answer, |it| it.lag_entries);
    let problem = if total(answer, |it| it.without_vote) > 0 {
        format!(
            "The server has lost its disk, and cannot vote in {} of consistent namespaces yet.",
            partitions(|it| it.without_vote)
        )
    } else if total(answer, |it| it.copying) > 0 {
        let problem = format!(
            "The server is copying {} of consistent namespaces.",
            partitions(|it| it.copying)
        );
        return Some(Finding::note(Check::Consensus, problem, remedy));
    } else if lag_entries > LAG_ENTRIES_MAX {
        format!(
            "The server is {lag_entries} log entries behind in {} of consistent namespaces.",
            partitions(|it| it.behind)
        )
    } else {
        return None;
    };
    Some(Finding::warning(Check::Consensus, problem, remedy))
}

/// Reports consistent namespaces that would stop serving if one more server failed.
pub(super) fn tolerance(survey: &Survey) -> Vec<Finding> {
    let status = &survey.best.status;
    let finding = |counts: &CopyCounts| {
        let is_consistent = |name: &&String| status.consistent_namespaces.contains(name);
        let names: Vec<_> = counts.namespaces.iter().filter(is_consistent).cloned().collect();
        if names.is_empty() {
            return None;
        }
        let (namespaces, owners) = (namespaces_of(&names), counts.copies_possible);
        if owners < 3 {
            // A single server is a deliberate setup.
            let finding = if status.machines == 1 { Finding::note } else { Finding::warning };
            return Some(finding(
                Check::Consensus,
                format!(
                    "The keys of consistent {namespaces} have only {}, so the failure of one server makes them unavailable.",
                    counted(u64::from(owners), "owner")
                ),
                "Use at least three machines (`moim node add`), and n=3 or more (`moim namespace set`).",
            ));
        }
        let bare = counts.by_copies.get(usize::from(owners / 2 + 1)).filter(|&&bare| bare > 0)?;
        Some(Finding::warning(
            Check::Consensus,
            format!(
                "One more failure would leave {} of consistent {namespaces} without a majority.",
                counted(u64::from(*bare), "partition")
            ),
            super::data::wait_for_copies(survey)
                .unwrap_or("Bring back the servers that are down. Do not stop another server until then."),
        ).into_consequence())
    };
    status.redundancy.iter().filter_map(finding).collect()
}
