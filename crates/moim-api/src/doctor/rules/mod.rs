//! The rules of `moim doctor`. Each is a pure function from the survey to findings.
//!
//! | file | checks |
//! |---|---|
//! | `servers` | servers that are down, halted or not ready, passwords, and advertised addresses |
//! | `access` | short passwords and secrets, and a missing administrator |
//! | `certificates` | TLS certificates that expire, cannot be reloaded, or are rejected by other servers |
//! | `machines` | disks, clocks and the limit of open files |
//! | `data` | copies, restores, zones, transfers and deletions |
//! | `groups` | the majorities of consistent namespaces |
//! | `cluster` | the majority, ring changes and versions |

mod access;
mod certificates;
mod cluster;
mod data;
mod groups;
mod machines;
mod servers;
#[cfg(test)]
mod tests;

use super::survey::Survey;
use crate::document::Finding;

pub use self::servers::no_node_answers;

/// The number of items that a finding lists by name.
const LISTED_MAX: usize = 5;

const RULES: &[fn(&Survey) -> Vec<Finding>] = &[
    servers::silent,
    servers::not_serving,
    servers::client_addresses,
    servers::peer_addresses,
    access::access,
    certificates::certificates,
    certificates::mutual_trust,
    machines::disks,
    machines::clocks,
    machines::open_files,
    data::copies,
    data::losses,
    data::restores,
    data::unlimited_caches,
    data::zones,
    data::transfers,
    data::deletions,
    groups::owners,
    groups::tolerance,
    cluster::majority,
    cluster::ring_change,
    cluster::versions,
];

/// Applies all rules. The most urgent findings come first.
pub fn check(survey: &Survey) -> Vec<Finding> {
    let mut findings: Vec<_> = RULES.iter().flat_map(|rule| rule(survey)).collect();
    findings.sort_by_key(|finding| (finding.severity, finding.check));
    findings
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
