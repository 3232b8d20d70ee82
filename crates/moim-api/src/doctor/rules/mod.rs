//! The rules of `moim doctor`. Each is a pure function from the survey to findings.
//!
//! | file | checks |
//! |---|---|
//! | `servers` | servers that are down, halted, crashing or not ready, passwords, and advertised addresses |
//! | `links` | splits, broken links, and peers of another cluster |
//! | `access` | short passwords and secrets, and a missing administrator |
//! | `certificates` | TLS certificates that expire, cannot be reloaded, or are rejected by other servers |
//! | `machines` | disks, clocks, cores and the limit of open files |
//! | `slow` | slow disks and links |
//! | `failing` | rejected connections and failed requests |
//! | `memory` | the memory budget, and stalled clients that hold buffers |
//! | `storage` | writes that wait for compaction |
//! | `data` | copies, lag, restores, zones, transfers and deletions |
//! | `groups` | the majorities of consistent namespaces |
//! | `cluster` | the majority, ring changes and versions |
//! | `settings` | settings that differ between servers |

mod access;
mod certificates;
mod cluster;
mod data;
mod failing;
mod groups;
mod links;
mod machines;
mod memory;
mod old_disks;
mod servers;
mod settings;
mod slow;
mod storage;
#[cfg(test)]
mod tests;

use moim_core::sort::CompactSort as _;

use super::survey::{Silence, Survey};
use crate::document::{Check, Finding, Severity};

pub use self::servers::no_node_answers;
pub use self::storage::COMPACTION_WAIT_PERCENT_MAX;

/// The number of items that a finding lists by name.
const LISTED_MAX: usize = 5;

const RULES: &[fn(&Survey) -> Vec<Finding>] = &[
    servers::silent,
    servers::displaced,
    servers::crashing,
    servers::not_serving,
    servers::client_addresses,
    links::other_clusters,
    access::access,
    certificates::certificates,
    certificates::mutual_trust,
    machines::disks,
    machines::disk_forecasts,
    machines::clocks,
    machines::open_files,
    machines::cores,
    slow::disks,
    slow::links,
    failing::connections,
    failing::requests,
    memory::budgets,
    memory::stalled_clients,
    storage::compaction,
    data::copies,
    data::losses,
    data::replication_lags,
    old_disks::noticed,
    data::restores,
    data::unlimited_caches,
    data::single_data_centre,
    data::zones,
    data::transfers,
    data::deletions,
    groups::owners,
    groups::tolerance,
    cluster::majority,
    cluster::ring_change,
    cluster::versions,
    settings::differences,
];

/// Applies all rules. Missing servers and links come first, then their consequences, and then the other findings. Each of
/// these parts begins with its most urgent finding.
pub fn check(survey: &Survey) -> Vec<Finding> {
    let all = RULES.iter().flat_map(|rule| rule(survey));
    let (mut causes, mut others): (Vec<_>, Vec<_>) =
        all.partition(|it| is_missing_server(it, survey));
    let do_all_run = causes.is_empty();
    causes.extend(links::broken(survey));
    causes.extend(others.extract_if(.., |it| is_unlinked_server(it, survey)));
    let has_refills = survey.answers().any(|(_, answer)| servers::is_refilling(answer));
    for finding in &mut others {
        finding.consequence &= !causes.is_empty();
        if finding.consequence && do_all_run && !has_refills {
            "Repair the network, and keep all servers running until then."
                .clone_into(&mut finding.remedy);
        }
    }
    if !causes.is_empty() {
        // A wrong password or certificate can be the reason for a broken link.
        let is_rejection = |it: &mut Finding| {
            it.severity == Severity::Critical
                && matches!(it.check, Check::Password | Check::Certificate)
        };
        causes.extend(others.extract_if(.., is_rejection));
    }
    causes.compact_sort_by_key(|finding| (finding.severity, finding.check));
    others.compact_sort_by_key(|finding| (!finding.consequence, finding.severity, finding.check));
    [causes, others].concat()
}

/// Whether a finding says why a server has no link to any other.
fn is_missing_server(finding: &Finding, survey: &Survey) -> bool {
    let mut own =
        survey.answers().filter(|(server, _)| finding.server.as_ref() == Some(&server.address));
    match finding.check {
        Check::NodeDown | Check::Halted => true,
        Check::Disk => own.any(|(_, answer)| servers::has_hung_disk(answer)),
        _ => false,
    }
}

/// Whether a finding is about a running server that was not sent the password, because it has no link to this one.
fn is_unlinked_server(finding: &Finding, survey: &Survey) -> bool {
    let mut own = survey.servers.iter().filter(|it| finding.server.as_ref() == Some(&it.address));
    own.any(|server| matches!(server.answer, Err(Silence::PasswordWithheld)))
}

/// Joins the first few items with commas, and counts the rest.
fn list<T: AsRef<str>>(items: impl IntoIterator<Item = T>) -> String {
    let mut items = items.into_iter();
    let listed: Vec<_> = items.by_ref().take(LISTED_MAX).map(|it| it.as_ref().to_owned()).collect();
    match items.count() {
        0 => listed.join(", "),
        more => format!("{} and {more} more", listed.join(", ")),
    }
}
